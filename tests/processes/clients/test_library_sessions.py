"""Tests that the Python interface restores its session on a new connection, or refuses to run statements."""

from __future__ import annotations

import json
import subprocess
import sys
import threading
import urllib.error
import urllib.request

import pytest

import cratepy
from cratepy.library.connection import Connection
from harness.processes import START_TIMEOUT_S, Cluster, polls
from tests.named_limits import limits

STATE = """
    SELECT current_user, current_schemas(true), current_setting('timezone'), '2026-01-01'::timestamptz::text,
           current_setting('app.note', true), (SELECT array_agg(name || '=' || setting ORDER BY name) FROM pg_settings)
"""
#: Forks while another thread waits for a reply, and then has its own statement interrupted while the child lives.
FORKING = """
import cratepy, os, signal, sys, threading, time
db, other = cratepy.connect(sys.argv[1]), cratepy.connect(sys.argv[1])
def wait_until_running(count):
    while other.sql("SELECT 1 FROM sys.jobs WHERE stmt = 'SELECT pg_sleep(999)'").rowcount != count:
        time.sleep(0.02)
reading, writing = os.pipe()
def fork_and_interrupt():
    wait_until_running(1)
    if os.fork() == 0:
        print("child", *db.sql("SELECT current_schema").rows()[0], flush=True)
        db.sql("SET search_path = mine")
        db.close()
        os.kill(os.getppid(), signal.SIGINT)
        os.close(writing)
        os.read(reading, 1)
        os._exit(0)
signal.signal(signal.SIGINT, signal.default_int_handler)
db.sql("SET search_path = staging")
threading.Thread(target=fork_and_interrupt).start()
try:
    db.sql("SELECT pg_sleep(999)")
except KeyboardInterrupt:
    print("parent", *db.sql("SELECT current_schema").rows()[0])
wait_until_running(0)
"""


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("sessions"), 1) as cluster:
        cluster.nodes[0].sql("CREATE USER ann WITH (password = 'x')")
        yield cluster.nodes[0]


@pytest.fixture
def db(node):
    with cratepy.connect(node.url, schema="given") as database:
        yield database


def disconnect(db):
    db._connection.close()


@pytest.mark.parametrize(
    "script",
    [
        "SELECT 1",
        'SET search_path = "a,b", "Ä ""x", c',
        "SELECT set_config('app.note', e'ä\\r\\nX: \"😀' || random(), false)",
        "SET search_path = a; RESET search_path",
        "SET TIME ZONE 'Asia/Kolkata'; SET statement_timeout = '90s'; SET optimizer = false",
        "SET TIME ZONE -8",
        "SET TIME ZONE '+02:00'",
        "SET TIME ZONE INTERVAL '05:30' HOUR TO MINUTE",
        "SET compatibility = postgres; SET datestyle = 'ISO, MDY'; SET closed_access_paths = 'all'",
        "SET search_path = ''; SET synchronize_seqscans = off; SET TIME ZONE 'CET'; RESET search_path",
        "SET SESSION AUTHORIZATION ann",
        "SET SESSION AUTHORIZATION ann; SET search_path = a; DISCARD ALL",
        "SET search_path = a; BEGIN; SET LOCAL search_path = b; SET LOCAL TIME ZONE 'CET'",
        "SET search_path = a; BEGIN; SET LOCAL search_path TO DEFAULT",
    ],
)
def test_a_new_connection_has_the_same_settings(db, script):
    for statement in script.split("; "):
        db.sql(statement)
    before = db.sql(STATE).rows()
    disconnect(db)
    assert db.sql(STATE).rows() == before


def test_a_transaction_block_continues(db):
    for statement in ("SET search_path = a", "BEGIN READ ONLY", "SET LOCAL search_path = b", "SAVEPOINT s"):
        db.sql(statement)
    disconnect(db)
    with pytest.raises(cratepy.SqlError, match="SQLSTATE 25006"):
        db.sql("CREATE TABLE t (n INT)")
    db.sql("RELEASE SAVEPOINT s")
    assert db.sql("COMMIT").warnings == []
    assert db.sql("SELECT current_schema, current_setting('transaction_read_only')").rows() == [("a", "off")]


def test_prepared_statements_continue_and_what_is_lost_is_an_error(db):
    db.sql('PREPARE "Twice" (numeric(5, 2), text[]) AS SELECT ($1 * 2)::text, $2, $3 + 1')
    db.sql(f"PREPARE long AS SELECT '{'x' * limits.SAVED_SESSION_CHARS_MAX}'")
    db.sql("CREATE SEQUENCE numbers")
    db.sql("SELECT nextval('numbers')")
    db.sql("DECLARE c CURSOR WITH HOLD FOR SELECT generate_series(1, 9)")
    dependents = ("FETCH 1 FROM c", "EXECUTE long", "SELECT currval('numbers')")
    assert [db.sql(statement).rowcount for statement in dependents] == [1, 1, 1]
    disconnect(db)
    assert db.sql("""EXECUTE "Twice" (1.5, ['a'], 2)""").rows() == [("3.00", ["a"], 3)]
    for statement in dependents:
        with pytest.raises(cratepy.SqlError):
            db.sql(statement)


