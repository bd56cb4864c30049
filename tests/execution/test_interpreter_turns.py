"""Short calls take turns, and a long one does not hold the others up."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from cratepy.execution.interpreter_turns import Turns
from tests.named_limits import limits


def test_calls_never_overlap_while_each_ends_within_its_turn(monkeypatch):
    monkeypatch.setattr(limits, "INTERPRETER_TURN_S", 600)
    turns, running = Turns(), []

    def work(number):
        running.append(number)
        threading.Event().wait(0.0005)
        others = [one for one in running if one != number]
        running.remove(number)
        return others

    with ThreadPoolExecutor(4) as pool:
        assert not any(pool.map(lambda number: turns.run(work, number), range(40)))


def test_a_call_runs_beside_one_that_outlasts_its_turn():
    turns, started, finished = Turns(), threading.Event(), threading.Event()

    def wait_for_the_other():
        started.set()
        return finished.wait(60)

    with ThreadPoolExecutor(1) as pool:
        long_call = pool.submit(turns.run, wait_for_the_other)
        started.wait(60)
        turns.run(finished.set)
        assert long_call.result()


def test_a_call_that_fails_ends_its_turn(monkeypatch):
    monkeypatch.setattr(limits, "INTERPRETER_TURN_S", 600)
    turns = Turns()
    with pytest.raises(ZeroDivisionError):
        turns.run(divmod, 1, 0)
    assert turns.run(divmod, 7, 2) == (3, 1)
