"""Provides real processes for the end-to-end tests: a shared node, and a shared cluster with the flights data."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import duckdb
import pytest

from harness.flights import DATASETS, load, open_oracle, prepare
from harness.processes import Cluster
from tests import effort

#: The number of shards of the tables in each schema. Query results must not depend on it.
SHARD_COUNTS = {"one": 1, "three": 3, "seven": 7}


@pytest.fixture(scope="package")
def flights_files() -> dict[str, Path]:
    """The flights data files. They never change, and are kept between runs."""
    return prepare(Path(".demo") / "data")


@pytest.fixture(scope="package")
def oracle(flights_files: dict[str, Path]) -> duckdb.DuckDBPyConnection:
    """DuckDB over the same files."""
    return open_oracle(flights_files)


@pytest.fixture(scope="package")
def _three_nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("cluster")) as running:
        yield running
        running.discard()


@pytest.fixture(scope="package")
def _one_node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("node"), size=1) as running:
        yield running
        running.discard()


@pytest.fixture(scope="module")
def cluster(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """A shared cluster of three nodes, or of one in the short form of a module that is marked ``one_node``.

    Tests create their own tables under unique names.
    """
    is_single = not effort.is_long and request.node.get_closest_marker("one_node") is not None
    shared = request.getfixturevalue("_one_node" if is_single else "_three_nodes")
    if not is_single and request.path.parent.name in ("agents", "promql"):
        # The few rows of a test would otherwise stay in one shard, and no request would reach several nodes.
        shared.nodes[0].sql("SET GLOBAL ingest.number_of_shards = 0")
        yield shared
        shared.nodes[0].sql("RESET GLOBAL ingest.number_of_shards")
    else:
        yield shared


@pytest.fixture(scope="package")
def flights(_three_nodes: Cluster, flights_files: dict[str, Path]) -> Cluster:
    """The shared cluster of three nodes with the flights data in the schemas of SHARD_COUNTS."""
    for number, (schema, shards) in enumerate(SHARD_COUNTS.items()):
        for dataset in DATASETS:
            file = flights_files[dataset.name]
            load(_three_nodes.nodes[number % 3], dataset, file, shards=shards, schema=schema)
    return _three_nodes
