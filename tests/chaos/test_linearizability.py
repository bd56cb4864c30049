"""The checker accepts linearizable histories, rejects others, and agrees with trying every order."""

from __future__ import annotations

import itertools
import random
from dataclasses import replace

import pytest

from tests import effort
from tests.chaos import linearizability
from tests.chaos.linearizability import (
    NEVER,
    Add,
    Call,
    CompareAndSet,
    Delete,
    Read,
    SearchTooLong,
    Write,
    find_violation,
)

ACCEPTED = {
    "one after the other": [(0, 1, Write(1)), (2, 3, Read(1)), (4, 5, Delete(True)), (6, 7, Read(None))],
    "a read during a write sees the old value": [(0, 1, Write(1)), (2, 9, Write(2)), (3, 4, Read(1))],
    "or the new one": [(0, 1, Write(1)), (2, 9, Write(2)), (3, 4, Read(2)), (5, 6, Read(2))],
    "an unknown write is never done": [(0, 1, Write(1)), (2, NEVER, Write(2)), (100, 101, Read(1))],
    "or much later": [(0, 1, Write(1)), (2, NEVER, Write(2)), (100, 101, Read(1)), (200, 201, Read(2))],
    "only an unknown call saw it": [(0, NEVER, Write(1)), (1, NEVER, CompareAndSet(1, 2)), (2, 3, Read(2))],
    "one of two wins": [(0, 1, Write(1)), (2, 9, CompareAndSet(1, 2)), (3, 8, CompareAndSet(1, 3, False))],
    "an unknown write is why another is refused": [
        (0, 1, Write(1)), (2, NEVER, Write(2)), (3, 4, CompareAndSet(1, 3, False)), (5, 6, Delete(True)),
    ],
    "an unknown delete": [(0, 1, Write(1)), (2, NEVER, Delete()), (3, 4, Read(1)), (5, 6, Delete(False))],
    "unknown increments": [(0, NEVER, Add()), (0, NEVER, Add()), (1, 2, Add()), (3, 4, Read(2)), (5, 6, Read(3))],
}  # fmt: skip

REFUSED = {
    "lost update": [(0, 1, Write(1)), (2, 5, CompareAndSet(1, 2)), (3, 6, CompareAndSet(1, 3))],
    "lost write": [(0, 1, Write(1)), (2, 3, Write(2)), (4, 5, CompareAndSet(1, 3))],
    "stale read": [(0, 1, Write(1)), (2, 3, Write(2)), (4, 5, Read(1))],
    "a read goes back": [(0, 1, Write(1)), (2, 9, Write(2)), (3, 4, Read(2)), (5, 6, Read(1))],
    "dirty read": [(0, 1, Write(1)), (2, NEVER, Write(2)), (3, 4, Read(2)), (5, 6, Read(1))],
    "value out of nowhere": [(0, 1, Write(1)), (2, 3, Read(7))],
    "read before it was written": [(0, 1, Read(1)), (2, NEVER, Write(1))],
    "a deleted row is back": [(0, 1, Write(1)), (2, 3, Delete(True)), (4, 5, Read(1))],
    "deleted twice": [(0, 1, Write(1)), (2, 5, Delete(True)), (3, 6, Delete(True))],
    "increment lost": [(0, 1, Add()), (0, 1, Add()), (2, 3, Read(1))],
    "increment doubled": [(0, 1, Add()), (0, NEVER, Add()), (2, 3, Read(3))],
}


def history(rows):
    return [Call(*row) for row in rows]


@pytest.mark.parametrize("name", ACCEPTED)
def test_a_linearizable_history_is_accepted(name):
    assert find_violation(history(ACCEPTED[name])) is None


@pytest.mark.parametrize("name", REFUSED)
def test_a_non_linearizable_history_is_rejected(name):
    assert find_violation(history(REFUSED[name])) is not None


def linearizable(chance, length, *, clients=6):
    """Generate a random linearizable history. Some calls get no reply, and some of those never take effect."""
    calls, value, number, kinds = [], None, 0, ("read", "read", "write", "set", "delete")
    for moment in range(length):
        begun, ended = moment - chance.random() * clients, moment + chance.random() * clients
        is_unknown = chance.random() < 0.05
        new = number = number + 1
        match chance.choice(kinds):
            case "read":
                operation, after, is_unknown = Read(value), value, False
            case "write":
                operation, after = Write(new), new
            case "delete":
                operation, after = Delete(value is not None), None
            case "set":
                expected = chance.choice((value, new - 3)) or 0
                was_done = expected == value
                operation, after = CompareAndSet(expected, new, was_done), new if was_done else value
        if is_unknown:
            ended = NEVER
            if isinstance(operation, Delete):
                operation = Delete()
            elif isinstance(operation, CompareAndSet):
                operation = replace(operation, was_done=True)
            if chance.random() < 0.5:
                after = value
        value = after
        calls.append(Call(begun, ended, operation))
    return calls


@pytest.mark.parametrize("seed", effort.choose(short=[1], long=[0, 1, 2]))
def test_thousands_of_calls_are_accepted_and_a_single_stale_read_among_them_is_found(seed):
    calls = linearizable(random.Random(seed), effort.choose(short=3000, long=4000))
    assert find_violation(calls) is None
    writes = [call for call in calls if isinstance(call.operation, Write) and call.ended != NEVER]
    first, second = writes[len(writes) // 2], writes[len(writes) // 2 + 20]
    old = Call(second.ended, second.ended + 1, Read(first.operation.value))
    assert find_violation([*calls, old]) is not None


def is_linearizable_by_trial(calls):
    """Decide linearizability by trying every order of every subset of the unknown calls."""
    known = [call for call in calls if call.ended != NEVER]
    unknown = [call for call in calls if call.ended == NEVER]
    for count in range(len(unknown) + 1):
        for chosen in itertools.combinations(unknown, count):
            for order in itertools.permutations([*known, *chosen]):
                if any(later.ended < one.begun for one, later in itertools.combinations(order, 2)):
                    continue
                value = None
                for call in order:
                    value = linearizability._apply(value, call.operation)
                    if isinstance(value, linearizability._Impossible):
                        break
                else:
                    return True
    return False


def test_verdicts_on_small_histories_agree_with_brute_force():
    verdicts = []
    for seed in effort.seeds(short=500, long=1500):
        chance = random.Random(seed)
        calls = linearizable(chance, 6, clients=3)
        if seed % 4:  # corrupt the history: change a call's times or a read's value
            number = chance.randrange(6)
            call = calls[number]
            if isinstance(call.operation, Read):
                calls[number] = replace(call, operation=Read(chance.choice((None, 1, 2, 3, 4, 5))))
            elif call.ended != NEVER:
                moment = chance.random() * 8
                calls[number] = replace(call, begun=moment, ended=moment + 0.5)
        verdicts.append(find_violation(calls) is None)
        assert verdicts[-1] == is_linearizable_by_trial(calls), seed
    fewest, most = effort.choose(short=(50, 450), long=(200, 1300))
    assert fewest < verdicts.count(False) < most, "both verdicts are tried"


def test_a_search_that_exceeds_its_limit_raises(monkeypatch):
    monkeypatch.setattr(linearizability, "CONFIGURATIONS_MAX", 100)
    writes = [Call(0, 9, Write(number)) for number in range(8)]
    with pytest.raises(SearchTooLong):
        find_violation([*writes, Call(10, 11, Read(99))])
