"""Every check passes on a healthy cluster, fails for its own reason, and works without a master."""

from __future__ import annotations

import msgspec
import pytest

from cratepy.cluster.metadata.commands import apply
from cratepy.cluster.missing_nodes import MissingNode
from cratepy.execution.system import checks
from cratepy.execution.system.checks import cluster_checks, node_checks, redundancy_checks
from cratepy.model.cluster.commands import CreatePartitions, CreateTable, NewPartition, SetClusterSettings
from cratepy.model.cluster.state import ClusterState, Coordination, ShardCopy, ShardRouting, TableState
from cratepy.model.cluster.table_health import tolerated_node_failures
from cratepy.model.cluster.watermarks import to_free_bytes
from tests.cluster.states import THREE, created, definition, node, with_nodes
from tests.named_limits import limits

replace = msgspec.structs.replace
GB = 1 << 30


def cluster(*ids: str, voters: int | None = None, zones: str = "", versions: str = "") -> ClusterState:
    """Return a cluster state whose nodes each have a zone letter and a version digit."""
    nodes = [
        replace(
            node(node_id),
            attributes={"zone": zones[i]} if i < len(zones) and zones[i] != "-" else {},
            version=f"1.{versions[i]}" if versions else "1.0",
        )
        for i, node_id in enumerate(ids)
    ]
    config = tuple(ids[: len(ids) if voters is None else voters])
    state = with_nodes(ClusterState(), *nodes)
    return replace(state, coordination=Coordination(term=1, committed_config=config, accepted_config=config))


def failed(state: ClusterState) -> dict[int, str]:
    return {check.id: check.description for check in cluster_checks(state) if not check.passed}


def failed_of_node(
    state: ClusterState,
    *,
    free: int = 50 * GB,
    problem: str | None = None,
    dangling: int = 0,
    reserved: int = limits.STATE_LOG_RESERVE_BYTES,
) -> list[int]:
    checks = node_checks(
        state,
        node_id="a",
        disk_total=100 * GB,
        disk_free=free,
        problem=problem,
        dangling=dangling,
        reserved=reserved,
    )
    return [check.id for check in checks if not check.passed]


def test_clusters_of_one_and_three_nodes_pass_all_checks() -> None:
    assert failed(cluster("a")) == {}
    assert failed(cluster("a", "b", "c")) == {}
    assert failed(replace(cluster("a", "b", "c"), master_id=None)) == {}
    assert [(check.id, check.severity) for check in cluster_checks(cluster("a"))] == [
        (2, 2), (101, 2), (102, 1), (103, 3), (104, 2), (105, 1),
    ]  # fmt: skip


def test_a_table_with_too_many_partitions_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(checks, "PARTITIONS_RECOMMENDED_MAX", 2)
    table = replace(definition(), partitioned_by=("b",))
    state = apply(THREE, CreateTable(definition=table))
    for number in range(3):
        assert 2 not in failed(state)
        new = NewPartition(f"part-{number}", (str(number),))
        state = apply(state, CreatePartitions(table_uuid=table.uuid, partitions=(new,)))
    assert "should not be greater than 2" in failed(state)[2]


def test_a_cluster_of_two_nodes_fails_the_voter_checks() -> None:
    assert "should have at least 3 voting nodes" in failed(cluster("a", "b", voters=1))[103]
    assert set(failed(cluster("a", "b", voters=2))) == {101, 103}


def test_an_even_number_of_voters_and_more_than_nine_are_reported() -> None:
    assert "voting nodes (4) should be odd" in failed(cluster(*"abcd"))[101]
    assert set(failed(cluster(*"abcdefghijk"))) == {102}
    assert failed(cluster(*"abcdefghijk", voters=9)) == {}


def test_zones_must_be_on_all_nodes_and_none_may_hold_a_majority_of_the_voters() -> None:
    assert failed(cluster(*"abc", zones="xyz")) == {}
    assert failed(cluster(*"abcde", zones="xxyyz")) == {}
    assert failed(cluster(*"abc", zones="xxy"))[104].endswith("Losing zone x leaves no majority.")
    assert failed(cluster(*"abc", zones="x-y"))[104].endswith("Nodes without a zone: b.")


def test_mixed_node_versions_are_reported() -> None:
    assert failed(cluster(*"abc", versions="121"))[105].endswith(": 1.1, 1.2.")


