"""Measures what a span costs to store, and how the queries of traces grow with the table.

Both servers get the same 100,000 spans by OTLP. SQL then copies them under new ids into earlier times, until cratepy
has a day of five million (``BENCH_SPANS``). Only the newest tenth has attributes, which makes the load several times as
fast. Every span that a query returns or measures is from that tenth.

All times are processor times of the server, which a busy machine distorts less than elapsed ones.
"""

from __future__ import annotations

import hashlib
import json
import os
import statistics
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple

import numpy as np

from benchmarks.common import Claim, cratepy_node
from benchmarks.series.ingest import count_bytes, cpu_seconds
from benchmarks.traces.spans import SPANS_PER_TRACE, encode_traces
from harness.processes import Node
from harness.traces import fetch, run_jaeger

_SENT_SPANS: Final = 100_000
_COPIES: Final = int(os.environ.get("BENCH_SPANS", "5000000")) // _SENT_SPANS
#: The time that the sent spans cover. Fifty of these make a day.
_PERIOD_S: Final = 1728
_REQUEST_TRACES: Final = 200
_LARGE_TRACE_SPANS: Final = 50_000
_PLAIN_COLUMNS: Final = "duration_ns, name, kind, status, status_message, flags, service"
_ALL_COLUMNS: Final = f"{_PLAIN_COLUMNS}, attributes, events, resource, scope"


class Workload(NamedTuple):
    requests: Sequence[bytes]
    #: The id of one trace of each request.
    trace_ids: Sequence[str]
    end_s: int


def run() -> list[Claim]:
    workload = generate_workload()
    with cratepy_node() as node:
        our_us, our_bytes = load_cratepy(node, workload)
        claims = measure_queries(node, workload)
    peer_us, peer_bytes = load_jaeger(workload)
    return [
        Claim("processor time of a span", our_us, peer_us, "µs", "Jaeger, Badger", 1, True),
        Claim("bytes of a span", our_bytes, peer_bytes, "B", "Jaeger, Badger", 1, True),
        *claims,
    ]


