"""Debian's Prometheus scrapes a seeded exporter, and sends to three nodes with its default queue.

Both evaluate the same rules::

    exporter ◄── Prometheus ──► two proxies that delay and stall ──► cratepy
                     └────────► a proxy that records ──► Alertmanager ◄──┘

Each job has its own queue and proxy, so one sender can stall beside another, with the same user and address. A scrape
of the job ``shop`` takes several requests. ``tests/simulation/test_late_samples.py`` is the form for the gate.
"""

from __future__ import annotations

import contextlib
import http.client
import json
import random
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator
from datetime import datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import pairwise
from pathlib import Path
from urllib.parse import urlencode

import pytest

from cratepy.server.cli import main
from harness.processes import Cluster, polls
from tests import effort
from tests.processes.promql.peers import serve

pytestmark = [pytest.mark.processes, pytest.mark.long, pytest.mark.timeout(1800)]

INTERVAL_S = 5
JOBS = ("shop", "stock")
RECORDED = {
    "job:latency:p99": "histogram_quantile(0.99, sum by (job, le) (rate(latency_bucket[30s])))",
    "job:errors:rate": "sum by (job) (rate(errors_total[30s]))",
}
ALERTS = [
    {"alert": "Failing", "expr": "rate(errors_total[30s]) > 1", "for": "10s"},
    {"alert": "JobFailing", "expr": "job:errors:rate > 1"},
    {"alert": "Full", "expr": "sum by (job, instance) (used) > 0.8 * size"},
    {"alert": "Broken", "expr": "broken == 1", "for": "10s"},
    {"alert": "Gone", "expr": 'absent(spare{job="stock"})'},
    {"alert": "NeverLongEnough", "expr": "blip == 1", "for": "40s"},
    {"alert": "NeverSlow", "expr": "job:latency:p99 > 1"},
    {"alert": "NeverLost", "expr": "accepted_total != stored_total"},
    {"alert": "NeverAbsent", "expr": 'absent_over_time(up{job="shop"}[30s])'},
]

Answer = Callable[[BaseHTTPRequestHandler, bytes], tuple[int, bytes]]


@contextlib.contextmanager
def listen(answer: Answer) -> Iterator[str]:
    """Serve HTTP on loopback, and yield the address."""

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_GET(self) -> None:
            status, body = answer(self, self.rfile.read(int(self.headers.get("Content-Length", 0))))
            with contextlib.suppress(OSError):
                self.send_response(status)
                self.send_header("Content-Type", "text/plain; version=0.0.4")
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

        def do_POST(self) -> None:
            self.do_GET()

        def log_message(self, *_: object) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


def forward(address: str, request: BaseHTTPRequestHandler, body: bytes) -> tuple[int, bytes]:
    """Pass a request on over a new connection, so that only its series tell who has sent it."""
    try:
        with contextlib.closing(http.client.HTTPConnection(address, timeout=25)) as connection:
            connection.request("POST", request.path, body, dict(request.headers))
            reply = connection.getresponse()
            return reply.status, reply.read()
    except OSError, http.client.HTTPException:
        return 503, b""


class Exporter:
    """Counters that rise evenly, and gauges that the test switches."""

    def __init__(self, draw: random.Random) -> None:
        self._started_s = time.time()
        self._rates = [draw.uniform(2, 9) for _ in range(4)]
        self.broken: set[str] = set()
        self.blip_until_s = 0.0
        self.has_spare = True

    def answer(self, request: BaseHTTPRequestHandler, _body: bytes) -> tuple[int, bytes]:
        age_s = time.time() - self._started_s + 1000
        lines = [f"accepted_total {age_s}", 'used{by="ann"} 99', "size 100"]
        lines += [f'errors_total{{code="{code}"}} {rate * age_s}' for code, rate in enumerate(self._rates)]
        for bound, share in (("+Inf", 1), ("10", 1), ("0.1", 1), ("0.01", 0.5)):
            paths = range(530 if request.path == "/shop" else 2)
            lines += [f'latency_bucket{{le="{bound}",path="{path}"}} {share * age_s}' for path in paths]
        lines += [f'broken{{part="{part}"}} 1' for part in sorted(self.broken)]
        lines += [f"blip {int(time.time() < self.blip_until_s)}", f"stored_total {age_s}"]
        if self.has_spare:
            lines.append("spare 1")
        return 200, "\n".join([*lines, ""]).encode()


