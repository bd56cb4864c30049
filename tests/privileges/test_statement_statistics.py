"""Tests who sees what in ``pg_stat_statements``, and that the write of an EXPLAIN ANALYZE obeys the rules of any."""

from __future__ import annotations

import pytest

from cratepy.errors import MissingPrivilege, ReadOnlyTransaction, UnsupportedFeature
from tests.privileges.node import start_node
from tests.privileges.test_identities import in_trio

SETUP = (
    "CREATE TABLE t (id int PRIMARY KEY, owner text) CLUSTERED INTO 1 SHARDS",
    "INSERT INTO t VALUES (1, 'ann'), (2, 'bob'), (3, 'ann'); REFRESH TABLE t",
    "CREATE VIEW mine WITH (security_barrier = true) AS SELECT id FROM t WHERE owner = current_user",
    "CREATE USER ann; CREATE USER bob; CREATE USER admin",
    "GRANT DQL ON VIEW mine TO ann; GRANT DQL ON TABLE t TO bob; GRANT AL TO admin",
)
SEEN = "SELECT pg_get_userbyid(userid), rows_read FROM pg_stat_statements WHERE query LIKE 'SELECT id%' ORDER BY 1"
WRITES = (
    "UPDATE t SET owner = 'x'",
    "UPDATE t SET id = 9 WHERE id = 1",
    "DELETE FROM t WHERE id = 1",
    "INSERT INTO t VALUES (4, 'x')",
    "MERGE INTO t USING t s ON t.id = s.id WHEN MATCHED THEN DELETE",
    "WITH d AS (DELETE FROM t RETURNING id) SELECT * FROM d",
)


@in_trio
async def test_a_user_sees_only_own_statements_and_no_count_of_hidden_rows() -> None:
    async with start_node(SETUP) as node:
        await node.run("SELECT id FROM mine", "ann")
        await node.run("SELECT id FROM t", "bob")
        assert await node.run(SEEN, "ann") == [("ann", None)]
        assert await node.run(SEEN, "bob") == [("bob", 3)]
        assert await node.run(SEEN, "admin") == [("ann", None), ("bob", 3)]
        assert await node.run(SEEN) == [("ann", 3), ("bob", 3)]
        with pytest.raises(MissingPrivilege):
            await node.run("SELECT pg_stat_statements_reset()", "bob")
        await node.run("SELECT pg_stat_statements_reset(oid) FROM pg_roles WHERE rolname = 'ann'", "admin")
        await node.run("SELECT pg_stat_statements_reset(0, 0, 7), pg_stat_statements_reset(0, 7, 0)")
        assert await node.run(SEEN) == [("bob", 3)]
        await node.run("DROP USER bob; CREATE USER bob")
        assert await node.run(SEEN, "bob") == []


@in_trio
async def test_an_explained_write_needs_its_privilege_and_a_session_that_may_write() -> None:
    async with start_node(SETUP) as node:
        before = await node.read_data()
        for write in WRITES:
            with pytest.raises(MissingPrivilege):
                await node.run(f"EXPLAIN ANALYZE {write}", "bob")
            await node.run(f"BEGIN READ ONLY; EXPLAIN {write}")
            with pytest.raises(ReadOnlyTransaction):
                await node.run(f"BEGIN READ ONLY; EXPLAIN ANALYZE {write}")
        with pytest.raises(UnsupportedFeature):
            await node.run("EXPLAIN ANALYZE TRUNCATE t")
        assert await node.read_data() == before
        assert await node.run("EXPLAIN ANALYZE UPDATE t SET owner = 'x'; SELECT DISTINCT owner FROM t") == [("x",)]
        assert "doc.t" in await node.attempt("BEGIN; EXPLAIN ANALYZE DELETE FROM t; SELECT 1 / 0", "crate")
