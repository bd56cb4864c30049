"""Shows that the checks of copies accept what the ledgers allow, and notice each way in which a copy can be wrong."""

from __future__ import annotations

import time
from collections import Counter

import pytest

from tests.chaos.clients import FIRST_MEMBER
from tests.chaos.history import History
from tests.chaos.ledgers import Period, find_wrong_rows
from tests.chaos.linearizability import NEVER, Add, Call, CompareAndSet, Delete, Write
from tests.chaos.retention import Event, Events
from tests.chaos.rewrites import Batch, Prices
from tests.chaos.samples import Samples, list_samples
from tests.chaos.subscriber import find_setbacks

PERIOD = Period(10, 20)
REGISTER, COUNTER = 0, 8
EARLY, LATE, UNKNOWN, REFUSED = range(FIRST_MEMBER, FIRST_MEMBER + 4)
#: Stands for a row that the copy lacks.
ABSENT = "absent"

Changes = dict[int, object]


def _change(rows: Changes, changes: Changes) -> list[tuple[int, object]]:
    return [(key, value) for key, value in (rows | changes).items() if value != ABSENT]


def _create_history() -> History:
    history = History(initial={("t", COUNTER): 0}, acknowledged={("t", EARLY): 9, ("t", LATE): 11})
    history.members = {("t", EARLY): "ok", ("t", LATE): "ok", ("t", UNKNOWN): "unknown", ("t", REFUSED): "refused"}
    for begun, ended in ((1, 2), (3, NEVER), (9, 11), (21, 22)):
        history.add(("t", COUNTER), Call(begun, ended, Add()))
    for call in (
        Call(1, NEVER, Write(1)),
        Call(1, 2, Write(2)),
        Call(3, 4, Delete(was_there=True)),
        Call(5, 6, Write(3)),
        Call(7, 8, CompareAndSet(2, 4, was_done=False)),
        Call(15, 16, CompareAndSet(3, 5)),
        Call(21, 22, Write(6)),
    ):
        history.add(("t", REGISTER), call)
    return history


@pytest.mark.parametrize(
    ("changes", "is_wrong"),
    [
        ({}, False),
        ({LATE: None, UNKNOWN: None, COUNTER: 3, REGISTER: 5}, False),
        ({REGISTER: 1}, False),
        ({EARLY: ABSENT}, True),
        ({REFUSED: None}, True),
        *(({COUNTER: value}, True) for value in (ABSENT, 0, 4)),
        *(({REGISTER: value}, True) for value in (ABSENT, 2, 4, 6)),
        ({REGISTER + 1: 7}, True),
    ],
)
def test_a_copy_of_a_clients_table_has_what_was_acknowledged(changes: Changes, is_wrong: bool) -> None:
    rows = _change({EARLY: None, COUNTER: 1, REGISTER: 3}, changes)
    assert bool([*find_wrong_rows(_create_history(), "t", rows, PERIOD)]) == is_wrong


def test_a_key_may_be_there_only_once() -> None:
    rows = [(EARLY, None), (EARLY, None), (COUNTER, 1), (REGISTER, 3)]
    assert [*find_wrong_rows(_create_history(), "t", rows, PERIOD)] == [f"row {EARLY} is there 2 times"]


@pytest.mark.parametrize(
    ("changes", "fault"),
    [
        ({}, None),
        ({20: 0, 21: 0}, None),
        ({0: 2, 1: 2, 10: 2, 20: 2, 21: 2, 30: 0}, None),
        ({10: 0}, "statement 1 are of the generations [1]"),
        ({10: 2}, "statement 1 are of the generations [-1]"),
        ({21: 0}, "statement 2 are of the generations [0, 1]"),
        ({21: ABSENT}, "statement 2 has 1 rows"),
        ({40: 0}, "statement 4 was refused"),
        ({1: 0}, "the amounts 1 and 0"),
        (dict.fromkeys((0, 1, 10, 20, 21), 0), "applied 0 times"),
        (dict.fromkeys((0, 1, 10, 20, 21), 3), "applied 3 times"),
    ],
)
def test_using_reaches_the_rows_of_earlier_statements_and_no_others(changes: Changes, fault: str | None) -> None:
    prices = Prices(Counter())
    prices.rewrites = {0: 5, 1: NEVER}
    prices.batches = {1: Batch(1, 0, 0, acknowledged=1), 2: Batch(2, 0, 1, acknowledged=6), 3: Batch(2, 1)}
    found = [*prices.find_wrong_rows(_change(dict.fromkeys((0, 1, 10, 20, 21), 1), changes), PERIOD)]
    assert [fault is not None and fault in one for one in found] == [True] * (fault is not None), found


def test_only_expired_rows_may_be_missing() -> None:
    now, tomorrow_ms = time.monotonic(), int(time.time() + 86_400) * 1000
    events, period = Events(Counter()), Period(now, now)
    events.events = {1: Event(0, now - 1), 2: Event(tomorrow_ms, now - 1), 3: Event(tomorrow_ms)}
    assert not [*events.find_wrong_rows([(2, tomorrow_ms)], period)]
    assert "row 2 is missing" in "".join(events.find_wrong_rows([(1, 0), (3, tomorrow_ms)], period))
    assert "row 4 was refused" in "".join(events.find_wrong_rows([(2, tomorrow_ms), (4, tomorrow_ms)], period))


def test_a_reading_may_not_lose_or_lower_a_number() -> None:
    earlier = {"a": 0, "b": 2}
    assert find_setbacks(earlier, {"a": 0, "b": 3, "c": 0}) == []
    assert find_setbacks(earlier, {"b": 1}) == ["a from 0 to None", "b from 2 to 1"]


def test_samples_that_are_missing_doubled_or_changed_are_found() -> None:
    samples = Samples(Counter())
    samples.acknowledged = {0: 1.0, 1: NEVER}
    rows = [[0, pod, value] for pod, value in list_samples(0).items()]
    partly_stored = [1, "pod-1-0", 1.5]

    def count_faults(found: list[list]) -> int:
        return len([*samples.find_wrong_rows(found, Period(2.0, 3.0))])

    assert count_faults([*rows, partly_stored]) == 0
    assert count_faults(rows[1:]) == 1
    assert count_faults([*rows, rows[0]]) == 2
    assert count_faults([*rows, [1, "pod-1-0", 2.5]]) == 1
    assert count_faults([*rows, [2, "pod-1-0", 2.5]]) == 1
