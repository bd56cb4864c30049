"""Tests the endpoints for line protocol and Arrow streams on three nodes."""

from __future__ import annotations

import base64
import datetime
import gzip
import http.client
import json
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from decimal import Decimal
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest

from cratepy.model.catalog.names import quoted_name
from harness.processes import Cluster, Node, SqlError
from tests.named_limits import limits
from tests.processes.guides import blocks, run_shell, sql_blocks
from tests.processes.web import request

T0 = 1_767_225_600_000  # 2026-01-01, in milliseconds.
STREAM = "application/vnd.apache.arrow.stream"


@pytest.fixture(scope="module")
def node(cluster: Cluster) -> Any:
    """A node of the shared cluster, on which agents create small tables."""
    cluster.nodes[0].sql("SET GLOBAL ingest.number_of_shards = 2")
    yield cluster.nodes[0]
    cluster.nodes[0].sql("RESET GLOBAL ingest")
    tables = "SELECT table_schema, table_name FROM information_schema.tables WHERE table_schema LIKE 'agents%'"
    for parts in query(cluster.nodes[0], tables):
        cluster.nodes[0].sql(f"DROP TABLE {quoted_name(*parts)}")


def query(node: Node, text: str) -> list[list[Any]]:
    status, body = request(node, "POST", "/_sql?refresh", json.dumps({"stmt": text}))
    assert status == 200, body
    return json.loads(body)["rows"]


def write(
    node: Node, lines: str | bytes, target: str = "/write?db=agents&precision=ms", **headers: str
) -> tuple[int, str]:
    status, body = request(node, "POST", target, lines.encode() if isinstance(lines, str) else lines, **headers)
    return status, body.decode()


def to_stream(table: pa.Table, compression: str | None = None) -> bytes:
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, table.schema, options=pa.ipc.IpcWriteOptions(compression=compression)) as writer:
        writer.write_table(table)
    return sink.getvalue().to_pybytes()


def upload(node: Node, target: str, table: pa.Table | dict[str, Any]) -> tuple[int, Any]:
    status, body = request(node, "POST", f"/_upload/agents.{target}", to_stream(pa.table(table)), content_type=STREAM)
    return status, json.loads(body)


# --- line protocol ---------------------------------------------------------------------------------------------------


def test_points_are_identified_by_series_and_nanosecond_and_their_fields_merge(node: Node) -> None:
    ns = T0 * 10**6
    first = (
        f'cpu,a=1,b=2 x=1,s="old" {ns}\ncpu,b=2,a=1 y=2i,s="new" {ns}\ncpu,a=1,b=2 x=3 {ns + 1}\ncpu x=-Inf {ns + 1000}'
    )
    for lines in (first, first, f"cpu,a=1,b=2 z=t,u=18446744073709551615u {ns}"):
        assert write(node, lines, "/api/v2/write?bucket=agents&org=any") == (204, "")
    assert query(node, "SELECT time, time_nanos, tags, x, y, z, s, u FROM agents.cpu ORDER BY 1, 2") == [
        [T0, 0, {"a": "1", "b": "2"}, 1.0, 2, True, "new", 2**64 - 1],
        [T0, 1, {"a": "1", "b": "2"}, 3.0, None, None, None, None],
        [T0 + 0.001, 0, {}, "-Infinity", None, None, None, None],
    ]


def test_points_without_a_time_do_not_overwrite_those_of_other_requests(node: Node) -> None:
    assert [write(node, "\n".join(f"untimed v={n}i" for n in range(2000)))[0] for _ in range(3)] == [204] * 3
    assert query(node, "SELECT v FROM agents.untimed") == [[1999]] * 3


