"""Tests that retention waits for pg_dump, that the wait is bounded, and that a dump which it overtakes fails.

A dump is paused by not reading its output. The table ``padding`` fills the pipe after the catalog has been read, and
before ``readings`` is.
"""

from __future__ import annotations

import contextlib
import itertools
import re
import shutil
import subprocess
import time

import psycopg
import pytest

from harness.processes import Cluster, polls
from tests.processes.views.test_rollup_history import Owner, set_period
from tests.processes.views.test_rollups_on_full_disks import FULL
from tests.processes.waiting import wait_until_green

pytestmark = pytest.mark.skipif(shutil.which("pg_dump") is None, reason="needs pg_dump")
BY_DAY = "date_trunc('day', ts)"
OLD = "SELECT count(*) FROM readings WHERE ts < '2100-01-01'"
WAIT = "cluster.retention.max_dump_wait"
_SCHEMAS = itertools.count()


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("dumped"), size=1) as cluster:
        cluster.nodes[0].sql("SET GLOBAL cluster.retention.interval = '200ms'")
        yield cluster.nodes[0]


@contextlib.contextmanager
def filled(node, partition=""):
    """Provide a schema whose rows add up to 31, of which 7 have expired and 16 are about to."""
    db = Owner(node, f"dumped_{next(_SCHEMAS)}")
    db.fill(partition=partition)
    db.insert(("2021-01-01", "a", 16))
    db.run("CREATE TABLE padding (t TEXT) CLUSTERED INTO 1 SHARDS")
    db.run("INSERT INTO padding SELECT repeat('x', 1000) FROM generate_series(1, 500)")
    with db.connection:
        yield db


@contextlib.contextmanager
def paused_dump(node, db, *options):
    command = ["pg_dump", "-n", db.schema, *options, node.dsn]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as dump:
        try:
            dump.head = "".join(itertools.takewhile(lambda line: "xxxx" not in line, dump.stdout))
            yield dump
        finally:
            dump.kill()


def add_up(script):
    """Return the sum of the values in the rows of a dump's table and expired buckets."""
    tables = {
        name: list(zip(*(row.split("\t") for row in rows.splitlines()), strict=True))
        for name, rows in re.findall(r"^COPY \S+\.(\w+) [^\n]*\n(.*?)^\\\.", script, re.S | re.M)
    }
    # The columns of the buckets are named after digests. Only the sums have these two values.
    sums = next(column for column in tables["hourly_expired_buckets"] if {"3.0", "4.0"} <= set(column))
    return sum(map(float, (*sums, *tables["readings"][2])))


def wait_until_held(db):
    state = f"SELECT state, reason FROM sys.retention WHERE table_schema = '{db.schema}'"
    db.wait(state, [("WAITING", "A dump is reading the table or one of its rollups")])
    assert db.run(OLD) == [(1,)]


def begin_dump(node, db, user="crate"):
    """Return a session that has begun like one of pg_dump."""
    session = Owner(node, db.schema, user)
    session.run("SET dump_mode = dump", "BEGIN", "SELECT 1")
    return session


@pytest.mark.parametrize("partition", [BY_DAY, pytest.param("", marks=pytest.mark.long)])
def test_retention_waits_until_the_dump_has_ended(node, partition):
    with filled(node, partition) as db, paused_dump(node, db) as dump:
        db.run(set_period("readings", "30 days"))
        wait_until_held(db)
        script = dump.head + dump.stdout.read()
        assert (dump.wait(), add_up(script)) == (0, 31)
        db.wait(OLD, [(0,)])


@pytest.mark.parametrize(
    ("setting", "options"),
    [
        (f"{WAIT} = '1ms'", ()),
        pytest.param(f"{WAIT} = '1ms'", ("--inserts",), marks=pytest.mark.long),
        pytest.param(FULL, (), marks=pytest.mark.long),
    ],
    ids=["time", "inserts", "disk"],
)
def test_a_dump_fails_if_retention_cannot_wait(node, setting, options):
    with filled(node, BY_DAY) as db:
        db.run("DELETE FROM readings WHERE part = '2200-01-01Z'")  # The dump finds no partition to read.
        with paused_dump(node, db, *options) as dump:
            db.run(set_period("readings", "30 days"))
            wait_until_held(db)
            db.run(f"SET GLOBAL {setting}")
            try:
                db.wait(OLD, [(0,)])
            finally:
                db.run(f"RESET GLOBAL {WAIT}", "RESET GLOBAL cluster.routing")
            dump.stdout.read()
            assert (dump.wait(), "have expired into" in dump.stderr.read()) == (1, True)


