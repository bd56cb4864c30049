"""Tests that a partition is restored into an existing table exactly when its rows are valid there."""

from __future__ import annotations

from pathlib import Path

from cratepy.errors import RestoreIncompatible
from tests.simulation.nodes.scripts import LocalNode, fetch, run_local_script

WAIT = "WITH (wait_for_completion = true)"
PLAIN = "(a INT, b TEXT, d INT)"
GENERATED = "(a INT, b TEXT, d INT GENERATED ALWAYS AS a / {})"
FULLTEXT = "(a INT, b TEXT INDEX USING FULLTEXT WITH (analyzer = '{}'), d INT)"
#: Each case: the table in the snapshot, a statement run before the snapshot, the table that replaces it, and the
#: expected error.
OTHER_TABLES = (
    ("(a INT, b TEXT, d INT, PRIMARY KEY (a, d))", "", "(a INT, b TEXT, d INT, PRIMARY KEY (b, d))", "primary key"),
    ("(a INT, b TEXT, d INT, PRIMARY KEY (a, d))", "", "(a INT, b TEXT, d INT, PRIMARY KEY (d, a))", "primary key"),
    (f"{PLAIN} CLUSTERED BY (a)", "", f"{PLAIN} CLUSTERED BY (b)", "clustered by"),
    (PLAIN, "", f"{PLAIN} CLUSTERED BY (b)", "clustered by"),
    ("(a INT, d INT, b TEXT)", "", "(a INT, d INT)", "'b' is missing"),
    (PLAIN, "", "(a BIGINT, b TEXT, d INT)", "another type"),
    (PLAIN, "", "(a INT, b VARCHAR(1), d INT)", "another type"),
    (PLAIN, "", "(a INT NOT NULL, b TEXT, d INT)", "NOT NULL"),
    (PLAIN, "", "(a INT CHECK (a > 5), b TEXT, d INT)", "violate constraint"),
    (PLAIN, "", "(a INT, b TEXT, d INT, g INT GENERATED ALWAYS AS a + 1)", "generated column 'g'"),
    (GENERATED.format(1), "", GENERATED.format(2), "another expression"),
    (PLAIN, "", FULLTEXT.format("standard"), "full-text"),
    (FULLTEXT.format("english"), "", FULLTEXT.format("standard"), "full-text"),
    (PLAIN, "", "(a INT, b TEXT, d INT, INDEX words USING FULLTEXT (b))", "full-text"),
    ("(a INT, d INT, b TEXT)", "ALTER TABLE t DROP COLUMN b", "(a INT, d INT, c INT)", "dropped column"),
    (FULLTEXT.format("english"), "", FULLTEXT.format("english"), ""),
    (PLAIN, "", "(a INT, b TEXT, d INT, c TEXT INDEX USING FULLTEXT CHECK (c <> ''))", ""),
)


async def restore_partition(node: LocalNode, snapshot: str) -> str:
    """Restore the partition and return the error message, or an empty string on success."""
    try:
        await node.sql(f"RESTORE SNAPSHOT r.{snapshot} TABLE t PARTITION (d = 1) {WAIT}")
    except RestoreIncompatible as error:
        return error.message
    return ""


def test_a_partition_is_restored_into_another_table_only_if_the_definitions_are_compatible(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await node.sql("CREATE REPOSITORY r TYPE fs WITH (location = 'r')")
        for number, (saved, change, existing, expected) in enumerate(OTHER_TABLES):
            await node.sql(f"CREATE TABLE t {saved} PARTITIONED BY (d)")
            await node.sql("ALTER TABLE t SET (number_of_shards = 1)")
            await node.sql("INSERT INTO t (a, b, d) VALUES (1, 'text', 1)")
            if change:
                await node.sql(change)
            await node.sql(f"CREATE SNAPSHOT r.s{number} TABLE t {WAIT}")
            await node.sql("DROP TABLE t")
            await node.sql(f"CREATE TABLE t {existing} PARTITIONED BY (d)")
            refusal = await restore_partition(node, f"s{number}")
            assert expected in refusal, existing
            assert await fetch(node, "SELECT a FROM t") == ([] if expected else [(1,)]), refusal
            await node.sql("DROP TABLE t")

    run_local_script(script, tmp_path)


def test_a_partition_is_restored_into_its_own_table_after_schema_changes(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await node.sql("CREATE REPOSITORY r TYPE fs WITH (location = 'r')")
        await node.sql(
            "CREATE TABLE t (d INT, a INT CHECK (a > 0), gone INT, s VARCHAR(1), o OBJECT, many ARRAY(OBJECT)) "
            "CLUSTERED INTO 1 SHARDS PARTITIONED BY (d) WITH (column_policy = 'dynamic')"
        )
        await node.sql(
            "INSERT INTO t (d, a, gone, s, o, many, inferred, nothing) "
            "VALUES (1, 1, 1, 's', {deep = {x = 1}}, [{x = 1}], 1, [])"
        )
        for statement in (
            f"CREATE SNAPSHOT r.s TABLE t {WAIT}",
            "DELETE FROM t WHERE d = 1",
            "INSERT INTO t (d, o, many, inferred, nothing) VALUES (2, {deep = {y = 2}, z = 3}, [{y = 2}], 0.5, [1])",
            "ALTER TABLE t ALTER COLUMN s TYPE VARCHAR(9)",
            "ALTER TABLE t RENAME COLUMN a TO renamed",
            "ALTER TABLE t DROP COLUMN gone",
            "ALTER TABLE t ADD COLUMN gone TEXT INDEX USING FULLTEXT",
            "REFRESH TABLE t",
        ):
            await node.sql(statement)
        assert await restore_partition(node, "s") == ""
        query = "SELECT renamed, gone, s, o['deep']['x'], o['z'], many['x'], inferred, nothing FROM t ORDER BY d"
        assert await fetch(node, query) == [
            (1, None, "s", 1, None, [1], 1.0, []),
            (None, None, None, None, 3, [None], 0.5, [1]),
        ]
        assert await fetch(node, "SELECT d FROM t WHERE MATCH (gone, 'x') OR inferred = 1") == [(1,)]
        await node.sql("DELETE FROM t WHERE d = 1")
        await node.sql("ALTER TABLE t ADD CONSTRAINT large CHECK (inferred < 1)")
        assert "violate constraint 'large'" in await restore_partition(node, "s")

    run_local_script(script, tmp_path)
