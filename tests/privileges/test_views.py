"""Tests when a view is a barrier, its options, and PostgreSQL's ways of granting it."""

from __future__ import annotations

import pytest

from cratepy.errors import ColumnUnknown, CrateError
from tests.privileges.node import LocalNode, start_node
from tests.privileges.test_identities import in_trio

_MINE = "SELECT t.* FROM t JOIN teams ON team = tenant OR team = 'all'"
_SETUP = (
    "CREATE TABLE t (ts timestamp, tenant text, note text, extra object) CLUSTERED INTO 1 SHARDS",
    "CREATE TABLE teams (team text) CLUSTERED INTO 1 SHARDS",
    "INSERT INTO t VALUES (0, 'acme', '12', {page = 1}), (0, 'globex', 'secret', NULL)",
    "INSERT INTO teams VALUES ('acme')",
    "REFRESH TABLE t, teams",
    f"CREATE VIEW mine AS {_MINE}",
    "CREATE USER ann",
)


async def has_barrier(node: LocalNode, user: str, view: str = "mine") -> bool:
    ((plan,),) = await node.run(f"EXPLAIN SELECT 1 FROM {view} WHERE note::int > 0", user)
    return "Barrier" in plan


@in_trio
async def test_a_view_is_a_barrier_until_its_reader_may_read_all_that_is_beneath_it() -> None:
    async with start_node(_SETUP) as node:
        await node.run("CREATE VIEW above AS SELECT * FROM mine; GRANT SELECT ON TABLE mine, doc.above TO ann")
        for change, is_barrier in (
            ("GRANT SELECT ON t TO ann", True),
            ("GRANT SELECT, INSERT ON doc.teams TO ann", False),
            ("REVOKE SELECT ON t FROM ann", True),
            ("GRANT SELECT TO ann", False),
            ("DENY SELECT ON TABLE t TO ann", True),
        ):
            await node.run(change)
            assert await has_barrier(node, "ann") == await has_barrier(node, "ann", "above") == is_barrier, change


@in_trio
async def test_the_option_makes_a_barrier_for_every_reader() -> None:
    async with start_node(_SETUP) as node:
        for change, is_barrier in (
            (f"CREATE OR REPLACE VIEW mine (ts) WITH (security_barrier) AS {_MINE}", True),
            ("ALTER VIEW mine RESET (security_barrier)", False),
            ("ALTER VIEW mine SET (security_barrier = on)", True),
            (f"CREATE OR REPLACE VIEW mine AS {_MINE}", False),
            (f"CREATE OR REPLACE VIEW mine WITH (security_barrier='true', security_invoker=false) AS {_MINE}", True),
        ):
            await node.run(change)
            assert await has_barrier(node, "crate") == is_barrier, change
            options = await node.run("SELECT reloptions FROM pg_class WHERE relname = 'mine'")
            assert options == [(["security_barrier=true"] if is_barrier else None,)]
        for option in ("security_barrier = 7", "security_invoker", "check_option = local"):
            with pytest.raises(CrateError, match=option.split()[0]):
                await node.run(f"CREATE VIEW other WITH ({option}) AS SELECT 1")
        await node.run("GRANT SELECT ON mine TO ann")
        assert "Missing 'DDL'" in await node.attempt("ALTER VIEW mine RESET (security_barrier)", "ann")


@in_trio
async def test_a_rollup_hides_its_groups_and_answers_through_a_view() -> None:
    groups = "SELECT date_trunc('day', ts) AS day, tenant, note, count(*) FROM t GROUP BY 1, 2, 3"
    async with start_node(_SETUP) as node:
        await node.run(
            f"CREATE MATERIALIZED VIEW daily AS {groups} HAVING min(tenant) = 'acme'; "
            "CREATE VIEW plain AS SELECT * FROM t WHERE tenant = 'acme'; GRANT SELECT ON daily, plain TO ann"
        )
        assert await node.run("SELECT note FROM daily WHERE note::int > 0", "ann") == [("12",)]
        assert "read=" not in await node.attempt("EXPLAIN ANALYZE SELECT * FROM daily", "ann")
        query = "SELECT note, count(*) FROM plain GROUP BY 1 HAVING note::int > 0"
        assert await node.run(query, "ann") == [("12", 1)]
        assert "Rollup[" in await node.attempt(f"EXPLAIN {query}", "ann")


@in_trio
async def test_a_view_of_a_key_that_comes_later() -> None:
    async with start_node(_SETUP) as node:
        await node.run("SET error_on_unknown_object_key = false; CREATE VIEW v AS SELECT extra['k'] AS k, extra FROM t")
        ((shown,),) = await node.run("SELECT pg_get_viewdef('v'::regclass)")
        await node.run(f"CREATE VIEW restored AS {shown}")
        assert await node.run("SELECT DISTINCT k FROM restored") == [(None,)]
        assert await node.run("SELECT count(*) FROM information_schema.columns WHERE column_name = 'k'") == [(2,)]
        with pytest.raises(ColumnUnknown):
            await node.run("SELECT extra['k'] FROM v")
        await node.run("INSERT INTO t (extra) VALUES ({k = 5}); REFRESH TABLE t")
        assert await node.run("SELECT sum(k) FROM v") == [(5,)]
