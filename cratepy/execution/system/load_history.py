"""Samples this node's load at a fixed interval, and keeps the last hour in memory for sys.load_history."""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from typing import Final

import psutil

from cratepy.execution.job_metrics import DurationHistogram
from cratepy.resources import machine
from cratepy.runtime.background import Pause, Task, TaskSupervisor
from cratepy.runtime.clock import Clock

#: sys.load_history keeps one hour of samples on each node.
LOAD_SAMPLE_INTERVAL_MS: Final = 10_000
LOAD_SAMPLES_MAX: Final = 360
#: The statement classifications that count as reads and as writes.
_GROUPS: Final = {"read": ("SELECT",), "write": ("INSERT", "UPDATE", "DELETE", "COPY")}


class LoadHistory:
    """A bounded buffer of load samples. Each sample maps the columns of sys.load_history to their values."""

    def __init__(self, durations: Mapping[str, DurationHistogram], clock: Clock) -> None:
        """``durations`` holds the running totals of finished statements, by classification."""
        self._durations, self._clock = durations, clock
        self._samples: deque[Mapping[str, float]] = deque(maxlen=LOAD_SAMPLES_MAX)
        self._totals = self._read_totals()

    def list_samples(self) -> list[Mapping[str, float]]:
        """Return the samples, oldest first. This may be called from any thread."""
        return list(self._samples.copy())

    async def run(self, tasks: TaskSupervisor) -> None:
        """Take a sample at each multiple of the interval on the wall clock, so that all nodes' samples line up."""
        interval_ms = LOAD_SAMPLE_INTERVAL_MS
        sampled_ms = self._clock.wall_ms() // interval_ms * interval_ms

        async def sample_if_due() -> Pause:
            nonlocal sampled_ms
            ended_ms = self._clock.wall_ms() // interval_ms * interval_ms
            if ended_ms != sampled_ms:  # The timer can fire just before the wall clock reaches the boundary.
                self.take_sample(ended_ms)
                sampled_ms = ended_ms
            return Pause((interval_ms - self._clock.wall_ms() % interval_ms) / 1000)

        await tasks.repeat(Task.LOAD_HISTORY, sample_if_due)

    def take_sample(self, ended_ms: int) -> None:
        """Record the work that the node has done since the previous sample."""
        before, self._totals = self._totals, self._read_totals()
        sample = {name: total - before[name] for name, total in self._totals.items()}
        self._samples.append({**sample, "ended": ended_ms, "memory_bytes": psutil.Process().memory_info().rss})

    def _read_totals(self) -> dict[str, float]:
        """Return the current monotonic time and the cumulative CPU time, statement counts and durations."""
        totals = {
            "seconds": self._clock.monotonic(),
            "cpu_seconds": machine.processor_seconds()[1],
            "failed": sum(durations.failed for durations in self._durations.values()),
        }
        for group, kinds in _GROUPS.items():
            members = [self._durations[kind] for kind in kinds if kind in self._durations]
            totals[f"{group}s"] = sum(sum(durations.counts) for durations in members)
            totals[f"{group}_seconds"] = sum(durations.total_s for durations in members)
        return totals
