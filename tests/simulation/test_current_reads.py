"""Tests that a query sees every acknowledged write of any client, in a table with default settings."""

from __future__ import annotations

import itertools
from contextlib import suppress
from unittest import mock

import pytest
import trio

from cratepy.errors import CrateError
from cratepy.shards.reading import checkpoint_requests
from cratepy.storage.shard import Shard
from tests.simulation.nodes.scenarios import find_table, wait_all_started, wait_until
from tests.simulation.nodes.scripts import fetch, run_script
from tests.simulation.test_fresh_reads import open_session, run

#: Each returns the greatest ``n``, if the table has one row for each number from 1 on.
_QUERIES = (
    "SELECT count(*) FROM t",
    "SELECT max(n) FROM t",
    "SELECT n FROM t WHERE n = {n}",
    "SELECT n FROM t ORDER BY n DESC LIMIT 1",
    "SELECT count(*) FROM t a JOIN t b ON a.n = b.n",
    "SELECT count(*) FROM t WHERE MATCH (words, 'common')",
    "SELECT n FROM t WHERE MATCH (words, 'w{n}') ORDER BY _score DESC LIMIT 1",
    "SELECT n FROM t WHERE knn_match(place, [{n}, 0], 1) ORDER BY _score DESC LIMIT 1",
    "SELECT sum(rows) FROM hourly",
    "SELECT count(*) FROM shown",
)
_ROW = "INSERT INTO t (n, day, ts, words, place) VALUES ({n}, {n} / 20, {n}000000, 'common w{n}', [{n}, 0])"


async def _create_table(node, options: str) -> None:
    await node.sql(
        "CREATE TABLE t (n INT, day INT, ts TIMESTAMPTZ, words TEXT INDEX USING FULLTEXT, place FLOAT_VECTOR(2))"
        f" {options}"
    )
    await wait_all_started(node.world)


def _find_holders(living) -> list:
    """Return the nodes that have the first shard of ``t``, beginning with that of its primary."""
    by_id = {node.cluster.node_id: node for node in living}
    return [by_id[copy.node_id] for copy in find_table(living[0], "t").routing[0].copies]


async def _create_replicated_table(living) -> list:
    await _create_table(living[0], "CLUSTERED INTO 1 SHARDS WITH (number_of_replicas = 2)")
    await trio.sleep(15)  # The nodes learn that the table is small, and so read their own copies.
    return _find_holders(living)


def _get_copy(node) -> Shard:
    return node.statements.store.copy(find_table(node, "t").definition.uuid, 0)


@pytest.mark.parametrize(
    ("nodes", "options"),
    [
        (1, ""),
        (3, ""),
        (3, "CLUSTERED INTO 1 SHARDS WITH (number_of_replicas = 2)"),
        (3, "CLUSTERED INTO 2 SHARDS PARTITIONED BY (day) WITH (\"translog.durability\" = 'ASYNC')"),
    ],
)
def test_every_kind_of_query_sees_the_write_before_it_through_any_node(nodes: int, options: str) -> None:
    async def script(*living) -> None:
        await _create_table(living[0], options)
        await living[0].sql("CREATE VIEW shown AS SELECT n FROM t")
        await living[0].sql(
            "CREATE MATERIALIZED VIEW hourly AS SELECT date_trunc('hour', ts), count(*) AS rows FROM t GROUP BY 1"
        )
        await trio.sleep(15)
        numbers = itertools.count(1)
        for text, reader in itertools.product(_QUERIES, (*living, living[0], living[0])):  # Repetitions run inline.
            n = next(numbers)
            await living[n % nodes].sql(_ROW.format(n=n))
            assert await fetch(reader, text.format(n=n)) == [(n,)], (text, reader.name)
        for text, reader in itertools.product((_QUERIES[0], _QUERIES[5], _QUERIES[8]), living):
            await living[n % nodes].sql(f"DELETE FROM t WHERE n = {n}")
            n -= 1
            assert await fetch(reader, text) == [(n,)], (text, reader.name)

    run_script(script, nodes=nodes)


def test_a_replica_asks_its_primary_only_while_it_has_unapplied_operations() -> None:
    async def script(*living) -> None:
        primary, replica, _ = await _create_replicated_table(living)
        with mock.patch.object(checkpoint_requests, "_ask_primaries", wraps=checkpoint_requests._ask_primaries) as ask:
            for n in (1, 2):
                await primary.sql(_ROW.format(n=n))
            assert _get_copy(replica).has_unapplied_operations
            for _ in range(3):
                assert await fetch(replica, "SELECT max(n) FROM t") == [(2,)]
            assert ask.call_count == 1

    run_script(script, nodes=3)


def test_a_query_neither_sees_nor_awaits_a_write_that_is_not_acknowledged() -> None:
    async def script(*living) -> None:
        primary, *replicas = await _create_replicated_table(living)
        frozen = next(node for node in replicas if not node.cluster.is_master)
        (replica,) = (node for node in replicas if node is not frozen)
        await primary.sql(_ROW.format(n=1))
        await fetch(primary, "SELECT max(n) FROM t")
        primary.world.freezer.freeze(frozen.name)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(primary.sql, _ROW.format(n=2))
            await wait_until(lambda: _get_copy(replica).replication.logged_seq_no == 1)
            with trio.fail_after(0.5):
                assert [await fetch(node, "SELECT max(n) FROM t") for node in (primary, replica)] == [[(1,)]] * 2
            primary.world.freezer.resume(frozen.name)

    run_script(script, nodes=3)


