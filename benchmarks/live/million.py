"""Writes a million active series to a node with little memory, and asks for some of them at once."""

from __future__ import annotations

import contextlib
import re
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from benchmarks.live import queries
from benchmarks.live.client import Client
from benchmarks.live.senders import Request
from benchmarks.promql.report import SAMPLES_TABLE, read_answer
from benchmarks.series import ingest
from benchmarks.series.report import OURS
from benchmarks.series.servers import Cratepy, WrongData
from benchmarks.series.workloads import CONNECTIONS
from benchmarks.size import asking, questions
from benchmarks.size.asking import Session, Timing
from benchmarks.size.fleet import Fleet
from harness.processes import peak_memory_mib

LIMIT_MIB: Final = 2048


@dataclass(frozen=True, kw_only=True)
class Outcome:
    cpu_us: float
    refused_requests: int
    #: The most memory that was resident, with and without mapped files, up to the end of the queries.
    peak_mib: float
    unmapped_peak_mib: float
    panel: Timing


def measure(server: Cratepy, fleet: Fleet) -> Outcome:
    """Write the fleet's scrapes to one empty node. Raises WrongData unless a metric then has all its samples."""
    with (
        server.running() as pids,
        peak_memory_mib(server.node) as unmapped_peak_mib,
        contextlib.closing(Client(server.urls)) as client,
    ):
        cpu_began_s = ingest.cpu_seconds(pids)
        with ThreadPoolExecutor(CONNECTIONS) as pool:
            for bodies in fleet.encode_scrapes():
                list(pool.map(lambda body: client.send(_wrap(body)), bodies))
        server.refresh(SAMPLES_TABLE)
        cpu_us = (ingest.cpu_seconds(pids) - cpu_began_s) / fleet.samples * 1e6
        with contextlib.closing(Session(server.urls[0], pids)) as session:
            timings = asking.ask_promql(replace(questions.ANY_METRIC, runs=6), fleet, {OURS: session})
        query = f"sum(count_over_time(kube_pod_info[{fleet.end_s - fleet.start_s}s]))"
        answer = read_answer(server.name, client.send(queries.encode_instant_query(query, time_s=fleet.end_s)))
        if [points[1, 0] for points in answer.values()] != [fleet.pods * fleet.scrapes]:
            raise WrongData(f"{query} returns {answer}")
        (peak_kib,) = re.findall(r"VmHWM:\s*(\d+) kB", Path(f"/proc/{pids[0]}/status").read_text())
        return Outcome(
            cpu_us=cpu_us,
            refused_requests=len(client.refusals),
            peak_mib=int(peak_kib) / 1024,
            unmapped_peak_mib=unmapped_peak_mib(),
            panel=timings[OURS],
        )


def _wrap(body: bytes) -> Request:
    return Request(target=SAMPLES_TABLE.target, headers=SAMPLES_TABLE.headers, body=body, count=0)