def test_refused_lines_are_named_and_the_others_are_written(node: Node) -> None:
    assert write(node, f'mixed v=1i,s="a" {T0}')[0] == 204
    lines = (
        f'mixed v="x" {T0 + 1}\nmixed v=2.5 {T0 + 2}\nmixed\nmixed v=t {T0 + 4}\nmixed v=3i,s=1i {T0 + 5}\n'
        f'mixed v="007" {T0}'
    )
    status, body = write(node, lines)
    message = json.loads(body)["error"]
    assert (status, message.partition(", ")[0]) == (400, "partial write: 4 of 6 lines were refused")
    assert [number for number in range(1, 7) if f"line {number}:" in message] == [1, 3, 4, 6]
    assert query(node, "SELECT v, s FROM agents.mixed ORDER BY time") == [[1.0, "a"], [2.5, None], [3.0, "1"]]
    status, body = write(node, f"mixed v=9 {T0}\nmixed", "/api/v3/write_lp?db=agents&accept_partial=false")
    assert (status, [line["line_number"] for line in json.loads(body)["data"]]) == (400, [2])
    assert query(node, "SELECT max(v) FROM agents.mixed") == [[3.0]]


def test_names_stay_data(node: Node) -> None:
    line = r"""a.b\ ");--,it's\ "a"[0].b=x\,y f");DROP\ --=1,a.b=2,tags=3,_id=4,x['k']=5,?=6"""
    assert [write(node, f"{line} {T0}")[0] for _ in range(2)] == [204, 204]
    columns = '''tags['it''s "a"[0].b'], "f"");DROP --", "a%2Eb", "%74ags", "%5Fid", "x%5B'k']", "?"'''
    assert query(node, f'SELECT {columns} FROM agents."a%2Eb%20%22);--"') == [["x,y", 1, 2, 3, 4, 5, 6]]
    assert [write(node, "m f=1", f"/write?db={schema}")[0] for schema in ("sys", "", "a" * 300)] == [400] * 3


def test_a_declared_table_is_used_as_it_is(node: Node) -> None:
    node.sql(
        "CREATE TABLE agents.declared (ts TIMESTAMPTZ, host TEXT, rack INT, v REAL CHECK (v < 100),"
        " unit TEXT DEFAULT 'C', PRIMARY KEY (host, ts)) CLUSTERED INTO 1 SHARDS"
    )
    lines = [
        "host=a,rack=7 v=1i",
        'host=b v=2,unit="F"',
        "host=b v=3",
        "host=c,new=x v=4",
        "host=d v=200",
        "rack=1 v=5",
    ]
    status, body = write(node, "\n".join(f"declared,{line} {T0}" for line in lines))
    assert (status, [number for number in range(1, 7) if f"line {number}:" in body]) == (400, [4, 5, 6])
    assert query(node, "SELECT * FROM agents.declared ORDER BY host") == [[T0, "a", 7, 1, "C"], [T0, "b", None, 3, "F"]]


def test_a_key_inside_the_tags_merges_and_a_generated_column_refuses_only_its_line(node: Node) -> None:
    columns = "time TIMESTAMPTZ PRIMARY KEY, tags OBJECT AS (host TEXT PRIMARY KEY), v INT, twice AS v * 2"
    node.sql(f"CREATE TABLE agents.nested ({columns}) CLUSTERED INTO 1 SHARDS")
    status, body = write(node, "nested,host=a v=1 1\nnested,host=a v=2 1\nnested,host=b twice=3 1")
    assert (status, "1 of 3 lines" in body, "line 3: " in body) == (400, True, True), body
    assert query(node, "SELECT * FROM agents.nested") == [[1, {"host": "a"}, 2, 4]]


def test_nodes_that_create_and_extend_a_table_at_once_lose_no_field(cluster: Cluster, node: Node) -> None:
    def send(number: int) -> int:
        lines = f"racing f{number}={number}i,all={number}{'i' if number % 2 else '.5'} {T0}"
        for _ in range(50):
            if (status := write(cluster.nodes[number % 3], lines)[0]) != 503:
                break
        return status

    with ThreadPoolExecutor(6) as pool:
        assert list(pool.map(send, range(6))) == [204] * 6
    assert query(node, "SELECT f0, f1, f2, f3, f4, f5 FROM agents.racing") == [[0, 1, 2, 3, 4, 5]]


