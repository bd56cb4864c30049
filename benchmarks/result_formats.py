"""Measures a result of a million rows in each format of ``/_sql``: the time until the client has every byte."""

from __future__ import annotations

import http.client
import json
import os
import statistics
import time
import urllib.request
from typing import Final

import pyarrow as pa

from benchmarks.common import Claim, cratepy_node
from cratepy.library.connection import ARROW, JSON
from harness.processes import Node

ROWS: Final = int(os.environ.get("BENCH_RESULT_ROWS", "1000000"))
REPEATS: Final = 3
CREATE: Final = f"""
    CREATE TABLE readings AS
    SELECT n AS id, (1767225600000 + n * 1000::bigint)::timestamptz AS ts, 'host_' || n % 1000 AS host,
           random() * 100 AS value, n % 7 = 0 AS is_alert
    FROM generate_series(1, {ROWS}) g(n)
"""


def run() -> list[Claim]:
    with cratepy_node() as node:
        node.sql(CREATE, timeout_s=600)
        node.sql("OPTIMIZE TABLE readings", timeout_s=600)
        with _request(node, ARROW) as reply:
            assert pa.ipc.open_stream(reply.read()).read_all().num_rows == ROWS
        for accept in ("text/csv", "application/x-ndjson"):
            print(f"  {ROWS:,} result rows as {accept}: {_measure_rate(node, accept):,.0f} rows/s")
        as_arrow, as_json = _measure_rate(node, ARROW), _measure_rate(node, JSON)
    return [Claim(f"{ROWS:,} result rows as Arrow", as_arrow, as_json, "rows/s", "JSON", 5, is_upper_bound=False)]


def _request(node: Node, accept: str) -> http.client.HTTPResponse:
    question = json.dumps({"stmt": "SELECT * FROM readings"}).encode()
    return urllib.request.urlopen(urllib.request.Request(f"{node.url}/_sql?refresh", question, {"Accept": accept}))


def _measure_rate(node: Node, accept: str) -> float:
    """Return the median rows per second. The client discards the bytes, which favours the text formats."""
    seconds, buffer = [], bytearray(1 << 20)
    for _ in range(REPEATS):
        started = time.perf_counter()
        with _request(node, accept) as reply:
            while reply.readinto(buffer):
                pass
        seconds.append(time.perf_counter() - started)
    return ROWS / statistics.median(seconds)
