"""Tests advisory locks between the sessions of different nodes."""

from __future__ import annotations

import select
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import psycopg
import pytest
from psycopg import errors

from harness.processes import Cluster, Node
from tests.processes.connections import with_asyncpg
from tests.processes.waiting import wait_for

WAITERS = "SELECT count(*) FROM sys.locks WHERE NOT granted"
#: The last statement commits the row early.
MIGRATION = [
    "BEGIN",
    "SELECT pg_advisory_xact_lock(1)",
    "CREATE TEMP TABLE migrated (id INT)",
    "INSERT INTO migrated VALUES (1)",
    "ALTER TABLE migrated ADD CONSTRAINT positive CHECK (id > 0)",
]


def connect(node: Node) -> psycopg.Connection:
    return psycopg.connect(node.dsn, autocommit=True, options="-c transactions=on")


def call(session: psycopg.Connection, expression: str):
    return session.execute(f"SELECT {expression}").fetchone()[0]


@pytest.fixture
def sessions(cluster: Cluster):
    """A session on each node. The last is on the master."""
    master = cluster.master()
    with ExitStack() as stack:
        yield [stack.enter_context(connect(node)) for node in sorted(cluster.nodes, key=lambda node: node is master)]
    wait_for(master, "SELECT count(*) FROM sys.locks", [[0]])


def test_locks_are_counted_and_the_two_kinds_of_keys_differ(sessions) -> None:
    a, b, _ = sessions
    warnings = []
    b.add_notice_handler(lambda notice: warnings.append(notice.message_primary))
    assert [call(a, "pg_advisory_lock(7)"), call(a, "pg_try_advisory_lock(7)")] == ["", True]
    assert call(b, "pg_try_advisory_lock(0, 7)") is True
    assert call(b, "pg_try_advisory_lock(NULL)") is None
    assert call(b, "pg_advisory_unlock(7)") is False
    assert warnings == ["you don't own a lock of type ExclusiveLock"]
    for is_free in (False, True):
        assert call(a, "pg_advisory_unlock(7)") is True
        assert call(b, "pg_try_advisory_lock(7)") is is_free
    assert call(a, f"pg_try_advisory_lock({2**63 - 1})") is call(b, f"pg_try_advisory_lock({2**63 - 2})") is True


def test_a_waiter_is_passed_only_by_holders(cluster: Cluster, sessions) -> None:
    a, b, c = sessions
    assert call(a, "pg_try_advisory_lock_shared(1)") is call(b, "pg_try_advisory_xact_lock_shared(1)") is True
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(call, b, "pg_advisory_lock(1)")
        wait_for(cluster.node(0), WAITERS, [[1]])
        outcomes = [call(c, "pg_try_advisory_lock_shared(1)"), call(a, "pg_advisory_lock(1)"), waiting.done()]
        a.close()
        assert (outcomes, waiting.result(30)) == ([False, "", False], "")


@pytest.mark.parametrize(
    ("statements", "is_free"),
    [
        (["SELECT pg_advisory_xact_lock(1)"], True),
        (["BEGIN", "SELECT pg_advisory_xact_lock(1)", "SELECT pg_advisory_unlock_all()"], False),
        (["BEGIN", "SELECT pg_advisory_xact_lock(1)", "COMMIT"], True),
        (["BEGIN", "SELECT pg_advisory_xact_lock(1)", "ROLLBACK"], True),
        (MIGRATION, False),
        ([*MIGRATION, "SAVEPOINT s", "ROLLBACK TO s"], False),
        ([*MIGRATION, "COMMIT"], True),
        (["BEGIN", "SAVEPOINT s", "SELECT pg_advisory_xact_lock(1)", "ROLLBACK TO s"], True),
        (["BEGIN", *["SAVEPOINT s", "SELECT pg_advisory_xact_lock(1)"] * 2, "ROLLBACK TO s"], False),
        (["BEGIN", "SELECT pg_advisory_xact_lock(1), pg_advisory_lock(1)", "ROLLBACK"], False),
        (["SELECT pg_advisory_lock(1)", "DISCARD ALL"], True),
        (["SELECT pg_advisory_lock(1)", "SET transactions = off", "SELECT pg_advisory_unlock(1)"], True),
        (["SELECT pg_catalog.pg_advisory_lock('1')::text AS locked"], False),
        (["SELECT * FROM pg_advisory_lock(1)"], False),
        (["SELECT pg_advisory_lock(n) FROM generate_series(0, 2) AS t (n)"], False),
        (["PREPARE p AS SELECT pg_advisory_lock($1)", "EXECUTE p (1)"], False),
        (["DO $$ BEGIN PERFORM pg_advisory_lock(1); END $$"], False),
    ],
)
def test_how_long_a_lock_lasts(sessions, statements: list[str], is_free: bool) -> None:
    a, _, c = sessions
    for statement in statements:
        a.execute(statement)
    assert call(c, "pg_try_advisory_lock(1)") is is_free


