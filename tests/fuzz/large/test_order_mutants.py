"""Checks that the fuzzer finds lost orders and rounded recursions in a node whose remedies are taken out."""

from __future__ import annotations

import contextlib
import sys
from pathlib import Path

import pytest

from harness.processes import Cluster
from tests.fuzz.fuzzer import LARGE, Fuzzer
from tests.fuzz.large import mixed_recursions, ordered_subqueries
from tests.fuzz.large.checking import GENERATORS
from tests.fuzz.servers import postgres_dsn

pytestmark = [pytest.mark.processes, pytest.mark.long]


def test_lost_orders_and_rounded_recursions_are_found(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, size=1)
    cluster.nodes[0].prefix = (sys.executable, "-m", "tests.fuzz.large.order_mutants")
    with postgres_dsn() as postgres, cluster:
        if postgres is None:
            pytest.skip("PostgreSQL is not installed")
        with contextlib.closing(Fuzzer(postgres, name="mutants", ours=cluster.nodes[0].dsn)) as fuzzer:
            for module in (ordered_subqueries, mixed_recursions):
                seeds = range(GENERATORS.index(module.generate_query), 40 * len(GENERATORS), len(GENERATORS))
                failures = filter(None, (fuzzer.check(seed, LARGE, shrinks=False) for seed in seeds))
                assert any(failure.kind.startswith("wrong rows") for failure in failures), module.__name__
