"""Tests that an enforced foreign key holds for every way of writing, and that each reports errors as usual."""

import contextlib
import json
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pyarrow as pa
import pytest
from psycopg.errors import ForeignKeyViolation

from harness.processes import SqlError

TABLES = """
CREATE TABLE writers.p (id int PRIMARY KEY, code text UNIQUE);
CREATE TABLE writers.c (id int PRIMARY KEY, p int REFERENCES writers.p ENFORCED) CLUSTERED INTO 3 SHARDS;
CREATE TABLE writers.d (id int PRIMARY KEY, code text CHECK (code <> 'no')
    REFERENCES writers.p (code) ON DELETE CASCADE ON UPDATE CASCADE ENFORCED)
"""
INSERT = "INSERT INTO c VALUES (%s, %s)"
ROWS = [(2, 2), (3, 9), (4, 2)]
CSV = "id,p\n" + "".join(f"{row_id},{parent}\n" for row_id, parent in ROWS)


@pytest.fixture(scope="module")
def tables(cluster):
    with psycopg.connect(cluster.node(0).dsn, autocommit=True) as session:
        session.execute(TABLES)
        yield
        session.execute("DROP SCHEMA writers CASCADE")


@pytest.fixture
def sessions(tables, connect):
    """Return a session with transactions and one without, by that word. The parent 1 has a child in each table."""
    opened = {word: connect(options=f"-c transactions={word} -c search_path=writers") for word in ("on", "off")}
    opened["on"].execute(
        "DELETE FROM c; DELETE FROM p; INSERT INTO p VALUES (1, 'a'), (2, 'b'); INSERT INTO c VALUES (1, 1); "
        "INSERT INTO d VALUES (1, 'a')"
    )
    return opened


def list_ids(sessions, table="c"):
    return [row_id for (row_id,) in sessions["on"].execute(f"SELECT id FROM {table} ORDER BY id")]


def post(node, path, body, content_type):
    request = urllib.request.Request(node.url + path, body, {"Content-Type": content_type})
    try:
        with urllib.request.urlopen(request, timeout=60) as reply:
            return reply.read().decode()
    except urllib.error.HTTPError as error:
        with error:
            return error.read().decode()


VIOLATIONS = (
    "INSERT INTO c VALUES (2, 9)",
    "INSERT INTO c VALUES (2, 9) RETURNING id",
    "INSERT INTO c VALUES (2, 2), (3, 9)",
    "INSERT INTO c SELECT n, n FROM generate_series(2, 300) AS numbers (n)",
    "INSERT INTO c VALUES (1, 9) ON CONFLICT (id) DO UPDATE SET p = excluded.p",
    "INSERT INTO d VALUES (2, 'z')",
    "UPDATE c SET p = 9 WHERE id = 1",
    "UPDATE c SET p = p + 8",
    "UPDATE p SET id = 5 WHERE id = 1",
    "DELETE FROM p WHERE id = 1",
    "DELETE FROM p",
    "MERGE INTO c USING (VALUES (2)) s (id) ON c.id = s.id WHEN NOT MATCHED THEN INSERT VALUES (2, 9)",
    "WITH added AS (INSERT INTO p (id) VALUES (3) RETURNING id) INSERT INTO c SELECT id, id + 1 FROM added",
    "DO $$ BEGIN INSERT INTO c VALUES (2, 9); END $$",
    "EXPLAIN ANALYZE DELETE FROM p",
)


@pytest.mark.parametrize("way", ["on", "off", "http"])
def test_a_violating_statement_changes_nothing(cluster, sessions, way):
    for statement in VIOLATIONS:
        if way == "http":
            with pytest.raises(SqlError, match="violates foreign key constraint") as refusal:
                cluster.nodes[-1].sql(statement, schema="writers")
            assert refusal.value.code == 4000
        else:
            with pytest.raises(ForeignKeyViolation):
                sessions[way].execute(statement)
    assert sessions["on"].execute("SELECT * FROM c").fetchall() == [(1, 1)]
    assert (list_ids(sessions, "p"), list_ids(sessions, "d")) == ([1, 2], [1])


def test_a_session_without_transactions_keeps_its_writes_and_sees_its_cascades(sessions):
    off = sessions["off"]
    off.execute("BEGIN; INSERT INTO c VALUES (2, 2); UPDATE p SET code = 'z' WHERE id = 1; ROLLBACK")
    assert "stays written" in off.told[-1]
    assert off.execute("SELECT code FROM d").fetchall() == [("z",)]
    assert list_ids(sessions) == [1, 2]


@pytest.mark.parametrize(("word", "kept"), [("on", [1]), ("off", [1, 2])])
def test_a_batch_stops_at_the_violation(sessions, word, kept):
    with pytest.raises(ForeignKeyViolation, match=r"\(9\)"):
        sessions[word].cursor().executemany(INSERT, ROWS)
    assert list_ids(sessions) == kept
    sessions["on"].execute("DELETE FROM c WHERE id > 1")
    with (
        pytest.raises(ForeignKeyViolation),
        sessions[word].cursor().copy("COPY c FROM STDIN (FORMAT csv, HEADER)") as copy,
    ):
        copy.write(CSV)
    assert list_ids(sessions) == kept


