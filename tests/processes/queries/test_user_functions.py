"""Tests user-defined functions: their results, and that a misbehaving one fails only its statement."""

import socket

import psycopg
import pytest

from harness.processes import SqlError

pytestmark = [pytest.mark.one_node, pytest.mark.linux]


@pytest.fixture(scope="module")
def node(cluster):
    node = cluster.nodes[0]
    node.sql("CREATE TABLE own.t AS SELECT g AS id, g % 3 AS k, 'v' || g AS s FROM generate_series(1, 30000) g")
    yield node
    node.sql("DROP SCHEMA own CASCADE")


def define(node, head, source, kind="FUNCTION"):
    language = "javascript" if source.startswith("function") else "python"
    node.sql(f"CREATE OR REPLACE {kind} own.{head} LANGUAGE {language} AS $${source}$$")


@pytest.mark.parametrize(
    "source", ["function twice(x) { return x === null ? null : 2 * x }", "def twice(x): return pc.multiply(x, 2)"]
)
def test_a_function_works_wherever_an_expression_does(node, source):
    define(node, "twice(bigint) RETURNS bigint", source)
    assert node.sql("SELECT own.twice(4), own.twice(?), own.twice(NULL)", [5])["rows"] == [[8, 10, None]]
    assert node.sql("SELECT sum(own.twice(id)) FROM own.t WHERE own.twice(k) = 0")["rows"] == [[300030000]]
    node.sql("CREATE TABLE own.w (id bigint PRIMARY KEY, v bigint, g AS own.twice(v), CHECK (own.twice(v) < 100))")
    node.sql("INSERT INTO own.w (id, v) VALUES (own.twice(1), 3)")
    node.sql("INSERT INTO own.w (id, v) VALUES (?, ?)", [5, 1])
    node.sql("UPDATE own.w SET v = own.twice(v) WHERE id = 2")
    node.sql("INSERT INTO own.w (id, v) VALUES (2, 0) ON CONFLICT (id) DO UPDATE SET v = own.twice(w.v)")
    assert node.sql("SELECT v, g, own.twice(g) FROM own.w WHERE id = 2")["rows"] == [[12, 24, 48]]
    assert node.sql("DELETE FROM own.w WHERE id = 5 RETURNING own.twice(g)")["rows"] == [[4]]
    node.sql("REFRESH TABLE own.w")
    assert node.sql("SELECT v FROM own.w WHERE id = own.twice(1)")["rows"] == [[12]]
    with pytest.raises(SqlError, match="in use by column"):
        node.sql("DROP FUNCTION own.twice(bigint)")
    node.sql("DROP TABLE own.w")
    node.sql("DROP FUNCTION own.twice(bigint)")
    with pytest.raises(SqlError, match="Unknown function"):
        node.sql("SELECT own.twice(1)")


@pytest.mark.parametrize(
    "source",
    ["function spread(v) { return Math.max(...v) - Math.min(...v) }", "def spread(v): return np.ptp(v.to_numpy())"],
)
def test_an_aggregate_gets_the_values_of_its_group_from_all_nodes(node, source):
    define(node, "spread(integer) RETURNS integer", source, "AGGREGATE")
    found = node.sql("SELECT k, own.spread(id) FILTER (WHERE id < 11) FROM own.t GROUP BY k ORDER BY k")
    assert found["rows"] == [[0, 6], [1, 9], [2, 6]]


def test_a_function_keeps_its_name_when_a_built_in_one_is_added(node):
    for name in ("delta", "time_bucket", "locf", "abs"):
        define(node, f"{name}(x bigint) RETURNS bigint", f"def {name}(x): return pc.add(x, 10)")
    assert node.sql("SELECT delta(1), time_bucket(1), locf(1), abs(1)", schema="own")["rows"] == [[11, 11, 11, 1]]
    assert node.sql("SELECT pg_catalog.time_bucket(10, 17)", schema="own")["rows"] == [[10]]


