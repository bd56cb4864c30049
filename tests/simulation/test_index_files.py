"""Tests that every copy of a table's shards has the files of its indexes, through all that happens to the table."""

from __future__ import annotations

import errno
import math
from typing import Any

import pytest

from cratepy.storage.index.specs import list_declared
from cratepy.storage.maintenance import index_files
from cratepy.storage.read.segment_indexes import find_index
from tests.named_limits import limits
from tests.simulation.cold.archive import CREATE_REPOSITORY, WAIT, Archive
from tests.simulation.nodes.scenarios import (
    find_master,
    find_table,
    run_scenario,
    wait_all_started,
    wait_members,
    wait_until,
)
from tests.simulation.nodes.scripts import fetch
from tests.simulation.nodes.world import World

COLUMNS = "id INT, day INT, email TEXT, tags TEXT[], o OBJECT AS (k TEXT), PRIMARY KEY (id, day)"
FILL = "INSERT INTO t SELECT n, {}, 'A' || n, ['x' || n, 'y'], {{k = 'k' || n}} FROM generate_series(1, 40) AS s (n)"


@pytest.fixture(autouse=True)
def small_segments_have_files(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "STORED_INDEX_ROWS_MIN", 1)


def count_files(world: World) -> set[int]:
    """Return the numbers of index files that the segments of all shard copies have."""
    shards = (shard for node in world.living for shard in node.statements.store.shards())
    return {
        sum(file.name.startswith("index-") for file in entry.files)
        for shard in shards
        for entry in shard._core.manifest.segments
    }


def count_matches(world: World, name: str, value: Any) -> int:
    """Count the rows that an index finds in all shard copies."""
    count = 0
    for shard in (shard for node in world.living for shard in node.statements.store.shards()):
        for block in shard.blocks():
            spec = list_declared(block.layout)[name]
            index = find_index(block.live.segment, spec, block.layout, block.cache)
            assert index is not None
            found = index.find(spec.look_up([value]), math.inf)
            assert found is not None
            count += 0 if block.index else len(found)
    return count


def test_indexes_follow_their_table_through_failures_a_resize_and_a_restore() -> None:
    keys = {"a": ("lower(email)", "a7"), "b": ("tags", "x7"), "c": ("(o['k']), id DESC", "k7")}

    async def check(world: World, copies: int) -> None:
        await wait_all_started(world)
        await find_master(world).sql("OPTIMIZE TABLE t")
        await wait_until(lambda: count_files(world) == {4})  # The fourth is that of the primary key.
        assert [count_matches(world, name, value) for name, (_, value) in keys.items()] == [copies] * 3

    async def script(world: World) -> None:
        node = find_master(world)
        await node.sql(f"CREATE TABLE t ({COLUMNS}) CLUSTERED INTO 1 SHARDS WITH (number_of_replicas = 2)")
        await wait_all_started(world)
        await node.sql(FILL.format(1))
        await node.sql("OPTIMIZE TABLE t")
        absent = next(name for name in world.names if name != node.name)
        world.crash(absent, is_power_cut=True)
        await wait_members(world, 2)
        for name, (key, value) in keys.items():
            await node.sql(f"CREATE INDEX {name} ON t ({key})")
            assert count_matches(world, name, value) == 2
        world.start(absent)
        await wait_members(world, 3)
        await check(world, 3)
        await node.sql("ALTER TABLE t SET (number_of_shards = 2)")
        await check(world, 3)
        for statement in (
            CREATE_REPOSITORY,
            f"CREATE SNAPSHOT r.s ALL {WAIT}",
            "DROP TABLE t",
            f"RESTORE SNAPSHOT r.s ALL {WAIT}",
        ):
            await node.sql(statement)
        await check(world, 3)
        for name in keys:
            await node.sql(f"DROP INDEX {name}")
        assert not [path for process in world.living for path in process.disk._names if "/index-" in path]

    run_scenario(script)


def test_new_partitions_get_the_indexes_and_cold_ones_keep_theirs() -> None:
    async def script(world: World) -> None:
        (node,) = world.living
        for statement in (
            CREATE_REPOSITORY,
            f"CREATE TABLE t ({COLUMNS}) CLUSTERED INTO 1 SHARDS PARTITIONED BY (day)",
            "CREATE INDEX a ON t (email)",
            FILL.format(1),
            "ALTER TABLE t PARTITION (day = 1) MOVE TO REPOSITORY r",
            "CREATE INDEX b ON t (tags)",
            FILL.format(2),
            "OPTIMIZE TABLE t",
        ):
            await node.sql(statement)
        assert count_files(world) == {2, 3}
        for condition in ("email = 'A7'", "'x7' = ANY (tags)"):
            assert await fetch(node, f"SELECT id, day FROM t WHERE {condition} ORDER BY day") == [(7, 1), (7, 2)]
        await node.sql("ALTER TABLE t PARTITION (day = 1) MOVE TO LOCAL")
        await wait_until(lambda: count_files(world) == {3})

    run_scenario(script, nodes=1)


def test_a_build_that_fails_warns_and_is_repeated_in_the_background(monkeypatch: pytest.MonkeyPatch) -> None:
    def fill_disk(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    async def script(world: World) -> None:
        cluster = Archive(world)
        await cluster.sql(f"CREATE TABLE t ({COLUMNS}) CLUSTERED INTO 2 SHARDS WITH (number_of_replicas = 0)")
        await cluster.sql(FILL.format(1), "OPTIMIZE TABLE t")
        with monkeypatch.context() as full:
            full.setattr(index_files, "build_sections", fill_disk)
            assert "will update their indexes later" in await cluster.warnings("CREATE INDEX ON t (email)")
            assert await fetch(cluster.node, "SELECT id FROM t WHERE email = 'A7'") == [(7,)]
        await wait_until(lambda: count_files(world) == {2})

    run_scenario(script, nodes=2)


def test_a_key_whose_value_could_change_gets_no_index() -> None:
    async def script(world: World) -> None:
        (node,) = world.living
        await node.sql(f"CREATE TABLE t ({COLUMNS})")
        for key in ("id + random()", "email || current_user", "email || now()", "_version", "id + (SELECT 1)", "email"):
            await node.sql(f"CREATE INDEX ON t (({key}))")
        assert [index.name for index in find_table(node, "t").definition.sorted_indexes] == ["t_email_idx"]

    run_scenario(script, nodes=1)
