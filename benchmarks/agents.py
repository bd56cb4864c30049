"""Compares what agents send with HTTP bulk inserts of the same rows into a table of the same layout.

The rows are the metrics of ``benchmarks.machine_data``: ten tags and ten fields. Prometheus' remote write and OTLP
are reported with the records of ``benchmarks.telemetry``, and have no aim. Bodies are encoded beforehand.
``python -m benchmarks.agents --share 0.1`` runs a part of the rows, and ``--profile`` shows where the node's time goes.
"""

from __future__ import annotations

import argparse
import contextlib
import http.client
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Final

import orjson
import pyarrow as pa

from benchmarks import result_formats, telemetry
from benchmarks.common import Claim, cratepy_node, print_claims
from benchmarks.machine_data.ingest import bulk_body
from benchmarks.machine_data.servers import Cost, measure
from benchmarks.machine_data.workload import FIELDS, METRICS, TAGS, flat_metrics, metric_rows
from benchmarks.profiles import profile
from cratepy.protocols.decoding.series import series_id
from harness.processes import Node

ROWS: Final = 300_000
CONNECTIONS: Final = 4
TURNS: Final = 3
#: The batch size that InfluxDB recommends, and that of a data frame.
AGENT_ROWS, FRAME_ROWS = 5_000, 50_000


def _lines(first: int, count: int) -> bytes:
    return "\n".join(
        f"written,{','.join(map('='.join, tags.items()))} {','.join(map('{}={}'.format, FIELDS, values))} {time}000000"
        for time, tags, *values in metric_rows(first, count)
    ).encode()


def _keyed_bulk(first: int, count: int) -> bytes:
    """Return a bulk request that writes what line protocol writes into the table that it creates."""
    columns = "time", "tags", "series_id", "time_nanos", *FIELDS
    text = f"INSERT INTO written ({', '.join(columns)}) VALUES ({', '.join('?' * len(columns))}) ON CONFLICT DO NOTHING"
    rows = [
        [time, tags, series_id(orjson.dumps(tags, option=orjson.OPT_SORT_KEYS)), 0, *values]
        for time, tags, *values in metric_rows(first, count)
    ]
    return orjson.dumps({"stmt": text, "bulk_args": rows})


def _stream(first: int, count: int) -> bytes:
    flat, sink = flat_metrics(first, count), pa.BufferOutputStream()
    table = flat.select(FIELDS).append_column("tags", flat.select(list(TAGS)).to_struct_array())
    table = table.append_column("ts", flat["ts"].cast(pa.timestamp("ms", "UTC")))
    with pa.ipc.new_stream(sink, table.schema) as writer:
        writer.write_table(table)
    return sink.getvalue().to_pybytes()


@dataclass(frozen=True)
class Load:
    """A way of sending rows to a table."""

    target: str
    #: Returns the body for ``count`` rows, beginning with row number ``first``.
    encode: Callable[[int, int], bytes]
    request_rows: int = AGENT_ROWS
    content_type: str = "application/json"
    #: True for the table that line protocol creates, with its primary key. Otherwise it is declared, without one.
    is_keyed: bool = False
    encoding: str = "identity"
    #: Any other table than ``written`` is created by its protocol.
    table: str = "written"
    #: The share of the rows that is sent.
    share: float = 1.0


_BULK: Final = partial(bulk_body, METRICS, "written")
_ARROW: Final = partial(Load, "/_upload/written", _stream, content_type="application/vnd.apache.arrow.stream")
_LINES: Final = partial(Load, "/write?db=doc", _lines, content_type="text/plain")
_PROTOBUF: Final = partial(Load, content_type="application/x-protobuf", encoding="gzip", share=0.25)
LOADS: Final = {
    "bulk": Load("/_sql", _BULK),
    "keyed_bulk": Load("/_sql", _keyed_bulk, is_keyed=True),
    "lines": _LINES(),
    "keyed_lines": _LINES(is_keyed=True),
    "arrow": _ARROW(),
    "frames": _ARROW(FRAME_ROWS),
    "remote_write": _PROTOBUF("/api/v1/write", telemetry.encode_samples, encoding="snappy", table="prometheus.samples"),
    "otlp_metrics": _PROTOBUF("/v1/metrics", telemetry.encode_points, table="otel.metrics"),
    "otlp_logs": _PROTOBUF("/v1/logs", telemetry.encode_logs, table="otel.logs"),
    "otlp_spans": _PROTOBUF("/v1/traces", telemetry.encode_spans, table="otel.spans"),
}
#: The name of each claim, its load, the load that it is compared with, and the aim.
CLAIMS: Final = (
    ("line protocol, table that it creates", "keyed_lines", "keyed_bulk", 0.8),
    ("line protocol, declared table without key", "lines", "bulk", 0.8),
    (f"Arrow, {AGENT_ROWS:,} rows a request", "arrow", "bulk", 3),
    (f"Arrow, {FRAME_ROWS:,} rows a request", "frames", "bulk", 3),
)