def test_keys_can_be_parameters(cluster: Cluster, sessions) -> None:
    a = sessions[0]
    a.execute("SELECT pg_advisory_lock(%s), pg_advisory_lock(%s, %s)", [str(-(2**62)), 1, 2])

    async def work(connection):
        await connection.execute("SET transactions = on")
        got = [await connection.fetchval("SELECT pg_try_advisory_lock($1)", key) for key in (-(2**62), 5)]
        got.append(await connection.fetchval("SELECT pg_try_advisory_xact_lock($1, $2)", 1, 2))
        await connection.execute("SELECT pg_advisory_unlock_all()")
        return [*got, call(a, "pg_try_advisory_lock(5)")]

    assert with_asyncpg(cluster.node(0), work) == [False, True, False, True]


def test_what_cannot_lock_is_refused_even_if_unenforced_locks_are_accepted(sessions) -> None:
    a, b, _ = sessions
    a.execute("SET unenforced = notice")
    for statement in (
        "SELECT 1 WHERE pg_try_advisory_lock(1)",
        "SELECT (SELECT pg_try_advisory_lock(1))",
        "SELECT * FROM pg_try_advisory_lock(1) AS got WHERE got",
        "CREATE VIEW locking AS SELECT pg_try_advisory_lock(1)",
        "DECLARE c CURSOR WITH HOLD FOR SELECT pg_try_advisory_lock(1)",
    ):
        with pytest.raises(errors.FeatureNotSupported, match="pg_try_advisory_lock"):
            a.execute(statement)
    a.execute("SET transactions = off")
    assert call(a, "pg_try_advisory_lock(1)") is call(b, "pg_try_advisory_lock(1)") is True


def test_a_session_has_a_limited_number(sessions) -> None:
    with pytest.raises(errors.TooManyConnections, match="at most 1000 advisory locks"):
        sessions[2].execute("SELECT pg_advisory_xact_lock(n) FROM generate_series(1, 1001) AS t (n)")
    assert call(sessions[0], "pg_try_advisory_lock(1)") is True


def test_a_wait_that_ends_leaves_the_queue(cluster: Cluster, sessions) -> None:
    a, b, _ = sessions
    call(a, "pg_advisory_lock(1)")
    for setting, error in (("lock_timeout", errors.LockNotAvailable), ("statement_timeout", errors.QueryCanceled)):
        with pytest.raises(error):
            b.execute(f"SET LOCAL {setting} = 200; SELECT pg_advisory_lock(1)")
    wait_for(cluster.node(0), WAITERS, [[0]])
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(call, b, "pg_advisory_lock(1)")
        wait_for(cluster.node(0), WAITERS, [[1]])
        b.cancel()
        assert isinstance(waiting.exception(30), errors.QueryCanceled)
    wait_for(cluster.node(0), WAITERS, [[0]])


def test_a_deadlock_with_a_row_lock_has_one_victim(cluster: Cluster, sessions) -> None:
    a, b, _ = sessions
    a.execute("CREATE TABLE advised (id INT PRIMARY KEY) CLUSTERED INTO 1 SHARDS")
    cluster.node(0).wait_for_copies(60)
    a.execute("INSERT INTO advised VALUES (1)")
    steps = ["DELETE FROM advised WHERE id = 1", "SELECT pg_advisory_xact_lock(1)"]
    a.execute(f"BEGIN; {steps[0]}")
    b.execute(f"BEGIN; {steps[1]}")
    with ThreadPoolExecutor() as pool:
        waits = [pool.submit(a.execute, steps[1]), pool.submit(b.execute, steps[0])]
        assert {type(wait.exception(30)) for wait in waits} == {errors.DeadlockDetected, type(None)}


def test_a_holder_is_disconnected_when_its_lock_passes_on(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        master = cluster.master()
        first, second = (node for node in cluster.nodes if node is not master)
        a, b, c = connect(first), connect(second), connect(second)
        call(a, "pg_advisory_lock(1)")
        call(b, "pg_advisory_lock(2)")
        first.process.send_signal(signal.SIGSTOP)
        try:
            call(b, "pg_advisory_lock(1)")
        finally:
            first.process.send_signal(signal.SIGCONT)
        with pytest.raises(psycopg.OperationalError):
            call(a, "1")
        assert call(c, "pg_try_advisory_lock(2)") is False  # It has been renewed for as long as the other expired.

        cluster.wait_ready()
        master.kill()
        c.execute("SET lock_timeout = '1s'")  # The new master's pause is longer, and does not count.
        call(c, "pg_advisory_lock(1)")
        with pytest.raises(errors.AdminShutdown):
            call(b, "1")

        first.kill()  # The last node is cut off from any master, and has to tell its idle client.
        assert select.select([c], [], [], 60)[0]
        with pytest.raises(errors.AdminShutdown):
            call(c, "1")
        for session in (a, b, c):
            session.close()
        cluster.discard()
