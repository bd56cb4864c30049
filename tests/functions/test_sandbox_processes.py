"""Tests the time limits of the processes that run user-defined functions."""

import contextlib
import json
from types import SimpleNamespace

import pytest

from cratepy.errors import ScriptStopped
from cratepy.functions.sandbox import processes
from tests.named_limits import limits

pytestmark = [pytest.mark.processes, pytest.mark.linux]


def compile_function(monkeypatch, source, *, start_s, poll_s=0):
    """Compile a function under a clock that advances by ``start_s`` at first, and then by ``poll_s`` for each poll."""
    passed = []
    monkeypatch.setattr(processes, "time", SimpleNamespace(monotonic=lambda: sum(passed)))
    definition = {"language": "javascript", "name": "f", "source": source, "memory": 2**28, "life": 60}
    with contextlib.closing(processes.ProcessPool()) as pool:
        return pool.call(json.dumps(definition).encode(), None, lambda: passed.append(poll_s if passed else start_s))


def test_a_slow_start_does_not_count_as_the_time_of_the_function(monkeypatch):
    assert compile_function(monkeypatch, "function f() {}", start_s=limits.FUNCTION_CALL_S + 1) == b""


def test_the_start_has_a_limit_of_its_own(monkeypatch):
    with pytest.raises(ScriptStopped, match="limit of 120 s to start"):
        compile_function(monkeypatch, "function f() {}", start_s=limits.FUNCTION_START_S + 1)


def test_code_outside_the_function_has_the_limit_of_a_batch(monkeypatch):
    with pytest.raises(ScriptStopped, match="limit of 10 s"):
        compile_function(monkeypatch, "while (true) {}", start_s=0, poll_s=0.5)