def test_objects_and_arrays_work_as_arguments_and_results(node):
    define(node, "wrap(object, array(text)) RETURNS object", "function wrap(o, a) { return {n: o.x + a.length, a} }")
    assert node.sql("SELECT own.wrap({x = 1}, ['ä', NULL])")["rows"] == [[{"n": 3, "a": ["ä", None]}]]
    listed = "SELECT pg_get_function_result(oid) FROM pg_proc WHERE proname = 'wrap'"
    assert node.sql(listed)["rowcount"] == 1


@pytest.mark.parametrize(
    ("source", "said"),
    [
        ("def bad(x): return bytearray(1 << 32)", "limit of .* bytes of memory"),
        # Only both buffers together exceed the limit of 512 MiB. The small one comes first, because a buffer is filled
        # with zeros, and filling hundreds of MiB can exceed the limit of time on a busy machine.
        (
            "function bad(x) { return [new ArrayBuffer(16 << 20), new ArrayBuffer(504 << 20)].length }",
            "limit of .* bytes of memory",
        ),
        ("def bad(x):\n import os\n os._exit(1)", "crashed"),
        ("def bad(x):\n import ctypes\n ctypes.string_at(0)", "crashed"),
        ("function bad(x) { return bad(x) }", "stack overflow"),
        ("def bad(x):\n return 1 / 0", "ZeroDivisionError.*line 2"),
        ("def bad(x): return []", "0 values for"),
        ("function bad(x) { return 'many' }", "many"),
        pytest.param("def bad(x):\n while True: pass", "limit of 10 s", marks=pytest.mark.long),
    ],
)
def test_a_misbehaving_function_fails_only_its_statement(node, source, said):
    define(node, "bad(integer) RETURNS integer", source)
    with pytest.raises(SqlError, match=said):
        node.sql("SELECT own.bad(id) FROM own.t WHERE id = 7")
    assert node.sql("SELECT count(*) FROM own.t")["rows"] == [[30000]]


def test_a_loop_ends_with_the_timeout_of_its_statement(node):
    define(node, "loop(integer) RETURNS integer", "function loop(x) { for (;;); }")
    with psycopg.connect(node.dsn, autocommit=True) as connection:
        connection.execute("SET statement_timeout = 300")
        with pytest.raises(psycopg.errors.QueryCanceled):
            connection.execute("SELECT own.loop(id) FROM own.t")


def test_a_function_has_no_files_sockets_or_processes(node, tmp_path):
    (tmp_path / "secret").write_text("1")
    attempts = (f"open('{tmp_path}/secret')", f"open('{tmp_path}/new', 'w')", "__import__('os').fork()")
    for attempt in attempts:
        define(node, "reach() RETURNS text", f"def reach(): return str({attempt})")
        with pytest.raises(SqlError, match="PermissionError"):
            node.sql("SELECT own.reach()")
    made = f"__import__('ctypes').pythonapi.socket({socket.AF_INET}, {socket.SOCK_STREAM}, 0)"
    define(node, "reach() RETURNS text", f"def reach(): return str({made})")
    assert node.sql("SELECT own.reach()")["rows"] == [["-1"]]


def test_a_source_that_lacks_the_function_is_refused_at_creation(node):
    with pytest.raises(SqlError, match="defines no function named"):
        define(node, "named() RETURNS text", "function other() {}")


@pytest.mark.parametrize("use", ["v bigint CHECK (own.kept(v) > 0)", "o OBJECT AS (v bigint DEFAULT own.kept(1))"])
def test_a_function_that_a_table_uses_keeps_its_result_type(node, use):
    source = "def kept(x): return x"
    define(node, "kept(bigint) RETURNS bigint", source)
    node.sql(f"CREATE TABLE own.uses ({use}) CLUSTERED INTO 1 SHARDS")
    with pytest.raises(SqlError, match="another result type"):
        define(node, "kept(bigint) RETURNS text", source)
    node.sql("DROP TABLE own.uses")
    define(node, "kept(bigint) RETURNS text", source)