def run() -> list[Claim]:
    return [*compare(list(LOADS), ROWS, turns=TURNS), *result_formats.run()]


def compare(names: list[str], rows: int, *, turns: int, is_profiled: bool = False) -> list[Claim]:
    """Run the named loads, print the median turn of each, and return the claims that they decide."""
    costs = {}
    with cratepy_node() as node:
        node.sql("SET GLOBAL ingest.number_of_shards = 4, ingest.partition_interval = 'day'")
        for name in names:
            load = LOADS[name]
            firsts = range(1000, 1000 + int(rows * load.share), load.request_rows)
            bodies = [load.encode(first, load.request_rows) for first in firsts]
            found = sorted(
                (_measure(node, load, bodies, is_profiled) for _ in range(turns)), key=lambda one: one.wall_s
            )
            costs[name] = cost = found[turns // 2]
            print(f"  {name:<12} {cost.per_second:>10,.0f} rows/s {cost.cpu_us:6.1f} µs of CPU a row", flush=True)
    return [
        Claim(title, ours.per_second, peer.per_second, "rows/s", "HTTP bulk", aim, False, (ours.cpu_us, peer.cpu_us))
        for title, name, peer_name, aim in CLAIMS
        if (ours := costs.get(name)) and (peer := costs.get(peer_name))
    ]


def _measure(node: Node, load: Load, bodies: list[bytes], is_profiled: bool) -> Cost:
    """Send the bodies to a new table. The processor time includes the refresh that makes the last rows visible."""
    node.sql(f"DROP TABLE IF EXISTS {load.table}")
    if load.is_keyed:
        _send(node, LOADS["keyed_lines"], [_lines(0, 500)])
    elif load.table == "written":
        node.sql(METRICS.create.format("written"))
    _send(node, load, [load.encode(500, 500)])
    refresh = f"REFRESH TABLE {load.table}"
    node.sql(refresh)
    with profile(node.list_processes()[0].pid) if is_profiled else contextlib.nullcontext():
        sent = measure([node], [partial(_send, node, load, bodies[turn::CONNECTIONS]) for turn in range(CONNECTIONS)])
        refreshed = measure([node], [lambda: node.sql(refresh, timeout_s=600)["rowcount"]])
    assert node.sql(f"SELECT count(*) FROM {load.table}")["rows"] == [[sent.count + 500 + 500 * load.is_keyed]]
    return Cost(sent.count, sent.wall_s, sent.cpu_s + refreshed.cpu_s)


def _send(node: Node, load: Load, bodies: list[bytes]) -> int:
    headers = {"Content-Type": load.content_type, "Content-Encoding": load.encoding}
    with contextlib.closing(http.client.HTTPConnection(node.host, node.http_port, timeout=600)) as connection:
        for body in bodies:
            connection.request("POST", load.target, body, headers)
            reply = connection.getresponse()
            text = reply.read()
            assert reply.status < 300, text
    return len(bodies) * load.request_rows


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.agents", description=__doc__)
    parser.add_argument("loads", nargs="*", choices=[*LOADS, []])
    parser.add_argument("--share", type=float, default=1.0)
    parser.add_argument("--profile", action="store_true")
    given = parser.parse_args()
    print_claims(compare(given.loads or list(LOADS), int(ROWS * given.share), turns=1, is_profiled=given.profile))


if __name__ == "__main__":
    main()
