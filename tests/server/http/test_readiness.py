"""Tests the conditions of each readiness level."""

from __future__ import annotations

from dataclasses import dataclass

import msgspec
import pytest

from cratepy.cluster.allocation.allocation import start_shards
from cratepy.cluster.metadata.commands import apply
from cratepy.model.cluster.commands import CreateTable, StartedCopy
from cratepy.model.cluster.node_health import HEALTHY, Impairment, NodeHealth
from cratepy.model.cluster.state import ClusterState
from cratepy.server.http.readiness import LEVELS, unready_reason
from tests.cluster.states import definition, node, with_nodes


@dataclass
class Facts:
    state: ClusterState
    is_joined: bool = True
    refuses_reads: bool = False
    has_recovered: bool = True
    health: NodeHealth = HEALTHY


EMPTY = with_nodes(ClusterState(version=1, master_id="a"), node("a"))
STARTING = apply(EMPTY, CreateTable(definition=definition(shards=1)))
SHARD = STARTING.tables["uuid-t"].routing[0]
COPY = StartedCopy(
    table_uuid="uuid-t", shard=0, allocation_id=SHARD.copies[0].allocation_id, primary_term=SHARD.primary_term
)
STARTED = start_shards(STARTING, [COPY])


@pytest.mark.parametrize(
    ("facts", "ready"),
    [
        (Facts(ClusterState(), is_joined=False), 0),
        (Facts(msgspec.structs.replace(STARTED, master_id=None), refuses_reads=True), 0),
        (Facts(msgspec.structs.replace(STARTED, master_id=None)), 1),
        *((Facts(STARTED, health=NodeHealth(kind)), int(kind is Impairment.NO_LEASE)) for kind in Impairment),
        (Facts(STARTING), 2),
        (Facts(with_nodes(STARTED, node("a"), node("b"))), 3),
        (Facts(STARTED), 4),
    ],
)
def test_a_level_includes_those_before_it(facts: Facts, ready: int) -> None:
    assert [unready_reason(facts, level) is None for level in LEVELS[:4]] == [True] * ready + [False] * (4 - ready)
    assert (unready_reason(facts, "recovered") is None) == (ready >= 2)


def test_only_the_level_recovered_waits_for_the_recovery_after_a_start() -> None:
    assert [level for level in LEVELS if unready_reason(Facts(STARTED, has_recovered=False), level)] == ["recovered"]


def test_the_reason_names_no_table() -> None:
    assert unready_reason(Facts(STARTING), "green") == "a shard has no started primary: see sys.health"
    two_nodes = Facts(with_nodes(STARTED, node("a"), node("b")))  # with two nodes, 0-1 replicas means 1
    assert unready_reason(two_nodes, "green") == "a table is missing replicas: see sys.health"
