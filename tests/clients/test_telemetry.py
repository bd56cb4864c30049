"""Prometheus and OpenTelemetry's SDK write into three nodes, configured as the manual says, while a node is killed.

``make clients`` unpacks Debian's Prometheus.
"""

import contextlib
import json
import logging
import math
import subprocess
import threading
import urllib.parse
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
import yaml
from opentelemetry.exporter.otlp.proto.http.log_exporter import OTLPLogExporter
from opentelemetry.exporter.otlp.proto.http.metric_exporter import OTLPMetricExporter
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.logs import SeverityNumber
from opentelemetry.sdk.logs import LoggerProvider
from opentelemetry.sdk.logs.export import InMemoryLogRecordExporter, SimpleLogRecordProcessor
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from opentelemetry.sdk.metrics.view import ExponentialBucketHistogramAggregation, View
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import StatusCode

from harness.processes import Cluster, free_ports, polls
from harness.prometheus import encode_fields, encode_labels, encode_varint, zigzag
from tests.clients.conftest import INSTALLED
from tests.processes.guides import blocks, sql_blocks
from tests.processes.waiting import wait_for, wait_until_green

DEFAULT_URL = "http://127.0.0.1:4200"


@pytest.fixture
def cluster(tmp_path):
    if not (INSTALLED / ".installed").exists():
        pytest.skip("the clients are not installed: make clients")
    with Cluster(tmp_path) as running:
        yield running


def restart(cluster, *nodes):
    """Kill the nodes that are still running, start them all again, and wait until every copy is in sync."""
    for node in nodes:
        node.kill()
    for node in nodes:
        node.start()
    cluster.wait_ready()
    wait_until_green(cluster.nodes[0])


# --- Prometheus ------------------------------------------------------------------------------------------------------


@contextlib.contextmanager
def run_prometheus(directory, config):
    """Run Prometheus on a loopback port, and yield a function that evaluates PromQL at a time in seconds."""
    directory.mkdir()
    (directory / "prometheus.yml").write_text(yaml.safe_dump(config))
    address = f"127.0.0.1:{free_ports(1)[0]}"
    command = [
        INSTALLED.parent / "prometheus",
        "--config.file=prometheus.yml",
        "--storage.tsdb.path=data",
        f"--web.listen-address={address}",
        "--enable-feature=exemplar-storage,native-histograms",
    ]

    def evaluate(query, time_s):
        url = f"http://{address}/api/v1/query?{urllib.parse.urlencode({'query': query, 'time': time_s})}"
        for _ in polls(60, interval_s=0.2):
            with contextlib.suppress(OSError), urllib.request.urlopen(url) as reply:
                answer = json.load(reply)
                assert "warnings" not in answer, answer
                return sorted(answer["data"]["result"], key=lambda series: sorted(series["metric"].items()))
        raise AssertionError((directory / "log").read_text())

    with (directory / "log").open("wb") as log, subprocess.Popen(command, cwd=directory, stderr=log) as process:
        try:
            yield evaluate
        finally:
            process.kill()


class UnusualMetrics(BaseHTTPRequestHandler):
    """Serves what cratepy's own metrics lack, in the protobuf format of ``io.prometheus.client``."""

    def do_GET(self):
        exemplar = encode_labels({"trace_id": "abc"}) + encode_fields((2, 0.25))
        span = encode_fields((1, zigzag(-1)), (2, 2))
        histogram = encode_fields((1, 7), (2, 3.5), (5, zigzag(3)), (6, 0.001), (12, span), (13, zigzag(2)), (13, 6))
        families = [
            ("not_a_number", 1, (2, encode_fields((1, math.nan)))),
            ("infinite", 1, (2, encode_fields((1, -math.inf)))),
            ("traced_total", 0, (3, encode_fields((1, 1.0), (2, exemplar)))),
            ("native", 4, (7, histogram)),
        ]
        messages = [encode_fields((1, name), (3, kind), (4, encode_fields(value))) for name, kind, value in families]
        self.send_response(200)
        self.send_header(
            "Content-Type",
            "application/vnd.google.protobuf; proto=io.prometheus.client.MetricFamily; encoding=delimited",
        )
        self.end_headers()
        self.wfile.write(b"".join(encode_varint(len(message)) + message for message in messages))

    def log_message(self, *_):
        pass


@contextlib.contextmanager
def serve_unusual_metrics():
    with ThreadingHTTPServer(("127.0.0.1", 0), UnusualMetrics) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield server.server_port
        finally:
            server.shutdown()


