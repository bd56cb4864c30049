"""Tests that a row which its partition refuses adds no column and widens no type, whichever way it arrives."""

from __future__ import annotations

import contextlib
import io
import itertools
import json

import psycopg
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from harness.processes import Cluster, SqlError
from harness.prometheus import compress, encode_series
from tests.processes.cold_tables import rows
from tests.processes.web import request

pytestmark = pytest.mark.processes

OLD, NEW = 1_704_067_200_000, 1_709_251_200_000
OBSTACLES = {"cold": "MOVE TO REPOSITORY r", "closed": "CLOSE", "blocked": 'SET ("blocks.write" = true)'}
_IDS = itertools.count()


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    path = tmp_path_factory.mktemp("refusing")
    with Cluster(path, 1, settings=(f"path.repo={path / 'repos'}",)) as cluster:
        cluster.nodes[0].sql("CREATE REPOSITORY r TYPE fs WITH (location = 'r')")
        yield cluster.nodes[0]


def list_columns(node, schema):
    query = f"SELECT column_name, data_type FROM information_schema.columns WHERE table_schema = '{schema}'"
    return {tuple(row) for row in rows(node, query)}


# --- SQL and files ---------------------------------------------------------------------------------------------------


def _insert(node, table, records, _path):
    names = list(records[0])
    marks = ", ".join([f"({', '.join('?' * len(names))})"] * len(records))
    node.sql(f"INSERT INTO {table} ({', '.join(names)}) VALUES {marks}", [v for row in records for v in row.values()])


def _bulk(node, table, records, _path):
    statement = f"INSERT INTO {table} ({', '.join(records[0])}) VALUES ({', '.join('?' * len(records[0]))})"
    node.sql(statement, bulk_args=[list(record.values()) for record in records])


def _select(node, table, records, path):
    path.with_suffix(".json").write_bytes(_encode(records, "json"))
    names = ", ".join(records[0])
    node.sql(f"INSERT INTO {table} ({names}) SELECT {names} FROM read_file('{path}.json')")


def _encode(records, kind):
    if kind == "json":
        return "\n".join(map(json.dumps, records)).encode()
    if kind == "csv":
        lines = [records[0], *(record.values() for record in records)]
        return "".join(",".join("" if v is None else str(v) for v in line) + "\n" for line in lines).encode()
    table, sink = pa.Table.from_pylist(records), io.BytesIO()
    if kind == "parquet":
        pq.write_table(table, sink)
    else:
        with pa.ipc.new_stream(sink, table.schema) as writer:
            writer.write_table(table)
    return sink.getvalue()


def _copy(kind):
    def send(node, table, records, path):
        path.with_suffix(f".{kind}").write_bytes(_encode(records, kind))
        node.sql(f"COPY {table} FROM '{path}.{kind}'{' WITH (empty_string_as_null = true)' * (kind == 'csv')}")

    return send


def _upload(kind):
    def send(node, table, records, _path):
        headers = {"content_type": "application/vnd.apache.arrow.stream"} if kind == "arrow" else {}
        request(node, "POST", f"/_upload/{table}", _encode(records, kind), **headers)

    return send


ROUTES = {"by_values": _insert, "by_bulk": _bulk, "by_query": _select}
FILES = {f"copy_{kind}": _copy(kind) for kind in ("json", "csv", "parquet")} | {
    f"upload_{kind}": _upload(kind) for kind in ("json", "csv", "parquet", "arrow")
}


def create_table(node, schema, obstacle):
    node.sql(
        f"CREATE TABLE {schema}.t (id BIGINT, ts BIGINT, o OBJECT, part BIGINT AS ts / 1000, "
        "PRIMARY KEY (id, part)) PARTITIONED BY (part) CLUSTERED INTO 1 SHARDS WITH (column_policy = 'dynamic')"
    )
    node.sql(f"INSERT INTO {schema}.t (id, ts, n, o) VALUES (-1, 0, 1, {{k = 1}}), (-2, 1000, 1, {{k = 1}})")
    node.sql(f"REFRESH TABLE {schema}.t")
    node.sql(f"ALTER TABLE {schema}.t PARTITION (part = 0) {OBSTACLES[obstacle]}")


@pytest.mark.parametrize("obstacle", OBSTACLES)
def test_only_accepted_rows_of_statements_and_files_change_the_schema(node, obstacle, tmp_path):
    create_table(node, obstacle, obstacle)

    def send(route, *records):
        before, names = list_columns(node, obstacle), dict.fromkeys(itertools.chain(*records))
        full = [{"id": next(_IDS)} | {name: record.get(name) for name in names} for record in records]
        with contextlib.suppress(SqlError):
            route(node, f"{obstacle}.t", full, tmp_path / "rows")
        return {name for name, _ in list_columns(node, obstacle) - before}

    for name, route in (ROUTES | FILES).items():
        late = {"ts": 5, "n": 1.5, "late": 1}
        late |= {"late.key": 1} if name in FILES else {}
        late |= {} if "csv" in name else {"o": {"k": 1.5, "late": 1}}
        assert send(route, late) == set(), name
        fresh = {"ts": 1005, name: 7} | ({f"{name}.key": "x"} if name in FILES else {})
        added = send(route, {"ts": 5, "late": 1}, fresh)
        if name == "upload_arrow" and obstacle != "cold":  # Like the request of an agent, it is deferred as a whole.
            assert added == set()
            added = send(route, fresh)
        assert added == {key.replace(".", "_") for key in fresh} - {"ts"}, name
        node.sql(f"REFRESH TABLE {obstacle}.t PARTITION (part = 1)")
        assert rows(node, f'SELECT count(*) FROM {obstacle}.t WHERE part = 1 AND "{name}"::int = 7') == [[1]], name
        assert send(route, fresh) == set(), "the column belongs to its key"
    assert send(_insert, {"ts": 5, "n": 1}, {"ts": 1005, "n": 1.5}) == {"n"}
    with pytest.raises(SqlError, match="1 of 2 rows were written"):
        node.sql(
            f"INSERT INTO {obstacle}.t (id, ts, whole, wholes, exact, word) "
            "VALUES (-3, 5, 1.5, [1.5], 1.5, 'a'), (-4, 1005, 2, [2], 2::double, 2)"
        )
    wanted = {("whole", "bigint"), ("wholes", "bigint_array"), ("exact", "double precision"), ("word", "bigint")}
    assert wanted <= list_columns(node, obstacle)


