"""Tests that ADD COLUMN gives its default to existing rows, on every path that reads them."""

from __future__ import annotations

from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from cratepy.errors import (
    BadRequest,
    CheckViolation,
    CrateError,
    NotNullViolation,
    OperationOnInaccessibleRelation,
    ResizeFailed,
    RestoreIncompatible,
    SQLParseError,
    UnsupportedFeature,
)
from cratepy.execution.plan_executor import PlanExecutor
from cratepy.execution.writes.block_writer import BlockWriter
from cratepy.model.catalog.names import RelationName
from cratepy.statements.session.session import Session
from tests.simulation.nodes.scripts import LocalNode, fetch, run_local_script
from tests.simulation.test_rewrites import rewriting, run

DEFAULTS = {
    "BOOLEAN": "true",
    "SMALLINT": "-7",
    "BIGINT": "2 + 3",
    "DOUBLE PRECISION": "'NaN'",
    "NUMERIC(8, 2)": "1.5",
    "TEXT": f"'{'long ' * 10}'",
    "CHAR(4)": "'ab'",
    "TIMESTAMPTZ": "'2024-03-01 10:00Z'",
    "DATE": "'2024-03-01'",
    "INTERVAL": "'1 day'",
    "IP": "'10.0.0.1'",
    "UUID": "'00000000-0000-0000-0000-000000000007'",
    "JSONB": "'{\"a\": [1]}'",
    "BYTEA": "'\\x00ff'",
    "TEXT[]": "['a', NULL]",
    "INT[]": "[]",
    "GEO_POINT": "[1.0, 2.0]",
    "FLOAT_VECTOR(2)": "[1.0, 2.0]",
    "ARRAY(OBJECT AS (a INT))": "[{a = 1}, {a = 2}]",
}


async def create_table(node: LocalNode, clauses: str = "") -> None:
    """Create a table with 200 rows in a segment, one of them deleted, and one more row in the write buffer."""
    await run(
        node,
        "CREATE TABLE t (k INT, d INT DEFAULT 0, words TEXT DEFAULT 'hay' INDEX USING FULLTEXT, PRIMARY KEY (k, d)) "
        f"CLUSTERED INTO 1 SHARDS {clauses} WITH (refresh_interval = 0)",
        "INSERT INTO t (k) SELECT * FROM generate_series(1, 200)",
        "DELETE FROM t WHERE k = 200",
    )
    await node.sql("INSERT INTO t (k) VALUES (200)")


def uuid_of(node: LocalNode) -> str:
    table = node.cluster.state.table(RelationName("doc", "t"))
    assert table is not None
    return table.definition.uuid


def test_old_rows_read_like_a_new_row_for_every_type(tmp_path: Path) -> None:
    names = [f"c{number}" for number in range(len(DEFAULTS))]
    columns = ", ".join([*names, "c18['a']"])

    async def check(node: LocalNode, expected: str) -> None:
        every_key = ", ".join(map(str, range(1, 201)))
        for clause, count in (
            ("WHERE k = 1 AND d = 0", 1),
            ("WHERE k = 200 AND d = 0", 1),
            (f"WHERE k IN ({every_key}) AND d = 0", 200),
            ("WHERE k < 5", 4),
            ("WHERE k < 200", 199),
            ("WHERE MATCH(words, 'hay') AND k < 200", 199),
            ("WHERE MATCH(words, 'hay') ORDER BY _score DESC LIMIT 3", 3),
            ("ORDER BY k LIMIT 2", 2),
        ):
            rows = await fetch(node, f"SELECT {columns} FROM t {clause}")
            assert [repr(row) for row in rows] == [expected] * count, clause

    async def script(node: LocalNode) -> None:
        await create_table(node)
        before = uuid_of(node)
        for name, (kind, value) in zip(names, DEFAULTS.items(), strict=True):
            await node.sql(f"ALTER TABLE t ADD COLUMN {name} {kind} NOT NULL DEFAULT {value}")
        assert uuid_of(node) == before
        await node.sql("INSERT INTO t (k) VALUES (201)")
        (new,) = await fetch(node, f"SELECT {columns} FROM t WHERE k = 201 AND d = 0")
        await check(node, repr(new))
        for step in ("REFRESH TABLE t", "UPDATE t SET words = 'hay bale' WHERE k % 7 = 1"):
            await run(node, step)
            await check(node, repr(new))
        documents = await fetch(node, "SELECT _raw FROM t WHERE k BETWEEN 2 AND 4 OR k = 201")
        documents += await fetch(node, "SELECT _raw FROM t WHERE k = 2 AND d = 0")
        assert len({str(raw).partition(",")[2] for (raw,) in documents}) == 1
        await node.sql("OPTIMIZE TABLE t WITH (max_num_segments = 1)")
        await check(node, repr(new))

    run_local_script(script, tmp_path)


