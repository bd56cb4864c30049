"""Tests that an operator on one node sees and ends the transactions and locks of sessions on others."""

from __future__ import annotations

import re
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest
from psycopg import errors

from harness.processes import Cluster, Node
from tests.processes.waiting import wait_for


def connect(node: Node, **login: str) -> psycopg.Connection:
    return psycopg.connect(node.dsn, autocommit=True, options="-c transactions=on", **login)


@pytest.fixture(scope="module")
def operator(cluster: Cluster) -> Node:
    node = cluster.node(2)
    node.sql("CREATE TABLE watched (id INT PRIMARY KEY, n INT) CLUSTERED INTO 1 SHARDS")
    node.sql("INSERT INTO watched VALUES (1, 0), (2, 0)")
    node.wait_for_copies(60)
    return node


def test_kill_ends_an_idle_holder_and_its_waiter_goes_on(cluster: Cluster, operator: Node) -> None:
    with (
        ThreadPoolExecutor() as pool,
        psycopg.connect(cluster.node(1).dsn, autocommit=True) as waiter,
        connect(cluster.node(0)) as holder,
    ):
        holding, waiting = holder.info.backend_pid, waiter.info.backend_pid
        holder.execute("BEGIN")
        holder.execute("UPDATE watched SET n = 100")
        update = pool.submit(waiter.execute, "UPDATE watched SET n = n + 1 WHERE id = 1")
        wait_for(
            operator,
            "SELECT pid, granted, table_name, row_count, blocked_by, state FROM sys.locks ORDER BY granted",
            [
                [waiting, False, "watched", None, [holding], "active"],
                [holding, True, "watched", 2, [], "idle in transaction"],
            ],
        )
        of_table = "SELECT pid FROM pg_locks WHERE relation = 'watched'::regclass ORDER BY granted"
        assert operator.sql(of_table)["rows"] == [[waiting], [holding]]
        [[transaction_id, started]] = operator.sql("SELECT id, started FROM sys.transactions")["rows"]
        activity = "SELECT xact_start, wait_event_type, wait_event FROM pg_stat_activity WHERE pid = ?"
        assert cluster.node(0).sql(activity, [holding])["rows"] == [[started, None, None]]
        assert cluster.node(1).sql(activity, [waiting])["rows"] == [[None, "Lock", "transactionid"]]

        assert operator.sql("KILL ?", [transaction_id])["rowcount"] == 1
        update.result(30)
        with pytest.raises(errors.SerializationFailure, match="has killed it"):
            holder.execute("COMMIT")
        assert holder.execute("SELECT n FROM watched ORDER BY id").fetchall() == [(1,), (0,)]


@pytest.mark.parametrize("statement", ["KILL '{id}'", "KILL ALL", "SELECT pg_terminate_backend({pid})"])
@pytest.mark.parametrize("locking", ["SELECT pg_advisory_lock(1)", "BEGIN; DELETE FROM watched"])
def test_each_way_ends_each_holder(cluster: Cluster, operator: Node, statement: str, locking: str) -> None:
    with connect(cluster.node(0)) as holder, connect(cluster.node(0)) as reader:
        reader.execute("SELECT * FROM watched")
        holder.execute(locking)
        [[kill_id, pid]] = operator.sql("SELECT kill_id, pid FROM sys.locks")["rows"]
        operator.sql(statement.format(id=kill_id, pid=pid))
        wait_for(operator, "SELECT count(*) FROM sys.locks", [[0]])
        with pytest.raises((errors.AdminShutdown, errors.SerializationFailure)):
            holder.execute("COMMIT")
        assert reader.execute("SELECT * FROM watched").rowcount == 2


def test_a_user_sees_and_ends_only_their_own(cluster: Cluster, operator: Node) -> None:
    operator.sql("CREATE USER onlooker WITH (password = 'secret')")
    operator.sql("GRANT DQL TO onlooker")
    with connect(cluster.node(0)) as holder, connect(operator, user="onlooker", password="secret") as onlooker:
        holder.execute("BEGIN; SELECT pg_advisory_xact_lock(1)")
        [[transaction_id]] = operator.sql("SELECT id FROM sys.transactions")["rows"]
        onlooker.execute(f"SELECT pg_advisory_lock_shared({3 * 2**32 + 4})")
        for statement in (f"KILL '{transaction_id}'", "KILL ALL"):
            assert onlooker.execute(statement).statusmessage == "KILL 0"
        with pytest.raises(errors.InsufficientPrivilege):
            onlooker.execute(f"SELECT pg_terminate_backend({holder.info.backend_pid})")
        assert onlooker.execute("SELECT * FROM sys.transactions").fetchall() == []
        assert onlooker.execute("SELECT username FROM sys.locks").fetchall() == [("onlooker",)]
        keys = onlooker.execute("SELECT classid, objid, objsubid, mode FROM pg_locks").fetchall()
        assert keys == [(3, "4", 1, "ShareLock")]
        operator.sql("GRANT AL TO onlooker")
        assert onlooker.execute("SELECT * FROM sys.locks").rowcount == 2
        holder.execute("COMMIT")


def test_metrics_count_how_transactions_end(operator: Node) -> None:
    def measure() -> list[float]:
        with urllib.request.urlopen(f"{operator.url}/metrics") as reply:
            text = reply.read().decode()
        return list(map(float, re.findall(r"\ncratepy_transaction_(?:commits|rollbacks)_total\S* (\S+)", text)))

    commits, rollbacks = measure()
    with connect(operator) as session:
        session.execute("BEGIN; SELECT * FROM watched; COMMIT")
        for end in ("COMMIT", "ROLLBACK", "ROLLBACK"):
            session.execute(f"BEGIN; UPDATE watched SET n = n; {end}")
    assert measure() == [commits + 1, rollbacks + 2]
