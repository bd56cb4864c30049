"""Encodes and sends a batch of rows in each of the ways in which a node takes them."""

from __future__ import annotations

import gzip
import json
import struct
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Final

import psycopg
import pyarrow as pa

from harness import prometheus, shippers
from harness.grpc_client import METHODS, frame_message
from harness.prometheus import encode_fields, encode_varint
from tests.stress.client import Client, Finding
from tests.stress.ledger import Batch, Table

#: A sender encodes its batch first, so that several can then send at the same moment.
Send = Callable[[Client], object]

#: Five seconds before a new month, so that the agents' tables get a second partition during a round.
START_MS: Final = 1_769_903_995_000
WORDS: Final = ("timeout", "refused", "served", "retrying", "closed")

_EVENTS: Final = Table(name="events", gains_columns=True, text="message")
_KEYED: Final = Table(name="keyed", gains_columns=True, has_key=True)
_LOGS: Final = Table(name="bulk_logs")
_LOKI: Final = Table(
    name="logs", schema_suffix="_loki", number="attributes['n']::bigint", keys="attributes", text="body"
)
#: The tables that a round creates itself. The senders create the others.
DECLARATIONS: Final = {
    _EVENTS: "(time timestamptz, n bigint, message text INDEX USING FULLTEXT, fields object(dynamic)) "
    "CLUSTERED INTO 2 SHARDS WITH (column_policy = 'dynamic', refresh_interval = 100)",
    _KEYED: "(time timestamptz, n bigint PRIMARY KEY, message text, fields object(dynamic)) "
    "CLUSTERED INTO 3 SHARDS WITH (column_policy = 'dynamic')",
    _LOGS: "(time timestamptz, n bigint, fields object(dynamic)) CLUSTERED INTO 1 SHARDS",
}


@dataclass(frozen=True)
class Sender:
    """One way in. Its ``threads`` send each step at the same moment."""

    encode: Callable[[Batch], Send]
    table: Table
    rows_max: int
    #: The range of the number of keys in the first step.
    widths: tuple[int, int] = (1, 12)
    steps: int = 6
    threads: int = 1


def _make_fields(batch: Batch, number: int) -> dict[str, Any]:
    values = (number, number + 0.5, WORDS[number % len(WORDS)], number % 2 == 0)
    others = {f"k{key}": values[key % len(values)] for key in range(batch.width)}
    return {"host": f"h{number % 7}", f"s{batch.step}": number, **others}


def _make_message(number: int) -> str:
    return f"request {number} {WORDS[number % len(WORDS)]}"


def _make_rows(batch: Batch, encode: Callable[[Any], Any] = lambda fields: fields) -> list[list[Any]]:
    return [[START_MS + n, n, _make_message(n), encode(_make_fields(batch, n)), n] for n in batch.numbers]


def _format_target(batch: Batch, table: Table) -> str:
    return f"{batch.schema}.{table.name} (time, n, message, fields, c{batch.step})"


# --- SQL ---


def _http_single(batch: Batch) -> Send:
    statement = f"INSERT INTO {_format_target(batch, _KEYED)} VALUES (?, ?, ?, ?, ?) ON CONFLICT DO NOTHING"
    return lambda client: [client.sql(statement, row) for row in _make_rows(batch)]


def _http_bulk(batch: Batch) -> Send:
    statement = f"INSERT INTO {_format_target(batch, _EVENTS)} VALUES (?, ?, ?, ?, ?)"
    body = json.dumps({"stmt": statement, "bulk_args": _make_rows(batch)}).encode()
    return lambda client: client.bulk(body)


def _http_bulk_logs(batch: Batch) -> Send:
    statement = f"INSERT INTO {batch.schema}.{_LOGS.name} (time, n, fields) VALUES (?, ?, ?)"
    rows = [[START_MS + n, n, {"http": {"status": n}, **_make_fields(batch, n)}] for n in batch.numbers]
    body = json.dumps({"stmt": statement, "bulk_args": rows}).encode()
    return lambda client: client.bulk(body)


def _format_postgres_insert(batch: Batch, table: Table) -> str:
    values = "%s::bigint, %s::bigint, %s, %s::object, %s::bigint"
    return f"INSERT INTO {_format_target(batch, table)} VALUES ({values}) ON CONFLICT DO NOTHING"


def _postgres_single(batch: Batch) -> Send:
    statement, rows = _format_postgres_insert(batch, _KEYED), _make_rows(batch, json.dumps)
    return lambda client: client.postgres(statement, lambda cursor: [cursor.execute(statement, row) for row in rows])