@pytest.mark.parametrize("clauses", ["", "PARTITIONED BY (d)"])
def test_filters_and_aggregates_see_the_value_after_later_changes(clauses: str, tmp_path: Path) -> None:
    async def check(node: LocalNode, name: str) -> None:
        for condition, count in (("= 7", 200), ("> 7", 1), ("< 7", 0), ("IS NULL", 2), ("IN (6, 7)", 200)):
            assert await fetch(node, f"SELECT count(*) FROM t WHERE {name} {condition}") == [(count,)], condition
        assert await fetch(node, f"SELECT min({name}), count({name}), sum({name}) FROM t") == [(7, 201, 1409)]
        groups = await fetch(node, f"SELECT {name}, tag, count(*) FROM t GROUP BY 1, 2 ORDER BY 1")
        assert groups == [(7, "a", 200), (9, "a", 1), (None, "a", 2)]
        assert await fetch(node, f"SELECT {name} FROM t ORDER BY 1 LIMIT 1") == [(7,)]
        assert await fetch(node, "SELECT count(*) FROM t WHERE tag = 'a' AND plain IS NULL") == [(203,)]

    async def script(node: LocalNode) -> None:
        await create_table(node, clauses)
        await node.sql("ALTER TABLE t ADD COLUMN v INT DEFAULT 7, ADD COLUMN tag TEXT DEFAULT 'a', ADD plain INT")
        await node.sql("INSERT INTO t (k, v) VALUES (201, NULL)")
        await node.sql("ALTER TABLE t ALTER v SET DEFAULT 9")
        await node.sql("INSERT INTO t (k) VALUES (202)")
        await node.sql("ALTER TABLE t ALTER v DROP DEFAULT")
        await run(node, "ALTER TABLE t ALTER plain SET DEFAULT NULL", "INSERT INTO t (k) VALUES (203)")
        await check(node, "v")
        await node.sql("ALTER TABLE t RENAME v TO w")
        partition = "PARTITION (d = 0)" if clauses else ""
        for step in ("ALTER TABLE t ALTER w TYPE BIGINT", f"ALTER TABLE t {partition} SET (number_of_shards = 2)"):
            await run(node, step)
            await check(node, "w")

    run_local_script(script, tmp_path)


def test_the_value_survives_a_restart_and_reaches_a_materialized_view(tmp_path: Path) -> None:
    async def before(node: LocalNode) -> None:
        await create_table(node)
        await node.sql("ALTER TABLE t ADD COLUMN v INT DEFAULT 7, ADD COLUMN at TIMESTAMPTZ DEFAULT now()")
        await node.sql("INSERT INTO t (k, v, at) VALUES (201, NULL, NULL)")

    async def after(node: LocalNode) -> None:
        await run(node, "CREATE TABLE copy (LIKE t INCLUDING ALL)")
        assert await fetch(node, "SELECT count(v), sum(v), count(DISTINCT at) FROM t") == [(200, 1400, 1)]
        await node.sql("CREATE MATERIALIZED VIEW m AS SELECT date_trunc('day', at) AS day, sum(v) FROM t GROUP BY 1")
        await run(node, "DELETE FROM t WHERE k = 1", "REFRESH MATERIALIZED VIEW m")
        assert await fetch(node, "SELECT sum FROM m WHERE day IS NOT NULL") == [(1393,)]
        copy = node.cluster.state.table(RelationName("doc", "copy"))
        assert copy is not None
        assert not any(column.missing_value for column in copy.definition.columns)

    run_local_script(before, tmp_path)
    run_local_script(after, tmp_path)