def test_settings_give_the_layout_and_limit_new_tables_and_columns(node: Node) -> None:
    for bad in ("retention_period = '30'", "number_of_replicas = 'many'", "partition_interval = 'fortnight'"):
        with pytest.raises(SqlError):
            node.sql(f"SET GLOBAL ingest.{bad}")
    settings = "partition_interval = 'day'", "retention_period = '99 years'", "number_of_replicas = 0"
    node.sql(f"SET GLOBAL ingest.max_tables_per_schema = 1, {', '.join(f'ingest.{one}' for one in settings)}")
    try:
        status, body = write(node, "first v=1\nsecond v=1", "/write?db=agents_limited")
    finally:
        node.sql("RESET GLOBAL ingest")
        node.sql("SET GLOBAL ingest.number_of_shards = 2")
    assert (status, "Table agents_limited.second is not created" in body) == (503, True)
    ((text,),) = query(node, "SHOW CREATE TABLE agents_limited.first")
    assert all(part in text for part in ("date_trunc('day'", "'99 years'", "replicas = '0'", "INTO 2 SHARDS"))
    assert "sort_key = 'series_id, " in text
    node.sql('ALTER TABLE agents_limited.first SET ("mapping.total_fields.limit" = 7)')
    status, body = write(node, "first a=1 1\nfirst b=1 2\nfirst,t=x v=1 3", "/write?db=agents_limited")
    assert (status, "Limit of total columns" in body) == (503, True)
    assert query(node, "SELECT a FROM agents_limited.first WHERE a IS NOT NULL") == [[1]]
    node.sql('ALTER TABLE agents_limited.first RESET ("mapping.total_fields.limit")')
    assert write(node, "first a=1 1\nfirst b=1 2\nfirst,t=x v=1 3", "/write?db=agents_limited")[0] == 204
    assert query(node, "SELECT count(*) FROM agents_limited.first") == [[4]]


def test_credentials_and_privileges_apply(node: Node) -> None:
    node.sql("CREATE USER agents_user WITH (password = 'pa:ss')")
    try:
        token, target = {"authorization": "Token agents_user:pa:ss"}, "/write?db=agents_own"
        assert write(node, "m v=1", target, **token)[0] == 403
        node.sql("GRANT DML ON SCHEMA agents_own TO agents_user")
        assert write(node, "m v=1", target, **token)[0] == 403
        assert write(node, "m v=1 1", target)[0] == 204
        assert write(node, "m w=2 1", target, **token)[0] == 204
        basic = "Basic " + base64.b64encode(b"agents_user:pa:ss").decode()
        assert write(node, "m v=3 1", target, authorization=basic)[0] == 204
        assert write(node, "n v=1", f"{target}&u=agents_user&p=pa:ss")[0] == 403
        assert write(node, "m v=4 1", f"{target}&u=agents_user&p=wrong")[0] == 401
        assert write(node, "m v=4 1", target, authorization="Token opaque")[0] == 401
        assert write(node, "m v=4 1", target, origin="https://elsewhere.example")[0] == 403
        assert query(node, "SELECT v, w FROM agents_own.m") == [[3, 2]]
        # The series and the statement are cached by now, and another table keeps the schema open to the user.
        assert write(node, "m v=5 2", target, **token)[0] == write(node, "n v=1", target)[0] == 204
        node.sql("GRANT DML ON TABLE agents_own.n TO agents_user")
        node.sql("REVOKE DML ON SCHEMA agents_own FROM agents_user")
        assert write(node, "m v=6 3", target, **token)[0] == 403
        node.sql("REVOKE DML ON TABLE agents_own.n FROM agents_user")
        assert query(node, "SELECT max(v) FROM agents_own.m") == [[5]]
    finally:
        node.sql("REVOKE ALL ON SCHEMA agents_own FROM agents_user")
        node.sql("DROP USER agents_user")


