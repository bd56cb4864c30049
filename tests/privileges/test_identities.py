"""Tests that nothing passes between users of one name, and that a restore brings back nothing that was revoked."""

from __future__ import annotations

import contextlib
import re
from collections.abc import AsyncIterator
from pathlib import Path
from random import Random

import pytest
import trio

from cratepy.errors import CrateError, JobKilled, MissingPrivilege, SessionLost, TooManyConnections
from cratepy.statements.session.saved_sessions import restore_session, save_session
from cratepy.upkeep.retention.retention_schedule import RetentionSchedule
from tests import effort
from tests.named_limits import limits
from tests.privileges.checking import check_statements
from tests.privileges.node import LocalNode, start_node
from tests.privileges.users import User
from tests.simulation.nodes.scenarios import wait_until

STORE = "CREATE REPOSITORY store TYPE fs WITH (location = 'store')"
WAIT = "WITH (wait_for_completion = true)"
ONE_SHARD = "CLUSTERED INTO 1 SHARDS"
ANN = "CREATE USER ann; GRANT DQL, DML, DDL ON SCHEMA shop TO ann"
OWNERS = (
    "SELECT viewowner FROM pg_views WHERE schemaname = 'shop' UNION ALL SELECT matviewowner FROM pg_matviews ORDER BY 1"
)
CHECK = "SELECT description FROM sys.checks WHERE id = 117 AND NOT passed"
WHO = "REFRESH MATERIALIZED VIEW shop.who; SELECT * FROM shop.who"


def in_trio(test):
    """Turn a coroutine function without parameters into a test."""
    return lambda: trio.run(test)


@contextlib.asynccontextmanager
async def start_shop() -> AsyncIterator[LocalNode]:
    """Start a node whose snapshot ``store.s`` has ``ann``, her view and her materialized view."""
    async with start_node((STORE, ANN)) as node:
        await node.run("CREATE VIEW shop.plain AS SELECT 1 AS n", "ann")
        await node.run(f"CREATE MATERIALIZED VIEW shop.who {ONE_SHARD} AS SELECT current_user AS name", "ann")
        await node.run(f"CREATE SNAPSHOT store.s ALL {WAIT}")
        yield node


@in_trio
async def test_the_session_of_a_dropped_user_can_do_nothing_that_the_next_user_of_the_name_may():
    async with start_node() as node:
        await node.run("CREATE USER sam")
        old = node.open_session("sam")
        await node.run("DROP USER sam; CREATE USER sam; GRANT ALL TO sam; GRANT FILES TO sam")
        assert await check_statements(node, User("sam"), old) == []
        assert "ERROR" in await node.attempt("ALTER USER sam SET (password = 'mine')", old)


@in_trio
async def test_the_next_user_of_a_name_inherits_no_job_log_session_or_connection():
    async with start_node(("CREATE USER sam; GRANT DQL TO sam",)) as node, trio.open_nursery() as nursery:
        old, acting, is_killed = node.open_session("sam"), node.open_session("crate"), trio.Event()
        await node.attempt("SELECT 'earlier'", old)
        await node.attempt("SET SESSION AUTHORIZATION sam; SELECT 'earlier'", acting)
        saved = save_session(acting)

        async def sleep() -> None:
            assert JobKilled.__name__ in await node.attempt("SELECT pg_sleep(60)", old)
            is_killed.set()

        nursery.start_soon(sleep)
        while not await node.run("SELECT 1 FROM sys.jobs WHERE username = 'sam'"):
            assert not is_killed.is_set()
        await node.run("DROP USER sam; CREATE USER sam CONNECTION LIMIT 1; GRANT DQL TO sam")
        await is_killed.wait()
        assert await node.run("SELECT stmt FROM sys.jobs_log", "sam") == []
        assert await node.run("SELECT count(*) FROM sys.sessions", "sam") == [(1,)]
        assert await node.run("SELECT count(*) FROM sys.jobs_log WHERE stmt = 'SELECT ''earlier'''") == [(2,)]
        node.open_session("sam")
        with pytest.raises(TooManyConnections):
            node.open_session("sam")
        assert "ERROR" in await node.attempt("SELECT id FROM sys.nodes", acting)
        assert "ERROR" not in await node.attempt("RESET SESSION AUTHORIZATION; SELECT id FROM sys.nodes", acting)
        with pytest.raises(SessionLost, match="was dropped"):
            await restore_session(node.open_session("crate"), saved)
        await node.run("CREATE USER self; GRANT AL TO self")
        await node.run("DROP USER self", "self")