def test_a_rewrite_fills_volatile_indexed_and_large_defaults(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await create_table(node)
        async with rewriting(node, "ADD token UUID NOT NULL DEFAULT gen_random_uuid(), ADD v INT DEFAULT 7, ADD n INT"):
            await node.sql("INSERT INTO t (k) VALUES (201)")
        await run(
            node,
            "ALTER TABLE t ADD note TEXT DEFAULT 'no needle' INDEX USING FULLTEXT",
            "ALTER TABLE t ADD large TEXT DEFAULT repeat('x', 5000)",
        )
        query = "SELECT count(DISTINCT token), sum(v), count(n), min(length(large)) FROM t WHERE MATCH(note, 'needle')"
        assert await fetch(node, query) == [(201, 1407, 0, 5000)]

    run_local_script(script, tmp_path)


def test_a_column_that_existing_rows_would_violate_needs_an_empty_table(tmp_path: Path) -> None:
    refused: dict[str, type[CrateError]] = {
        "INT NOT NULL": NotNullViolation,
        "INT NOT NULL DEFAULT NULL": NotNullViolation,
        "INT DEFAULT 0 CHECK (x > 0)": CheckViolation,
        "INT CHECK (x IS NOT NULL)": CheckViolation,
        "DOUBLE DEFAULT random() CHECK (x > 1)": CheckViolation,
        "DOUBLE DEFAULT random(), ADD y INT NOT NULL": NotNullViolation,
        "VARCHAR(2) DEFAULT repeat('a', 3)": CrateError,
        "INT NOT NULL DEFAULT nextval('s')": NotNullViolation,
        "SERIAL": UnsupportedFeature,
        "INT GENERATED ALWAYS AS k + 1": UnsupportedFeature,
    }

    async def script(node: LocalNode) -> None:
        await node.sql("CREATE TABLE t (k INT) CLUSTERED INTO 1 SHARDS WITH (refresh_interval = 0)")
        await node.sql("CREATE SEQUENCE s")
        await node.sql("CREATE TABLE empty (k INT) PARTITIONED BY (k)")
        await node.sql("INSERT INTO t VALUES (1)")
        for column, error in refused.items():
            with pytest.raises(error):
                await node.sql(f"ALTER TABLE t ADD x {column}")
            await node.sql(f"ALTER TABLE empty ADD x {column}")
            await node.sql("ALTER TABLE empty DROP x, DROP IF EXISTS y")
        await node.sql("ALTER TABLE t ADD x INT CHECK (x > 0), ADD y INT NOT NULL DEFAULT 1 CHECK (y > 0)")
        assert await fetch(node, "SELECT * FROM t") == [(1, None, 1)]
        await node.sql("INSERT INTO empty VALUES (1)")
        await node.sql("ALTER TABLE empty PARTITION (k = 1) CLOSE")
        with pytest.raises(OperationOnInaccessibleRelation):
            await node.sql("ALTER TABLE empty ADD x INT NOT NULL")

    run_local_script(script, tmp_path)


def test_a_row_that_arrives_after_the_table_was_found_empty_removes_the_constraint(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        check_empty = PlanExecutor._check_empty

        async def check_and_insert(*arguments: Any) -> None:
            await check_empty(*arguments)
            await node.sql("INSERT INTO t VALUES (1)")

        await node.sql("CREATE TABLE t (k INT) CLUSTERED INTO 1 SHARDS")
        with (
            mock.patch.object(PlanExecutor, "_check_empty", check_and_insert),
            pytest.raises(NotNullViolation, match="added without this constraint"),
        ):
            await node.sql("ALTER TABLE t ADD x INT NOT NULL")
        assert await node.sql("UPDATE t SET k = 2") == 1

    run_local_script(script, tmp_path)


def test_an_insert_that_was_compiled_before_the_column_gives_it_the_default(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await node.sql("CREATE TABLE t (k INT PRIMARY KEY) CLUSTERED INTO 1 SHARDS")
        session = Session(node.statements.for_sessions, user="crate", aborts_transactions=False)
        inserts = [await session.compile(f"INSERT INTO t (k) VALUES {rows}") for rows in ("(1)", "(2), (3)")]
        write = BlockWriter.write

        async def alter_and_write(*arguments: Any, **named: Any) -> Any:
            await node.sql("ALTER TABLE t ADD v INT NOT NULL DEFAULT 7")
            return await write(*arguments, **named)

        with mock.patch.object(BlockWriter, "write", alter_and_write):
            await node.sql("INSERT INTO t (k) VALUES (4), (5) RETURNING k")
        for insert in inserts:
            await session.execute(insert)
        await node.sql("REFRESH TABLE t")
        assert await fetch(node, "SELECT count(*), sum(v) FROM t") == [(5, 35)]

    run_local_script(script, tmp_path)


def test_a_sequence_default_warns_that_it_leaves_nulls(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await node.sql("CREATE SEQUENCE s")
        await node.sql("CREATE TABLE t (k INT) CLUSTERED INTO 1 SHARDS")
        session = Session(node.statements.for_sessions, user="crate", aborts_transactions=False)
        result = await session.execute(await session.compile("ALTER TABLE t ADD n BIGINT DEFAULT nextval('s')"))
        assert 'Existing rows have NULL in column "n"' in result.notices[0]

    run_local_script(script, tmp_path)


def test_restored_tables_and_older_partitions_have_the_value(tmp_path: Path) -> None:
    waits = "WITH (wait_for_completion = true)"

    async def script(node: LocalNode) -> None:
        await create_table(node, "PARTITIONED BY (d)")
        await run(
            node,
            "CREATE REPOSITORY r TYPE fs WITH (location = 'r')",
            f"CREATE SNAPSHOT r.before ALL {waits}",
            "ALTER TABLE t ADD v INT NOT NULL DEFAULT 7",
            f"CREATE SNAPSHOT r.after ALL {waits}",
        )
        for steps in (
            ("DELETE FROM t WHERE d = 0", f"RESTORE SNAPSHOT r.before TABLE t PARTITION (d = 0) {waits}"),
            ("DROP TABLE t", f"RESTORE SNAPSHOT r.after TABLE t {waits}"),
            ("DELETE FROM t WHERE d = 0", f"RESTORE SNAPSHOT r.before TABLE t PARTITION (d = 0) {waits}"),
        ):
            for step in steps:
                await node.sql(step)
            assert await fetch(node, "SELECT sum(v) FROM t") == [(1400,)]
        await run(node, "DELETE FROM t WHERE d = 0", "ALTER TABLE t ADD r DOUBLE DEFAULT random()")
        with pytest.raises(RestoreIncompatible, match="no value of column 'r'"):
            await node.sql(f"RESTORE SNAPSHOT r.after TABLE t PARTITION (d = 0) {waits}")
        await node.sql("DROP TABLE t")
        await node.sql(
            "CREATE TABLE t (k INT, d INT, words TEXT INDEX USING FULLTEXT, v INT, PRIMARY KEY (k, d)) "
            "PARTITIONED BY (d)"
        )
        await node.sql("INSERT INTO t (k, d) VALUES (1, 1)")
        with pytest.raises(RestoreIncompatible, match="column 'v' has another value"):
            await node.sql(f"RESTORE SNAPSHOT r.after TABLE t PARTITION (d = 0) {waits}")

    run_local_script(script, tmp_path)


def test_an_expression_that_the_table_keeps_gets_the_values_of_its_parameters(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await node.sql("CREATE TABLE t (k INT) CLUSTERED INTO 1 SHARDS")
        await node.sql("INSERT INTO t VALUES (9)")
        session = Session(node.statements.for_sessions, user="crate", aborts_transactions=False)
        for statement in (
            "ALTER TABLE t ADD x INT DEFAULT $1",
            "ALTER TABLE t ADD y DOUBLE DEFAULT floor(random()) + $1",
            "ALTER TABLE t ADD z INT CHECK (z > $1)",
            "ALTER TABLE t ADD CHECK (k >= $1), ALTER k SET DEFAULT $1",
            "ALTER TABLE t ALTER x TYPE BIGINT USING x + $1",
        ):
            await session.execute(await session.compile(statement), ["3"])
        await node.sql("INSERT INTO t (z) VALUES (4)")
        for column, value in (("z", 3), ("k", 2)):
            with pytest.raises(SQLParseError, match="Failed CONSTRAINT"):
                await node.sql(f"INSERT INTO t ({column}) VALUES ({value})")
        await node.sql("REFRESH TABLE t")
        assert await fetch(node, "SELECT k, x, y, z FROM t ORDER BY k") == [(3, 3, 3.0, 4), (9, 6, 3.0, None)]

    run_local_script(script, tmp_path)


@pytest.mark.parametrize("rival", ["ALTER TABLE t ADD v BIGINT DEFAULT 1", "INSERT INTO t (k, v) VALUES (2, 1)"])
def test_a_column_that_another_statement_adds_first_is_not_reported_as_added(rival: str, tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await node.sql("CREATE TABLE t (k INT) CLUSTERED INTO 1 SHARDS WITH (column_policy = 'dynamic')")
        session = Session(node.statements.for_sessions, user="crate", aborts_transactions=False)
        plain = await session.compile("ALTER TABLE t ADD v BIGINT NOT NULL DEFAULT 7")
        optional = await session.compile("ALTER TABLE t ADD IF NOT EXISTS v BIGINT NOT NULL DEFAULT 7")
        await node.sql(rival)
        with pytest.raises(SQLParseError, match="already has a column named v"):
            await session.execute(plain)
        await session.execute(optional)

    run_local_script(script, tmp_path)


@pytest.mark.parametrize(
    ("setting", "error"),
    [
        ('"cluster.max_shards_per_node" = 1', BadRequest),
        ("\"cluster.routing.allocation.enable\" = 'none'", ResizeFailed),
    ],
)
def test_an_empty_table_needs_no_room_for_a_rewrite(setting: str, error: type[CrateError], tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await node.sql("CREATE TABLE t (k INT) CLUSTERED INTO 1 SHARDS")
        await node.sql(f"SET GLOBAL TRANSIENT {setting}")
        await run(node, "ALTER TABLE t ADD a UUID NOT NULL DEFAULT gen_random_uuid()", "INSERT INTO t (k) VALUES (1)")
        with pytest.raises(error):
            await node.sql("ALTER TABLE t ADD b UUID DEFAULT gen_random_uuid()")
        assert [len(row) for row in await fetch(node, "SELECT * FROM t WHERE a IS NOT NULL")] == [2]

    run_local_script(script, tmp_path)


def test_a_partition_is_restored_into_a_table_that_got_the_column_in_another_way(tmp_path: Path) -> None:
    waits = "WITH (wait_for_completion = true)"
    create = "CREATE TABLE t (k INT, d INT{}) CLUSTERED INTO 1 SHARDS PARTITIONED BY (d)"
    saved_row, own_row = "INSERT INTO t (k, d) VALUES (1, 0)", "INSERT INTO t (k, d) VALUES (2, 1)"
    plain, declared, add = create.format(""), create.format(", v INT DEFAULT 7"), "ALTER TABLE t ADD v INT DEFAULT {}"
    cases = (
        ((plain, saved_row, add.format(7)), (declared, own_row), [(7,), (7,)]),
        ((plain, saved_row, add.format(7)), (plain, add.format(8)), [(7,)]),
        ((declared, saved_row), (plain, own_row, add.format(7)), [(7,), (7,)]),
        ((plain, saved_row, add.format(7)), (plain, own_row, add.format(8)), None),
        ((plain, saved_row, add.format("NULL")), (plain, add.format(7)), None),
    )

    async def script(node: LocalNode) -> None:
        await node.sql("CREATE REPOSITORY r TYPE fs WITH (location = 'r')")
        for number, (saved, existing, expected) in enumerate(cases):
            await run(node, *saved, f"CREATE SNAPSHOT r.s{number} TABLE t {waits}")
            await node.sql("DROP TABLE t")
            await run(node, *existing)
            restore = f"RESTORE SNAPSHOT r.s{number} TABLE t PARTITION (d = 0) {waits}"
            if expected is None:
                with pytest.raises(RestoreIncompatible, match="column 'v' has another value"):
                    await node.sql(restore)
            else:
                await run(node, restore)
                assert await fetch(node, "SELECT v FROM t") == expected, number
            await node.sql("DROP TABLE t")

    run_local_script(script, tmp_path)
