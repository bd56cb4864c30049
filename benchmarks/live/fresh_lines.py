"""Measures log lines that arrive at their real pace, first alone and then while a person searches them."""

from __future__ import annotations

import contextlib
import statistics
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Final

from benchmarks.live.client import Client, run_schedules
from benchmarks.live.log_lines import LINES_PER_FLUSH
from benchmarks.live.log_traffic import LINES, LogTraffic
from benchmarks.logs.stores import LOGS_TABLE, VictoriaLogs
from benchmarks.series import ingest
from benchmarks.series.servers import Cratepy

#: The cost at rest is the median of this many seconds of the empty server, which no late merge can raise.
_REST_S: Final = 3
#: Both servers begin to merge the past only after some seconds, so they have to be quiet this many times as long.
_QUIET_FACTOR: Final = 3


@dataclass(frozen=True, kw_only=True)
class Outcome:
    #: The processor time of a line while nobody searches, beyond what the server uses at rest.
    line_cpu_us: float
    #: The milliseconds of each action by its name, and the server's cores, while a person searches.
    times_ms: dict[str, list[float]]
    cores: float


def measure(
    server: Cratepy | VictoriaLogs, *, shippers: int, phase_s: int, pace: float, quiet_s: float = ingest.QUIET_S
) -> Outcome:
    """Run both phases on an empty server. Raises WrongData if lines are missing from its answers."""
    with server.running() as pids, contextlib.closing(Client(server.urls)) as client, ThreadPoolExecutor(2) as browser:
        start_s = int(time.time()) - 2 * phase_s
        traffic = LogTraffic(client, shippers=shippers, start_s=start_s, is_ours=isinstance(server, Cratepy))

        def read_clocks() -> tuple[float, float]:
            return ingest.cpu_seconds(pids), time.perf_counter()

        def measure_cores(since: tuple[float, float]) -> float:
            cpu_s, now_s = read_clocks()
            return (cpu_s - since[0]) / (now_s - since[1])

        def rest_a_second() -> float:
            since = read_clocks()
            time.sleep(1 / pace)
            return measure_cores(since)

        resting_cores = statistics.median(rest_a_second() for _ in range(_REST_S))
        traffic.load_past()
        server.refresh(LOGS_TABLE)
        ingest.wait_until_quiet(server, pids, _QUIET_FACTOR * quiet_s)

        schedules = traffic.schedule_lines(start_s, phase_s)
        began = read_clocks()
        lines = len(run_schedules(schedules, pace=pace)[LINES]) * LINES_PER_FLUSH
        line_cpu_us = (measure_cores(began) - resting_cores) * (time.perf_counter() - began[1]) / lines * 1e6

        traffic.warm_up()
        start_s += phase_s
        schedules = [*traffic.schedule_lines(start_s, phase_s), traffic.schedule_searches(start_s, phase_s, browser)]
        began = read_clocks()
        outcome = Outcome(
            line_cpu_us=line_cpu_us, times_ms=run_schedules(schedules, pace=pace), cores=measure_cores(began)
        )
        server.refresh(LOGS_TABLE)
        traffic.check_lines()
    return outcome