@in_trio
async def test_the_views_of_a_dropped_user_wait_for_that_user_and_not_for_the_name():
    async with start_shop() as node:
        await node.run(f"DROP MATERIALIZED VIEW shop.who; DROP USER ann; {ANN}")
        warned = await node.attempt(f"RESTORE SNAPSHOT store.s TABLE shop.who {WAIT}", "crate")
        assert re.search(r"owner 'ann \(dropped #\d+\)' of view 'shop.who' does not exist", warned)
        for text in ("SELECT * FROM shop.plain", WHO):
            with pytest.raises(CrateError, match="does not exist any more"):
                await node.run(text, "ann")
        assert re.search("shop.who.*shop.plain", (await node.run(CHECK))[0][0])
        later = node.open_session("ann")
        await node.run("CREATE VIEW shop.later AS SELECT 1", "ann")
        await node.run("RESTORE SNAPSHOT store.s USERMANAGEMENT")
        assert await node.run(f"SELECT * FROM shop.plain; {WHO}", "ann") == [("ann",)]
        assert "ERROR" in await node.attempt("SELECT * FROM shop.plain", later)
        assert "shop.later" in (await node.run(CHECK))[0][0]
        await node.run("CREATE USER admin; GRANT ALL TO admin")
        await node.run("ALTER VIEW shop.later OWNER TO ann", "admin")
        assert await node.run(CHECK) == []


@in_trio
async def test_a_restored_view_gives_neither_its_readers_nor_its_restorer_more():
    owners = {
        "GRANT ALL TO bob": "ann",
        "GRANT DDL TO bob": "ann",
        "GRANT DDL, DQL TO bob": "ann",
        "GRANT DDL TO bob; GRANT DQL ON SCHEMA shop TO bob": "bob",
        "GRANT DDL, DQL TO bob; DENY DQL ON TABLE shop.secret TO bob": "ann (unconfirmed)",
    }
    async with start_shop() as node:
        await node.run(f"CREATE TABLE shop.secret (n int) {ONE_SHARD}; GRANT DQL ON SCHEMA hr TO ann")
        for grants, owner in owners.items():
            await node.run("DROP MATERIALIZED VIEW shop.who; DROP VIEW shop.plain")
            await node.run(f"DROP USER IF EXISTS bob; CREATE USER bob; {grants}")
            await node.run(f"RESTORE SNAPSHOT store.s TABLES, VIEWS {WAIT}", "bob")
            assert await node.run(OWNERS) == [(owner,)] * 2, grants
        with pytest.raises(CrateError, match="does not exist"):
            await node.run(WHO)


@in_trio
async def test_another_cluster_matches_owners_by_name_and_restores_a_token_until_it_is_dropped():
    async with start_shop() as first, start_node((STORE, "CREATE USER admin; GRANT ALL TO admin")) as second:
        await first.run("CREATE USER admin; GRANT ALL TO admin; CREATE TOKEN one FOR ann; CREATE TOKEN two FOR ann")
        await first.run(f"CREATE SNAPSHOT store.t ALL {WAIT}")
        second.copy_repository(first, "store")
        admin = second.open_session("admin")
        await second.attempt(f"RESTORE SNAPSHOT store.t TABLES, VIEWS {WAIT}", admin)
        with pytest.raises(CrateError, match="does not exist"):
            await second.run(WHO)
        await second.run(ANN)
        assert await second.run(WHO) == [("ann",)]
        for drop, left in (("SELECT 1", ["one", "two"]), ("DROP TOKEN one FOR ann", ["two"])):
            assert "ERROR" not in await second.attempt(f"{drop}; RESTORE SNAPSHOT store.t USERMANAGEMENT", admin)
            assert sorted(second.cluster.state.roles["ann"].tokens) == left
        assert await second.run(OWNERS) == [("ann",), ("ann",)]
        await second.run("DROP SCHEMA shop CASCADE; DROP USER ann; RESTORE SNAPSHOT store.t USERMANAGEMENT")
        assert second.cluster.state.roles["ann"].tokens == {}


