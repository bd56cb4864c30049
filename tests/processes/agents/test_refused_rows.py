"""Tests that agents lose only rows that are wrong, that those leave nothing behind, and that operators can see them."""

import base64
import contextlib
import json
import socket
import time

import psycopg
import pyarrow as pa
import pytest
from prometheus_client.parser import text_string_to_metric_families

from harness.processes import Cluster
from tests.named_limits import limits
from tests.processes.agents.test_agents import STREAM, T0, query, to_stream, write
from tests.processes.web import request

MONTH_MS = 31 * 86_400_000


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    """A node of its own, because the tests reach the limits of the whole cluster."""
    with Cluster(tmp_path_factory.mktemp("refused"), 1) as cluster:
        yield cluster.nodes[0]


def columns(node, table):
    """Return the types of the columns and keys of a table of line protocol, without those that every such table has."""
    text = f"SELECT column_name, data_type FROM information_schema.columns WHERE table_name = '{table}'"
    return {
        name: kind for name, kind in query(node, text) if not name.startswith(("time", "series")) and name != "tags"
    }


def send_logs(node, schema, *times_ms):
    records = [{"timeUnixNano": str(ms * 10**6), "body": {"stringValue": "hello"}} for ms in times_ms]
    body = json.dumps({"resourceLogs": [{"scopeLogs": [{"logRecords": records}]}]})
    return request(node, "POST", f"/v1/logs?schema={schema}", body, content_type="application/json")[0]


def login(user):
    return {"authorization": "Basic " + base64.b64encode(f"{user}:pw".encode()).decode()}


def samples(node, name, **headers):
    text = request(node, "GET", "/metrics", **headers)[1].decode()
    found = [one for family in text_string_to_metric_families(text) for one in family.samples if one.name == name]
    return {tuple(value for _, value in sorted(one.labels.items())): one.value for one in found}


def many(prefix, count):
    return ",".join(f"{prefix}{number}=1" for number in range(count))


@pytest.mark.parametrize(
    ("table", "wrong"),
    [
        ("fields", f"{many('f', 1100)}"),
        ("tags", f",{many('t', 1100)} v=1i"),
        ("both", f",{many('t', 600)} {many('f', 600)}"),
        ("typed", ',room=x v="text",extra=1'),
        ("widened", "v=1.5,b=1"),
        ("named", f",room=x extra=1,{'n' * 300}=1"),
    ],
    ids=lambda value: value[:10],
)
def test_a_refused_line_leaves_no_column_key_or_wider_type(node, table, wrong):
    assert write(node, f'{table} v=1i,s="a",b=t {T0}')[0] == 204
    lines = f'{table}{"" if wrong[0] == "," else " "}{wrong} {T0 + 1}\n{table},host=a v=2i,s="b",good=t {T0 + 2}'
    status, body = write(node, lines)
    assert (status, "1 of 2 lines were refused" in body, "line 1:" in body) == (400, True, True), body
    assert columns(node, table) == {
        "v": "bigint",
        "s": "text",
        "b": "boolean",
        "good": "boolean",
        "tags['host']": "text",
    }
    assert write(node, f'{table} extra="text" {T0 + 3}')[0] == 204
    assert query(node, f'SELECT v FROM agents."{table}" ORDER BY time') == [[1], [2], [None]]


def test_a_line_that_uses_a_name_differently_does_not_affect_the_others(node):
    node.sql("CREATE TABLE agents.plain (ts TIMESTAMPTZ, station TEXT, c INT) CLUSTERED INTO 1 SHARDS")
    lines = ["plain,station=a c=1i", 'plain station="b",c=2i', "plain,c=3 c=3i", "plain,ts=4 c=4i", "plain ts=5i,c=5i"]
    status, body = write(node, "\n".join(f"{line} {T0}" for line in [*lines, "plain,station=f c=6i"]))
    assert (status, [line for line in range(1, 7) if f"line {line}:" in body]) == (400, [3, 4, 5]), body
    assert query(node, "SELECT * FROM agents.plain ORDER BY c") == [[T0, "a", 1], [T0, "b", 2], [T0, "f", 6]]

    node.sql(
        "CREATE TABLE agents.tagged (ts TIMESTAMPTZ PRIMARY KEY, seen TIMESTAMPTZ, tags OBJECT, station TEXT, c INT)"
        " CLUSTERED INTO 1 SHARDS"
    )
    fields = [("c=1i", T0), ('station="b",c=2i', T0 + 1), ("c=3i", T0 + 1), ("ts=4i,c=4i", T0 + 2)]
    assert write(node, "\n".join(f"tagged,station=a {own} {time}" for own, time in fields))[0] == 204
    assert query(node, "SELECT ts, seen, station, c FROM agents.tagged ORDER BY c") == [
        [T0, None, "a", 1],
        [T0 + 1, None, "a", 3],
        [4, T0 + 2, "a", 4],
    ]