@pytest.mark.parametrize("is_frozen", [False, True])
@pytest.mark.parametrize("reader", [0, 1])  # One of them is promoted.
def test_a_replica_shows_the_last_write_of_a_primary_that_is_lost(is_frozen: bool, reader: int) -> None:
    async def script(*living) -> None:
        primary, *replicas = await _create_replicated_table(living)
        for n in (1, 2):
            await primary.sql(_ROW.format(n=n))
        assert all(_get_copy(replica).has_unapplied_operations for replica in replicas)
        if is_frozen:
            primary.world.freezer.freeze(primary.name)
        else:
            primary.world.crash(primary.name, is_power_cut=True)
        assert await fetch(replicas[reader], "SELECT max(n) FROM t") == [(2,)]

    run_script(script, nodes=3)


def test_no_query_misses_a_write_during_a_resize() -> None:
    async def script(*living) -> None:
        await _create_table(living[0], "CLUSTERED INTO 2 SHARDS")
        written, is_resizing = 0, True

        async def write() -> None:
            nonlocal written
            while is_resizing:
                await living[1].sql(_ROW.format(n=written + 1))
                written += 1
                await trio.sleep(0.02)

        async def read(node) -> None:
            while is_resizing:
                least = written
                assert (await fetch(node, "SELECT count(n) FROM t"))[0][0] >= least
                await trio.sleep(0.03)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(write)
            for node in living:
                nursery.start_soon(read, node)
            await living[0].sql("ALTER TABLE t SET (number_of_shards = 3)")
            await trio.sleep(0.2)
            is_resizing = False
        assert written > 5

    run_script(script, nodes=3)


def test_a_write_with_a_search_goes_on_through_resizes() -> None:
    async def script(node) -> None:
        await _create_table(node, "CLUSTERED INTO 2 SHARDS")
        await node.sql(_ROW.format(n=1))
        updates, is_resizing = 0, True

        async def update(session) -> None:
            nonlocal updates
            while is_resizing:
                assert await run(session, "UPDATE t SET n = n + 1 WHERE MATCH (words, 'common')") == (1, [])
                updates += 1

        async with trio.open_nursery() as nursery:
            nursery.start_soon(update, open_session(node))
            for shards in (3, 1, 2):
                await node.sql(f"ALTER TABLE t SET (number_of_shards = {shards})")
            is_resizing = False
        assert await fetch(node, "SELECT n FROM t") == [(1 + updates,)]

    run_script(script)


def test_only_a_search_builds_a_text_segment() -> None:
    async def script(node) -> None:
        await _create_table(node, "CLUSTERED INTO 1 SHARDS")
        for n in range(1, 6):
            await node.sql(_ROW.format(n=n))
            assert await fetch(node, "SELECT max(n) FROM t") == [(n,)]
            await trio.sleep(0.7)
        assert _get_copy(node).segment_count == 0
        assert await fetch(node, "SELECT count(*) FROM t WHERE MATCH (words, 'common')") == [(5,)]
        await node.sql(_ROW.format(n=6))
        assert await fetch(node, "SELECT max(n) FROM t") == [(6,)]
        assert _get_copy(node).segment_count == 1

    run_script(script)


def test_the_rows_of_a_shard_are_counted_without_a_refresh() -> None:
    async def script(node) -> None:
        await node.sql("CREATE TABLE t (id INT PRIMARY KEY, n INT) CLUSTERED INTO 2 SHARDS")
        for text, count in (
            ("INSERT INTO t SELECT n, 0 FROM generate_series(1, 9) AS n", 9),
            ("DELETE FROM t WHERE id = 1", 8),
            ("OPTIMIZE TABLE t", 8),
            ("UPDATE t SET n = 1 WHERE id IN (2, 3, 4)", 8),
            ("DELETE FROM t WHERE id IN (4, 5)", 6),
            ("DELETE FROM t WHERE n = 1", 4),
        ):
            await node.sql(text)
            assert await fetch(node, "SELECT sum(num_docs) FROM sys.shards WHERE table_name = 't'") == [(count,)], text

    run_script(script)


def test_a_table_lags_only_while_it_sets_an_interval() -> None:
    async def script(first, second, _third) -> None:
        await _create_table(first, "WITH (refresh_interval = 600000)")
        await first.sql("SET GLOBAL \"cluster.routing.rebalance.enable\" = 'none'")
        await first.sql(_ROW.format(n=1))
        assert await fetch(second, "SELECT count(*) FROM t") == [(0,)]
        assert await fetch(first, "SELECT count(*) FROM t") == [(1,)], "a session sees its own writes"
        await first.sql(_ROW.format(n=2))
        await first.sql("ALTER TABLE t RESET (refresh_interval)")
        assert await fetch(second, "SELECT count(*) FROM t") == [(2,)]

    run_script(script, nodes=3)


def test_a_node_that_wakes_after_its_removal_reads_the_partitions_that_it_has_missed() -> None:
    async def script(*living) -> None:
        await _create_table(living[0], "CLUSTERED INTO 1 SHARDS PARTITIONED BY (day) WITH (number_of_replicas = 2)")
        sleeper, other = (node for node in living if not node.cluster.is_master)
        await other.sql(_ROW.format(n=1))
        assert await fetch(sleeper, "SELECT max(n) FROM t") == [(1,)]
        sleeper.world.freezer.freeze(sleeper.name)
        await trio.sleep(30)
        await other.sql(_ROW.format(n=100))
        sleeper.world.freezer.resume(sleeper.name)
        with suppress(CrateError):
            assert await fetch(sleeper, "SELECT max(n) FROM t") == [(100,)]
        await wait_all_started(sleeper.world)
        assert await fetch(sleeper, "SELECT max(n) FROM t") == [(100,)]

    run_script(script, nodes=3)
