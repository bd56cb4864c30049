"""Judges a copy of a table, such as a restored snapshot, by what the table's writers were told.

The copy was made during a :class:`Period`. It must have everything that was acknowledged before that, nothing that was
refused, and no key twice. A write whose outcome is unknown may be there or not.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from tests.chaos.clients import FIRST_MEMBER
from tests.chaos.history import History
from tests.chaos.linearizability import NEVER, Add, Call, CompareAndSet, Delete, Write
from tests.chaos.sessions import Rows

#: The nodes report whole milliseconds of another clock.
_ROUNDING_S: Final = 0.01


@dataclass(frozen=True, slots=True)
class Period:
    """A span of ``time.monotonic``."""

    begun: float
    ended: float


def period_of(*, started_ms: int, finished_ms: int) -> Period:
    """Convert the times that a node on this machine has reported."""
    offset_s = time.time() - time.monotonic()
    return Period(started_ms / 1000 - offset_s - _ROUNDING_S, finished_ms / 1000 - offset_s + _ROUNDING_S)


def find_doubled_keys(rows: Rows) -> Iterator[str]:
    """Describe each value that the first column has more than once."""
    counts = Counter(row[0] for row in rows)
    return (f"row {key} is there {count} times" for key, count in counts.items() if count > 1)


def find_wrong_rows(history: History, table: str, rows: Rows, period: Period) -> Iterator[str]:
    """Describe what is wrong with the columns ``id, v`` of a copy of a clients' table.

    The calls that began before the end of the period must be in the history.
    """
    yield from find_doubled_keys(rows)
    values = dict(map(tuple, rows))
    for (name, key), at in history.acknowledged.copy().items():
        if name == table and at < period.begun and key not in values:
            yield f"the acknowledged row {key} is missing"
    for key in values:
        if key >= FIRST_MEMBER and history.members.get((table, key), "refused") == "refused":
            yield f"row {key} was refused"
    with history.lock:
        calls = {key: [*made] for (name, key), made in history.calls.items() if name == table}
    counters = {key: first for (name, key), first in history.initial.items() if name == table}
    for key in sorted({*calls, *counters, *(key for key in values if key < FIRST_MEMBER)}):
        made = [call for call in calls.get(key, ()) if call.begun < period.ended]
        allowed = _counter_values(made, counters[key], period) if key in counters else _register_values(made, period)
        if values.get(key) not in allowed:
            yield f"row {key} has the value {values.get(key)}, and the history allows {allowed}"


def _counter_values(calls: Sequence[Call], first: int, period: Period) -> range:
    added = [call for call in calls if isinstance(call.operation, Add)]
    return range(first + sum(call.ended < period.begun for call in added), first + len(added) + 1)


def _register_values(calls: Sequence[Call], period: Period) -> set[int | None]:
    """Return the values that had not certainly been overwritten when the period began. None stands for no row."""
    changes: list[tuple[Call, int | None]] = []
    for call in calls:
        match call.operation:
            case Write(value=value):
                changes.append((call, value))
            case CompareAndSet(value=value, was_done=was_done) if was_done or call.ended == NEVER:
                changes.append((call, value))
            case Delete():
                changes.append((call, None))
    last_begun = max((call.begun for call, _ in changes if call.ended < period.begun), default=None)
    if last_begun is None:
        return {None, *(value for _, value in changes)}
    return {value for call, value in changes if call.ended >= last_begun}