def test_lines_that_keep_changing_the_use_of_a_name_are_too_many(node):
    node.sql("CREATE TABLE agents.mixed (time TIMESTAMPTZ, tags OBJECT, s TEXT, c INT) CLUSTERED INTO 1 SHARDS")
    lines = f'mixed,s=a s="b" {T0}\nmixed,s=a c=1i {T0}\n' * limits.INGEST_NAME_VARIANTS_MAX
    assert write(node, lines)[0] == 413


def test_a_line_that_cannot_be_merged_costs_no_other_line_of_its_point(node):
    node.sql(
        "CREATE TABLE agents.bounds (time TIMESTAMPTZ PRIMARY KEY, low INT, high INT, a INT, b INT, CHECK (low < high))"
        " CLUSTERED INTO 1 SHARDS"
    )
    assert write(node, f"bounds low=5i {T0}\nbounds low=5i {T0 + 1}")[0] == 204
    fields = [("a=1i", 0), ("high=1i", 1), ("high=2i", 0), ("a=2i,b=3i", 0), ("b=4i", 1)]
    status, body = write(node, "\n".join(f"bounds {own} {T0 + time}" for own, time in fields))
    assert (status, "2 of 5 lines" in body, "line 2:" in body, "line 3:" in body) == (400, True, True, True), body
    assert query(node, "SELECT high, a, b FROM agents.bounds ORDER BY time") == [[None, 2, 3], [None, None, 4]]
    count = 4 * limits.INGEST_MERGE_RETRIES_MAX
    assert f"{count} of {count} lines" in write(node, f"bounds high=1i {T0}\n" * count)[1]


def test_with_only_insert_the_first_value_of_a_field_stays_within_one_request_too(node):
    node.sql("CREATE USER adder WITH (password = 'pw')")
    node.sql("GRANT INSERT ON SCHEMA agents TO adder")
    lines = "\n".join(f"firsts {fields} {T0}" for fields in ("a=1", "b=2", "a=3,b=4", "b=5"))
    assert write(node, lines, **login("adder"))[0] == 204
    assert query(node, "SELECT a, b FROM agents.firsts") == [[1, 2]]


def test_seconds_that_overflow_are_refused_and_not_stored_as_another_time(node):
    seconds, huge = pa.timestamp("s"), 2**62
    columns = {
        "t": pa.array([huge, 1, 1, 1, 1], seconds),
        "l": pa.array([[1], [1, huge], None, [], [2]], pa.list_(seconds)),
        "o": pa.array([None, None, {"t": -huge}, None, {"t": 3}], pa.struct({"t": seconds})),
        "d": pa.array([1, 1, 1, huge, 1], pa.duration("s")),
    }
    status, body = request(node, "POST", "/_upload/overflows", to_stream(pa.table(columns)), content_type=STREAM)
    assert (status, [row for row in range(1, 6) if b"row %d:" % row in body]) == (400, [1, 2, 3, 4]), body
    assert query(node, "SELECT t, l, o['t'] FROM overflows") == [[1000, [2000], 3000]]


@pytest.mark.parametrize(
    "array",
    [
        pa.nulls(2),
        pa.array([[]]),
        pa.DictionaryArray.from_arrays([0, None], [[1]]),
        pa.ListArray.from_arrays([0, 1], pa.DictionaryArray.from_arrays([0], [{"a": 1}])),
    ],
    ids=lambda array: str(array.type)[:20],
)
def test_a_stream_that_can_never_be_stored_is_refused_for_good(node, array):
    assert request(node, "POST", "/_upload/never", to_stream(pa.table({"a": array})), content_type=STREAM)[0] == 400
    assert not columns(node, "never")


def test_a_row_that_breaks_a_constraint_leaves_no_column_or_key(node):
    node.sql(
        "CREATE TABLE checked (id INT PRIMARY KEY, v INT CHECK (v < 9), o OBJECT) CLUSTERED INTO 1 SHARDS"
        " WITH (column_policy = 'dynamic')"
    )
    node.sql("INSERT INTO checked (id) VALUES (3)")
    objects = pa.array(['{"bad": 1}', '{"good": 1}', None, None], pa.json_())
    rows = pa.table({"id": [1, 2, 3, None], "v": [9, 1, 1, 1], "o": objects, "extra": [1, None, None, 1]})
    status, body = request(node, "POST", "/_upload/checked", to_stream(rows), content_type=STREAM)
    assert (status, [row for row in range(1, 5) if b"row %d:" % row in body]) == (400, [1, 3, 4])
    assert list(columns(node, "checked")) == ["id", "v", "o", "o['good']"]


