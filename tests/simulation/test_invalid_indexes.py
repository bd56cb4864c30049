"""Tests that an index whose expression exceeds its limits becomes invalid, while its table and its rules go on."""

from __future__ import annotations

from collections import Counter

import pytest

from cratepy.errors import DuplicateKey, IndexTooCostly
from cratepy.functions import evaluate
from cratepy.model.cluster.state import ClusterState
from cratepy.protocols.node.capabilities import Capability
from cratepy.storage.index import allowances
from cratepy.storage.maintenance.index_files import list_missing
from cratepy.storage.maintenance.merger import ShardMerger
from tests.named_limits import limits
from tests.simulation.cold.archive import Archive
from tests.simulation.nodes.scenarios import find_master, run_scenario, wait_all_started, wait_members, wait_until
from tests.simulation.nodes.scripts import fetch
from tests.simulation.nodes.world import World
from tests.simulation.test_index_files import count_files

TABLE = "CREATE TABLE t (id INT PRIMARY KEY, n INT, day INT) CLUSTERED INTO 1 SHARDS WITH (number_of_replicas = '0-2')"
#: The clock of these tests counts the calls of md5, so this takes a second for each row whose ``n`` is positive.
SLOW = "(CASE WHEN n > 0 THEN md5(id::text) ELSE id::text END)"
HUGE = "(string_to_array(repeat('a,', n), ','))"
VALID = "SELECT indisvalid FROM pg_index WHERE NOT indisprimary"
CHECK = "SELECT description FROM sys.checks WHERE id = 139"


@pytest.fixture(autouse=True)
def calls(monkeypatch: pytest.MonkeyPatch) -> Counter[str]:
    """Count the calls of ``md5``, and let each take a second."""
    counted, find_function = Counter[str](), evaluate.row_function

    def count_calls(name: str, *types: object) -> object:
        counted[name] += 1
        return find_function(name, *types)

    monkeypatch.setattr(evaluate, "row_function", count_calls)
    monkeypatch.setattr(allowances, "processor_seconds", lambda: (counted["md5"], 0))
    monkeypatch.setattr(allowances, "_CHECK_INTERVAL_S", 0)
    monkeypatch.setattr(limits, "STORED_INDEX_ROWS_MIN", 1)
    monkeypatch.setattr(limits, "RUN_BYTES_MAX", 2**20)
    return counted


def fill(first: int, last: int, n: int) -> str:
    return f"INSERT INTO t SELECT id, {n}, 1 FROM generate_series({first}, {last}) AS s (id)"


def is_recorded(world: World) -> bool:
    tables = (table.definition for node in world.living for table in node.cluster.state.tables.values())
    return all(index.failure for table in tables for index in table.sorted_indexes)


@pytest.mark.parametrize(
    ("key", "reason", "is_created_first"),
    [(SLOW, "millisecond", True), (HUGE, "too large", False)],
    ids=["slow", "huge"],
)
def test_a_costly_index_stays_invalid_on_all_nodes_until_it_is_repaired(
    key: str, reason: str, is_created_first: bool, calls: Counter[str]
) -> None:
    async def script(world: World) -> None:
        cluster = Archive(world)
        await cluster.sql(TABLE)
        await wait_all_started(world)
        if is_created_first:
            await cluster.sql(f"CREATE INDEX costly ON t ({key})")
        await cluster.sql(fill(1, 5, 0), fill(6, 100, 20_000), "OPTIMIZE TABLE t")
        if not is_created_first:
            assert reason in await cluster.warnings(f"CREATE INDEX costly ON t ({key})")
        await wait_until(lambda: is_recorded(world))
        assert calls["md5"] < 30

        calls.clear()
        for name in world.names:
            world.crash(name, is_power_cut=True)
        for name in world.names:
            world.start(name)
        await wait_members(world, 3)
        await wait_all_started(world)
        node = find_master(world)
        await node.sql(fill(101, 120, 20_000))
        await node.sql("OPTIMIZE TABLE t")
        assert calls["md5"] == 0
        for other in world.living:
            assert await fetch(other, VALID) == [(False,)]
            assert reason in str(await fetch(other, CHECK))
        assert await fetch(node, f"SELECT id FROM t WHERE {SLOW} = '3'") == [(3,)]

        await node.sql("DELETE FROM t WHERE n > 0")
        await node.sql("OPTIMIZE TABLE t WITH (max_num_segments = 1)")
        await node.sql("REINDEX INDEX costly")
        assert (await fetch(node, VALID), await fetch(node, CHECK), count_files(world)) == ([(True,)], [], {2})

    run_scenario(script)