class Proxy:
    """Spreads requests over the nodes, each after a random delay."""

    def __init__(self, cluster: Cluster, draw: random.Random) -> None:
        self._addresses = [node.url.removeprefix("http://") for node in cluster.nodes]
        self._draw = draw
        self.is_stalled = False

    def answer(self, request: BaseHTTPRequestHandler, body: bytes) -> tuple[int, bytes]:
        time.sleep(self._draw.uniform(0, 0.2))
        return (503, b"") if self.is_stalled else forward(self._draw.choice(self._addresses), request, body)


class Recorder:
    """Notes when each alert of each sender begins and ends in Alertmanager."""

    def __init__(self, alertmanager: str) -> None:
        self._alertmanager = alertmanager
        self._lock = threading.Lock()
        self._ends_s: dict[tuple[str, str], float] = {}
        self.changes: dict[tuple[str, str], list[tuple[bool, float]]] = {}
        self.built_in: set[str] = set()

    def answer(self, request: BaseHTTPRequestHandler, body: bytes) -> tuple[int, bytes]:
        status, reply = forward(self._alertmanager, request, body)
        with self._lock:
            for alert in json.loads(body) if status == 200 else ():
                self._note(alert["labels"], datetime.fromisoformat(alert["endsAt"]).timestamp())
        return status, reply

    def _note(self, labels: dict[str, str], ends_s: float) -> None:
        if labels["alertname"].startswith("Cratepy"):
            self.built_in.add(labels["alertname"])
            return
        key = labels.pop("sender", "prometheus"), json.dumps(labels, sort_keys=True)
        now_s = time.time()
        changes = self.changes.setdefault(key, [])
        if changes and changes[-1][0] and self._ends_s[key] < now_s:
            changes.append((False, self._ends_s[key]))  # It has expired.
        if not changes or changes[-1][0] != (ends_s > now_s):
            changes.append((ends_s > now_s, now_s))
        self._ends_s[key] = ends_s

    def list_states(self, sender: str) -> dict[str, list[bool]]:
        with self._lock:
            return {key[1]: [state for state, _ in found] for key, found in self.changes.items() if key[0] == sender}

    def wait_until_equal(self, text: str) -> None:
        """Wait until both have sent an alert with this text, and the same changes of all alerts."""
        for _ in polls(240, interval_s=1):
            if text in str(self.list_states("cratepy")) and self.list_states("cratepy") == self.list_states(
                "prometheus"
            ):
                return
        assert self.list_states("cratepy") == self.list_states("prometheus")
        pytest.fail(f"no alert has {text}")


def read_series(url: str, query: str, time_s: float) -> dict[str, dict]:
    with urllib.request.urlopen(
        f"{url}/api/v1/query?{urlencode({'query': query, 'time': time_s})}", timeout=60
    ) as reply:
        return {series["metric"]["job"]: series for series in json.load(reply)["data"]["result"]}


def compare_recorded(ours: str, theirs: str, *, start_s: float, end_s: float) -> None:
    """Check that our series have no hole, and at each of their times the value that Prometheus computes for it."""
    for metric, query in RECORDED.items():
        seconds = int(end_s - start_s)
        recorded = read_series(ours, f"{metric}[{seconds}s]", end_s)
        for job in JOBS:
            samples = recorded[job]["values"]
            assert {round(later[0] - earlier[0]) for earlier, later in pairwise(samples)} == {INTERVAL_S}
            assert len(samples) >= seconds // INTERVAL_S
            for time_s, value in samples:
                expected = read_series(theirs, query, time_s)[job]["value"][1]
                assert float(value) == pytest.approx(float(expected), rel=1e-6), (metric, job, time_s - start_s)
        print(f"{metric}: {len(samples)} samples of each job agree")


def write_config(exporter: str, proxies: dict[str, str], alertmanager: str) -> dict:
    intervals = dict.fromkeys(("scrape_interval", "evaluation_interval"), f"{INTERVAL_S}s")
    not_recorded = {"source_labels": ["__name__"], "regex": "job:.*|ALERTS.*", "action": "drop"}
    return {
        "global": {**intervals, "external_labels": {"site": "north"}},
        "rule_files": ["rules.yml"],
        "alerting": {"alertmanagers": [{"static_configs": [{"targets": [alertmanager]}]}]},
        "scrape_configs": [
            {"job_name": job, "metrics_path": f"/{job}", "static_configs": [{"targets": [exporter]}]} for job in JOBS
        ],
        "remote_write": [
            {
                "url": f"http://{address}/api/v1/write",
                "write_relabel_configs": [not_recorded, {"source_labels": ["job"], "regex": job, "action": "keep"}],
            }
            for job, address in proxies.items()
        ],
    }