def test_watermark_checks_follow_the_cluster_settings() -> None:
    assert failed_of_node(THREE) == []
    assert failed_of_node(THREE, free=14 * GB) == [6]
    assert failed_of_node(THREE, free=9 * GB) == [5, 6]
    assert failed_of_node(THREE, free=4 * GB) == [5, 6], "4 GB are room for a while"
    assert failed_of_node(THREE, free=1 * GB) == [5, 6, 7]
    name = "cluster.routing.allocation.disk."
    lower = apply(THREE, SetClusterSettings(settings={f"{name}watermark.low": "40%"}))
    assert failed_of_node(lower) == [6]
    in_bytes = apply(THREE, SetClusterSettings(settings={f"{name}watermark.flood_stage": "20gb"}))
    assert failed_of_node(in_bytes, free=19 * GB) == [7]
    off = apply(THREE, SetClusterSettings(settings={f"{name}threshold_enabled": False}))
    assert failed_of_node(off, free=0) == []


@pytest.mark.parametrize(
    ("watermark", "free", "is_over"),
    [
        ("85%", 15, False),
        ("85%", 14, True),
        ("0.85", 14, True),
        ("0.85", 15, False),
        ("15b", 15, False),
        ("15", 14, True),
    ],
)
def test_a_watermark_is_a_used_fraction_or_free_bytes(watermark: str, free: int, is_over: bool) -> None:
    assert (free < to_free_bytes(watermark, total=100)) is is_over


def test_a_node_near_its_shard_limit_is_reported() -> None:
    state = created(with_nodes(ClusterState(), node("a")), shards=9)
    assert failed_of_node(apply(state, SetClusterSettings(settings={"cluster.max_shards_per_node": 10}))) == [8]
    assert failed_of_node(apply(state, SetClusterSettings(settings={"cluster.max_shards_per_node": 11}))) == []


def test_a_failing_disk_dangling_directories_and_a_missing_reserve_are_reported() -> None:
    assert failed_of_node(THREE, problem="a write failed", dangling=1) == [101, 102]
    assert failed_of_node(THREE, reserved=1) == [103]


def with_table(state: ClusterState, replicas: str, *holders: str) -> ClusterState:
    """Return the state with a master, and a table whose only shard has a started copy on each of the holders."""
    copies = tuple(
        ShardCopy(allocation_id=holder, node_id=holder, is_primary=holder == holders[0], state="started")
        for holder in holders
    )
    table = replace(definition(shards=1), replicas=replicas)
    routing = ShardRouting(shard=0, primary_term=1, in_sync=holders, copies=copies)
    return replace(state, master_id="a", tables={table.uuid: TableState(table, (routing,))})


@pytest.mark.parametrize(
    ("voters", "absent", "replicas", "holders", "tolerated", "failing"),
    [
        ("a", "", "0-1", "a", 0, []),
        ("a", "", "1", "a", 0, [108, 109]),
        ("abc", "", "1", "ab", 1, []),
        ("abc", "", "2", "abc", 1, []),
        ("abc", "", "0", "a", 0, [107]),
        ("abc", "", "1", "a", 0, [107, 108]),
        ("abc", "c", "0-1", "ab", 0, [106, 107]),
        ("abc", "c", "2", "ab", 0, [106, 107, 108, 109]),
        ("abcde", "", "2", "abc", 2, []),
        ("abcde", "", "1", "ab", 1, []),
        ("abcde", "e", "2", "abc", 1, [106]),
    ],
)
def test_fault_tolerance_is_limited_by_both_voters_and_shard_copies(
    voters: str, absent: str, replicas: str, holders: str, tolerated: int, failing: list[int]
) -> None:
    state = with_table(cluster(*voters), replicas, *holders)
    state = replace(state, nodes={key: member for key, member in state.nodes.items() if key != absent})
    assert tolerated_node_failures(state) == tolerated
    assert [c.id for c in redundancy_checks(state, state, list(map(MissingNode, absent))) if not c.passed] == failing


def test_redundancy_checks_name_missing_nodes_and_only_visible_tables() -> None:
    state, missing = with_table(cluster("a", "b"), "2", "a", "b"), [MissingNode("c", node("c"), 86_400_000)]
    text = " ".join(check.description for check in redundancy_checks(state, state, missing))
    assert "c since 1970-01-02 00:00:00 UTC" in text
    assert text.count("doc.t") == 2
    assert "doc.t" not in str(redundancy_checks(state, replace(state, tables={}), missing))
