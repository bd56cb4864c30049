"""Provides real processes for the end-to-end tests: one three-node shared cluster, loaded with the flights data."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import duckdb
import pytest

from harness.flights import DATASETS, load, open_oracle, prepare
from harness.processes import Cluster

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
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """An empty three-node cluster. Tests create their own tables under unique names."""
    with Cluster(tmp_path_factory.mktemp("cluster")) as running:
        yield running


@pytest.fixture(scope="package")
def flights(cluster: Cluster, flights_files: dict[str, Path]) -> Cluster:
    """The same cluster with the flights data in the schemas of SHARD_COUNTS."""
    for number, (schema, shards) in enumerate(SHARD_COUNTS.items()):
        for dataset in DATASETS:
            file = flights_files[dataset.name]
            load(cluster.nodes[number % 3], dataset, file, shards=shards, schema=schema)
    return cluster