def _postgres_many(batch: Batch) -> Send:
    statement, rows = _format_postgres_insert(batch, _KEYED), _make_rows(batch, json.dumps)
    return lambda client: client.postgres(statement, lambda cursor: cursor.executemany(statement, rows))


def _postgres_copy(batch: Batch) -> Send:
    statement, rows = f"COPY {_format_target(batch, _EVENTS)} FROM STDIN", _make_rows(batch, json.dumps)

    def copy(cursor: psycopg.Cursor[Any]) -> None:
        with cursor.copy(statement) as stream:
            for row in rows:
                stream.write_row(row)

    def send(client: Client) -> None:
        # COPY takes only columns that exist.
        client.sql(f"ALTER TABLE {batch.schema}.{_EVENTS.name} ADD COLUMN IF NOT EXISTS c{batch.step} bigint")
        client.postgres(statement, copy)

    return send


# --- files and line protocol ---


def _upload_file(batch: Batch) -> Send:
    rows = ({"time": "2026-02-01T00:00:00Z", "n": n, "fields": _make_fields(batch, n)} for n in batch.numbers)
    body = "\n".join(map(json.dumps, rows)).encode()
    return lambda client: client.request(f"/_upload/{batch.schema}.uploaded?format=json", body, {})


def _upload_arrow(batch: Batch) -> Send:
    numbers = list(batch.numbers)
    times = pa.array([START_MS + n for n in numbers], pa.timestamp("ms", "UTC"))
    table = pa.table({"time": times, "n": numbers, "fields": [_make_fields(batch, n) for n in numbers]})
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, table.schema) as writer:
        writer.write_table(table)
    body, headers = sink.getvalue().to_pybytes(), {"Content-Type": "application/vnd.apache.arrow.stream"}
    return lambda client: client.request(f"/_upload/{batch.schema}.frames?time_column=time", body, headers)


def _write_lines(batch: Batch) -> Send:
    step = batch.step
    lines = (f"cpu,host=h{n % 7},s{step}={n} n={n}i,c{step}={n}i,load={n}.5 {START_MS + n}" for n in batch.numbers)
    body = "\n".join(lines).encode()
    return lambda client: client.request(f"/write?db={batch.schema}&precision=ms", body, {})


# --- Prometheus and OpenTelemetry ---


def _remote_write(batch: Batch) -> Send:
    series = (
        prometheus.encode_series(
            {"__name__": "load", "host": f"h{n % 7}", f"s{batch.step}": str(n)}, [(START_MS + n, n)]
        )
        for n in batch.numbers
    )
    body = prometheus.compress(b"".join(series))
    return lambda client: client.request(f"/api/v1/write?schema={batch.schema}", body, prometheus.HEADERS)


def _encode_attributes(field: int, attributes: Mapping[str, Any]) -> bytes:
    kinds = {str: 1, bool: 2, int: 3, float: 4}
    pairs = (encode_fields((1, key), (2, encode_fields((kinds[type(one)], one)))) for key, one in attributes.items())
    return encode_fields(*((field, pair) for pair in pairs))


def _encode_record(batch: Batch, number: int, *, time_fields: tuple[int, ...], attributes_field: int) -> bytes:
    """Encode what log records, spans and data points have in common."""
    time = struct.pack("<Q", (START_MS + number) * 1_000_000)
    times = b"".join(encode_varint(field << 3 | 1) + time for field in time_fields)
    return times + _encode_attributes(attributes_field, {"n": number, **_make_fields(batch, number)})


def _export(batch: Batch, signal: str, records: list[bytes]) -> Send:
    """Encode a request of OTLP, which every other step sends over gRPC."""
    resource = _encode_attributes(1, {"service.name": "shop", f"r{batch.step}": "new"})
    scope = encode_fields(*((2, record) for record in records))
    body = gzip.compress(encode_fields((1, encode_fields((1, resource), (2, scope)))), 1)
    headers = {"Content-Type": "application/x-protobuf", "Content-Encoding": "gzip"}

    def send(client: Client) -> None:
        if batch.step % 2:
            metadata = {"grpc-encoding": "gzip", "default-schema": batch.schema}
            reply = client.call_grpc(METHODS[signal], frame_message(body, is_compressed=True), metadata)
        else:
            reply = client.request(f"/v1/{signal}?schema={batch.schema}", body, headers)
        if reply:
            raise Finding(f"some {signal} were rejected by {client.node.name}: {reply!r}")

    return send


