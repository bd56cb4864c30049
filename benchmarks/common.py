"""Provides what the benchmarks share: a cratepy node, pgbench, and the printing of results."""

from __future__ import annotations

import contextlib
import glob
import os
import re
import statistics
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from harness.installs import InstalledCluster
from harness.processes import Node

PGBENCH_SECONDS: Final = int(os.environ.get("BENCH_SECONDS", "6"))


@dataclass(frozen=True)
class Claim:
    """One measurement of cratepy and of a peer. ``aim`` is an upper or lower bound for their ratio."""

    name: str
    ours: float
    peer: float
    unit: str
    peer_name: str
    aim: float
    is_upper_bound: bool
    #: Processor time of each side per statement or row, if it was measured.
    cpu_us: tuple[float, float] | None = None

    @property
    def ratio(self) -> float:
        return self.ours / self.peer

    @property
    def is_met(self) -> bool:
        return self.ratio <= self.aim if self.is_upper_bound else self.ratio >= self.aim


def print_claims(claims: Sequence[Claim]) -> None:
    for claim in claims:
        sign = "≤" if claim.is_upper_bound else "≥"
        verdict = "ok" if claim.is_met else "MISSED"
        cpu = "" if claim.cpu_us is None else f"   CPU {claim.cpu_us[0]:,.0f} : {claim.cpu_us[1]:,.0f} µs"
        print(
            f"  {claim.name:<46} {claim.ours:>12,.2f} : {claim.peer:>12,.2f} {claim.unit:<7} ({claim.peer_name}) "
            f"= {claim.ratio:6.2f} ×   aim {sign} {claim.aim:g}   {verdict:<6}{cpu}",
            flush=True,
        )


@contextlib.contextmanager
def cratepy_node(*, extra: str | None = None) -> Iterator[Node]:
    """Run one cratepy node with an empty data directory.

    Repositories are allowed in ``repos`` next to that directory. ``extra`` names optional dependencies to install.
    """
    with (
        tempfile.TemporaryDirectory(prefix="bench-") as directory,
        InstalledCluster(Path(directory), size=1, settings=(f"path.repo={directory}/repos",), extra=extra) as cluster,
    ):
        yield cluster.nodes[0]


@dataclass(frozen=True)
class PgbenchResult:
    p50_us: float
    p99_us: float
    per_second: float
    statements: int


def pgbench(
    port: int,
    script: str,
    *,
    user: str,
    database: str,
    clients: int = 1,
    mode: str = "prepared",
    seconds: int = PGBENCH_SECONDS,
) -> PgbenchResult:
    """Run one pgbench script; percentiles come from its per-transaction log."""
    with tempfile.TemporaryDirectory(prefix="pgbench-") as directory:
        file = Path(directory) / "script.sql"
        file.write_text(script)
        command = ["pgbench", "-n", "-f", str(file), "-M", mode, "-c", str(clients), "-j", str(min(2, clients))]
        command += [
            "-T",
            str(seconds),
            "-l",
            "--log-prefix",
            f"{directory}/log",
            "-h",
            "127.0.0.1",
            "-p",
            str(port),
            "-U",
            user,
            database,
        ]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        if done.returncode != 0:
            raise RuntimeError(f"pgbench: {done.stderr}")
        failed = re.search(r"number of failed transactions: (\d+)", done.stdout)
        if failed is not None and int(failed[1]):
            raise RuntimeError(f"pgbench: {done.stdout}\n{done.stderr}")
        rate = re.search(r"tps = ([\d.]+)", done.stdout)
        assert rate is not None, done.stdout
        times = [
            float(line.split()[2])
            for log in glob.glob(f"{directory}/log.*")
            for line in Path(log).read_text().splitlines()
        ]
    quantiles = statistics.quantiles(times, n=100) if len(times) > 1 else [times[0]] * 99
    return PgbenchResult(quantiles[49], quantiles[98], float(rate[1]), len(times))