def test_only_the_violating_items_of_a_bulk_request_fail(cluster, sessions):
    def count(statement, rows):
        results = cluster.nodes[-1].sql(statement, schema="writers", bulk_args=rows)["results"]
        return [result["rowcount"] for result in results]

    assert count("INSERT INTO c VALUES (?, ?)", [*ROWS, (1, 1)]) == [1, -2, 1, -2]
    assert count("UPDATE c SET p = ? WHERE id = ?", [(9, 2), (1, 2), (1, 4)]) == [-2, 1, 1]
    assert count("INSERT INTO c SELECT ?, max(id) + ? FROM p", [(5, 1), (6, -1)]) == [-2, 1]
    assert count("UPDATE p SET code = ? WHERE id = 1", [("x",), ("no",), ("y",)]) == [1, -2, 1]
    assert count("DELETE FROM p WHERE id = ?", [(1,), (2,)]) == [-2, 1]
    assert (list_ids(sessions), list_ids(sessions, "p")) == ([1, 2, 4, 6], [1])
    assert sessions["on"].execute("SELECT code FROM d").fetchall() == [("y",)]


@pytest.mark.parametrize(
    ("word", "options", "kept"),
    [
        ("off", "", [1, 2, 4]),
        ("off", "RETURN SUMMARY", [1, 2, 4]),
        ("on", "", [1]),
        ("on", "WITH (ignore_errors = true)", [1, 2, 4]),
        ("on", "RETURN SUMMARY", [1, 2, 4]),
    ],
)
def test_copy_from_a_file_skips_orphans_like_other_invalid_rows(sessions, tmp_path, word, options, kept):
    (tmp_path / "rows.csv").write_text(CSV)
    with pytest.raises(ForeignKeyViolation) if kept == [1] else contextlib.nullcontext():
        cursor = sessions[word].execute(f"COPY c FROM '{tmp_path}/rows.csv' {options}")
        assert "c_p_fkey" in str(cursor.fetchall() if cursor.description else sessions[word].told)
    assert list_ids(sessions) == kept


@pytest.mark.parametrize("word", ["on", "off"])
def test_copy_from_a_client_skips_orphans_if_it_is_asked_to(sessions, word):
    with sessions[word].cursor().copy("COPY c FROM STDIN (FORMAT csv, HEADER, ON_ERROR ignore)") as copy:
        copy.write(CSV)
    assert list_ids(sessions) == [1, 2, 4]


def test_uploads_and_agents_are_checked(cluster, sessions):
    node, stream = cluster.nodes[-1], pa.BufferOutputStream()
    assert "c_p_fkey" in post(node, "/_upload/writers.c?format=csv", CSV.encode(), "text/csv")
    assert list_ids(sessions) == [1]
    rows = pa.table(dict(zip(("id", "p"), zip(*ROWS, strict=True), strict=True)))
    with pa.ipc.new_stream(stream, rows.schema) as writer:
        writer.write_table(rows)
    body = stream.getvalue().to_pybytes()
    assert "c_p_fkey" in post(node, "/_upload/writers.c", body, "application/vnd.apache.arrow.stream")
    assert list_ids(sessions) == [1, 2, 4]
    post(node, "/write?db=writers", b"readings p=2i 1000000000", "text/plain")
    sessions["on"].execute("ALTER TABLE readings ADD FOREIGN KEY (p) REFERENCES p")
    lines = b"readings p=9i 2000000000\nreadings p=1i 3000000000"
    assert "readings_p_fkey" in json.dumps(post(node, "/write?db=writers", lines, "text/plain"))
    assert sessions["on"].execute("SELECT p FROM readings ORDER BY p").fetchall() == [(1,), (2,)]
    sessions["on"].execute("DROP TABLE readings")


def test_a_key_needs_no_privilege_on_the_other_table_and_shows_no_hidden_value(sessions, connect):
    sessions["on"].execute(
        "CREATE USER blind WITH (password = 'secret'); GRANT DML ON TABLE c TO blind; GRANT ALL ON TABLE p TO blind"
    )
    try:
        user = connect(user="blind", password="secret", options="-c search_path=writers")
        user.execute("INSERT INTO c VALUES (2, 2), (3, 2)")
        with pytest.raises(ForeignKeyViolation) as orphan:
            user.execute("INSERT INTO c VALUES (4, 9)")
        assert orphan.value.diag.message_detail == 'Key is not present in table "p".'
        with pytest.raises(psycopg.errors.CheckViolation) as hidden:
            user.execute("UPDATE p SET code = 'no' WHERE id = 1")
        assert str(hidden.value) == "The action of a foreign key constraint cannot change the rows of another table"
        user.execute("UPDATE p SET code = 'z' WHERE id = 1")
        assert sessions["on"].execute("SELECT code FROM d").fetchall() == [("z",)]
    finally:
        sessions["on"].execute("DROP USER blind")


def test_a_key_holds_through_a_resize_and_a_rewrite(sessions):
    on = sessions["on"]
    on.execute("ALTER TABLE c SET (number_of_shards = 2)")
    on.execute("ALTER TABLE p ALTER id TYPE bigint")
    on.execute("ALTER TABLE c ADD COLUMN drawn float8 DEFAULT random()")
    on.execute("ALTER TABLE c DROP COLUMN drawn")
    for statement in ("INSERT INTO c VALUES (2, 9)", "DELETE FROM p"):
        with pytest.raises(ForeignKeyViolation):
            sessions["off"].execute(statement)
    assert (list_ids(sessions), list_ids(sessions, "p")) == ([1], [1, 2])


def test_writers_go_on_while_a_key_is_added_and_their_plans_then_obey_it(sessions):
    on, off = sessions["on"], sessions["off"]
    on.execute("CREATE TABLE late (p int)")
    with ThreadPoolExecutor(1) as pool:
        added = pool.submit(on.execute, "ALTER TABLE late ADD FOREIGN KEY (p) REFERENCES p")
        while not added.done():
            off.execute("INSERT INTO late VALUES (%s)", (1,), prepare=True)
        added.result()
    with pytest.raises(ForeignKeyViolation):
        off.execute("INSERT INTO late VALUES (%s)", (9,), prepare=True)
    on.execute("DROP TABLE late")