@pytest.mark.long
def test_the_workers_of_a_parallel_dump_check_what_its_leader_has_seen(node, tmp_path):
    with filled(node) as db:
        subprocess.run(["pg_dump", "-n", db.schema, "-Fd", "-j2", "-f", tmp_path / "all", node.dsn], check=True)
        assert add_up(subprocess.check_output(["pg_restore", "-f-", tmp_path / "all"], text=True)) == 31
        leader = begin_dump(node, db)
        ((snapshot,),) = leader.run("SELECT pg_export_snapshot()")
        leader.run("COMMIT")
        db.expire()
        late = ["pg_dump", "-n", db.schema, "-Fd", "-j2", f"--snapshot={snapshot}", "-f", tmp_path / "late", node.dsn]
        ended = subprocess.run(late, capture_output=True, text=True, check=False)
        assert (ended.returncode, "have expired into" in ended.stderr) == (1, True)
        with pytest.raises(psycopg.Error, match="snapshot identifier"):
            leader.run("BEGIN", "SET TRANSACTION SNAPSHOT '1-2'")
        with pytest.raises(psycopg.Error, match="only in the sessions of pg_dump"):
            db.run("SELECT pg_export_snapshot()")
        leader.connection.close()


@pytest.mark.long
def test_a_running_read_is_stopped_when_its_rows_expire(node):
    with filled(node, BY_DAY) as db:
        db.run("INSERT INTO readings (ts, host) SELECT '2200-01-01', repeat('h', 200) FROM generate_series(1, 400000)")
        session = begin_dump(node, db)
        with session.connection, session.connection.cursor() as cursor:

            def read():
                with cursor.copy(f"COPY {db.schema}.readings TO STDOUT") as copy:
                    copy.read()
                    db.run(f"SET GLOBAL {WAIT} = 0")
                    db.expire()
                    db.run(f"RESET GLOBAL {WAIT}")
                    return sum(1 for _ in copy)

            with pytest.raises(psycopg.errors.SerializationFailure, match="have expired into"):
                read()


@pytest.mark.long
def test_a_user_holds_back_only_readable_tables_and_cannot_extend_the_wait(node):
    with filled(node) as db, filled(node) as other:
        db.run("CREATE USER reader WITH (password = 'pw')", f"GRANT DQL ON SCHEMA {db.schema} TO reader")
        sessions = [begin_dump(node, db, "reader")]
        other.expire()
        db.run(set_period("readings", "30 days"))
        wait_until_held(db)
        db.run(f"SET GLOBAL {WAIT} = '3s'")
        for _ in polls(60, interval_s=0.3):
            sessions.append(begin_dump(node, db, "reader"))
            sessions.pop(0).connection.close()
            if db.run(OLD) == [(0,)]:
                break
        assert db.run(f"RESET GLOBAL {WAIT}", OLD) == [(0,)]
        sessions[0].connection.close()


@pytest.mark.long
@pytest.mark.parametrize("partition", ["", BY_DAY])
def test_dumps_that_begin_during_an_expiry_have_each_row_once(node, partition):
    with filled(node, partition) as db:
        for number in range(1, 13):
            db.run('ALTER TABLE readings RESET ("retention.period")')  # An expiring partition refuses writes.
            db.insert((f"2021-02-{number}", "a", 1))
            db.run(set_period("readings", "30 days"))
            time.sleep(number * 0.03)  # The dumps begin at different steps of the expiry.
            assert add_up(subprocess.check_output(["pg_dump", "-n", db.schema, node.dsn], text=True)) == 31 + number


@pytest.mark.long
def test_a_hold_outlasts_the_master_but_not_its_client_or_node(tmp_path):
    with Cluster(tmp_path, size=3) as cluster:
        cluster.nodes[0].sql("SET GLOBAL cluster.retention.interval = '200ms'")
        master = cluster.master()
        serving, other = (one for one in cluster.nodes if one is not master)
        with filled(other, BY_DAY) as db:
            wait_until_green(other)
            with paused_dump(serving, db) as dump:
                db.run(set_period("readings", "30 days"))
                wait_until_held(db)
                master.kill()
                master.start()
                cluster.wait_ready()
                wait_until_green(other)
                wait_until_held(db)
                assert (add_up(dump.head + dump.stdout.read()), dump.wait()) == (31, 0)
            for end in (lambda dump: dump.kill(), lambda _dump: serving.kill()):
                db.expire()
                db.insert(("2021-01-01", "a", 1))
                with paused_dump(serving, db) as dump:
                    db.run(set_period("readings", "30 days"))
                    wait_until_held(db)
                    wait_until_green(other)
                    end(dump)
                    db.wait(f"SELECT state FROM sys.retention WHERE table_schema = '{db.schema}'", [("IDLE",)])
                    assert db.run(OLD) == [(0,)]