def test_prometheus_reads_back_what_it_wrote_while_a_node_was_killed(cluster, tmp_path):
    """A second Prometheus, which has no samples of its own, must answer like the one that scraped them."""
    first, second, victim = cluster.nodes
    create_user, queries = sql_blocks("guides/ingest-prometheus.md")[:2]
    for statement in create_user:
        first.sql(statement)
    (text,) = blocks("guides/ingest-prometheus.md", "yaml")
    (remote_write,) = yaml.safe_load(text.replace(DEFAULT_URL, first.url))["remote_write"]
    remote_write["queue_config"]["max_shards"] = 1
    (remote_read,) = yaml.safe_load(text.replace(DEFAULT_URL, second.url))["remote_read"]

    def wait_for_samples(condition, count):
        wait_for(first, f"SELECT count(*) >= {count} FROM prometheus.samples WHERE {condition}", [[True]])

    with serve_unusual_metrics() as port, contextlib.ExitStack() as stack:
        jobs = {"cratepy": [node.http_port for node in cluster.nodes], "unusual": [port]}
        config = {
            "global": {"scrape_interval": "2s"},
            "scrape_configs": [
                {"job_name": job, "static_configs": [{"targets": [f"127.0.0.1:{one}" for one in ports]}]}
                for job, ports in jobs.items()
            ],
            "remote_write": [remote_write | {"metadata_config": {"send_interval": "5s"}}],
        }
        scraper = stack.enter_context(run_prometheus(tmp_path / "scraper", config))
        of_victim = f"labels['instance'] = '127.0.0.1:{victim.http_port}'"
        wait_for_samples(f"metric = 'cratepy_has_master' AND {of_victim}", 2)
        wait_until_green(first)
        victim.kill()
        wait_for_samples(f"metric = 'cratepy_has_master' AND is_stale AND {of_victim}", 1)
        wait_for_samples(f"metric = 'up' AND value = 0 AND {of_victim}", 2)
        restart(cluster, victim)
        ((end_ms,),) = first.sql("SELECT now()")["rows"]
        # Prometheus has one queue, so all earlier samples have arrived once these have.
        wait_for(
            first,
            f"SELECT count(DISTINCT series_id) FROM prometheus.samples WHERE metric = 'up' AND time > {end_ms}",
            [[4]],
        )
        wait_for(first, "SELECT type FROM prometheus.metadata WHERE metric = 'cratepy_has_master'", [["gauge"]])
        ((stale_ms,),) = first.sql(f"SELECT max(time) FROM prometheus.samples WHERE is_stale AND {of_victim}")["rows"]
        questions = [
            ('{__name__=~".+", __name__!="native"}[1h]', end_ms),
            ('{__name__=~"cratepy_has.*|up", job!~"unusual", missing=""}', stale_ms),
            ('sum by (job) (rate(scrape_samples_scraped{instance!=""}[1m]))', end_ms),
        ]
        expected = [scraper(query, time_ms / 1000) for query, time_ms in questions]
    assert len(expected[0]) > 100
    assert {"NaN", "-Inf"} <= {value for series in expected[0] for _, value in series["values"]}

    restart(cluster, *cluster.nodes)
    with run_prometheus(tmp_path / "reader", {"remote_read": [remote_read | {"read_recent": True}]}) as reader:
        assert [reader(query, time_ms / 1000) for query, time_ms in questions] == expected
    outputs = "DISTINCT metric, count, sum, scale, positive_indexes, positive_counts"
    histograms = first.sql(f"SELECT {outputs} FROM prometheus.histograms WHERE NOT is_stale")["rows"]
    assert histograms == [["native", 7, 3.5, 3, [-1, 0], [2, 5]]]
    exemplars = first.sql("SELECT DISTINCT metric, value, exemplar_labels FROM prometheus.exemplars")["rows"]
    assert exemplars == [["traced_total", 0.25, {"trace_id": "abc"}]]
    for query in queries:
        assert first.sql(query)["rows"]


# --- OpenTelemetry ---------------------------------------------------------------------------------------------------