def test_alertmanager_gets_the_same_from_both_through_stalls_and_outages(tmp_path: Path) -> None:
    draw = random.Random(effort.seed(1))
    rules = tmp_path / "rules.yml"
    rules.write_text("{}")
    with contextlib.ExitStack() as stack:
        config = {"route": {"receiver": "none"}, "receivers": [{"name": "none"}]}
        flags = ("--cluster.listen-address=", "--storage.path=alerts")
        recorder = Recorder(stack.enter_context(serve("prometheus-alertmanager", tmp_path, config, *flags)))
        alertmanager = stack.enter_context(listen(recorder.answer))
        cluster = stack.enter_context(Cluster(tmp_path / "nodes", size=3))
        exporter = Exporter(draw)
        proxies = {job: Proxy(cluster, random.Random(draw.random())) for job in JOBS}
        addresses = {job: stack.enter_context(listen(proxy.answer)) for job, proxy in proxies.items()}
        config = write_config(stack.enter_context(listen(exporter.answer)), addresses, alertmanager)
        # If an outage meets a change of its number of queues, Prometheus would drop their samples after one minute.
        flags = ("--storage.tsdb.path=data", "--web.enable-lifecycle", "--storage.remote.flush-deadline=10m")
        prometheus = "http://" + stack.enter_context(serve("prometheus", tmp_path, config, *flags))
        node = cluster.nodes[0]
        node.sql("SET GLOBAL PERSISTENT alerts.external_labels = 'site=north'")
        options = f"url = 'http://{alertmanager}', labels = {{sender = 'cratepy'}}"
        node.sql(f"CREATE RECEIVER prometheus.team TYPE alertmanager WITH ({options})")
        for _ in polls(180, interval_s=1):
            if len(read_series(node.url, "up offset 30s", time.time())) == len(JOBS):
                break
        records = [{"record": metric, "expr": query} for metric, query in RECORDED.items()]
        rules.write_text(
            json.dumps({"groups": [{"name": "sums", "rules": records}, {"name": "alerts", "rules": ALERTS}]})
        )
        urllib.request.urlopen(f"{prometheus}/-/reload", b"", timeout=60).close()
        assert main(["rules", str(rules), "--url", node.url, f"--interval={INTERVAL_S}s"]) == 0
        recorder.wait_until_equal('"Failing"')
        start_s = time.time()

        exporter.broken = {"healthy"}
        exporter.has_spare = False
        recorder.wait_until_equal("healthy")
        for (sender, labels), changes in recorder.changes.items():
            if sender == "cratepy" and ("healthy" in labels or "Gone" in labels):
                print(f"{changes[0][1] - recorder.changes['prometheus', labels][0][1]:.1f} s later: {labels}")

        for fault, stalled, killed, seconds in (
            ("one stall", ["shop"], [], 85),
            ("all stalls", JOBS, [], 45),
            ("restart", [], cluster.nodes, 30),
            ("quorum", [], draw.sample(cluster.nodes, 2), 60),
        ):
            exporter.blip_until_s = time.time() + 20
            time.sleep(draw.uniform(10, 15))
            for job in stalled:
                proxies[job].is_stalled = True
            for victim in killed:
                victim.kill()
            exporter.broken = {fault}
            time.sleep(seconds)
            for proxy in proxies.values():
                proxy.is_stalled = False
            for victim in killed:
                victim.start()
            recorder.wait_until_equal(fault)

        end_s = time.time()
        exporter.broken = {"last"}
        recorder.wait_until_equal("last")
        assert "Never" not in str(recorder.changes)
        print(f"{sum(map(len, recorder.list_states('cratepy').values()))} equal changes, and {recorder.built_in}")
        assert recorder.built_in >= {"CratepySenderSilent", "CratepyRulesStopped"}
        compare_recorded(node.url, prometheus, start_s=start_s, end_s=end_s)