def test_the_index_of_a_partition_becomes_invalid_in_its_table() -> None:
    async def script(world: World) -> None:
        cluster = Archive(world)
        await cluster.sql("CREATE TABLE t (id INT, n INT, day INT) CLUSTERED INTO 2 SHARDS PARTITIONED BY (day)")
        await cluster.sql(f"CREATE INDEX ON t ({SLOW})", fill(1, 100, 1), "OPTIMIZE TABLE t")
        await wait_until(lambda: is_recorded(world))
        await cluster.sql("CREATE TABLE copied (LIKE t INCLUDING ALL)")
        assert sorted(await fetch(cluster.node, VALID)) == [(False,), (True,)]

    run_scenario(script, nodes=1)


@pytest.mark.parametrize("clause", ["", "PARTITIONED BY (day)"])
def test_reindex_repairs_an_index_whose_failure_an_older_node_keeps_out_of_the_state(
    monkeypatch: pytest.MonkeyPatch, clause: str
) -> None:
    older = Capability.INVALID_INDEXES - 1

    async def script(world: World) -> None:
        cluster = Archive(world)
        monkeypatch.setattr(ClusterState, "all_nodes_have", lambda _state, capability: capability <= older)
        monkeypatch.setattr(cluster.node.statements.for_sessions.compiler, "protocol_level", lambda *_: older)
        await cluster.sql(f"CREATE TABLE t (id INT, n INT, day INT) CLUSTERED INTO 1 SHARDS {clause}")
        await cluster.sql(fill(1, 5, 0), fill(6, 100, 1), "OPTIMIZE TABLE t", f"CREATE INDEX costly ON t ({SLOW})")
        assert not is_recorded(world)
        await cluster.sql("REINDEX INDEX costly")
        assert (await fetch(cluster.node, VALID), count_files(world)) == ([(False,)], {0})
        await cluster.sql("DELETE FROM t WHERE n > 0", "OPTIMIZE TABLE t WITH (max_num_segments = 1)")
        await cluster.sql("REINDEX INDEX costly")
        assert (await fetch(cluster.node, VALID), count_files(world)) == ([(True,)], {1})

    run_scenario(script, nodes=1)


@pytest.mark.parametrize(("kind", "is_built"), [("UNIQUE INDEX", True), ("INDEX", False)])
def test_a_flush_computes_a_unique_key_that_the_next_write_would_need(
    monkeypatch: pytest.MonkeyPatch, calls: Counter[str], kind: str, is_built: bool
) -> None:
    monkeypatch.setattr(allowances, "processor_seconds", lambda: (calls["md5"] * 0.000_1, 0))
    monkeypatch.setattr(allowances, "PASSING_SPARE_S", 0.001)
    monkeypatch.setattr(ShardMerger, "lacks_expression_index", False)  # Nothing is built in the background.

    async def script(world: World) -> None:
        await Archive(world).sql(TABLE, f"CREATE {kind} ON t ({SLOW})", fill(1, 100, 1), "OPTIMIZE TABLE t")
        (shard,) = world.living[0].statements.store.shards()
        (live,) = shard._core.state.segments
        assert (not list_missing(live.segment, shard._core.layout)) == is_built

    run_scenario(script, nodes=1)


def test_a_slow_unique_index_refuses_large_writes_and_still_finds_every_duplicate() -> None:
    async def script(world: World) -> None:
        cluster = Archive(world)
        key = "(CASE WHEN n > 0 THEN md5(day::text) END)"
        await cluster.sql(TABLE, f"CREATE UNIQUE INDEX ON t ({key})")
        with pytest.raises(IndexTooCostly, match="fewer rows"):
            await cluster.sql("INSERT INTO t SELECT id, 1, id FROM generate_series(1, 100) AS s (id)")
        assert await fetch(cluster.node, VALID) == [(True,)]
        await cluster.sql(*(f"INSERT INTO t VALUES ({row}, 1, {row})" for row in range(20)), "OPTIMIZE TABLE t")
        await wait_until(lambda: is_recorded(world))

        # Each attempt computes some of the hashes that the segment lacks.
        with pytest.raises(DuplicateKey):
            for _ in range(20):
                with pytest.raises(IndexTooCostly):
                    await cluster.sql("INSERT INTO t VALUES (100, 1, 19)")
        for day in range(20):
            with pytest.raises(DuplicateKey):
                await cluster.sql(f"INSERT INTO t VALUES (100, 1, {day})")
        await cluster.sql("INSERT INTO t VALUES (100, 1, 100)")

    run_scenario(script, nodes=1)


def test_a_unique_index_is_not_added_to_rows_that_cannot_be_checked() -> None:
    async def script(world: World) -> None:
        cluster = Archive(world)
        await cluster.sql(TABLE, fill(1, 100, 1), "OPTIMIZE TABLE t")
        with pytest.raises(IndexTooCostly):
            await cluster.sql(f"CREATE UNIQUE INDEX ON t ({SLOW})")
        await wait_until(lambda: is_recorded(world))
        await cluster.sql(fill(101, 200, 1))
        assert await fetch(cluster.node, VALID) == []

    run_scenario(script, nodes=1)
