"""Tests that an inferred integer type widens to double precision when a fraction arrives, and that stored rows stay
correct.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any
from unittest import mock

import msgspec
import pytest

from cratepy.errors import ConversionError, StaleRouting
from cratepy.execution.multi_step import collect_rows
from cratepy.model.catalog.schema import ColumnDefinition
from cratepy.model.cluster.commands import ChangeTable
from cratepy.protocols.node.capabilities import Capability
from cratepy.shards.mirroring.shard_mirror import ShardMirror
from cratepy.statements.session.session import Session
from tests.simulation.interleaving import before_first_read
from tests.simulation.nodes.scripts import LocalNode, fetch, run_local_script

LARGE = 2**53 + 1
ROW = "(id, n, a, o) VALUES ({0}, {1}, [{1}], {{k = {1}, deep = {{list = [{{k = {1}}}]}}}})"
PLACES = "n, a, o['k'], o['deep']['list']['k']"


async def create_table(node: LocalNode, clauses: str = "") -> None:
    await node.sql("DROP TABLE IF EXISTS t")
    await node.sql(
        f"CREATE TABLE t (id INT PRIMARY KEY, o OBJECT AS (declared BIGINT)) CLUSTERED INTO 1 SHARDS {clauses} "
        "WITH (column_policy = 'dynamic', number_of_replicas = 0, refresh_interval = 0)"
    )


def places(value: float) -> tuple[Any, ...]:
    return value, [value], value, [value]


async def change_columns(node: LocalNode, **fields: Any) -> None:
    """Replace fields of every column but the key, to get the marks that an earlier version left."""
    (table,) = (state.definition for state in node.cluster.state.tables.values())
    columns: list[ColumnDefinition] = [table.columns[0]]
    columns += [msgspec.structs.replace(column, **fields) for column in table.columns[1:]]
    await node.cluster.submit(ChangeTable(definition=msgspec.structs.replace(table, columns=tuple(columns))))


@pytest.mark.parametrize("publish", ["REFRESH TABLE t", "OPTIMIZE TABLE t"])
def test_stored_and_cached_integers_are_read_as_doubles_before_and_after_a_merge(tmp_path: Path, publish: str) -> None:
    async def check(node: LocalNode, count: int) -> None:
        # repr distinguishes 1.0 from 1.
        for key in (1, 2):
            assert repr(await fetch(node, f"SELECT {PLACES} FROM t WHERE id = {key}")) == repr([places(float(key))])
        expected = [places(value) for value in (1.0, 2.0, 2.5)][:count]
        assert repr(await fetch(node, f"SELECT {PLACES} FROM t WHERE id <= 3 ORDER BY id")) == repr(expected)
        for place in ("n", "o['k']"):
            assert await fetch(node, f"SELECT sum({place} / 2) FROM t WHERE id > 3") == [(3000 * 7 / 2,)]
            assert await fetch(node, f"SELECT count(*) FROM t WHERE {place} BETWEEN 6.5 AND 7.5") == [(3000,)]
            assert await fetch(node, f"SELECT {place}, count(*) FROM t GROUP BY 1 ORDER BY 1 DESC LIMIT 1") == [
                (7, 3000)
            ]

    async def script(node: LocalNode) -> None:
        await create_table(node)
        await node.sql(f"INSERT INTO t {ROW.format(1, 1)}")
        await node.sql("INSERT INTO t (id, n, a, o) SELECT g, 7, [7], {k = 7} FROM generate_series(4, 3003) g")
        await node.sql(publish)
        await node.sql(f"INSERT INTO t {ROW.format(2, 2)}")
        for query in ("FROM t WHERE id <= 3", "FROM t WHERE id IN (1, 2)", "FROM t WHERE n = 7 AND o['k'] = 7"):
            await node.sql(f"SELECT {PLACES} {query}")
        await node.sql("SELECT sum(n), sum(o['k']) FROM t GROUP BY n, o['k']")
        await node.sql(f"INSERT INTO t {ROW.format(3, 2.5)}")
        await check(node, 1)
        await node.sql("REFRESH TABLE t")
        await check(node, 3)
        await node.sql("OPTIMIZE TABLE t WITH (max_num_segments = 1)")
        await check(node, 3)

    run_local_script(script, tmp_path)


def test_declared_columns_and_keys_keep_their_casts(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await create_table(node)
        await node.sql("INSERT INTO t (id, o) VALUES (1, {inferred = {k = 1}})")
        await node.sql("ALTER TABLE t ADD COLUMN o['inferred']['added'] BIGINT, ADD COLUMN added BIGINT")
        await node.sql(
            "INSERT INTO t (id, added, o) VALUES (2, '007', {declared = 1.5, inferred = {k = 1.5, added = 1.5}})"
        )
        assert await fetch(node, "SELECT added, o FROM t WHERE id = 2") == [
            (7, {"declared": 1, "inferred": {"k": 1.5, "added": 1}})
        ]

    run_local_script(script, tmp_path)


@pytest.mark.parametrize("is_refreshed", [False, True])
def test_a_large_integer_that_an_earlier_version_stored_prevents_widening(is_refreshed: bool, tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await create_table(node)
        await node.sql(f"INSERT INTO t {ROW.format(1, LARGE)}")
        await change_columns(node, large_integers=())
        if is_refreshed:
            await node.sql("REFRESH TABLE t")
        for column, value in (("n", "0.5"), ("a", "[0.5]"), ("o", "{k = 0.5}"), ("o", "{deep = {list = [{k = 0.5}]}}")):
            with pytest.raises(ConversionError, match="has held an integer that is too large"):
                await node.sql(f"INSERT INTO t (id, {column}) VALUES (2, {value})")
        assert await fetch(node, f"SELECT {PLACES} FROM t WHERE id = 1") == [places(LARGE)]

    run_local_script(script, tmp_path)


@pytest.mark.parametrize(("slower", "faster"), [(LARGE, 0.5), (0.5, LARGE)])
def test_a_large_integer_racing_with_a_fraction_is_decided_by_which_reaches_the_master_first(
    slower: float, faster: float, tmp_path: Path
) -> None:
    async def script(node: LocalNode) -> None:
        await create_table(node)
        await node.sql(f"INSERT INTO t {ROW.format(1, 1)}")
        submit, waiting = node.cluster.submit, [f"INSERT INTO t {ROW.format(2, faster)}"]

        async def overtaken(command: Any) -> Any:
            if waiting:
                await node.sql(waiting.pop())
            return await submit(command)

        with mock.patch.object(node.cluster, "submit", overtaken), pytest.raises(ConversionError, match="was inferred"):
            await node.sql(f"INSERT INTO t {ROW.format(3, slower)}")
        assert await fetch(node, f"SELECT {PLACES} FROM t WHERE id IN (2, 3)") == [places(faster)]

    run_local_script(script, tmp_path)


def test_a_column_that_a_stored_expression_uses_is_not_widened(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await create_table(node)
        await node.sql("INSERT INTO t (id, n, o) VALUES (1, 2, {k = 2, other = 2})")
        await node.sql("ALTER TABLE t ADD CONSTRAINT even CHECK (n / 2 * 2 = n AND o['k'] / 2 * 2 = o['k'])")
        for change in ("n = 0.5", "o['k'] = 0.5"):
            with pytest.raises(ConversionError, match="constraint even computes with it"):
                await node.sql(f"UPDATE t SET {change} WHERE id = 1")
        await node.sql("UPDATE t SET o['other'] = 0.5 WHERE id = 1")

    run_local_script(script, tmp_path)


def test_nothing_is_widened_while_an_older_node_is_in_the_cluster(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await create_table(node)
        await node.sql(f"INSERT INTO t {ROW.format(1, 1)}")
        with mock.patch.object(node.cluster.transport, "message_version", return_value=3):
            with pytest.raises(ConversionError, match="nodes of an older version"):
                await node.sql("INSERT INTO t (id, o) VALUES (2, {k = 0.5})")
            await node.sql(f"INSERT INTO t (id, n) VALUES (2, {LARGE})")
        await node.sql("INSERT INTO t (id, o) VALUES (3, {k = 0.5})")
        with pytest.raises(ConversionError, match="too large"):
            await node.sql("INSERT INTO t (id, n) VALUES (4, 0.5)")

    run_local_script(script, tmp_path)


def test_a_numeric_gets_no_digits_beside_an_older_node_or_under_a_constraint(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await create_table(node)
        await node.sql("INSERT INTO t (id, price) VALUES (1, 9.99::numeric(3, 2))")
        changes = ("INSERT INTO t (id, price) VALUES (2, 10)", "UPDATE t SET price = 10 WHERE id = 1")
        with mock.patch.object(node.cluster.transport, "message_version", return_value=Capability.DECIMAL_WIDENING - 1):
            for change in changes:
                with pytest.raises(ConversionError, match="nodes of an older version"):
                    await node.sql(change)
        await node.sql(changes[0])
        await node.sql("ALTER TABLE t ADD CONSTRAINT short CHECK (length(price::text) < 6)")
        with pytest.raises(ConversionError, match="constraint short computes with it"):
            await node.sql("UPDATE t SET price = 0.001 WHERE id = 1")

    run_local_script(script, tmp_path)


def test_statements_compiled_before_a_widening_do_not_truncate_fractions(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await create_table(node)
        await node.sql(f"INSERT INTO t {ROW.format(1, 1)}")
        session = Session(node.statements.for_sessions, user="crate", aborts_transactions=False)
        query = await session.compile("SELECT o['k'] + 1 FROM t")
        widen = "UPDATE t SET o['k'] = o['k'] + 0.5 WHERE id = 1"
        with before_first_read(node, widen):
            await node.sql("UPDATE t SET o['k'] = o['k'] + 1 WHERE id = 1")
        await node.sql("REFRESH TABLE t")
        assert [tuple(row) for row in await collect_rows(await session.execute(query))] == [(3.5,)]

    run_local_script(script, tmp_path)


def test_the_marks_survive_resizes_and_snapshots_and_old_partitions_fit_a_widened_table(tmp_path: Path) -> None:
    wait = "WITH (wait_for_completion = true)"

    async def script(node: LocalNode) -> None:
        await node.sql(f"CREATE REPOSITORY r TYPE fs WITH (location = '{tmp_path / 'repositories' / 'r'}')")
        await create_table(node, "PARTITIONED BY (id)")
        await node.sql(f"INSERT INTO t {ROW.format(1, 1)}")
        await node.sql(f"INSERT INTO t (id, large) VALUES (2, {LARGE})")
        await node.sql(f"CREATE SNAPSHOT r.s TABLE t {wait}")
        await node.sql("DROP TABLE t")
        await node.sql(f"RESTORE SNAPSHOT r.s TABLE t {wait}")
        await node.sql("DELETE FROM t WHERE id = 1")
        await node.sql(f"INSERT INTO t {ROW.format(3, 0.5)}")
        await node.sql(f"RESTORE SNAPSHOT r.s TABLE t PARTITION (id = 1) {wait}")
        await node.sql("ALTER TABLE t PARTITION (id = 3) SET (number_of_shards = 2)")
        await node.sql("REFRESH TABLE t")
        assert await fetch(node, f"SELECT {PLACES} FROM t WHERE id <> 2 ORDER BY id") == [places(1), places(0.5)]
        await node.sql("ALTER TABLE t RENAME COLUMN large TO renamed")
        with pytest.raises(ConversionError, match="too large"):
            await node.sql("INSERT INTO t (id, renamed) VALUES (3, 0.5)")

    run_local_script(script, tmp_path)


def test_the_statement_that_widens_a_column_can_read_and_return_it(tmp_path: Path) -> None:
    upsert = "INSERT INTO t (id, n) VALUES (1, 0.5) ON CONFLICT (id) DO UPDATE SET n = t.n + excluded.n RETURNING n"

    async def script(node: LocalNode) -> None:
        for statement, expected in (
            (f"INSERT INTO t {ROW.format(2, 0.5)} RETURNING {PLACES}", places(0.5)),
            ("INSERT INTO t (id, o) SELECT 2, {k = 0.5} RETURNING o['k']", (0.5,)),
            ("UPDATE t SET n = n + 0.5, o['k'] = o['k'] + 0.25 WHERE id = 1 RETURNING n, o['k']", (1.5, 1.25)),
            (upsert, (1.5,)),
        ):
            await create_table(node)
            await node.sql(f"INSERT INTO t {ROW.format(1, 1)}")
            assert await fetch(node, statement) == [expected]

    run_local_script(script, tmp_path)


def test_a_bulk_request_that_widens_what_it_searches_changes_each_row_once(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await create_table(node)
        await node.sql("INSERT INTO t (id, n) VALUES (1, 1), (2, 20)")
        await node.sql("REFRESH TABLE t")
        session = Session(node.statements.for_sessions, user="crate", aborts_transactions=False)
        update = await session.compile("UPDATE t SET n = n + 0.5 WHERE n BETWEEN $1 AND $1 + 5")
        items = await session.execute_bulk(update, [(0,), (19,)])
        assert [(item.rowcount, item.error) for item in items] == [(1, None), (1, None)]
        assert await fetch(node, "SELECT n FROM t WHERE id IN (1, 2) ORDER BY id") == [(1.5,), (20.5,)]

    run_local_script(script, tmp_path)


def test_a_mirror_rejects_rows_of_a_widened_key_until_it_has_the_new_type(tmp_path: Path) -> None:
    """Its segments would get a sub-column without the fractions."""

    async def script(node: LocalNode) -> None:
        await create_table(node)
        await node.sql("INSERT INTO t (id, o) VALUES (1, {k = 1})")
        (shard,) = node.statements.store.shards()
        before = shard.definition
        await node.sql("INSERT INTO t (id, o) VALUES (2, {k = 0.5})")
        read, pages = ShardMirror._decode_rows, []

        def record(mirror: ShardMirror, page: bytes) -> Any:
            pages.append(page)
            return read(mirror, page)

        with mock.patch.object(ShardMirror, "_decode_rows", record):
            await node.sql("ALTER TABLE t SET (number_of_shards = 2)")
        with pytest.raises(StaleRouting):
            read(mock.Mock(copy=mock.Mock(definition=before)), pages[0])
        await node.sql("REFRESH TABLE t")
        assert await fetch(node, "SELECT o['k'] FROM t ORDER BY id") == [(1,), (0.5,)]

    run_local_script(script, tmp_path)


@pytest.mark.parametrize("condition", ["id = 7", "n = 7", "MATCH(m, 'w7')", "MATCH(m, 'w7') ORDER BY _score DESC"])
def test_rows_that_were_read_before_have_the_wider_type_in_searches(tmp_path: Path, condition: str) -> None:
    async def script(node: LocalNode) -> None:
        await node.sql(
            "CREATE TABLE t (id INT PRIMARY KEY, m TEXT INDEX USING FULLTEXT, o OBJECT) CLUSTERED INTO 1 SHARDS "
            "WITH (column_policy = 'dynamic', number_of_replicas = 0)"
        )
        rows = ", ".join(f"({row}, 'w{row}', {row}, {{k = {row}}})" for row in range(800))
        await node.sql(f"INSERT INTO t (id, m, n, o) VALUES {rows}")
        await node.sql("OPTIMIZE TABLE t")
        query = f"SELECT n, o['k'] FROM t WHERE {condition} LIMIT 2"
        assert repr(await fetch(node, query)) == "[(7, 7)]"
        await node.sql("INSERT INTO t (id, n, o) VALUES (-1, 0.5, {k = 0.5})")
        await node.sql("REFRESH TABLE t")
        assert repr(await fetch(node, query)) == "[(7.0, 7.0)]"
        ((document,),) = await fetch(node, f"SELECT _doc FROM t WHERE {condition} LIMIT 2")
        assert repr(document["n"]) == "7.0"

    run_local_script(script, tmp_path)
