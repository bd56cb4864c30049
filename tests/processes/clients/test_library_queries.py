"""Tests the Python interface's batches, named parameters, relative paths, cancelling and logins."""

from __future__ import annotations

import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

import cratepy
from cratepy.library.directories import prepare_cluster
from cratepy.library.statement_text import resolve_paths
from harness.processes import polls

ENDLESS = "SELECT n FROM generate_series(1, 9000000000000) AS endless(n)"
#: Greets the transport port, becomes another user, tries three logins, and greets the port again.
STRANGER = """
import base64, encodings.idna, http.client, os, socket, sys
import msgspec, psycopg
from cratepy.protocols.node.frames import Kind, encode_header
from cratepy.protocols.node.messages import Hello
http_port, transport_port, dsn = int(sys.argv[1]), int(sys.argv[2]), sys.argv[3]
def greet():
    hello = msgspec.msgpack.encode(Hello(cluster_name="other", node_id="n", ephemeral_id="e"))
    with socket.create_connection(("127.0.0.1", transport_port)) as peer:
        try:
            peer.sendall(encode_header(Kind.HELLO, 0, hello) + hello)
            return "answered" if peer.recv(1) else "closed"
        except ConnectionError:
            return "closed"
print(greet())
os.setuid(65534)
for login in (b"crate:", b"guest:secret"):
    connection = http.client.HTTPConnection("127.0.0.1", http_port)
    connection.request("GET", "/", headers={"Authorization": b"Basic " + base64.b64encode(login)})
    print(connection.getresponse().status)
try:
    psycopg.connect(dsn, password="none", sslmode="disable")
except psycopg.OperationalError as error:
    print("refused" if "authentication failed" in str(error) else error)
print(greet())
"""


@pytest.fixture(scope="module")
def db():
    with cratepy.start() as database:
        yield database


def wait_for_jobs(db, pattern, count):
    with cratepy.connect(db.url) as other:
        asked = "SELECT count(*) FROM sys.jobs WHERE stmt LIKE ?"
        assert any(other.sql(asked, [pattern]).rows() == [(count,)] for _ in polls(60))


@pytest.mark.parametrize(("count", "sizes"), [(0, [0]), (70_000, [70_000]), (150_000, [70_000, 70_000, 10_000])])
def test_batches_have_all_rows_in_order(db, count, sizes):
    parts = list(db.batches("SELECT n FROM generate_series(1, ?) AS s(n) ORDER BY n", [count], rows=70_000))
    assert [(part.rowcount, part.columns) for part in parts] == [(size, ["n"]) for size in sizes]
    assert [n for part in parts for (n,) in part] == list(range(1, count + 1))


def test_a_loop_over_batches_has_the_settings_and_may_use_the_database(db):
    db.sql("SET application_name = 'looping'")
    parts = db.batches(ENDLESS.replace("SELECT n", "SELECT current_setting('application_name')"), rows=1)
    assert next(parts).rows() == [("looping",)]
    assert db.sql("SELECT 1").rows() == [(1,)]
    del parts
    wait_for_jobs(db, "%endless%", 0)


def test_batches_raise_an_error_before_or_after_the_first_rows(db):
    with pytest.raises(cratepy.SqlError, match="missing"):
        next(db.batches("SELECT * FROM missing"))
    with pytest.raises(cratepy.SqlError, match="by zero"):
        list(db.batches("SELECT n / (n - 900000) FROM generate_series(1, 1000000) AS s(n)"))


def test_another_thread_cancels_a_statement_and_batches(db):
    db.cancel()  # Nothing runs yet, so nothing happens.
    parts = db.batches(ENDLESS)
    next(parts)
    with ThreadPoolExecutor(1) as pool:
        sleeping = pool.submit(db.sql, "SELECT pg_sleep(200)")
        wait_for_jobs(db, "SELECT pg_sleep%", 1)
        db.cancel()
        assert sleeping.exception().sqlstate == "57014"
    with pytest.raises(cratepy.SqlError, match="cancelled"):
        next(parts)
    wait_for_jobs(db, "SELECT pg_sleep%", 0)
    wait_for_jobs(db, "%endless%", 0)
    assert db.sql("SELECT 1").rows() == [(1,)]


def test_named_parameters_are_found_only_outside_quotes_and_comments(db):
    statement = """SELECT :a, $b::text, :a + 1, ':a', E'\\':a', $$:a$$, 1 AS ":c", -- :c
        /* $c */ ([1, 2, 3])[one:two], ([1, 2, 3])[:two], [:a] FROM (SELECT 1 AS one, 2 AS two) AS t"""
    wanted = (5, "7", 6, ":a", "':a", ":a", 1, [1, 2], [1, 2], [5])
    assert db.sql(statement, {"b": 7, "a": 5, "unused": object()}).rows() == [wanted]
    for wrong, message in (("SELECT :c", "no value for :c"), ("SELECT $1", "list"), ("SELECT ?", "list")):
        with pytest.raises(TypeError, match=message):
            db.sql(wrong, {"a": 1})


