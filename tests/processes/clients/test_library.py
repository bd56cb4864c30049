"""Tests the public Python interface against real nodes. Sessions and the types of frames have their own files."""

from __future__ import annotations

import datetime
import os
import pickle
import signal
import subprocess
import sys
import uuid
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal
from pathlib import Path

import numpy as np
import psutil
import psycopg
import pyarrow as pa
import pytest

import cratepy
from cratepy.library import launcher
from harness.processes import START_TIMEOUT_S, Cluster, Node, free_ports, polls, wait_until_ended
from tests.named_limits import limits
from tests.processes.examples import ROOT, find_examples

pytestmark = pytest.mark.one_node

EXAMPLES = find_examples((ROOT / "docs/guides/python.md").read_text())
#: Starts a cluster in a thread that ends, forks a child that outlives it, and then waits to be interrupted or killed.
PARENT = """
import cratepy, os, signal, sys, threading
signal.signal(signal.SIGINT, signal.default_int_handler)  # A shell's background job inherits an ignored SIGINT.
started = []
thread = threading.Thread(target=lambda: started.append(cratepy.start()))
thread.start()
thread.join()
(db,) = started
if (child := os.fork()) == 0:
    sys.exit(db.sql("SELECT 0").rows()[0][0])
assert os.waitpid(child, 0)[1] == 0
if (child := os.fork()) == 0:
    os.setsid()
    sys.stdin.read()
    os._exit(0)
try:
    print(child, db.url, flush=True)
    db.sql("SELECT pg_sleep(1000)")
except KeyboardInterrupt:
    print(db.sql("SELECT fs['data'][1]['path'] FROM sys.nodes").rows()[0][0], flush=True)
    sys.stdin.read()
"""


@pytest.fixture
def db(cluster, request):
    with cratepy.connect(cluster.nodes[-1].url, schema=request.node.originalname[:40]) as database:
        yield database


def test_importing_the_package_and_its_plugin_loads_nothing_else():
    script = (
        "import sys, pytest\nbefore = set(sys.modules)\n"
        "import cratepy.library.pytest_plugin\nprint(*sorted(set(sys.modules) - before))"
    )
    loaded = subprocess.check_output([sys.executable, "-c", script], text=True).split()
    assert loaded == ["cratepy", "cratepy.library", "cratepy.library.pytest_plugin"]
    assert all(getattr(cratepy, name).__name__ == name for name in cratepy.__all__)
    assert not hasattr(cratepy, "Connection")


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        ("bigint", 2**63 - 1),
        ("numeric", Decimal("-1234567890123456789012345678901234567890.000000001")),
        ("numeric(6, 2)[]", [Decimal("1.50"), None]),
        ("double", float("-inf")),
        ("text", "ä'\"😀"),
        ("bytea", b"\x00\xff"),
        ("timestamptz(6)", datetime.datetime(2026, 1, 2, 3, 4, 5, 678901, datetime.UTC)),
        ("date", datetime.date(2024, 2, 29)),
        ("time", datetime.time(1, 2, 3, 4)),
        ("interval", datetime.timedelta(days=-2, microseconds=1)),
        ("interval", datetime.timedelta(days=2, seconds=3)),
        ("object[]", [{"a": [1, 2], "b": {"c": None}}]),
        ("boolean", None),
    ],
)
def test_a_parameter_comes_back_unchanged(db, kind, value):
    assert db.sql(f"SELECT ?::{kind}", [value]).rows() == [(value,)]
    assert db.sql(f"SELECT $1::{kind} FROM generate_series(1, 2)", (value,)).rows() == [(value,)] * 2


def test_other_parameters_are_converted_or_refused(db):
    given = [np.int32(1), np.array([0.5]), np.datetime64("2026-01-01T00:00:00.000000000"), uuid.UUID(int=1)]
    assert db.sql("SELECT ?, ?, ?::timestamp, ?::uuid", given).rows() == [
        (1, [0.5], datetime.datetime(2026, 1, 1), str(uuid.UUID(int=1)))
    ]
    for wrong in ([object()], "a", {"a": 1}):
        with pytest.raises(TypeError):
            db.sql("SELECT ?", wrong)


