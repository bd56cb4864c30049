"""Tests the samples of sys.load_history and the bound on their number."""

from __future__ import annotations

from collections import defaultdict

from cratepy.execution.job_metrics import DurationHistogram
from cratepy.execution.system.load_history import LoadHistory
from tests.fake_clock import FakeClock
from tests.named_limits import limits


def test_each_sample_has_the_work_since_the_previous_one_and_old_samples_are_dropped() -> None:
    clock, durations = FakeClock(), defaultdict(DurationHistogram)
    history = LoadHistory(durations, clock)
    for number in range(limits.LOAD_SAMPLES_MAX + 5):
        for kind, seconds in (("SELECT", 0.25), ("INSERT", 1), ("DELETE", 2), ("DDL", 4)):
            durations[kind].add(seconds, has_failed=kind == "DDL")
        clock.advance(10)
        history.take_sample(number)
    samples = history.list_samples()
    assert [sample["ended"] for sample in samples] == list(range(5, limits.LOAD_SAMPLES_MAX + 5))
    expected = {"seconds": 10, "reads": 1, "read_seconds": 0.25, "writes": 2, "write_seconds": 3, "failed": 1}
    assert all(expected.items() <= sample.items() for sample in samples)