def test_a_question_mark_beside_a_dict_is_refused_only_as_a_placeholder(db):
    assert db.sql("""SELECT 'why?', '{"k": 1}'::jsonb ? 'k' -- so?""", {"a": 1}).rows() == [("why?", True)]
    assert db.sql("""SELECT /* /* */ :b isn't */ '{"k": 1}'::jsonb ? :a""", {"a": "k"}).rows() == [(True,)]
    for wrong in ("SELECT :a, ?", "SELECT :a WHERE 1 = ?", "SELECT :a LIMIT ?"):
        with pytest.raises(TypeError, match="list"):
            db.sql(wrong, {"a": 1})


def test_relative_paths_start_at_the_current_directory(db, tmp_path, monkeypatch):
    (folder := tmp_path / "it's").mkdir()
    for name in "ab":
        (folder / f"{name}.csv").write_text(f"name,n\n{name},1\n")
    monkeypatch.chdir(folder)
    for source, names in (
        ("read_csv('a.csv')", "a"),
        ("READ_FILE /* here */ ('./*.csv')", "ab"),
        ("read_csv(['a.csv', '../it''s/b.csv'], header => true)", "ab"),
        (f"read_csv('{str(folder).replace(chr(39), chr(39) * 2)}/b.csv')", "b"),
    ):
        rows = db.sql(f"SELECT name, 'read_csv(''a.csv'')' FROM {source} ORDER BY 1").rows()
        assert rows == [(name, "read_csv('a.csv')") for name in names]


def test_relative_paths_name_the_files_that_open_would_read(db, tmp_path, monkeypatch):
    for number, name in enumerate(("run [1]", "run 1")):
        (tmp_path / name / "inner").mkdir(parents=True)
        (tmp_path / name / "a.csv").write_text(f"name,n\na,{number}\n")
    (tmp_path / "run [1]/link").symlink_to(tmp_path / "run 1/inner")
    monkeypatch.chdir(tmp_path / "run [1]")
    monkeypatch.setenv("HOME", str(tmp_path / "run [1]"))
    for path, number in {"a.csv": 0, "*.csv": 0, "~/*.csv": 0, "link/../a.csv": 1}.items():
        assert db.sql(f"SELECT n FROM read_csv('{path}')").rows() == [(number,)], path


@pytest.mark.parametrize(
    "statement",
    [
        "SELECT read_json('text'), my.read_file('text') FROM doc.read_csv('path') ORDER BY 1, read_json('text')",
        "SELECT 1 FROM (read_csv('path') a JOIN read_csv('path') b ON f(1, read_json('text'))), read_csv(['path'])",
        "SELECT trim('x' FROM read_json('text')), a IS DISTINCT FROM read_json('text'), read_json('text')",
        "SELECT 1 FROM (SELECT 1, read_json('text') FROM t, LATERAL read_csv('path')) s, unnest(read_json('text'))",
        "MERGE INTO t USING read_csv('path') s ON true WHEN NOT MATCHED THEN INSERT VALUES (1, read_json('text'))",
    ],
)
def test_the_argument_of_a_users_function_is_not_a_path(statement, monkeypatch):
    monkeypatch.chdir("/")
    assert resolve_paths(statement) == statement.replace("'path'", "'/path'")


def test_a_new_data_directory_is_private_and_an_existing_one_keeps_its_mode(tmp_path):
    prepare_cluster(path := tmp_path / "data", 1, ())
    assert path.stat().st_mode & 0o777 == 0o700
    path.chmod(0o750)
    prepare_cluster(path, 1, ())
    assert path.stat().st_mode & 0o777 == 0o750


@pytest.mark.sampled(2)
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can become another user")
@pytest.mark.parametrize("is_portable", [False, True])
def test_another_system_user_needs_a_password_and_cannot_join(is_portable, monkeypatch):
    monkeypatch.setenv("CRATEPY_PORTABLE", str(int(is_portable)))
    with cratepy.start() as db:
        db.sql("CREATE USER guest WITH (password = 'secret')")
        [ports] = db.sql("SELECT port['http'], port['transport'] FROM sys.nodes")
        command = [sys.executable, "-c", STRANGER, *map(str, ports), db.dsn]
        done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert done.stdout.split() == ["answered", "401", "200", "refused", "closed"], done.stderr


def test_a_named_parameter_may_follow_a_comment_that_holds_a_wildcard(db):
    assert db.sql("SELECT /* logs/*.txt */ :a /* last */", {"a": 1}).rows() == [(1,)]
    assert db.sql("SELECT /* logs/*.txt */ :a, '*/ :a'", {"a": 1}).rows() == [(1, "*/ :a")]