def test_every_type_is_read_from_a_table(db):
    for statement in (ROOT / "tests/clients/every_type.sql").read_text().split(";\n")[:-1]:
        db.sql(statement)
    result = db.sql("SELECT *, 'sys.nodes'::regclass > 0, 'int4'::regtype, '1:00+02'::timetz FROM every_type")
    assert result.rows()[0][4:] == (
        *(1.5, 0.1, Decimal("12.30"), 'ä "😀"', "ab ", b"\x00\xff", datetime.date(2024, 2, 29)),
        *(datetime.time(13, 5, 1), datetime.datetime(2024, 2, 29, 13, 5, 1, 123000)),
        *(datetime.datetime(2024, 2, 29, 11, 5, 1, 123000, datetime.UTC), str(uuid.UUID(int=1)), "10.0.0.1"),
        *(
            {"a": [1, None]},
            {"a": 1},
            [1, 2],
            ["a,b", '"'],
            "high",
            '(1,"a b")',
            "[1,5)",
            True,
            "int4",
            "01:00:00+02:00",
        ),
    )


def test_inserts_take_tables_of_every_shape_in_several_requests(db, monkeypatch):
    monkeypatch.setattr(limits, "LIBRARY_INSERT_BYTES", 4000)
    db.sql('CREATE TABLE "Mä+T" (id BIGINT PRIMARY KEY, name TEXT)')
    names = pa.array([f"name number {number:08}" for number in range(300)], pa.string_view())
    assert db.insert('"Mä+T"', pa.table({"name": names, "id": range(300)})).rowcount == 300
    assert db.insert('"Mä+T"', [{"id": 300}, {"id": 301, "name": "last"}]).rowcount == 2
    with pytest.raises(cratepy.SqlError) as refused:
        db.insert('"Mä+T"', {"id": range(1000, 0, -1)})
    assert "row 700: " in refused.value.message  # Rows count from the start of the data, not of the request.
    assert refused.value.__notes__ == ["Earlier requests of this insert have written 500 rows."]
    db.insert('"Mä+T"', {"id": [1], "name": pa.array(["new"]).dictionary_encode()}, on_conflict="merge")
    rows = db.sql('SELECT id, name, {n = id} AS o FROM "Mä+T" WHERE id IN (1, 299, 301) ORDER BY id')
    assert [row[1] for row in rows.rows()] == ["new", "name number 00000299", "last"]
    db.insert("copied", rows)
    assert db.sql("SELECT * FROM copied ORDER BY o['n']").rows() == rows.rows()
    assert db.insert("empty", rows.to_arrow()[:0]).rowcount == 0
    assert db.sql("SELECT * FROM empty").columns == ["id", "name", "o"]
    with pytest.raises(TypeError, match="not a str"):
        db.insert("copied", "file.csv")


def test_an_insert_belongs_to_the_session_and_keeps_durations(db):
    waits = [datetime.timedelta(days=1, microseconds=3), datetime.timedelta(microseconds=-1)]
    db.sql("SET search_path = elsewhere")
    db.sql("SET compatibility = postgres")
    assert db.insert("waits", []).rowcount == 0
    db.insert("waits", {"wait": waits})
    assert db.sql("SELECT wait FROM elsewhere.waits ORDER BY 1 DESC").rows() == [(wait,) for wait in waits]
    months = db.sql("SELECT INTERVAL '-1 month 2 days -3.5 seconds' AS wait")
    db.insert("months", months)
    assert db.sql("SELECT * FROM months").rows() == months.rows()
    db.sql("SET default_transaction_read_only = on")
    with pytest.raises(cratepy.SqlError, match="SQLSTATE 25006"):
        db.insert("waits", {"wait": waits})


def test_errors_have_their_codes_even_after_the_first_rows(db):
    db.sql("SET application_name = 'kept'")
    with pytest.raises(cratepy.SqlError, match=r"unknown\] \(code 4041, SQLSTATE 42P01\)") as early:
        db.sql("SELECT * FROM missing")
    assert pickle.loads(pickle.dumps(early.value)).sqlstate == "42P01"
    assert db.sql("SHOW application_name").rows() == [("kept",)]
    with pytest.raises(cratepy.SqlError, match="SQLSTATE 22012"):
        db.sql("SELECT n, 1 / (n - 1500000) FROM generate_series(1, 2000000) g(n)")
    assert db.sql("SHOW application_name").rows() == [("kept",)]


def test_bad_addresses_logins_and_options_are_refused(db):
    with pytest.raises(cratepy.SqlError, match="SQLSTATE 28000"):
        cratepy.connect(db.url, user="nobody")
    with pytest.raises(ValueError, match="HTTP address"):
        cratepy.connect(db.dsn)
    with pytest.raises(cratepy.ConnectionFailed):
        cratepy.connect(f"127.0.0.1:{free_ports(1)[0]}")
    for options in ({"nodes": 0}, {"settings": {"http.port": 1}}):
        with pytest.raises(ValueError):
            cratepy.start(**options)
    with pytest.raises(cratepy.StartFailed, match=r"no\.such"):
        cratepy.start(settings={"no.such": True})
    db.close()
    with pytest.raises(cratepy.Error, match="closed"):
        db.sql("SELECT 1")