def test_a_wide_line_does_not_take_the_last_columns_from_narrow_ones(node):
    assert write(node, f"crowded {many('old', 500)} {T0}")[0] == 204
    assert write(node, f"crowded {many('new', 500)} {T0 + 1}\ncrowded narrow=1 {T0 + 2}")[0] == 503
    assert [name for name in columns(node, "crowded") if not name.startswith("old")] == ["narrow"]


@pytest.mark.parametrize("limit", ["cluster.max_shards_per_node", "cluster.max_partitions_per_table"])
def test_data_that_needs_shards_beyond_a_limit_is_deferred(node, limit):
    schema = limit.rpartition("_")[2]
    target = f"/write?db={schema}&precision=ms"
    assert (write(node, f"m v=1 {T0}", target)[0], send_logs(node, schema, T0)) == (204, 200)
    node.sql(f"SET GLOBAL {limit} = 1")
    try:
        assert write(node, f"m v=2 {T0 + MONTH_MS}", target)[0] == send_logs(node, schema, T0, T0 + MONTH_MS) == 503
        assert write(node, f"other v=2 {T0}\nother v=2 {T0 + MONTH_MS}", target)[0] == 503
    finally:
        node.sql(f"RESET GLOBAL {limit}")
    assert (write(node, f"m v=2 {T0 + MONTH_MS}", target)[0], send_logs(node, schema, T0, T0 + MONTH_MS)) == (204, 200)
    assert query(node, f'SELECT count(*) FROM "{schema}".logs') == [[3]]
    text = f"SELECT DISTINCT outcome, reason FROM sys.ingest_counts WHERE table_schema = '{schema}' ORDER BY 1"
    assert query(node, text) == [["accepted", None], ["deferred", "shard limit"]]


@pytest.mark.parametrize(
    ("block", "unblock"), [('SET ("blocks.write" = true)', 'SET ("blocks.write" = false)'), ("CLOSE", "OPEN")]
)
def test_retries_for_a_blocked_partition_do_not_repeat_the_logs_of_another(node, block, unblock):
    schema, times = block.split()[0].lower() + "_blocks", (T0, T0 + MONTH_MS)
    assert send_logs(node, schema, *times) == 200
    node.sql(f"ALTER TABLE {schema}.logs PARTITION (time_partition = {T0}) {block}")
    assert [send_logs(node, schema, *times) for _ in range(3)] == [503] * 3
    node.sql(f"ALTER TABLE {schema}.logs PARTITION (time_partition = {T0}) {unblock}")
    assert send_logs(node, schema, *times) == 200
    assert query(node, f"SELECT count(*) FROM {schema}.logs") == [[4]]


def test_a_long_text_is_stored_and_found(node):
    text = "é" * 50_000
    assert write(node, f'long,tag={text} message="{text}" {T0}\nlong message="short" {T0}')[0] == 204
    node.sql("REFRESH TABLE agents.long")
    node.sql("UPDATE agents.long SET message = message || '!'")
    node.sql("OPTIMIZE TABLE agents.long")
    found = query(node, f"SELECT message, tags['tag'] FROM agents.long WHERE message = '{text}!'")
    assert found == [[text + "!", text]]


def test_a_name_with_u0000_does_not_break_the_postgres_protocol(node):
    node.sql("CREATE TABLE nul (id INT) CLUSTERED INTO 1 SHARDS WITH (column_policy = 'dynamic')")
    rows = pa.table({"id": [1], "a\0b": [2]})
    assert request(node, "POST", "/_upload/nul?refresh", to_stream(rows), content_type=STREAM)[0] == 200
    with psycopg.connect(node.dsn, autocommit=True) as connection:
        connection.execute("SET application_name = E'a\\x00b'")
        cursor = connection.execute("SELECT * FROM nul")
        assert ([one.name for one in cursor.description], cursor.fetchall()) == (["id", "a\ufffdb"], [(1, 2)])


def test_a_bucket_may_name_a_policy_unless_its_schema_exists(node):
    assert write(node, "m v=1", "/write?db=old/autogen")[0] == 204
    for bucket in ("old/autogen", "new/autogen", "new/"):
        assert write(node, "m v=1", f"/api/v2/write?bucket={bucket}")[0] == 204
    assert query(node, 'SELECT count(*) FROM "old%2Fautogen".m') == query(node, "SELECT count(*) FROM new.m") == [[2]]


def test_show_databases_lists_what_the_user_can_see(node):
    assert write(node, "m v=1", "/write?db=my.metrics")[0] == 204
    node.sql("CREATE USER lister WITH (password = 'pw')")
    node.sql("GRANT DML ON SCHEMA planned TO lister")

    def listed(**headers):
        return json.loads(write(node, "q=show+databases%3B", "/query", **headers)[1])["results"][0]["series"][0][
            "values"
        ]

    assert ["my.metrics"] in listed()
    assert listed(**login("lister")) == [["planned"]]


