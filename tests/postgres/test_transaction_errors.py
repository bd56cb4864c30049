"""Tests the errors and modes of a transaction, and what the DDL of another session does to its commit."""

import re
from concurrent.futures import ThreadPoolExecutor, wait

import psycopg
import pytest

from tests.postgres.session_steps import is_any_waiting

pytestmark = pytest.mark.processes

ROWS = 40
#: The row that each statement fails at, which has others before and after it. Inserts add 100 to its id.
BAD = 20


def _copy(session, values):
    with session.cursor().copy("COPY stock FROM STDIN") as copy:
        for number, value in enumerate(values):
            copy.write_row((100 + number, value))


def _run(text):
    def run(session, values):
        rows = ", ".join(map(str, enumerate(values)))
        session.execute(text.format(rows=rows, source=f"(VALUES {rows}) AS s (k, n)"))

    return run


def _run_many(text):
    return lambda session, values: session.cursor().executemany(text, [(n, k) for k, n in enumerate(values)])


_UPSERT = "ON CONFLICT (id) DO UPDATE SET v = excluded.v"
WRITES = {
    "copy": _copy,
    "insert": _run("INSERT INTO stock SELECT 100 + k, n FROM {source}"),
    "upsert": _run("INSERT INTO stock VALUES {rows} " + _UPSERT),
    "update": _run("UPDATE stock SET v = n FROM {source} WHERE id = k"),
    "merge": _run(
        "MERGE INTO stock USING {source} ON id = k "
        "WHEN MATCHED AND k < 5 THEN DELETE WHEN MATCHED THEN UPDATE SET v = n"
    ),
    "move": _run(
        "WITH gone AS (DELETE FROM stock WHERE id <> 20 RETURNING id) INSERT INTO stock SELECT 100 + k, n FROM {source}"
    ),
    "many inserts": _run_many("INSERT INTO stock (v, id) VALUES (%s, 100 + %s)"),
    "many updates": _run_many("UPDATE stock SET v = v + %s WHERE id = %s"),
    "many upserts": _run_many("INSERT INTO stock (v, id) VALUES (%s, %s) " + _UPSERT),
}

SET_DEFAULT = "SET SESSION CHARACTERISTICS AS TRANSACTION"


@pytest.fixture
def session(connect):
    session = connect(options="-c transactions=on")
    session.execute("CREATE TABLE stock (id INT PRIMARY KEY, v INT CHECK (v >= 0))")
    yield session
    session.close()
    connect().execute("DROP TABLE stock")


@pytest.mark.parametrize("sqlstate", ["23514", "55P03"])
def test_a_failed_write_names_its_cause_and_leaves_nothing(connect, session, sqlstate):
    session.execute(f"INSERT INTO stock SELECT g, 0 FROM generate_series(0, {ROWS - 1}) g; SET lock_timeout = 50")
    values = [1] * ROWS
    if sqlstate == "23514":
        values[BAD] = -1
    else:
        holder = connect(options="-c transactions=on")
        holder.execute(f"BEGIN; UPDATE stock SET v = 0 WHERE id = {BAD}; INSERT INTO stock VALUES ({100 + BAD}, 0)")
    for name, write in WRITES.items():
        session.execute("BEGIN; INSERT INTO stock VALUES (-1, 1); SAVEPOINT before")
        with pytest.raises(psycopg.Error) as raised:
            write(session, values)
        assert raised.value.sqlstate == sqlstate, name
        assert not re.search(r"rows were|have changed|applied", str(raised.value)), name
        session.execute("ROLLBACK TO before")
        assert session.execute("SELECT count(*), sum(v) FROM stock").fetchone() == (ROWS + 1, 1), name
        session.execute("ROLLBACK")


def test_a_batch_without_a_transaction_counts_the_items_that_it_has_written_after_its_error(connect, session):
    session.execute("INSERT INTO stock VALUES (1, 10), (2, 10)")
    upsert = "INSERT INTO stock VALUES (%s, %s) ON CONFLICT (id) DO UPDATE SET v = stock.v - excluded.v"
    plain = connect(options="-c transactions=off")
    with pytest.raises(psycopg.errors.CheckViolation) as raised:
        plain.cursor().executemany(upsert, [(2, 11), (4, 4), (1, 1)])
    assert "applied" not in str(raised.value)

    session.execute("BEGIN; UPDATE stock SET v = 0 WHERE id = 2")
    with ThreadPoolExecutor(1) as pool:
        batch = pool.submit(plain.cursor().executemany, upsert, [(2, 1), (4, 4), (1, 1), (5, 5)])
        while not (wait([batch], 0.01).done or is_any_waiting(session)):
            pass
        session.execute("COMMIT")
        with pytest.raises(psycopg.errors.CheckViolation) as raised:
            batch.result()
    written = set(session.execute("SELECT * FROM stock")) - {(1, 10), (2, 0)}
    assert f"({len(written)} later statements of the batch were applied)" in str(raised.value)