def test_threads_and_other_clients_share_the_database(db):
    assert db.sql("CREATE TABLE t AS SELECT 7 AS n").rows() == []
    with ThreadPoolExecutor(4) as threads:
        answers = threads.map(lambda number: db.sql("SELECT n + ? FROM t", [number]).rows(), range(12))
        assert list(answers) == [[(7 + number,)] for number in range(12)]
    with psycopg.connect(db.dsn) as connection:
        assert connection.execute("SELECT n FROM t").fetchall() == [(7,)]


def test_a_result_is_shown_short_and_escaped(db):
    result = db.sql('SELECT ? AS "<b>", 9e17::bigint::timestamp FROM generate_series(1, 1000)', ["<script>\x1b" * 99])
    page, text = result._repr_html_(), repr(result)
    assert "<th>&lt;b&gt;</th>" in page
    assert page.count("<td>&lt;script&gt;\\x1b") == 20
    assert "<script" not in page
    assert "\x1b" not in text
    assert text.endswith("(first 20 of 1,000 rows)")
    assert "Warning: statement_timeot is not" in repr(db.sql("SET statement_timeot = 1"))


@pytest.mark.long
def test_a_killed_program_leaves_no_process_and_no_temporary_data(tmp_path, monkeypatch):
    """The node also must not import pandas, or a module in the program's working directory."""
    (tmp_path / "yaml.py").write_text("raise SystemExit(9)")
    (tmp_path / "installed").mkdir()
    (tmp_path / "installed/pandas.py").write_text(
        "import os, sys\nif 'start' in sys.argv: os._exit(9)\nraise ImportError"
    )
    monkeypatch.setenv("PYTHONPATH", str(tmp_path / "installed"), prepend=os.pathsep)
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen([sys.executable, "-c", PARENT], cwd=tmp_path, process_group=0, **pipes) as parent:
        try:
            forked, url = parent.stdout.readline().split()
            with cratepy.connect(url) as db:
                sleeping = "SELECT 1 FROM sys.jobs WHERE stmt LIKE 'SELECT pg_sleep%'"
                assert any(db.sql(sleeping).rowcount for _ in polls(START_TIMEOUT_S))
            os.killpg(parent.pid, signal.SIGINT)
            data = Path(parent.stdout.readline().strip())
            assert data.is_dir()
            started = [one for one in psutil.Process(parent.pid).children() if one.pid != int(forked)]
        finally:
            parent.kill()
        assert len(started) == 2
        wait_until_ended(started)
        temporary = next(one for one in data.parents if one.name.startswith("cratepy-"))
        assert any(not temporary.exists() for _ in polls(START_TIMEOUT_S))


def test_the_examples_of_the_manual_run(cluster, tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(launcher.Cluster, "node_class", Node)  # These nodes are forked, which is faster.
    data = str(tmp_path / "data")
    for example in EXAMPLES:
        if example.output is not None and "import pandas" not in example.code:
            exec(example.code.replace("http://127.0.0.1:4200", cluster.nodes[0].url).replace('"data"', repr(data)), {})
            assert capsys.readouterr().out == example.output
    with pytest.raises(cratepy.StartFailed, match="nodes=3"):
        cratepy.start(data, nodes=2)


def test_one_node_opens_an_ordinary_data_directory_and_locks_it(tmp_path, monkeypatch):
    monkeypatch.setattr(launcher.Cluster, "node_class", Node)
    with Cluster(tmp_path, 1, name="crate") as earlier:
        earlier.nodes[0].sql("CREATE TABLE t AS SELECT 7 AS n")
    with cratepy.start(earlier.nodes[0].data) as db:
        with pytest.raises(cratepy.StartFailed, match="used by another process"):
            cratepy.start(earlier.nodes[0].data)
        assert db.sql("SELECT n FROM t").rows() == [(7,)]


def test_the_fixtures_give_each_test_an_empty_schema(tmp_path):
    (tmp_path / "test_orders.py").write_text(f"{EXAMPLES[-1].code}\ntest_again = test_orders_are_summed\n")
    command = [sys.executable, "-m", "pytest", "--disable-plugin-autoload", "-p", "cratepy.library.pytest_plugin"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert "2 passed" in done.stdout, done.stdout