def test_a_blocked_table_makes_the_sender_try_again(node: Node) -> None:
    assert write(node, "blocked v=1")[0] == 204
    node.sql('ALTER TABLE agents.blocked SET ("blocks.write" = true)')
    with closing(http.client.HTTPConnection(node.host, node.http_port, timeout=60)) as connection:
        connection.request("POST", "/api/v2/write?bucket=agents", "blocked v=2")
        reply = connection.getresponse()
        assert (reply.status, reply.headers["retry-after"], json.load(reply)["code"]) == (503, "1", "unavailable")
    node.sql('ALTER TABLE agents.blocked RESET ("blocks.write")')


def test_the_requests_around_a_write_get_the_statuses_that_telegraf_expects(node: Node) -> None:
    assert request(node, "GET", "/ping", authorization="Token opaque") == (204, b"")
    assert write(node, "q=CREATE+DATABASE+%22telegraf%22", "/query")[0] == 200
    assert write(node, "", "/query?q=SELECT+1")[0] == 400
    assert request(node, "GET", "/write?db=agents")[0] == 405
    assert write(node, "")[0] == write(node, gzip.compress(b"# nothing"), content_encoding="gzip")[0] == 204
    assert (
        write(node, b"m v=1", content_encoding="gzip")[0] == write(node, "m v=1", "/write?db=a&precision=x")[0] == 400
    )
    assert write(node, b"m v=1", content_encoding="br")[0] == 415
    assert write(node, gzip.compress(bytes(limits.INGEST_BODY_BYTES_MAX + 1), 1), content_encoding="gzip")[0] == 413


# --- Arrow -----------------------------------------------------------------------------------------------------------


def test_a_stream_creates_its_table_and_is_read_back(node: Node) -> None:
    moment, key = datetime.datetime(2026, 1, 1, 0, 0, 0, 1, datetime.UTC), uuid.UUID(int=1)
    columns = {
        "i8": (pa.int8(), -1, -1),
        "u64": (pa.uint64(), 2**64 - 1, 2**64 - 1),
        "f32": (pa.float32(), 0.5, 0.5),
        "nan": (pa.float64(), float("nan"), "NaN"),
        "view": (pa.string_view(), "ü" * 20, "ü" * 20),
        "views": (pa.struct({"v": pa.string_view()}), {"v": "x"}, {"v": "x"}),
        "listed": (pa.list_(pa.string_view(), 1), ["x"], ["x"]),
        "category": (pa.dictionary(pa.uint32(), pa.string()), "c", "c"),
        "large": (pa.large_string(), "007", "007"),
        "coded": (pa.dictionary(pa.int8(), pa.string()), "a", "a"),
        "bytes": (pa.binary(), b"\0\xff", "\\x00ff"),
        "number": (pa.decimal128(5, 2), Decimal("1.25"), 1.25),
        "at": (pa.timestamp("ns", "Asia/Tokyo"), moment, T0 + 0.001),
        "day": (pa.date32(), moment.date(), T0),
        "clock": (pa.time64("ns"), datetime.time(1, 2, 3), "01:02:03"),
        "key": (pa.uuid(), key.bytes, str(key)),
        "list": (pa.large_list(pa.int64()), [1, None], [1, None]),
        "pair": (pa.list_(pa.float32(), 2), [1, 2], [1, 2]),
        "tags": (pa.struct({"a.b": pa.string(), "n": pa.int32()}), {"a.b": "x", "n": 1}, {"a.b": "x", "n": 1}),
        "deep": (pa.list_(pa.struct({"f": pa.float64()})), [{"f": 0.5}], [{"f": 0.5}]),
        "map": (pa.map_(pa.string(), pa.int64()), [("k", 1)], {"k": 1}),
        "doc": (pa.json_(), '{"a": [1]}', {"a": [1]}),
    }
    table = pa.table({name: pa.array([value, None], kind) for name, (kind, value, _) in columns.items()})
    table = table.append_column("nothing", pa.nulls(2))
    assert upload(node, "types", table[:0])[1]["rowcount"] == 0
    for _ in range(2):  # The second time, the objects are known.
        status, reply = upload(node, "types", pa.concat_tables([table, table]))
        assert (status, reply.get("rowcount")) == (200, 4), reply
        assert reply["warnings"] == ['Column "nothing" has no value, so it is not added']
    expected = [[shown for _, _, shown in columns.values()]] * 4 + [[None] * len(columns)] * 4
    assert query(node, "SELECT * FROM agents.types ORDER BY i8") == expected


