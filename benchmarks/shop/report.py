"""Runs the parts of the shop benchmark, one server at a time, and compares their answers and times."""

from __future__ import annotations

import functools
import os
import tempfile
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Final

from benchmarks.common import Claim
from benchmarks.options import Options
from benchmarks.shop.measuring import Outcome, Phase, Server, measure
from benchmarks.shop.tables import Shop
from harness.installs import InstalledCluster
from harness.postgres import postgres_server
from harness.processes import Cluster

ORDERS: Final = 1_000_000
CALLS: Final = 200
#: Release 0.6.0.
EARLIER: Final = os.environ.get("BENCH_COMMIT", "a935f7013")
POSTGRES: Final = "PostgreSQL"
#: The most that each phase should take, as a multiple of PostgreSQL's time.
AIMS: Final = {
    Phase.READS: 7,
    Phase.OTHER_READS: 7,
    Phase.REPORTS: 1,
    Phase.CROWD: 14,
    Phase.WRITES: 4,
    Phase.CHANGING: 7,
}
_MAIN_PHASES: Final = (Phase.READS, Phase.WRITES, Phase.CHANGING)


class Servers:
    """Starts and measures servers. The two outcomes that several parts need are measured once."""

    def __init__(self, options: Options, directory: Path) -> None:
        self._options = options
        self._directory = directory
        self._calls = options.scale(CALLS, least=10)
        self.shop = Shop(options.scale(ORDERS, least=2_000))

    @functools.cached_property
    def postgres(self) -> Outcome:
        return self.measure_postgres(self.shop, AIMS)

    @functools.cached_property
    def indexed(self) -> Outcome:
        return self.measure_cratepy(self.shop, AIMS)

    def measure_postgres(self, shop: Shop, phases: Collection[Phase]) -> Outcome:
        with postgres_server() as postgres:
            server = Server(f"postgresql://postgres@127.0.0.1:{postgres.port}/postgres", is_postgres=True)
            return measure(server, shop, self._directory, phases, self._calls)

    def measure_cratepy(
        self,
        shop: Shop,
        phases: Collection[Phase],
        *,
        has_indexes: bool = True,
        nodes: int = 1,
        settings: tuple[str, ...] = (),
        commit: str | None = None,
    ) -> Outcome:
        is_installed = self._options.is_installed or commit is not None
        make_cluster = functools.partial(InstalledCluster, commit=commit) if is_installed else Cluster
        with (
            tempfile.TemporaryDirectory(dir=self._directory) as data,
            make_cluster(Path(data), size=nodes, settings=settings) as cluster,
        ):
            pids = [process.pid for node in cluster.nodes for process in node.list_processes()]
            server = Server(cluster.nodes[0].dsn, has_indexes=has_indexes, pids=pids)
            outcome = measure(server, shop, self._directory, phases, self._calls)
            cluster.discard()
        return outcome


def _with_indexes(servers: Servers) -> Iterator[Claim]:
    ours, peer = servers.indexed, servers.postgres
    yield from _compare("indexes", ours, peer, POSTGRES, AIMS)
    yield Claim("indexes: loading", ours.load_s, peer.load_s, "s", POSTGRES, 1, True)
    yield Claim("indexes: size", ours.megabytes, peer.megabytes, "MB", POSTGRES, 1, True)


def _without_indexes(servers: Servers) -> Iterator[Claim]:
    aims = {phase: 2 * AIMS[phase] for phase in _MAIN_PHASES}
    ours = servers.measure_cratepy(servers.shop, aims, has_indexes=False)
    yield from _compare("no indexes", ours, servers.postgres, POSTGRES, aims)


def _with_uuids(servers: Servers) -> Iterator[Claim]:
    shop, aims = replace(servers.shop, has_uuids=True), {phase: AIMS[phase] for phase in (Phase.READS, Phase.WRITES)}
    ours = servers.measure_cratepy(shop, aims)
    yield from _compare("UUID keys", ours, servers.measure_postgres(shop, aims), POSTGRES, aims)


def _on_three_nodes(servers: Servers) -> Iterator[Claim]:
    aims = {phase: 2 * AIMS[phase] for phase in _MAIN_PHASES}
    ours = servers.measure_cratepy(servers.shop, aims, nodes=3)
    yield from _compare("three nodes", ours, servers.postgres, POSTGRES, aims)


def _with_ten_times_the_rows(servers: Servers) -> Iterator[Claim]:
    aims = {Phase.READS: 1.5, Phase.CHANGING: 1.5}
    large = servers.measure_cratepy(Shop(10 * servers.shop.orders), aims, settings=("memory.limit=2gb",))
    yield from _compare_times("ten times the rows", large, servers.indexed, "a tenth", aims)


def _beside_the_release(servers: Servers) -> Iterator[Claim]:
    aims = {Phase.REPORTS: 1.05}
    ours, earlier = (servers.measure_cratepy(servers.shop, aims, commit=commit) for commit in (None, EARLIER))
    yield from _compare("release", ours, earlier, EARLIER, aims)


def _on_three_nodes_beside_the_release(servers: Servers) -> Iterator[Claim]:
    aims = {Phase.READS: 1.05}
    ours, earlier = (servers.measure_cratepy(servers.shop, aims, nodes=3, commit=commit) for commit in (None, EARLIER))
    yield from _compare("release on three nodes", ours, earlier, EARLIER, aims)


PARTS: Final[Mapping[str, Callable[[Servers], Iterator[Claim]]]] = {
    "indexes": _with_indexes,
    "no_indexes": _without_indexes,
    "uuids": _with_uuids,
    "cluster": _on_three_nodes,
    "growth": _with_ten_times_the_rows,
    "release": _beside_the_release,
    "cluster_release": _on_three_nodes_beside_the_release,
}


def _compare(part: str, ours: Outcome, peer: Outcome, peer_name: str, aims: Mapping[Phase, float]) -> Iterator[Claim]:
    if differences := ours.list_differences(peer):
        raise RuntimeError(f"{part}: {peer_name} has other answers to {differences}")
    return _compare_times(part, ours, peer, peer_name, aims)


def _compare_times(
    part: str, ours: Outcome, peer: Outcome, peer_name: str, aims: Mapping[Phase, float]
) -> Iterator[Claim]:
    """Print the times of each statement, and yield the geometric mean of each phase."""
    for phase, aim in aims.items():
        print(f"{f'{part}: {phase}, in ms':52}{'cratepy':>10}{peer_name:>12}{'ratio':>8}")
        for name, ours_ms in ours.times[phase].items():
            peer_ms = peer.times[phase][name]
            print(f"  {name:50}{ours_ms:10.2f}{peer_ms:12.2f}{ours_ms / peer_ms:8.1f}", flush=True)
        yield Claim(f"{part}: {phase}", ours.mean_ms(phase), peer.mean_ms(phase), "ms", peer_name, aim, True)


def run(options: Options | None = None) -> list[Claim]:
    options = options or Options()
    with tempfile.TemporaryDirectory(prefix="bench-") as directory:
        servers = Servers(options, Path(directory))
        return [claim for part in options.parts or PARTS for claim in PARTS[part](servers)]