class Shop:
    """A program that records spans, logs and metrics with the SDK, and keeps them until they are exported."""

    def __init__(self):
        resource = Resource({"service.name": "shop"})
        self.spans, self.logs, self.metrics = (
            InMemorySpanExporter(),
            InMemoryLogRecordExporter(),
            InMemoryMetricReader(),
        )
        tracers, loggers = TracerProvider(resource=resource), LoggerProvider(resource=resource)
        tracers.add_span_processor(SimpleSpanProcessor(self.spans))
        loggers.add_log_record_processor(SimpleLogRecordProcessor(self.logs))
        view = View(instrument_name="sizes", aggregation=ExponentialBucketHistogramAggregation())
        self.meters = MeterProvider([self.metrics], resource, views=[view])
        self.tracer, self.logger, meter = tracers.get_tracer("t"), loggers.get_logger("l"), self.meters.get_meter("m")
        self.recorders = [
            meter.create_counter("orders").add,
            meter.create_gauge("queue").set,
            meter.create_histogram("waits").record,
            meter.create_histogram("sizes").record,
        ]

    def work(self, numbers):
        """Record a span, a log record and measurements for each number, and return the three payloads."""
        self.spans.clear()
        self.logs.clear()
        for number in numbers:
            with self.tracer.start_as_current_span("order", attributes={"order.number": number}) as span:
                span.set_status(StatusCode.ERROR)
                span.add_event("retry")
                attributes = {"order.number": number, "mixed": number if number % 2 else str(number)}
                self.logger.emit(body=f"timeout {number}", severity_number=SeverityNumber.ERROR, attributes=attributes)
                for record in self.recorders:
                    record(number)
        return self.spans.get_finished_spans(), self.logs.get_finished_logs(), self.metrics.get_metrics_data()


def test_nothing_that_the_sdk_was_acknowledged_is_missing_after_a_node_was_killed(cluster, monkeypatch, caplog):
    first, _, victim = cluster.nodes
    create_user, queries = sql_blocks("guides/ingest-opentelemetry.md")
    for statement in create_user:
        first.sql(statement)
    for line in blocks("guides/ingest-opentelemetry.md", "sh")[0].splitlines():
        monkeypatch.setenv(*line.removeprefix("export ").split("=", 1))
    exporters = []
    for node in cluster.nodes:
        monkeypatch.setenv("OTEL_EXPORTER_OTLP_ENDPOINT", node.url)
        exporters.append([kind(timeout=3) for kind in (OTLPSpanExporter, OTLPLogExporter, OTLPMetricExporter)])
    caplog.set_level(logging.CRITICAL, "opentelemetry")

    shop, rounds, size, spans = Shop(), 9, 50, {}
    killer = threading.Thread(target=victim.kill)
    for step in range(rounds):
        payloads = shop.work(range(step * size, (step + 1) * size))
        spans |= {f"{span.context.span_id:016x}": span for span in payloads[0]}
        if step == 5:  # This round goes to the victim.
            wait_until_green(first)
            killer.start()
        for signal, payload in enumerate(payloads):
            # A sender's load balancer tries the next node.
            attempts = (exporters[(step + turn) % 3][signal].export(payload) for turn, _ in enumerate(polls(120)))
            assert any(result.name == "SUCCESS" for result in attempts)
    killer.join()
    for exporter in (one for own in exporters for one in own):
        exporter.shutdown()
    restart(cluster, *cluster.nodes)

    first.sql("REFRESH TABLE otel.spans, otel.logs, otel.metrics")
    found = first.sql("SELECT span_id, trace_id, duration_ns, attributes FROM otel.spans ORDER BY span_id")["rows"]
    assert found == [
        [span_id, f"{span.context.trace_id:032x}", span.end_time - span.start_time, dict(span.attributes)]
        for span_id, span in sorted(spans.items())
    ]
    # A log record has no identity, so a retry may have stored it twice.
    found = first.sql("SELECT DISTINCT span_id, body, attributes FROM otel.logs ORDER BY span_id")["rows"]
    assert found == [
        [span_id, f"timeout {number}", {"order.number": number, "mixed": number if number % 2 else str(number)}]
        for span_id, span in sorted(spans.items())
        for number in [span.attributes["order.number"]]
    ]
    count = rounds * size
    total = sum(range(count))
    outputs = "metric, kind, count(*), max(value), max(count), max(sum)"
    assert first.sql(f"SELECT {outputs} FROM otel.metrics GROUP BY 1, 2 ORDER BY 1")["rows"] == [
        ["orders", "sum", rounds, total, None, None],
        ["queue", "gauge", rounds, count - 1, None, None],
        ["sizes", "exponential_histogram", rounds, None, count, total],
        ["waits", "histogram", rounds, None, count, total],
    ]
    for query in queries:
        assert first.sql(query)["rows"]