@pytest.mark.parametrize("obstacle", ["cold", "blocked"])
def test_only_changes_of_accepted_rows_change_the_schema(node, obstacle, tmp_path):
    create_table(node, schema := f"changed_{obstacle}", obstacle)
    before = list_columns(node, schema)
    for statement in (
        "UPDATE t SET n = 1.5, o['late'] = 1 WHERE id = -1 AND part = 0",
        "UPDATE t SET o = {k = 1.5, late = 1} WHERE ts < 5",
        "INSERT INTO t (id, ts) VALUES (-1, 0) ON CONFLICT (id, part) DO UPDATE SET n = 1.5",
    ):
        with pytest.raises(SqlError, match="partition"):
            node.sql(statement, schema=schema)
    with (
        psycopg.connect(node.dsn, autocommit=True) as connection,
        pytest.raises(psycopg.Error, match="partition"),
        connection.cursor().copy(f"COPY {schema}.t (id, ts, n) FROM STDIN") as stream,
    ):
        stream.write("9\t5\t1.5\n")
    assert list_columns(node, schema) == before
    with pytest.raises(SqlError, match="partition"):
        node.sql(
            "UPDATE t SET o = CASE WHEN id = -1 THEN '{\"late\": 1}' ELSE '{\"fresh\": 1}' END::object", schema=schema
        )
    assert list_columns(node, schema) - before == {("o['fresh']", "bigint")}


# --- agents ----------------------------------------------------------------------------------------------------------


def _influx(schema, points):
    lines = (f"meter,id={next(_IDS)},{key}=a {key}_field=1i,n={value} {ms}" for ms, key, value in points)
    return f"/write?db={schema}&precision=ms", "\n".join(lines).encode(), {}


def _remote_write(schema, points):
    body = b"".join(encode_series({"__name__": "up", key: "a"}, [(ms, 1)]) for ms, key, _ in points)
    headers = {"content_type": "application/x-protobuf", "content_encoding": "snappy"}
    return f"/api/v1/write?schema={schema}", compress(body), headers


def _otlp(schema, points):
    records = [
        {"timeUnixNano": f"{ms}000000", "attributes": [{"key": key, "value": {"intValue": "1"}}]}
        for ms, key, _ in points
    ]
    body = json.dumps({"resourceLogs": [{"scopeLogs": [{"logRecords": records}]}]})
    return f"/v1/logs?schema={schema}", body, {"content_type": "application/json"}


def _loki(schema, points):
    streams = [{"stream": {key: "a"}, "values": [[f"{ms}000000", "line"]]} for ms, key, _ in points]
    return f"/schemas/{schema}/loki/api/v1/push", json.dumps({"streams": streams}), {"content_type": "application/json"}


def _list_documents(points):
    return [json.dumps({"@timestamp": ms, "message": "line", key: 1}) + "\n" for ms, key, _ in points]


def _elasticsearch(schema, points):
    body = "".join('{"create": {}}\n' + document for document in _list_documents(points))
    return f"/schemas/{schema}/elasticsearch/app/_bulk", body, {"content_type": "application/x-ndjson"}


def _json_lines(schema, points):
    return f"/schemas/{schema}/jsonlines", "".join(_list_documents(points)), {}


@pytest.mark.parametrize("obstacle", ["cold", pytest.param("closed", marks=pytest.mark.long), "blocked"])
@pytest.mark.parametrize("encode", [_influx, _remote_write, _otlp, _loki, _elasticsearch, _json_lines])
def test_only_accepted_lines_of_agents_change_the_schema(node, encode, obstacle):
    schema = f"{obstacle}{encode.__name__}"

    def send(*points):
        before, (path, body, headers) = list_columns(node, schema), encode(schema, points)
        request(node, "POST", path, body, **headers)
        return sorted(name for name, _ in list_columns(node, schema) - before)

    assert send((OLD, "first", "1i"), (NEW, "first", "1i"))
    listed = """SELECT table_name, "values"['time_partition']::bigint FROM information_schema.table_partitions"""
    ((table, start), _) = rows(node, f"{listed} WHERE table_schema = '{schema}' ORDER BY 2")
    node.sql(f"ALTER TABLE {schema}.{table} PARTITION (time_partition = {start}) {OBSTACLES[obstacle]}")
    for count in (1, 300):
        assert send(*[(OLD + index, "late", "1.5") for index in range(1, count + 1)]) == []
        added = send(*[(OLD + 1, "late", "1.5")] * count, (NEW + 1, f"fresh{count}", "2i"))
        assert all("fresh" in name for name in added)
        assert bool(added) == (obstacle == "cold")  # Any other obstacle defers the whole request.
