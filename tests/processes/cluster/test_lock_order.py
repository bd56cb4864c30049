"""Tests that a statement locks its rows in one order, whichever node's rows reach it first."""

from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from cratepy import limits
from tests.processes.waiting import wait_for

#: Enough for several rounds of an update.
ROWS = 2 * limits.WRITE_BATCH_ROWS + 500
WAITERS = "SELECT count(*) FROM sys.locks WHERE NOT granted"


def connect(node):
    return psycopg.connect(node.dsn, autocommit=True, options="-c transactions=on")


@pytest.fixture
def create(cluster):
    """Return a function that creates the table ``ordered`` with some rows."""
    with connect(cluster.node(0)) as session:

        def create(rows, clauses=""):
            columns = "id int, part int, n int, note text DEFAULT '', PRIMARY KEY (id, part)"
            session.execute(f"CREATE TABLE ordered ({columns}) CLUSTERED INTO 3 SHARDS {clauses}")
            session.execute(
                f"INSERT INTO ordered (id, part, n) SELECT id, id % 3, 0 FROM generate_series(1, {rows}) AS s (id)"
            )

        yield create
        session.execute("DROP TABLE IF EXISTS ordered")


@pytest.mark.parametrize("clauses", ["", "PARTITIONED BY (part)"])
def test_large_statements_from_all_nodes_do_not_deadlock(cluster, create, clauses):
    def change(node, statement):
        with connect(node) as session:
            return session.execute(statement).rowcount

    create(ROWS, clauses)
    update = "UPDATE ordered SET n = n + 1"
    with ThreadPoolExecutor(cluster.size) as pool:
        assert list(pool.map(change, cluster.nodes, [update] * cluster.size)) == [ROWS] * cluster.size
        others = ["DELETE FROM ordered WHERE id % 2 = 0", "SELECT id FROM ordered FOR UPDATE", update]
        deleted, _, _ = pool.map(change, cluster.nodes, others)
        assert deleted == ROWS // 2
    with connect(cluster.node(0)) as session:
        assert session.execute("SELECT DISTINCT n FROM ordered").fetchall() == [(cluster.size + 1,)]


def test_lists_of_keys_in_opposite_orders_do_not_deadlock(cluster, create):
    def update(node, ids):
        with connect(node) as session:
            return session.execute("UPDATE ordered SET n = n + 1 WHERE _id = ANY(%s)", [ids]).rowcount

    create(ROWS)
    with connect(cluster.node(0)) as holder, ThreadPoolExecutor(2) as pool:
        with holder.transaction():
            ids = [row_id for (row_id,) in holder.execute("SELECT _id FROM ordered ORDER BY id FOR UPDATE")]
            counts = pool.map(update, cluster.nodes, [ids, ids[::-1]])
            wait_for(cluster.node(0), WAITERS, [[2]])
        assert list(counts) == [ROWS, ROWS]


@pytest.mark.parametrize(("rows", "change"), [(30, "n = n + 1"), (ROWS, "note = note || 'x'")])
def test_an_update_that_has_waited_skips_the_replaced_rows_of_all_nodes_and_rounds(cluster, create, rows, change):
    create(rows)
    with connect(cluster.node(0)) as holder, connect(cluster.node(1)) as waiter, ThreadPoolExecutor(1) as pool:
        with holder.transaction():
            replaced = holder.execute("DELETE FROM ordered WHERE id % 20 < 2 RETURNING id, part").fetchall()
            holder.cursor().executemany("INSERT INTO ordered (id, part, n) VALUES (%s, %s, 0)", replaced)
            holder.execute("UPDATE ordered SET n = 5 WHERE id % 20 = 2")
            update = pool.submit(waiter.execute, f"UPDATE ordered SET {change} RETURNING id")
            wait_for(cluster.node(0), WAITERS, [[1]])
        assert sorted(update.result().fetchall()) == [(number,) for number in range(rows + 1) if number % 20 >= 2]