@pytest.mark.parametrize("seed", range(effort.choose(short=1, long=10)))
def test_no_history_of_tokens_and_restores_revives_a_dropped_token(seed, monkeypatch):
    monkeypatch.setattr(limits, "DROPPED_TOKENS_KEPT", 2)
    chance = Random(seed)

    def list_digests(node: LocalNode) -> set[str]:
        return {token.digest for role in node.cluster.state.roles.values() for token in role.tokens.values()}

    async def run() -> None:
        async with start_node((STORE, "CREATE USER u")) as other, start_node((STORE,)) as node:
            await other.run("; ".join(f"CREATE TOKEN t{number} FOR u" for number in range(4)))
            await other.run(f"CREATE SNAPSHOT store.s0 ALL {WAIT}")
            node.copy_repository(other, "store")
            await node.run("RESTORE SNAPSHOT store.s0 USERMANAGEMENT")
            assert list_digests(node) == list_digests(other)
            dropped, snapshots = set[str](), 1
            for _ in range(40):
                name, before = f"t{chance.randrange(4)}", list_digests(node)
                text = chance.choice(
                    (
                        f"CREATE TOKEN {name} FOR u",
                        f"DROP TOKEN {name} FOR u",
                        chance.choice(("DROP USER u", "DROP USER u; CREATE USER u", f"DROP TOKEN {name} FOR u")),
                        f"CREATE SNAPSHOT store.s{snapshots} ALL {WAIT}",
                        f"RESTORE SNAPSHOT store.s{chance.randrange(snapshots)} USERMANAGEMENT",
                        "RESTORE SNAPSHOT store.s0 USERMANAGEMENT",
                    )
                )
                await node.attempt(text, "crate")
                snapshots += text.startswith("CREATE SNAPSHOT")
                assert not dropped & list_digests(node), text
                assert len(node.cluster.state.revocations.tokens) <= 2
                dropped |= before - list_digests(node)
            assert len(dropped) > 2

    trio.run(run)


@in_trio
async def test_a_token_restores_tables_but_no_users_and_a_restore_keeps_later_tokens():
    async with start_shop() as node:
        await node.run("GRANT ALL TO ann; CREATE TOKEN later FOR ann; DROP MATERIALIZED VIEW shop.who")
        session = node.open_session("ann")
        session.token = node.cluster.state.roles["ann"].tokens["later"]
        for section in ("ALL", "METADATA", "USERMANAGEMENT"):
            assert MissingPrivilege.__name__ in await node.attempt(f"RESTORE SNAPSHOT store.s {section}", session)
        assert "ERROR" not in await node.attempt(f"RESTORE SNAPSHOT store.s TABLES {WAIT}", session)
        await node.run("RESTORE SNAPSHOT store.s USERMANAGEMENT")
        assert await node.run("SELECT name FROM sys.tokens") == [("later",)]


@in_trio
async def test_the_manuals_restore_in_place_keeps_denials():
    manual = (Path(__file__).parents[2] / "docs/operations/backups.md").read_text()
    recipe = manual.partition("### In place")[2].split("```")[1].removeprefix("sql").strip().rstrip(";")
    setup = (STORE.replace("store TYPE", "nightly TYPE"), f"CREATE TABLE readings (n int) {ONE_SHARD}")
    async with start_node((*setup, "CREATE USER bob; GRANT DQL TO bob")) as node:
        await node.run(f"CREATE SNAPSHOT nightly.monday TABLE readings {WAIT}")
        for change, is_denied in (
            ("DENY DQL ON TABLE readings TO", True),
            ("REVOKE DQL ON TABLE readings FROM", False),
        ):
            await node.run(f"{change} bob; {recipe.replace(chr(10), ' ')}")
            assert ("ERROR" in await node.attempt("SELECT * FROM readings", "bob")) == is_denied