def test_later_streams_widen_and_add_columns_but_change_no_value(node: Node) -> None:
    times = pa.array([T0 * 10**6 + 1], pa.timestamp("ns", "UTC"))
    status, reply = upload(node, "frames?time_column=t", {"t": times, "n": [1]})
    assert (status, reply["warnings"]) == (200, ['The nanoseconds of column "t" are cut off'])
    assert upload(node, "frames", {"n": [2.5], "t": times, "new": [True]})[0] == 200
    assert upload(node, "frames", {"n": ["x"], "t": times})[0] == 400
    assert query(node, "SELECT n, new, time_partition FROM agents.frames ORDER BY n") == [
        [1, None, T0],
        [2.5, True, T0],
    ]


def test_structs_that_differ_in_any_one_field_stay_different(node: Node) -> None:
    node.sql("CREATE TABLE agents.structs (id INT, o OBJECT AS (a TEXT, b TEXT, n BIGINT)) CLUSTERED INTO 1 SHARDS")
    first = {"a": "x", "b": "y", "n": 1}
    changed = [first | {key: value} for key, other in (("a", "y"), ("b", "x"), ("n", 2)) for value in (other, None)]
    objects = [first, *changed, dict.fromkeys(first), None] * 3
    assert upload(node, "structs", {"id": range(len(objects)), "o": objects})[0] == 200
    assert query(node, "SELECT o FROM agents.structs ORDER BY id") == [[one] for one in objects]


def test_on_conflict_decides_about_existing_keys(node: Node) -> None:
    node.sql(
        "CREATE TABLE agents.keyed (id INT PRIMARY KEY, a TEXT, o OBJECT(STRICT) AS (n INT)) CLUSTERED INTO 2 SHARDS"
    )
    objects = pa.array(['{"n": "1"}', "{", '{"x": 1}', None], pa.json_())
    status, reply = upload(node, "keyed", {"id": [1, 2, 3, None], "a": ["a"] * 4, "o": objects})
    assert (status, "3 of 4 rows were refused" in reply["error"]["message"]) == (400, True)
    status, reply = upload(node, "keyed", {"id": [2, 1]})
    assert (status, reply["error"]["code"], "row 2: " in reply["error"]["message"]) == (409, 4091, True)
    assert upload(node, "keyed?on_conflict=skip", {"id": [1, 3], "a": ["b", "b"]})[1]["rowcount"] == 1
    assert (
        upload(
            node,
            "keyed?on_conflict=merge&refresh",
            {"id": [1, 2, 2], "a": pa.array([None, "c", "d"], pa.string_view())},
        )[1]["rowcount"]
        == 3
    )
    rows = node.sql("SELECT * FROM agents.keyed ORDER BY id")["rows"]
    assert rows == [[1, "a", {"n": 1}], [2, "d", None], [3, "b", None]]


# --- the manual ------------------------------------------------------------------------------------------------------


def test_the_examples_of_the_manual_run(node: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    create_user, queries, declare, settings, retention, ahead, failures = sql_blocks("guides/ingest.md")
    sort = sql_blocks("reference/agent-tables.md")[0]
    try:
        ((token,),) = [node.sql(statement) for statement in (*declare, *create_user)][-1]["rows"]
        monkeypatch.setenv("CRATEPY_TOKEN", token)
        assert run_shell(blocks("guides/ingest.md", "sh")[0], node, tmp_path) == ""
        assert [len(query(node, statement)) for statement in queries] == [2, 2, 2]
        node.sql(*settings)
        node.sql(*retention)
        node.sql(*sort)
        node.sql(*ahead)
        assert len(node.sql(*failures)["cols"]) == 8
    finally:
        node.sql("RESET GLOBAL ingest")
        for statement in ("DROP TABLE IF EXISTS telegraf.cpu, telegraf.weather", "DROP USER telegraf"):
            node.sql(statement)
