"""Provides a one-node and a three-node cluster, and threads that run the records ahead of their tests.

The single node computes everything twice, in Python and in the engine: see :mod:`tests.corpus.executors`.
"""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from queue import SimpleQueue

import pytest

from cratepy.model.settings.access_paths import AccessPath
from harness.processes import Cluster
from tests import effort
from tests.corpus.configurations import (
    INDEX_PATHS,
    NODES,
    AllConfigurations,
    AloneConfigurations,
    Configurations,
    PairwiseConfigurations,
    ShortConfigurations,
)
from tests.corpus.executors import differences
from tests.corpus.records import Record
from tests.corpus.running import (
    EVERY_WAY_GROUP_MAX,
    GROUP_MAX,
    Group,
    Problems,
    Sessions,
    groups,
    prove_paths,
    run_group,
    schema_of,
)

#: The number of setups that run concurrently. While one waits for the disk, others compute.
THREADS = 4


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--every-way", action="store_true", help="run each record of the corpus in every combination")
    parser.addoption(
        "--close",
        choices=("indexes", *map(str, AccessPath)),
        metavar="PATH",
        help="run the corpus on one node with this access path closed, or with each of the `indexes` in turn",
    )


def choose_configurations(config: pytest.Config) -> Configurations:
    """Return the configurations that the command line asks for."""
    if closed := config.getoption("--close", default=None):
        return AloneConfigurations(INDEX_PATHS if closed == "indexes" else (AccessPath(closed),))
    if config.getoption("--every-way", default=False):
        return AllConfigurations()
    return effort.choose(short=ShortConfigurations(), long=PairwiseConfigurations())


@pytest.fixture(scope="module")
def executors_report(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the file in which the single node records differences between its two executors."""
    return tmp_path_factory.mktemp("executors") / "differences.jsonl"


@pytest.fixture(scope="module")
def corpus_clusters(tmp_path_factory: pytest.TempPathFactory, executors_report: Path) -> Iterator[dict[int, Cluster]]:
    """Yield the running clusters, keyed by their number of nodes."""
    settings = (f"path.repo={tmp_path_factory.mktemp('repositories')}",)
    clusters = {nodes: Cluster(tmp_path_factory.mktemp("corpus"), size=nodes, settings=settings) for nodes in NODES}
    clusters[1].nodes[0].patcher = ("tests.corpus.executors", str(executors_report))
    with ExitStack() as stack:
        for cluster in clusters.values():
            stack.enter_context(cluster)
        yield clusters


@pytest.fixture(scope="module")
def outcomes(
    request: pytest.FixtureRequest, corpus_clusters: dict[int, Cluster], executors_report: Path
) -> Iterator[dict[str, Future[Problems]]]:
    """Run the records selected in this session, and yield a future of each one's group results, by record id."""
    calls = [getattr(item, "callspec", None) for item in request.session.items]
    found = [call.params["record"] for call in calls if call is not None and "record" in call.params]
    ways = choose_configurations(request.config)
    free: SimpleQueue[dict[int, Sessions]] = SimpleQueue()
    cold = "" if isinstance(ways, ShortConfigurations | AloneConfigurations) else "cold"
    for nodes, cluster in corpus_clusters.items() if cold else ():
        cluster.nodes[0].sql(f"CREATE REPOSITORY {cold} TYPE fs WITH (location = '{nodes}')")
        cluster.nodes[0].sql("SET GLOBAL cluster.cold.cache_size = '16kb'")
    for _ in range(THREADS):
        free.put({nodes: Sessions(cluster.nodes, cold_repository=cold) for nodes, cluster in corpus_clusters.items()})

    def run(group: Group) -> Problems:
        sessions = free.get()
        try:
            is_proof = any(one.record.takes for one in group.records)
            problems = prove_paths(group, sessions) if is_proof else run_group(group, ways, sessions)
            if is_proof and isinstance(ways, AllConfigurations | AloneConfigurations):
                for name, found in run_group(group, ways, sessions).items():
                    problems[name] += found
        finally:
            free.put(sessions)
        for sql, difference in differences(executors_report, schema_of(group)):
            own = [one.record.id for one in group.records if one.record.sql == sql]
            for name in own or problems:  # a difference in the setup counts against every record
                problems[name].append(f"{sql}: {difference}")
        return problems

    with ThreadPoolExecutor(THREADS) as threads:
        futures: dict[str, Future[Problems]] = {}
        size_max = EVERY_WAY_GROUP_MAX if isinstance(ways, AllConfigurations) else GROUP_MAX
        for group in groups((record for record in found if isinstance(record, Record)), size_max):
            future = threads.submit(run, group)
            futures.update((numbered.record.id, future) for numbered in group.records)
        yield futures
        threads.shutdown(cancel_futures=True)
    while not free.empty():
        for sessions in free.get().values():
            sessions.close()