@pytest.mark.parametrize("change", ["ADD twice AS 2 * v", "ADD n SERIAL", """SET ("translog.durability" = 'ASYNC')"""])
def test_rows_do_not_commit_into_a_table_that_they_no_longer_fit(connect, session, change):
    session.execute("BEGIN; INSERT INTO stock VALUES (1, 1)")
    connect().execute(f"ALTER TABLE stock {change}")
    with pytest.raises(psycopg.errors.SerializationFailure, match=r"generated column|ASYNC"):
        session.execute("COMMIT")
    assert session.execute("SELECT * FROM stock").fetchall() == []


def test_a_block_has_one_id_and_undoes_its_settings(session):
    session.execute("BEGIN; SET search_path = elsewhere")
    first = session.execute("SELECT txid_current(), pg_sleep(0.01)").fetchone()[0]
    assert session.execute("SELECT txid_current()").fetchone() == (first,)
    session.execute("ROLLBACK")
    assert session.execute("SELECT current_schema").fetchone() == ("doc",)


@pytest.mark.parametrize(
    "statements",
    [
        "BEGIN; SELECT 1; SET TRANSACTION ISOLATION LEVEL REPEATABLE READ",
        "BEGIN; INSERT INTO stock VALUES (1, 1); SET transaction_isolation = 'serializable'",
        "BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT * FROM stock; SET TRANSACTION ISOLATION LEVEL READ COMMITTED",
        "BEGIN READ ONLY; SELECT 1; SET TRANSACTION READ WRITE",
        "BEGIN READ ONLY; SAVEPOINT s; SET transaction_read_only = off",
        "BEGIN READ ONLY; SELECT 1; RESET transaction_read_only",
        "BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT 1; SET transaction_isolation TO DEFAULT",
        "BEGIN; DISCARD ALL",
    ],
)
def test_a_block_that_has_begun_keeps_its_modes(session, statements):
    with pytest.raises(psycopg.errors.ActiveSqlTransaction):
        session.execute(statements)
    session.execute("ROLLBACK; SELECT 1; BEGIN READ ONLY; SHOW search_path; SET TRANSACTION READ WRITE")
    session.execute("DELETE FROM stock; SET TRANSACTION ISOLATION LEVEL READ COMMITTED, READ ONLY; COMMIT")


@pytest.mark.parametrize(
    ("forbid", "allow", "sqlstate"),
    [
        ("SET default_transaction_read_only = on", "RESET default_transaction_read_only", "25006"),
        ("SET default_transaction_isolation = 'serializable'", "RESET default_transaction_isolation", "0A000"),
        (f"{SET_DEFAULT} READ ONLY", f"{SET_DEFAULT} READ WRITE", "25006"),
        (f"{SET_DEFAULT} ISOLATION LEVEL SERIALIZABLE", f"{SET_DEFAULT} ISOLATION LEVEL READ COMMITTED", "0A000"),
    ],
)
def test_a_new_default_mode_applies_only_to_later_blocks(session, forbid, allow, sqlstate):
    session.execute(f"BEGIN; SELECT 1; {forbid}; INSERT INTO stock VALUES (1, 1); COMMIT")
    with pytest.raises(psycopg.Error) as raised:
        session.execute(f"BEGIN; SELECT 1; {allow}; DELETE FROM stock")
    assert raised.value.sqlstate == sqlstate
    session.execute("ROLLBACK")
    session.execute(f"BEGIN; {allow}; COMMIT")
    assert session.execute("DELETE FROM stock").rowcount == 1


def test_pg_dump_is_warned_in_the_only_statement_whose_warnings_it_prints(connect):
    session = connect(options="-c transactions=on", application_name="pg_dump")
    session.execute("SELECT pg_catalog.set_config('search_path', '', false)")
    assert any("repeatable read is not provided" in text for text in session.told)


@pytest.mark.parametrize("transactions", ["on", "off"])
@pytest.mark.parametrize("change", ["DELETE FROM stock", "DELETE FROM stock; INSERT INTO stock VALUES (1, 5)"])
def test_a_write_that_may_add_its_row_outlasts_a_delete(connect, session, tmp_path, transactions, change):
    (tmp_path / "row.json").write_text('{"id": 1, "v": 7}')
    writer, watcher = connect(options=f"-c transactions={transactions} -c lock_timeout=20s"), connect()
    session.execute("INSERT INTO stock VALUES (1, 0)")
    for write in (
        f"COPY stock FROM '{tmp_path}/row.json' WITH (overwrite_duplicates = true, shared = true)",
        f"INSERT INTO stock VALUES (1, 7) {_UPSERT}",
        f"INSERT INTO stock SELECT 1, 7 {_UPSERT} WHERE stock.v >= 0",
    ):
        session.execute(f"BEGIN; {change}")
        with ThreadPoolExecutor(1) as pool:
            written = pool.submit(writer.execute, write)
            while not (wait([written], 0.01).done or is_any_waiting(watcher)):
                pass
            session.execute("COMMIT")
            assert written.result().rowcount == 1, write
        assert session.execute("SELECT * FROM stock").fetchall() == [(1, 7)], write
