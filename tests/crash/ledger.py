"""Models the expected contents of a shard: every row operation in order, and how many were acknowledged.

The translog is one sequence, so a crash must leave a *prefix* of the operations: at least the acknowledged ones and at
most the started ones. This implies that no acknowledged row is lost, none is resurrected, and no value is wrong.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from cratepy.storage.operations import Refusal

#: The lengths of a row's text: empty, less than a sector, about one sector, and several.
_LENGTHS = (0, 7, 40, 300, 520, 1_300)
#: Words for the full-text column. Each occurs in every third row; another word occurs in all.
WORDS = ("amber", "birch", "cedar")
#: Numbers from here on encode the length of their text; see :func:`sized`.
_SIZED: Final = 1 << 40
_SIZES: Final = 1 << 12


class Row(NamedTuple):
    """A row as the shard must return it."""

    id: str
    number: int
    seq_no: int
    primary_term: int
    version: int


class RowPlan(NamedTuple):
    """A planned row of a batch: a number from which all its values derive, or None for a delete."""

    id: str
    number: int | None
    #: The (seq_no, primary_term) that the row must currently have.
    expected: tuple[int, int] | None = None


def sized(number: int, length: int) -> int:
    """Return a row number whose text has the given length.

    All such numbers take the same number of bytes in a translog.
    """
    assert number < 1 << 20
    assert length < _SIZES
    return _SIZED + number * _SIZES + length


def text_of(number: int) -> str:
    if number >= _SIZED:
        return f"{number}:".ljust(number % _SIZES, chr(97 + number // _SIZES % 26))
    return f"{number}:" + chr(97 + number % 26) * _LENGTHS[number % len(_LENGTHS)]


def object_of(number: int) -> dict[str, Any] | None:
    match number % 4:
        case 0:
            return None
        case 1:
            return {"a": number}
        case 2:
            return {"a": number, "b": f"b{number}", "list": [number, None]}
        case _:
            return {"b": "ü" * 30, "deep": {"x": number / 2}}


def words_of(number: int) -> str | None:
    return None if number % 7 == 0 else f"{WORDS[number % 3]} common w{number}"


@dataclass(frozen=True, slots=True)
class Expected:
    """The expected result of a batch."""

    failures: list[tuple[int, Refusal]]
    versions: list[int]
    first_seq_no: int


class Ledger:
    """The model of a shard. ``states[n]`` is its contents after n operations, and ``acknowledged``
    counts operations.
    """

    __slots__ = ("acknowledged", "next_number", "primary_term", "states")

    def __init__(self) -> None:
        self.states: list[dict[str, Row]] = [{}]
        self.acknowledged = 0
        #: Never reused, even after rows are lost, so that an old value cannot be mistaken for a new one.
        self.next_number = 1
        self.primary_term = 1

    @property
    def count(self) -> int:
        """Return the number of started operations, which is also the next seq_no."""
        return len(self.states) - 1

    @property
    def now(self) -> dict[str, Row]:
        return self.states[-1]

    def fork(self, count: int, acknowledged: int) -> Ledger:
        """Return a copy of the ledger as it was when ``count`` operations had started."""
        forked = Ledger()
        forked.states = self.states[: count + 1]
        forked.acknowledged = acknowledged
        forked.next_number = self.next_number
        forked.primary_term = self.primary_term
        return forked

    def write(self, kind: str, plans: Sequence[RowPlan]) -> Expected:
        """Apply a batch by the storage layer's rules and return the expected result.

        Its operations now count as started.
        """
        first = self.count
        failures: list[tuple[int, Refusal]] = []
        versions = []
        for index, plan in enumerate(plans):
            old = self.now.get(plan.id)
            refusal: Refusal | None = None
            if old is None:
                if kind == "delete" or plan.expected is not None:
                    refusal = "missing"
            elif plan.expected is not None and plan.expected != (old.seq_no, old.primary_term):
                refusal = "conflict"
            elif kind == "insert":
                refusal = "duplicate"
            if refusal is not None:
                failures.append((index, refusal))
                versions.append(0)
                continue
            version = 1 if old is None else old.version + 1
            versions.append(version)
            state = dict(self.now)
            if plan.number is None:
                del state[plan.id]
            else:
                state[plan.id] = Row(plan.id, plan.number, self.count, self.primary_term, version)
            self.states.append(state)
        return Expected(failures, versions, first)

    def take_back(self, count: int) -> None:
        """Roll back to ``count`` operations, because a write was refused as a whole."""
        assert count >= self.acknowledged
        del self.states[count + 1 :]

    def acknowledge(self) -> None:
        """Mark all started operations as acknowledged."""
        self.acknowledged = self.count

    def restart(self, count: int) -> None:
        """Record that a restart found the first ``count`` operations.

        These now count as acknowledged, and the rest are dropped.
        """
        assert self.acknowledged <= count <= self.count
        del self.states[count + 1 :]
        self.acknowledged = count
