"""Offers a node five times the log records that it can store, and times another user's small queries meanwhile."""

from __future__ import annotations

import base64
import contextlib
import http.client
import itertools
import json
import random
import statistics
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from harness.processes import Cluster, Node
from tests.stress.client import JSON, PATIENCE_S, Client

SENDERS: Final = 400
LOAD_FACTOR: Final = 5
#: A node that stores less of its best rate has collapsed. ``benchmarks/overload.py`` has the aim.
STORED_SHARE_MIN: Final = 1 / 3
SETTINGS: Final = ("memory.limit=2gb",)
_ROWS: Final = 2_000
_TIMEOUT_S: Final = 2.0
_START_S: Final = 1_769_900_000
_BODY: Final = "\n".join(
    json.dumps(
        {"ts": _START_S * 1000 + row, "level": "info", "message": f"cart {row * 613:x} of shop-# has {row % 41}"}
    )
    for row in range(_ROWS)
).encode()
_QUERIES: Final = {
    "PromQL": (f"/schemas/viewer/api/v1/query?query=sum(rate(disk_reads[5m]))&time={_START_S + 600}", None),
    "SQL": ("/_sql", b"""{"stmt": "SELECT max(reads) FROM viewer.disk WHERE tags['host'] = 'h3'"}"""),
}
_numbers = itertools.count()


@dataclass(frozen=True)
class Overload:
    """What a node did under overload."""

    #: The rows a second that it stored, and that it stores at best.
    rate: float
    best_rate: float
    #: The median milliseconds of each of another user's queries, under overload and without it.
    query_ms: dict[str, tuple[float, float]]
    #: Lost rows, unexpected replies, or a collapse.
    findings: list[str]


def run_overload(directory: Path, *, seconds: float, seed: int, report: Callable[[str], None] = print) -> list[str]:
    """Overload a new node, and return the findings."""
    with Cluster(directory, size=1, settings=SETTINGS) as cluster:
        return measure_overload(cluster.nodes[0], seconds=seconds, seed=seed, report=report).findings


def measure_overload(node: Node, *, seconds: float, seed: int, report: Callable[[str], None] = print) -> Overload:
    """Find the node's best rate, and then overload it for some seconds."""
    _prepare(node)
    usual_ms = _time_queries(node, seconds / 8)
    best = max(_measure_rate(node, senders, seconds) for senders in (2, 8))
    _renew_table(node)
    before, cpu_s = _count_rows(node), _read_cpu_s(node)
    with _crowd(node, period_s=SENDERS * _ROWS / (LOAD_FACTOR * best), seed=seed) as replies:
        began = time.monotonic()
        loaded_ms = _time_queries(node, seconds)
        in_time, elapsed_s = Counter(replies.copy()), time.monotonic() - began
    cpu_s, stored = _read_cpu_s(node) - cpu_s, _count_rows(node) - before
    acknowledged, rate = replies.count("stored") * _ROWS, in_time["stored"] * _ROWS / elapsed_s
    report(f"{SENDERS} senders offered {len(replies) * _ROWS / elapsed_s / best:.1f} times the best rate")
    report(f"replies: {dict(Counter(replies))}; {cpu_s / max(acknowledged, 1) * 1e6:.1f} µs for each stored row")
    report(f"stored {rate:,.0f} rows a second, which is {rate / best:.0%} of the best rate of {best:,.0f}")
    findings = [f"senders got {other}" for other in set(replies) - {"stored", "deferred", "timed out"}]
    if stored < acknowledged:
        findings.append(f"{acknowledged} rows were acknowledged, but only {stored} were stored")
    if rate < STORED_SHARE_MIN * best:
        findings.append(f"the overloaded node stored less than {STORED_SHARE_MIN:.0%} of its best rate")
    query_ms = {}
    for name in _QUERIES:
        usual, loaded = statistics.median(usual_ms[name]), statistics.median(loaded_ms[name])
        report(
            f"another user's {name} took {loaded:.1f} ms in the median, {loaded / usual:.1f} times the usual "
            f"{usual:.1f} ms, and at most {max(loaded_ms[name]):.0f} ms"
        )
        query_ms[name] = loaded, usual
    return Overload(rate, best, query_ms, findings)


