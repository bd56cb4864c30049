"""A plan returns the same rows as its relation, for every fixed case and for seeded random relations, on an oracle.

The result must not depend on where the shards are or on the size estimates.
"""

from __future__ import annotations

import random

import pytest

from cratepy.model.plan.plans import direct_leaf
from cratepy.model.plan.relations import Relation, Scan, SystemScan
from cratepy.model.plan.walk import operators
from cratepy.sql.plan.direct_reads import as_key_read, as_row_count
from tests import effort
from tests.sql.plan.building import Builder, state
from tests.sql.plan.planning import CASES, planned
from tests.sql.plan.random_relations import random_relation
from tests.sql.plan.simulation import Cluster, multiset

SHARDS = 6
SIZES = {
    "unknown": {},
    "left small": {"uuid-ta": 10, "uuid-tb": 9_000_000, "uuid-tc": 10},
    "all large": {f"uuid-{name}": 9_000_000 for name in ("ta", "tb", "tc")},
}
STATES = {
    "one node": state(1, SHARDS),
    "three nodes": state(3, SHARDS),
    "all on another": state(3, SHARDS, only_on="n2"),
    "two shards": state(3, 2),
}
SITUATIONS = (
    ("one node", "unknown"),
    ("three nodes", "unknown"),
    ("three nodes", "left small"),
    ("three nodes", "all large"),
    ("all on another", "unknown"),
    ("two shards", "unknown"),
)
#: Enough seeds for a few seconds. Thousands have been run once.
SEEDS = 16
#: The cases whose result depends on the order in which rows arrive.
UNDETERMINED = {"limit", "top_n", "top_groups", "window", "global_window"}


def _check(relation: Relation) -> None:
    wanted: list[str] | None = None
    for where, sizes in SITUATIONS:
        plan = planned(relation, STATES[where], SIZES[sizes]).plan
        if direct_leaf(plan) is not None:
            continue
        cluster = Cluster(STATES[where])
        if wanted is None:
            wanted = multiset(cluster.answer(relation))
        assert multiset(cluster.execute(plan)) == wanted, f"{where}, sizes {sizes}"


def _has_one_answer(name: str) -> bool:
    """There are no system tables here, and a limit over ties may give any of them."""
    reads_system_table = any(isinstance(node, SystemScan) for node in operators(CASES[name](Builder())))
    return not reads_system_table and name not in UNDETERMINED


@pytest.mark.parametrize("name", [name for name in CASES if _has_one_answer(name)])
def test_case_gives_the_same_rows_however_it_is_distributed(name: str) -> None:
    _check(CASES[name](Builder()))


@pytest.mark.parametrize("seed", effort.seeds(short=SEEDS, long=4 * SEEDS))
def test_random_relation_gives_the_same_rows_however_it_is_distributed(seed: int) -> None:
    _check(random_relation(random.Random(seed)))


def test_no_random_relation_is_mistaken_for_a_read_by_key_or_a_row_count() -> None:
    """Random relations with several scans pin no keys, so a direct read would be wrong."""
    for seed in range(SEEDS):
        relation = random_relation(random.Random(seed))
        if sum(isinstance(node, Scan) for node in operators(relation)) > 1:
            assert not isinstance(as_key_read(relation, state(3)), Relation)
            assert as_row_count(relation, (), state(3)) is None