def generate_workload() -> Workload:
    chance = np.random.default_rng(0)
    end_s = int(time.time())
    starts_ns = end_s * 10**9 + np.sort(chance.integers(-_PERIOD_S * 10**9, 0, _SENT_SPANS // SPANS_PER_TRACE))
    encoded = [encode_traces(chance, starts) for starts in starts_ns.reshape(-1, _REQUEST_TRACES)]
    return Workload([body for body, _ in encoded], [trace_id for _, trace_id in encoded], end_s)


def load_cratepy(node: Node, workload: Workload) -> tuple[float, float]:
    """Return the microseconds and the bytes of a span, including the writing and merging of its segment."""
    before_s = _read_clock(node)
    _send(node.http_port, workload.requests)
    node.sql("OPTIMIZE TABLE otel.spans", timeout_s=600)
    return (_read_clock(node) - before_s) * 1e6 / _SENT_SPANS, _read_bytes_per_span(node)


def load_jaeger(workload: Workload) -> tuple[float, float]:
    """Return the microseconds of a span, and its bytes after a shutdown, at which Badger compresses what it has."""
    with tempfile.TemporaryDirectory(prefix="bench-") as directory:
        with run_jaeger(Path(directory), storage="badger") as jaeger:
            before_s = cpu_seconds([jaeger.pid])
            for number, body in enumerate(workload.requests, 1):
                _send(jaeger.otlp_port, [body])
                jaeger.wait_until_saved(number * _REQUEST_TRACES * SPANS_PER_TRACE)
            used_s = cpu_seconds([jaeger.pid]) - before_s
        return used_s * 1e6 / _SENT_SPANS, count_bytes([Path(directory) / "badger"]) / _SENT_SPANS


def measure_queries(node: Node, workload: Workload) -> list[Claim]:
    few_copies = max(_COPIES // 10, 2)
    _copy_spans(node, workload, range(1, few_copies), _ALL_COLUMNS)
    among_few_ms = _measure_lookups(node, workload.trace_ids[::2], range(1, few_copies))
    _copy_spans(node, workload, range(few_copies, _COPIES), _PLAIN_COLUMNS)
    among_all_ms = _measure_lookups(node, workload.trace_ids[1::2], range(1, few_copies))
    hour = f"start={(workload.end_s - 3600) * 10**6}&end={workload.end_s * 10**6}"
    page_ms = _measure(node, "rates and durations of an hour", [f"/_traces/services?{hour}&step=60000000"] * 3)
    page_ms += _measure(node, "dependencies of an hour", [f"/_traces/dependencies?{hour}"] * 3)
    _measure(node, "the services of all times", ["/api/services"] * 3)
    _measure(node, "summaries of an hour's 100 slowest traces", [f"/_traces/search?{hour}&order=slowest"] * 3)
    by_tag = f"/api/traces?{hour}&service=payments&tag=exception.type:CardDeclined&limit=20"
    _measure(node, "20 traces by the type of an exception", [by_tag] * 3)
    return [
        Claim("a trace by id", among_all_ms, among_few_ms, "ms", "a tenth of the spans", 2, True),
        Claim("the Services page for an hour", page_ms, 1000, "ms", "a second", 1, True),
        Claim("a large trace", _open_large_trace(node, workload), _LARGE_TRACE_SPANS, "spans", "sent", 1, False),
    ]


def _copy_spans(node: Node, workload: Workload, copies: range, columns: str) -> None:
    """Add copies of the sent spans, and wait until the node has finished the merges that it starts by itself."""
    for copy in copies:
        shift = f"INTERVAL '{copy * _PERIOD_S} seconds'"
        span_ids = f"left(md5(span_id || '{copy}'), 16), left(md5(parent_span_id || '{copy}'), 16)"
        node.sql(
            f'INSERT INTO otel.spans ("time", end_time, trace_id, span_id, parent_span_id, {columns}) '
            f"""SELECT "time" - {shift}, end_time - {shift}, md5(trace_id || '{copy}'), {span_ids}, {columns} """
            f'FROM otel.spans WHERE "time" >= {(workload.end_s - _PERIOD_S) * 1000}',
            timeout_s=600,
        )
    node.sql("REFRESH TABLE otel.spans", timeout_s=600)
    for _ in range(150):
        before_s = _read_clock(node)
        time.sleep(2)
        if _read_clock(node) - before_s < 0.04:
            break
    [[count]] = node.sql("SELECT count(*) FROM otel.spans")["rows"]
    print(f"  {count:,} spans of {_read_bytes_per_span(node):.0f} bytes", flush=True)


def _measure_lookups(node: Node, trace_ids: Sequence[str], copies: range) -> float:
    """Return the milliseconds for a trace that has not been asked for before."""
    keys = (f"{trace_id}{copies[index % len(copies)]}" for index, trace_id in enumerate(trace_ids))
    return _measure(node, "a trace by id", [f"/api/traces/{hashlib.md5(key.encode()).hexdigest()}" for key in keys])


def _open_large_trace(node: Node, workload: Workload) -> int:
    """Send one large trace, and return the number of its spans that Jaeger's API returns."""
    chance = np.random.default_rng(1)
    trace_id = chance.bytes(16)
    starts_ns = workload.end_s * 10**9 - np.arange(_LARGE_TRACE_SPANS // SPANS_PER_TRACE) * 10**9
    for starts in starts_ns.reshape(-1, _REQUEST_TRACES):
        _send(node.http_port, [encode_traces(chance, starts, trace_id=trace_id)[0]])
    _measure(node, "the large trace for the console", [f"/_traces/trace?id={trace_id.hex()}"] * 3)
    before_s = _read_clock(node)
    reply = json.loads(fetch(node.http_port, f"/api/traces/{trace_id.hex()}")[1])
    print(f"  the large trace with all attributes: {(_read_clock(node) - before_s) * 1000:,.0f} ms", flush=True)
    assert reply["data"], reply
    return len(reply["data"][0]["spans"])


def _measure(node: Node, name: str, paths: Sequence[str]) -> float:
    """Print and return the median milliseconds of some requests."""
    times_ms = []
    for path in paths:
        before_s = _read_clock(node)
        status, body = fetch(node.http_port, path)
        assert status == 200, body
        times_ms.append((_read_clock(node) - before_s) * 1000)
    print(f"  {name}: {statistics.median(times_ms):,.1f} ms", flush=True)
    return statistics.median(times_ms)


def _send(port: int, requests: Sequence[bytes]) -> None:
    for body in requests:
        status, reply = fetch(port, "/v1/traces", body)
        assert status == 200, reply


def _read_bytes_per_span(node: Node) -> float:
    [[size, count]] = node.sql("SELECT sum(size), sum(num_docs) FROM sys.shards WHERE table_name = 'spans'")["rows"]
    return float(size / count)


def _read_clock(node: Node) -> float:
    return cpu_seconds(process.pid for process in node.list_processes())