def _prepare(node: Node) -> None:
    """Create the users and their tables, and let the node load what it needs for them."""
    with contextlib.closing(Client(node, threading.Event())) as client:
        for user in ("shipper", "viewer"):
            client.sql(f"CREATE USER {user} WITH (password = 'secret')")
            client.sql(f"GRANT ALL ON SCHEMA {user} TO {user}")
        lines = (f"disk,host=h{host} reads={step} {_START_S + 10 * step}" for host in range(30) for step in range(90))
        client.request("/write?db=viewer&precision=s", "\n".join(lines).encode(), {})
        client.sql("REFRESH TABLE viewer.disk")
    _time_queries(node, 1)


def _renew_table(node: Node) -> None:
    """Begin a measurement with a new table, so that it does not pay for merging the rows of the one before."""
    node.sql("DROP TABLE IF EXISTS shipper.logs")
    for _ in range(5):
        assert _send(node, PATIENCE_S) == "stored"


def _make_headers(user: str) -> dict[str, str]:
    return JSON | {"Authorization": "Basic " + base64.b64encode(f"{user}:secret".encode()).decode()}


def _send(node: Node, timeout_s: float) -> str:
    """Send new records on a new connection, and return what became of them."""
    body = _BODY.replace(b"#", b"%d" % next(_numbers))
    with contextlib.closing(http.client.HTTPConnection(node.host, node.http_port, timeout=timeout_s)) as connection:
        try:
            connection.request("POST", "/schemas/shipper/jsonlines", body, _make_headers("shipper"))
            status = connection.getresponse().status
        except OSError as error:
            return "timed out" if isinstance(error, TimeoutError) else repr(error)
    return {200: "stored", 204: "stored", 503: "deferred"}.get(status, f"the status {status}")


def _measure_rate(node: Node, senders: int, seconds: float) -> float:
    """Return the rows a second that the node stores for a few senders that never pause."""

    def send_all(_sender: int) -> int:
        stored = 0
        while time.monotonic() < began + seconds:
            stored += _send(node, PATIENCE_S) == "stored"
        return stored

    _renew_table(node)
    began = time.monotonic()
    with ThreadPoolExecutor(senders) as pool:
        return sum(pool.map(send_all, range(senders))) * _ROWS / (time.monotonic() - began)


@contextlib.contextmanager
def _crowd(node: Node, *, period_s: float, seed: int) -> Iterator[list[str]]:
    """Let each sender make a request in each period during the ``with`` block, and collect the replies."""
    replies, stop, rng = list[str](), threading.Event(), random.Random(seed)

    def send_all(due: float) -> None:
        while not stop.wait(max(due - time.monotonic(), 0)):
            replies.append(_send(node, _TIMEOUT_S))
            due += period_s

    with ThreadPoolExecutor(SENDERS) as pool:
        senders = pool.map(send_all, [time.monotonic() + rng.uniform(0, period_s) for _ in range(SENDERS)])
        try:
            yield replies
        finally:
            stop.set()
        list(senders)


def _time_queries(node: Node, seconds: float) -> dict[str, list[float]]:
    """Ask each of the viewer's queries five times a second, and return their milliseconds."""
    times_ms, end = {name: list[float]() for name in _QUERIES}, time.monotonic() + seconds
    with contextlib.closing(Client(node, threading.Event())) as client:
        while time.monotonic() < end:
            for name, (path, body) in _QUERIES.items():
                began = time.monotonic()
                client.request(path, body, _make_headers("viewer"))
                times_ms[name].append((time.monotonic() - began) * 1000)
                time.sleep(0.1)
    return times_ms


def _count_rows(node: Node) -> int:
    node.sql("REFRESH TABLE shipper.logs")
    return int(node.sql("SELECT count(*) FROM shipper.logs")["rows"][0][0])


def _read_cpu_s(node: Node) -> float:
    return float(sum(node.list_processes()[0].cpu_times()[:2]))