@pytest.mark.parametrize("cause", ["size", "user"])
def test_a_session_that_cannot_be_restored_runs_nothing_until_it_is_discarded(node, db, cause):
    if cause == "size":
        db.sql("SELECT set_config('app.note', ?, false)", ["x" * limits.SAVED_SESSION_CHARS_MAX])
        assert len(db.sql("SHOW app.note").rows()[0][0]) == limits.SAVED_SESSION_CHARS_MAX
    else:
        node.sql("CREATE USER gone")
        db.sql("SET SESSION AUTHORIZATION gone")
        node.sql("DROP USER gone")
    disconnect(db)
    for attempt in [lambda: db.sql("CREATE TABLE never (n INT)"), lambda: db.insert("never", {"n": [1]})] * 2:
        with pytest.raises(cratepy.SqlError, match=r"DISCARD ALL.*SQLSTATE 08003"):
            attempt()
    db.sql("discard all;")
    assert db.sql("SELECT 1 FROM information_schema.tables WHERE table_name = 'never'").rows() == []


def test_discard_all_returns_to_the_schema_of_the_connection(db):
    with cratepy.connect(db.url, schema="own") as other:
        other.sql("SET search_path = elsewhere")
        other.sql("DISCARD ALL")
        assert other.sql("SELECT current_schema").rows() == [("own",)]


def test_a_node_that_ignores_the_state_is_noticed(db, monkeypatch):
    exchange = Connection._exchange

    def exchange_without_state(self, path, body, headers):
        return exchange(self, path, body, {name: text for name, text in headers.items() if "Session" not in name})

    monkeypatch.setattr(Connection, "_exchange", exchange_without_state)
    db.sql("SELECT 'SET x'")
    disconnect(db)
    db.sql("/* why */ set search_path = a")
    assert db.sql("SELECT current_schema").rows() == [("a",)]
    disconnect(db)
    for _ in range(2):
        with pytest.raises(cratepy.SqlError, match="SQLSTATE 08003"):
            db.sql("SELECT 1")
    db.sql("DISCARD ALL")
    db.sql("SET search_path = b")
    disconnect(db)
    monkeypatch.undo()  # The node is upgraded, but has never reported the settings.
    with pytest.raises(cratepy.SqlError, match="SQLSTATE 08003"):
        db.sql("SELECT 1")


@pytest.mark.parametrize(
    "state",
    [
        "{",
        '{"settings":{},"user":"crate"}',
        '{"settings":{"values":{"statement_timeout":"soon"}}}',
        '{"settings":{"initial":{"timezone":"Nowhere"}}}',
        '{"settings":{},"unknown":1}',
    ],
)
def test_a_state_is_validated_like_the_statements_that_it_stands_for(node, state):
    headers = {"Authorization": "Basic YW5uOng=", "X-Cratepy-Session": state, "Content-Type": "application/json"}
    with pytest.raises(urllib.error.HTTPError) as refused:
        urllib.request.urlopen(urllib.request.Request(f"{node.url}/_sql", b'{"stmt": "SELECT 1"}', headers))
    with refused.value as reply:
        assert "SessionLost" in json.load(reply)["error"]["message"]


def test_a_fork_and_ctrl_c_keep_the_settings_and_the_statement_is_cancelled(node):
    command = [sys.executable, "-W", "ignore", "-c", FORKING, node.url]
    assert subprocess.check_output(command, text=True, timeout=START_TIMEOUT_S) == "child staging\nparent staging\n"


def test_another_thread_does_not_redirect_the_rest_of_an_insert(db, monkeypatch):
    monkeypatch.setattr(limits, "LIBRARY_INSERT_BYTES", 800)
    send, other = db._send, threading.Thread(target=db.sql, args=["SET search_path = other"])

    def send_and_start_other(path, *arguments, **options):
        reply = send(path, *arguments, **options)
        if other.ident is None:
            other.start()
            other.join(0.2)
        return reply

    monkeypatch.setattr(db, "_send", send_and_start_other)
    db.insert("parts", {"n": range(300)})
    other.join()
    assert db.sql("SELECT count(*), current_schema FROM given.parts").rows() == [(300, "other")]


def test_settings_outlive_a_timeout_and_a_restart(node):
    with cratepy.connect(node.url) as db:
        db.sql("SET search_path = staging")
        db._connection._get_channel().http.sock.settimeout(0.05)
        with pytest.raises(cratepy.ConnectionFailed):
            db.sql("SELECT pg_sleep(1000)")
        assert db.sql("SELECT current_schema").rows() == [("staging",)]
        node.sql("SET GLOBAL PERSISTENT compatibility = postgres")
        node.stop()
        with pytest.raises(cratepy.ConnectionFailed):
            db.sql("SELECT 1")
        node.start()
        assert any(node.is_ready() for _ in polls(START_TIMEOUT_S))
        db.insert("after_restart", {"n": [1]})
        found = db.sql("SELECT n, current_setting('compatibility') FROM staging.after_restart")
        assert found.rows() == [(1, "cratedb")]
        node.sql("RESET GLOBAL compatibility")
