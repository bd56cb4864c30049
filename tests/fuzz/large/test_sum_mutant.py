"""Checks that the fuzzer finds the rows that a view with sums loses in a node whose remedy is taken out."""

from __future__ import annotations

import contextlib
import sys
from pathlib import Path

import pytest

from harness.processes import Cluster
from tests.fuzz.fuzzer import LARGE, Fuzzer
from tests.fuzz.large import repeated_sums
from tests.fuzz.large.checking import GENERATORS
from tests.fuzz.servers import postgres_dsn

pytestmark = [pytest.mark.processes, pytest.mark.long]


def test_sums_that_are_computed_twice_are_found(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, size=1)
    cluster.nodes[0].prefix = (sys.executable, "-m", "tests.fuzz.large.sum_mutant")
    seeds = range(GENERATORS.index(repeated_sums.generate_query), 300 * len(GENERATORS), len(GENERATORS))
    with postgres_dsn() as postgres, cluster:
        if postgres is None:
            pytest.skip("PostgreSQL is not installed")
        with contextlib.closing(Fuzzer(postgres, name="sum_mutant", ours=cluster.nodes[0].dsn)) as fuzzer:
            failures = filter(None, (fuzzer.check(seed, LARGE, shrinks=False) for seed in seeds))
            assert any(failure.kind.startswith("wrong rows") for failure in failures)
