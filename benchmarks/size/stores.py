"""Loads a fleet's samples into a server once, and starts the server on them again for each part of the benchmark."""

from __future__ import annotations

import itertools
import shutil
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

import msgspec

from benchmarks.promql.report import SAMPLES_TABLE
from benchmarks.series import ingest
from benchmarks.series.report import OURS
from benchmarks.series.servers import Prometheus, Server, VictoriaMetrics
from benchmarks.series.workloads import CONNECTIONS
from benchmarks.size.fleet import Fleet
from benchmarks.size.options import Options

MEMORY_LIMIT: Final = "4gb"
#: The connections are opened again after about so many samples.
_SAMPLES_PER_TURN: Final = 200_000


class WriteCost(msgspec.Struct):
    """What a sample or a log record costs, with the merges that the server does by itself."""

    cpu_us: float
    bytes: float


@dataclass(frozen=True)
class Store:
    """One server's copy of a fleet's samples."""

    name: str
    fleet: Fleet
    options: Options
    nodes: int = field(default=1, kw_only=True)

    @property
    def directory(self) -> Path:
        return self.options.find_directory(self.name, f"{self.nodes}-{self.fleet.pods}-{self.fleet.scrapes}")

    def create_server(self, memory_limit: str = MEMORY_LIMIT) -> Server:
        """Return the server, which is not started yet."""
        self.directory.mkdir(parents=True, exist_ok=True)
        if self.name != OURS:
            return (Prometheus if self.name == Prometheus.name else VictoriaMetrics)(self.directory)
        return self.options.create_cratepy(self.directory, nodes=self.nodes, memory_limit=memory_limit)

    def load(self) -> WriteCost:
        """Write the samples unless an earlier part or run has, and return what that cost."""
        if not (record := self.directory / "cost.json").exists():
            shutil.rmtree(self.directory, ignore_errors=True)
            server = self.create_server()
            with server.running() as pids:
                cpu_us = write_samples(server, pids, self.fleet)
            size = ingest.count_bytes([self.directory]) / self.fleet.samples
            record.write_bytes(msgspec.json.encode(WriteCost(cpu_us, size)))
        return msgspec.json.decode(record.read_bytes(), type=WriteCost)


def write_samples(server: Server, pids: Sequence[int], fleet: Fleet) -> float:
    """Send one scrape after the other, wait for the merges, and return the processor time of a sample in µs."""
    cpu_began_s, scrapes = ingest.cpu_seconds(pids), fleet.encode_scrapes()
    while turn := list(itertools.islice(scrapes, 1 + _SAMPLES_PER_TURN * fleet.scrapes // fleet.samples)):
        connections = [[body for bodies in turn for body in bodies[at::CONNECTIONS]] for at in range(CONNECTIONS)]
        ingest.send_concurrently(server.urls, SAMPLES_TABLE.target, SAMPLES_TABLE.headers, connections)
    server.refresh(SAMPLES_TABLE)
    ingest.wait_until_quiet(server, pids, ingest.QUIET_S)
    return (ingest.cpu_seconds(pids) - cpu_began_s) / fleet.samples * 1e6