@pytest.mark.parametrize("partitions", ["", "PARTITIONED BY (n)"])
def test_a_restored_table_has_the_denials_of_its_original_under_any_name(partitions):
    restore = "RESTORE SNAPSHOT store.s TABLE t WITH (wait_for_completion = true, table_rename_replacement = '{}')"
    denials = "SELECT ident, type FROM sys.privileges WHERE state = 'DENY' ORDER BY 1, 2"

    async def run() -> None:
        async with start_node((STORE, "CREATE USER bob; GRANT DQL, DML TO bob")) as node:
            await node.run(f"CREATE TABLE t (n int, m int) {ONE_SHARD} {partitions}; INSERT INTO t VALUES (1, 1)")
            await node.run(f"CREATE SNAPSHOT store.s TABLE t {WAIT}; DENY DQL, DML ON TABLE t TO bob")
            both = [("doc.t", "DML"), ("doc.t", "DQL")]
            await node.run(restore.format("copy"))
            assert await node.run(denials) == [("doc.copy", "DQL"), *both]
            assert "ERROR" in await node.attempt("SELECT * FROM copy", "bob")
            for steps in (
                ("DROP TABLE copy; ALTER TABLE t RENAME TO aside", restore.format("t"), "DROP TABLE aside"),
                ("DROP TABLE t", restore.format("other"), "ALTER TABLE other RENAME TO t"),
            ):
                await node.run("; ".join(steps))
                assert await node.run(denials) == both
            await node.run("SET GLOBAL cluster.max_shards_per_schema = 1")
            assert "would exceed its limit" in await node.attempt(restore.format("more"), "crate")

    trio.run(run)


async def run_round(retention: RetentionSchedule) -> None:
    await wait_until(lambda: retention._cluster.time.is_known)  # The schedule waits for this too.
    async with trio.open_nursery() as nursery:
        await retention._run_round(nursery)


@pytest.mark.parametrize("partitions", ["", "PARTITIONED BY (day)"])
def test_retention_waits_for_a_rollup_whose_owner_is_locked_out(partitions):
    async def run() -> None:
        async with start_node((ANN,)) as node:
            await node.run(
                f"CREATE TABLE shop.sales (ts timestamptz, day AS date_trunc('day', ts)) {ONE_SHARD} {partitions} WITH "
                """("retention.column" = 'ts', "retention.period" = '30 days'); """
                f"CREATE MATERIALIZED VIEW shop.daily {ONE_SHARD} AS "
                "SELECT date_trunc('day', ts) AS day, count(*) AS n FROM shop.sales GROUP BY 1; "
                "INSERT INTO shop.sales (ts) VALUES (now()), (now() - INTERVAL '90 days')",
                "ann",
            )
            retention = RetentionSchedule(node.cluster, node.services.for_sessions, node.services.views)
            for change, rows, problem in (
                ("REVOKE ALL ON SCHEMA shop FROM ann", 2, "its owner may not read its source"),
                ("SET dump_mode = restore; ALTER MATERIALIZED VIEW shop.daily OWNER TO bob", 2, "'bob' does not exist"),
                ("CREATE USER bob", 2, "removes no rows from shop.sales"),
                ("GRANT DQL ON SCHEMA shop TO bob", 1, None),
            ):
                await node.run(f"{change}; REFRESH TABLE shop.sales")
                await run_round(retention)
                assert await node.run("REFRESH TABLE shop.sales; SELECT count(*) FROM shop.sales") == [(rows,)]
                assert [problem in text for (text,) in await node.run(CHECK)] == [True] * bool(problem)
            assert await node.run("SELECT sum(n) FROM shop.daily") == [(2,)]
            await node.run(f"{STORE}; CREATE SNAPSHOT store.s ALL {WAIT}")
            async with start_node((STORE,)) as other:
                other.copy_repository(node, "store")
                await other.run(f"RESTORE SNAPSHOT store.s TABLES {WAIT}")
                await other.run(
                    "INSERT INTO shop.sales (ts) VALUES (now() - INTERVAL '60 days'); REFRESH TABLE shop.sales"
                )
                await run_round(RetentionSchedule(other.cluster, other.services.for_sessions, other.services.views))
                await other.run("RESTORE SNAPSHOT store.s USERMANAGEMENT; REFRESH MATERIALIZED VIEW shop.daily")
                assert await other.run("SELECT sum(n) FROM shop.daily") == [(3,)]

    trio.run(run)
