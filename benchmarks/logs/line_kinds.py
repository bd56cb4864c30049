"""Measures what a shipped line of each kind costs a node, in this version and in an earlier commit.

Run it as ``python -m benchmarks.logs.line_kinds COMMIT``. Both nodes get the same requests in turns. The processor time
includes writing the segment and its text index.
"""

from __future__ import annotations

import random
import sys
import tempfile
import urllib.request
from pathlib import Path
from typing import Final

from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import ExportLogsServiceRequest

from harness import shippers
from harness.processes import Cluster, Node, checked_out

REQUESTS: Final = 8
LINES_PER_REQUEST: Final = 1_000
_START_NS: Final = 1_774_256_401_000_123_000
_PLAIN: Final = "2026-03-23 09:00:01,120 INFO [pool-{host}] order {number} was paid in {size} ms"
_KINDS: Final = {
    "plain": _PLAIN,
    "json": '{{"level":"info","msg":"order {number} was paid","took":{size},"service":"shop"}}',
    "traced": _PLAIN + " [trace_id={trace:032x} span_id={span:016x}]",
    "syslog": "Mar 23 09:00:01 web{host} sshd[{size}]: session {number} was closed",
    "access": '10.0.{host}.{client} - - [23/Mar/2026:09:00:01 +0000] "GET /orders/{number} HTTP/1.1" 200 {size} "-" '
    '"Mozilla/5.0 (X11; Linux x86_64) Firefox/128.0"',
}


def _make_request(form: str, path: str, number: int) -> bytes:
    chance = random.Random(number)
    bounds = {"host": 8, "client": 256, "number": 10**5, "size": 5_000, "trace": 2**128, "span": 2**64}
    lines = {}
    for index in range(LINES_PER_REQUEST):
        time_ns = _START_NS + (number * LINES_PER_REQUEST + index) * 10**6
        lines[time_ns] = form.format(**{name: chance.randrange(bound) for name, bound in bounds.items()})
    if path == "jsonlines":
        return shippers.encode_lines({"ts": time_ns, "message": line} for time_ns, line in lines.items())
    request = ExportLogsServiceRequest()
    records = request.resource_logs.add().scope_logs.add().log_records
    for time_ns, line in lines.items():
        records.add(time_unix_nano=time_ns).body.string_value = line
    return request.SerializeToString()


def _write(node: Node, path: str, schema: str, bodies: list[bytes]) -> float:
    """Store the requests in a segment, and return the node's processor time so far, in seconds."""
    headers = {"Content-Type": "application/json" if path == "jsonlines" else "application/x-protobuf"}
    for body in bodies:
        url = f"http://{node.host}:{node.http_port}/{path}?schema={schema}"
        urllib.request.urlopen(urllib.request.Request(url, body, headers)).close()
    node.sql(f"OPTIMIZE TABLE {schema}.logs")
    return float(sum(sum(process.cpu_times()[:2]) for process in node.list_processes()))


def _measure(node: Node, path: str, schema: str, bodies: list[bytes]) -> str:
    """Return the cost and the size of a line. The first request, which creates the table, is not timed."""
    before_s = _write(node, path, schema, bodies[:1])
    cost_us = (_write(node, path, schema, bodies[1:]) - before_s) * 10**6 / (REQUESTS * LINES_PER_REQUEST)
    ((size_bytes,),) = node.sql(f"SELECT sum(size) FROM sys.shards WHERE schema_name = '{schema}'")["rows"]
    return f"{cost_us:.0f} µs, {size_bytes / (len(bodies) * LINES_PER_REQUEST):.0f} bytes"


def _compare(commit: str, directory: Path) -> None:
    earlier = Cluster(directory / "earlier", size=1)
    earlier.nodes[0].prefix = checked_out(commit, directory / "source")
    with earlier, Cluster(directory / "current", size=1) as current:
        for kind, form in _KINDS.items():
            for route, path in (("lines", "jsonlines"), ("otlp", "v1/logs")):
                bodies = [_make_request(form, path, number) for number in range(REQUESTS + 1)]
                results = [_measure(side.nodes[0], path, f"{kind}_{route}", bodies) for side in (earlier, current)]
                print(f"{kind} by /{path}:", " -> ".join(results), flush=True)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        _compare(sys.argv[1], Path(scratch))
