"""Encodes rows for each route by which clients write, and sends them."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable
from contextlib import closing
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, Final
from urllib.parse import urlencode

import pyarrow as pa

from cratepy.telemetry.ingest.late_rows import LATE_ROWS
from harness import prometheus, shippers
from tests.simulation.database.cluster import Cluster
from tests.simulation.database.layouts import GROUPED_TARGETS, LOGS, PARTITION_COLUMN, Layout, RowKey
from tests.simulation.database.model import is_key
from tests.simulation.database.values import format_literal
from tests.simulation.nodes.protocol_clients import Refused

_METRIC: Final = "load"
_JSON: Final = {"Content-Type": "application/json"}


@dataclass(frozen=True, kw_only=True)
class Batch:
    """The rows of one request. All have the same columns."""

    table: str
    layout: Layout
    is_partitioned: bool
    user: str
    rows: list[tuple[RowKey, dict[str, Any]]]
    #: Whether rows of the table have expired into a rollup.
    has_expired_rows: bool

    def list_records(self, format_time: Callable[[int], Any] = int) -> list[dict[str, Any]]:
        """Return each row with the columns of its key, and with its keys as one object."""
        return [
            {
                **self.layout.list_key_values(key),
                "time": format_time(key[1]),
                self.layout.object_column: {name[1:]: one for name, one in values.items() if is_key(name)},
                **{name: one for name, one in values.items() if not is_key(name)},
            }
            for key, values in self.rows
        ]

    @property
    def key_columns(self) -> list[str]:
        return list(self.layout.list_key_values(self.rows[0][0]))

    @property
    def columns(self) -> list[str]:
        return list(self.list_records()[0])

    def format_insert(self, source: str) -> str:
        return f"INSERT INTO {self.table} ({', '.join(self.columns)}) {source}"

    def format_rows(self) -> list[str]:
        return [", ".join(map(format_literal, record.values())) for record in self.list_records()]

    def format_values(self) -> str:
        return "VALUES " + ", ".join(f"({row})" for row in self.format_rows())


Send = Callable[[Cluster, Batch], Awaitable[None]]


async def send_insert(cluster: Cluster, batch: Batch) -> None:
    await cluster.sql(batch.format_insert(batch.format_values()), user=batch.user)


async def send_select(cluster: Cluster, batch: Batch) -> None:
    await cluster.sql(batch.format_insert(f"SELECT * FROM ({batch.format_values()}) AS given"), user=batch.user)


async def send_upsert(cluster: Cluster, batch: Batch) -> None:
    generated = [PARTITION_COLUMN] * batch.is_partitioned + ["placement"] * bool(batch.layout.placements)
    target = ", ".join(batch.key_columns + generated)
    changes = ", ".join(f"{name} = excluded.{name}" for name in batch.columns if name not in batch.key_columns)
    conflict = f"ON CONFLICT ({target}) DO UPDATE SET {changes}"
    await cluster.sql(batch.format_insert(f"{batch.format_values()} {conflict}"), user=batch.user)


async def send_merge(cluster: Cluster, batch: Batch) -> None:
    names, keys = batch.columns, batch.key_columns
    given = {name: "s.time::timestamptz" if name == "time" else f"s.{name}" for name in names}
    await cluster.sql(
        f"MERGE INTO {batch.table} t USING ({batch.format_values()}) AS s ({', '.join(names)}) "
        f"ON {' AND '.join(f't.{name} = {given[name]}' for name in keys)} "
        f"WHEN MATCHED THEN UPDATE SET {', '.join(f'{name} = s.{name}' for name in names if name not in keys)} "
        f"WHEN NOT MATCHED THEN INSERT ({', '.join(names)}) VALUES ({', '.join(given.values())})",
        user=batch.user,
    )


async def send_bulk(cluster: Cluster, batch: Batch) -> None:
    statement = batch.format_insert(f"VALUES ({', '.join('?' * len(batch.columns))})")
    await cluster.sql(statement, user=batch.user, bulk_args=[list(one.values()) for one in batch.list_records()])


async def send_prepared(cluster: Cluster, batch: Batch) -> None:
    statement = batch.format_insert(f"VALUES ({', '.join(f'${n + 1}' for n in range(len(batch.columns)))})")
    cluster.world.record_event(batch.user, f"prepares {statement} for {_format_texts(batch)[:3]}")
    with closing((client := await cluster.connect_postgres(batch.user)).connection):
        await client.execute(statement, _format_texts(batch))


async def send_copy(cluster: Cluster, batch: Batch) -> None:
    lines = ["\t".join(r"\N" if one is None else one for one in row) + "\n" for row in _format_texts(batch)]
    statement = f"COPY {batch.table} ({', '.join(batch.columns)}) FROM STDIN"
    cluster.world.record_event(batch.user, f"{statement} {lines[:3]}")
    with closing((client := await cluster.connect_postgres(batch.user)).connection):
        await client.query(statement, copy_data="".join(lines).encode())


def _format_upload_path(batch: Batch, **options: str) -> str:
    """Return the path of an upload. A table of logs would make an attribute of a new column, unless told otherwise."""
    if batch.layout is LOGS and not all(is_key(name) for _, values in batch.rows for name in values):
        options["log_records"] = "false"
    return f"/_upload/{batch.table}?{urlencode(options)}".removesuffix("?")


async def send_upload(cluster: Cluster, batch: Batch) -> None:
    body = "".join(json.dumps(record) + "\n" for record in batch.list_records(_format_time))
    await cluster.post(_format_upload_path(batch, format="json"), body.encode(), {}, user=batch.user)


async def send_arrow(cluster: Cluster, batch: Batch) -> None:
    table, sink = pa.Table.from_pylist(batch.list_records(_make_time)), pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, table.schema) as writer:
        writer.write_table(table)
    headers = {"Content-Type": "application/vnd.apache.arrow.stream"}
    await cluster.post(_format_upload_path(batch), sink.getvalue().to_pybytes(), headers, user=batch.user)


async def send_lines(cluster: Cluster, batch: Batch) -> None:
    lines = []
    for (series, time_ms), values in batch.rows:
        tags = batch.layout.tags[series]
        fields = ",".join(f"{name}={_format_field(one)}" for name, one in values.items() if not is_key(name))
        lines.append(f"{batch.table},{','.join(f'{name}={one}' for name, one in tags.items())} {fields} {time_ms}")
    await cluster.post("/write?db=doc&precision=ms", "\n".join(lines).encode(), {}, user=batch.user)


async def send_remote_write(cluster: Cluster, batch: Batch) -> None:
    patterns = GROUPED_TARGETS if batch.layout.placements else ""
    if (cluster.state.setting("ingest.grouped_targets") or "") != patterns:
        await cluster.sql(f"SET GLOBAL PERSISTENT ingest.grouped_targets = '{patterns}'")
    series = (
        prometheus.encode_series({"__name__": _METRIC, **batch.layout.tags[name]}, [(time_ms, values["value"])])
        for (name, time_ms), values in batch.rows
    )
    body = prometheus.compress(b"".join(series))
    await cluster.post("/api/v1/write?schema=doc", body, dict(prometheus.HEADERS), user=batch.user)


async def send_otlp(cluster: Cluster, batch: Batch) -> None:
    kinds = {str: "stringValue", int: "intValue", float: "doubleValue"}
    points = [
        {
            "timeUnixNano": str(time_ms * 1_000_000),
            "asDouble": values["value"],
            "attributes": [
                {"key": key, "value": {kinds[type(one)]: one}} for key, one in batch.layout.tags[series].items()
            ],
        }
        for (series, time_ms), values in batch.rows
    ]
    metrics = [{"name": _METRIC, "gauge": {"dataPoints": points}}]
    body = json.dumps({"resourceMetrics": [{"scopeMetrics": [{"metrics": metrics}]}]}).encode()
    check_otlp_reply(await cluster.post("/v1/metrics?schema=doc", body, _JSON, user=batch.user), batch)


def check_otlp_reply(reply: bytes, batch: Batch) -> None:
    """Raise Refused unless the reply is empty, or only warns of late rows in a table that can have some."""
    accepted: list[dict[str, Any]] = [{}]
    if batch.has_expired_rows:
        counters = ("rejectedDataPoints", "rejectedLogRecords")
        accepted += [{"partialSuccess": {counter: "0", "errorMessage": LATE_ROWS}} for counter in counters]
    if json.loads(reply) not in accepted:
        raise Refused(reply.decode())


async def send_logs(cluster: Cluster, batch: Batch) -> None:
    """Send log records by any protocol of shippers. Their text is new, so that the request is not taken for a retry."""
    line = f"line {cluster.chance.getrandbits(64)}"
    rows = [(key[0], key[1], {name[1:]: one for name, one in values.items()}) for key, values in batch.rows]
    documents = [{"service": name, "ts": _format_time(time_ms), "msg": line, **keys} for name, time_ms, keys in rows]
    streams = [({"service": name}, [(time_ms * 1_000_000, line, keys)]) for name, time_ms, keys in rows]
    requests = [
        ("/jsonlines", shippers.encode_lines(documents)),
        ("/elasticsearch/_bulk", shippers.encode_bulk(documents)),
        ("/loki/api/v1/push", shippers.encode_loki_json(streams)),
    ]
    if all(type(one) is str for *_, keys in rows for one in keys.values()):
        requests.append(("/loki/api/v1/push", shippers.encode_loki_protobuf(streams)))
    path, body = cluster.chance.choice(requests)
    if b'"errors":true' in (reply := await cluster.post(f"/schemas/doc{path}", body, {}, user=batch.user)):
        raise Refused(reply.decode())


def _make_time(time_ms: int) -> datetime:
    return datetime.fromtimestamp(time_ms / 1000, UTC)


def _format_time(time_ms: int) -> str:
    return _make_time(time_ms).isoformat()


def _format_texts(batch: Batch) -> list[list[str | None]]:
    """Return the rows in PostgreSQL's text format."""

    def format_text(value: Any) -> str | None:
        if isinstance(value, list):
            return "{" + ",".join(map(str, value)) + "}"
        return value if value is None or isinstance(value, str) else json.dumps(value)

    return [[format_text(one) for one in record.values()] for record in batch.list_records(_format_time)]


def _format_field(value: Any) -> str:
    return f"{value}i" if type(value) is int else json.dumps(value)