def _otlp_logs(batch: Batch) -> Send:
    records = [
        _encode_record(batch, n, time_fields=(1,), attributes_field=6)
        + encode_fields((5, encode_fields((1, _make_message(n)))))
        for n in batch.numbers
    ]
    return _export(batch, "logs", records)


def _otlp_traces(batch: Batch) -> Send:
    spans = [
        _encode_record(batch, n, time_fields=(7, 8), attributes_field=9)
        + encode_fields((1, (n + 1).to_bytes(16)), (2, (n + 1).to_bytes(8)), (5, "checkout"))
        for n in batch.numbers
    ]
    return _export(batch, "traces", spans)


def _otlp_metrics(batch: Batch) -> Send:
    points = (
        _encode_record(batch, n, time_fields=(3,), attributes_field=7) + encode_fields((4, float(n)))
        for n in batch.numbers
    )
    gauge = encode_fields(*((1, point) for point in points))
    return _export(batch, "metrics", [encode_fields((1, "load"), (5, gauge))])


# --- log shippers ---


def _make_documents(batch: Batch) -> list[dict[str, Any]]:
    return [
        {"ts": START_MS + n, "msg": _make_message(n), "n": n, "service": {"name": "shop"}, **_make_fields(batch, n)}
        for n in batch.numbers
    ]


def _json_lines(batch: Batch) -> Send:
    body = shippers.encode_lines(_make_documents(batch))
    return lambda client: client.request(f"/jsonlines?schema={batch.schema}", body, {})


def _elasticsearch_bulk(batch: Batch) -> Send:
    body = shippers.encode_bulk(_make_documents(batch))

    def send(client: Client) -> None:
        if json.loads(reply := client.request(f"/schemas/{batch.schema}/elasticsearch/_bulk", body))["errors"]:
            raise Finding(f"some documents were refused by {client.node.name}: {reply[:1000]!r}")

    return send


def _loki_push(batch: Batch) -> Send:
    """Send to a schema of its own, because metadata has only strings. The steps take turns with both encodings."""
    metadata = {n: {"n": str(n), "host": f"h{n % 7}", f"s{batch.step}": str(n)} for n in batch.numbers}
    entries = [((START_MS + n) * 1_000_000, _make_message(n), metadata[n]) for n in batch.numbers]
    body = (shippers.encode_loki_json if batch.step % 2 else shippers.encode_loki_protobuf)([({"job": "a"}, entries)])
    return lambda client: client.request(f"/loki/api/v1/push?schema={batch.schema}{_LOKI.schema_suffix}", body, {})


def _describe_otlp_table(name: str, *, has_key: bool, text: str | None = None) -> Table:
    return Table(name=name, number="attributes['n']", keys="attributes", has_key=has_key, text=text)


SENDERS: Final = (
    Sender(_http_single, _KEYED, rows_max=5),
    Sender(_http_bulk, _EVENTS, rows_max=600, threads=2),
    Sender(_http_bulk_logs, _LOGS, rows_max=40, widths=(40, 90), steps=30, threads=5),
    Sender(_postgres_single, _KEYED, rows_max=5),
    Sender(_postgres_many, _KEYED, rows_max=200),
    Sender(_postgres_copy, _EVENTS, rows_max=400),
    Sender(_upload_file, Table(name="uploaded"), rows_max=400),
    Sender(_upload_arrow, Table(name="frames"), rows_max=400, threads=2),
    Sender(_write_lines, Table(name="cpu", keys="tags", gains_columns=True, has_key=True), rows_max=400, threads=2),
    Sender(_remote_write, Table(name="samples", number="value", keys="labels", has_key=True), rows_max=200, threads=2),
    Sender(_otlp_logs, _describe_otlp_table("logs", has_key=False, text="body"), rows_max=80, threads=2),
    Sender(_json_lines, _describe_otlp_table("logs", has_key=False, text="body"), rows_max=200),
    Sender(_elasticsearch_bulk, _describe_otlp_table("logs", has_key=False, text="body"), rows_max=200),
    Sender(_loki_push, _LOKI, rows_max=200, threads=2),
    Sender(_otlp_traces, _describe_otlp_table("spans", has_key=True), rows_max=80),
    Sender(_otlp_metrics, _describe_otlp_table("metrics", has_key=True), rows_max=80),
)