def test_lines_without_a_database_are_read_in_the_dialect_of_questdb(node):
    lines = f'quest,path=C:\\\\,note=a\\\nb text="x\\\ny",at={T0}001t\n' * 2 + f"quest at={T0}002000n\n"
    assert write(node, lines, "/write?precision=n")[0] == 204
    first = [{"path": "C:\\", "note": "a\nb"}, "x\ny", T0 + 0.001]
    assert query(node, "SELECT tags, text, at FROM doc.quest ORDER BY at") == [first, first, [{}, None, T0 + 0.002]]


def test_operators_see_the_counts_and_other_users_only_their_own_tables(node):
    target = "/write?db=counted"
    assert write(node, "door state=1\ndoor,id=2 state=1", target)[0] == 204
    for state in ("open", "shut", "secret"):
        assert write(node, f'door state=1\ndoor state="{state}"\nnonsense', target)[0] == 400
    assert write(node, "door state=1", target, **login("nobody"))[0] == 401
    assert write(node, "door state=1\n" * 50_000, target, user_agent="Telegraf/1.37.2", **login("nobody"))[0] == 503
    outputs = "table_name, outcome, reason, row_count, request_count, last_example"
    text = f"SELECT {outputs} FROM sys.ingest_counts WHERE table_schema = 'counted' ORDER BY 2, 3"
    assert query(node, text) == [
        ["door", "accepted", None, 5, 4, None],
        [None, "refused", "malformed", 3, 3, "nonsense"],
        ["door", "refused", "wrong type", 3, 3, 'door state="secret"'],
    ]
    logins = "SELECT outcome, request_count FROM sys.ingest_counts WHERE reason = 'login' ORDER BY 1"
    assert query(node, logins) == [["deferred", 1], ["refused", 1]]
    refused = samples(node, "cratepy_ingest_refused_rows_total")
    assert refused["line_protocol", "wrong type", "counted", "door"] == 3
    assert node.log.read_text().count("for 'counted.door'") <= 1

    node.sql("CREATE USER watcher WITH (password = 'pw')")
    node.sql("GRANT DQL ON SCHEMA sys TO watcher")
    hidden = samples(node, "cratepy_ingest_refused_rows_total", **login("watcher"))
    assert ({labels[2:] for labels in hidden}, sum(hidden.values())) == ({("", "")}, sum(refused.values()))
    for privilege, shown in ((None, []), ("DML", [b"door"]), ("DQL", [b"door", b"secret"])):
        if privilege:
            node.sql(f"GRANT {privilege} ON SCHEMA counted TO watcher")
        body = request(node, "POST", "/_sql", '{"stmt": "SELECT * FROM sys.ingest_counts"}', **login("watcher"))[1]
        assert [word for word in (b"door", b"secret") if word in body] == shown


def test_a_request_that_is_refused_before_its_body_has_arrived_is_counted(node):
    node.sql("CREATE USER crowded WITH (password = 'pw') CONNECTION LIMIT 0")
    for length, expected in ((10**10, 413), (10**7, 503)):
        body = b"x" * 2 * limits.LOGIN_MESSAGE_BYTES_MAX
        assert (
            request(node, "POST", "/api/v1/write", body, content_length=str(length), **login("crowded"))[0] == expected
        )
    text = "SELECT outcome, reason, request_count FROM sys.ingest_counts WHERE protocol = 'remote_write' ORDER BY 1"
    assert query(node, text) == [["deferred", "connection limit", 1], ["refused", "too large", 1]]


@pytest.mark.long
def test_agents_that_connect_in_the_same_second_are_all_answered(node):
    assert write(node, "crowd v=1")[0] == 204
    with contextlib.ExitStack() as stack:
        address = (node.host, node.http_port)
        agents = [stack.enter_context(socket.create_connection(address, timeout=100)) for _ in range(700)]
        for agent in agents:
            agent.sendall(b"POST /write?db=agents HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\ncrowd v=2")
        assert {agent.recv(12) for agent in agents} <= {b"HTTP/1.1 204", b"HTTP/1.1 503"}


def test_a_full_disk_defers_the_data(node):
    levels = {"low": 900_002, "high": 900_001, "flood_stage": 900_000}
    prefix = "cluster.routing.allocation.disk.watermark"
    target, deadline = "/write?db=flooded&precision=ms", time.monotonic() + 120
    assert (write(node, f"m v=1 {T0}", target)[0], send_logs(node, "flooded", T0)) == (204, 200)
    node.sql("SET GLOBAL " + ", ".join(f"\"{prefix}.{name}\" = '{free}gb'" for name, free in levels.items()))
    while (status := write(node, f"m v=1 {T0}", target)[0]) == 204 and time.monotonic() < deadline:
        time.sleep(0.1)
    assert status == send_logs(node, "flooded", T0) == 503
