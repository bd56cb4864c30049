"""Runs the real Telegraf, OpenTelemetry Collector and Prometheus with the configurations of the manual.

A test hands numbered records to an agent. Every value of a record follows from its number, so the test knows what SQL
has to return without asking the agent or the cluster what was sent. ``make clients`` installs the programs.
"""

import contextlib
import json
import os
import re
import subprocess
import threading
import time
import tomllib
import urllib.parse
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
import yaml
from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import ExportLogsServiceRequest
from opentelemetry.proto.collector.metrics.v1.metrics_service_pb2 import ExportMetricsServiceRequest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

from harness.processes import SqlError, free_ports, polls
from tests.clients.conftest import INSTALLED
from tests.processes.guides import blocks, sql_blocks

DEFAULT_URL = "http://127.0.0.1:4200"
WAIT_S = 90


def post(url, body, content_type="text/plain"):
    urllib.request.urlopen(urllib.request.Request(url, body, {"Content-Type": content_type}), timeout=WAIT_S).close()


class Agent(contextlib.ExitStack):
    """A running agent, which a ``with`` block ends."""

    #: The page of the manual that has the agent's user and configuration.
    page: str
    #: Patterns for the lines of its log which say that it will send data again, one for each of its queues.
    retries: tuple[str, ...]
    #: The pattern for a line which says that it has given up on data.
    loss: str

    def __init__(self, directory):
        super().__init__()
        directory.mkdir()
        self.directory = directory
        self.address = f"127.0.0.1:{free_ports(1)[0]}"
        #: The rows that each query has to return, in the order of their numbers.
        self.expected = {}

    def start(self, program, *arguments, variables=None):
        path = INSTALLED.parent / program
        if not path.exists():
            pytest.skip(f"{program} is not installed: make clients")
        with (self.directory / "log").open("wb") as log:
            environment = os.environ | (variables or {})
            self.process = subprocess.Popen(
                [path, *arguments], cwd=self.directory, env=environment, stdout=log, stderr=log
            )
        self.callback(self.process.wait)
        self.callback(self.process.kill)

    def read_log(self):
        """Return the agent's log. Fail if the agent has ended or has dropped data."""
        log = (self.directory / "log").read_text(errors="replace")
        assert self.process.poll() is None, log
        losses = [line for line in log.splitlines() if re.search(self.loss, line)]
        assert not losses, f"{self.directory.name} dropped data: {losses[0]}"
        return log

    def wait_until(self, condition, goal="its start"):
        for _ in polls(WAIT_S, interval_s=0.2):
            self.read_log()
            with contextlib.suppress(OSError, SqlError):
                if condition():
                    return
        raise AssertionError(f"{self.directory.name} did not reach {goal}: {self.read_log()[-1500:]}")

    def has_retried(self, reason):
        """Return True if each of the agent's queues has kept data after an error that matches the pattern."""
        lines = [line for line in self.read_log().splitlines() if re.search(reason, line)]
        return all(any(re.search(retry, line) for line in lines) for retry in self.retries)

    def expect(self, table, outputs, rows):
        self.expected.setdefault((table, outputs), []).extend(rows)

    def check_stored(self, node, *, may_repeat=()):
        """Wait until the node has all records, and compare them. Only the tables ``may_repeat`` may have one twice."""
        for (table, outputs), rows in self.expected.items():

            def select(distinct, table=table, outputs=outputs):
                node.sql(f"REFRESH TABLE {table}")
                return node.sql(f"SELECT {distinct} {outputs} FROM {table} ORDER BY 1")["rows"]

            self.wait_until(lambda rows=rows: len(select("DISTINCT")) >= len(rows), f"{len(rows)} rows in {table}")
            assert select("DISTINCT" if table in may_repeat else "") == rows, table


# --- Telegraf --------------------------------------------------------------------------------------------------------


class Telegraf(Agent):
    """Telegraf with one output, which knows all nodes. The table is named after the output."""

    page = "guides/ingest.md"
    retries = (r"When writing to \[http",)
    loss = r"will be dropped|discarding points|have been dropped"

    def __init__(self, directory, nodes, output, token, **options):
        super().__init__(directory)
        self.table = f"telegraf.{output}"
        manual = tomllib.loads(blocks(self.page, "toml")[0].replace("${CRATEPY_TOKEN}", token))
        (settings,) = manual["outputs"]["influxdb_v2"]
        if output == "influxdb":
            settings = {"database": settings["bucket"], "username": "telegraf", "password": token, "timeout": "30s"}
        sections = {
            "[agent]": manual.get("agent", {}) | {"flush_interval": "500ms", "omit_hostname": True},
            "[[inputs.influxdb_listener]]": {"service_address": self.address, "name_override": output},
            f"[[outputs.{output}]]": settings | {"urls": [node.url for node in nodes]} | options,
        }
        with (directory / "telegraf.conf").open("w") as file:
            for header, values in sections.items():
                print(header, *(f"{key} = {json.dumps(value)}" for key, value in values.items()), sep="\n", file=file)
        self.start("telegraf", "telegraf.conf")

    def wait_until_ready(self):
        self.wait_until(lambda: post(f"http://{self.address}/write", b"") is None)

    def send(self, numbers, time_ms, text="état {}"):
        lines = (
            f'm,host=web\\ {n % 7} n={n}i,half={n / 2},text="{text.format(n)}" {time_ms * 10**6 + n}' for n in numbers
        )
        post(f"http://{self.address}/write", "\n".join(lines).encode())
        rows = [[n, f"web {n % 7}", n / 2, text.format(n), n % 1000] for n in numbers]
        self.expect(self.table, "n, tags['host'], half, text, time_nanos", rows)


# --- the Collector ---------------------------------------------------------------------------------------------------


class Collector(Agent):
    """The OpenTelemetry Collector, which sends logs, traces and metrics to one node."""

    page = "guides/ingest-opentelemetry.md"
    retries = tuple(f"Will retry.*/v1/{signal}" for signal in ("logs", "traces", "metrics"))
    loss = r'Dropping data|Rejecting data|"dropped_(log_records|spans|data_points)": [1-9]'

    def __init__(self, directory, node, **options):
        super().__init__(directory)
        config = yaml.safe_load(blocks(self.page, "yaml")[0].replace(DEFAULT_URL, node.url))
        config["receivers"]["otlp"]["protocols"] = {"http": {"endpoint": self.address}}
        config["service"]["telemetry"] = {"metrics": {"level": "none"}, "logs": {"sampling": {"enabled": False}}}
        exporter = config["exporters"]["otlp_http"]
        exporter.setdefault("retry_on_failure", {}).update(initial_interval="1s", max_interval="2s")
        exporter.update(options)
        (directory / "collector.yml").write_text(yaml.safe_dump(config))
        self.start("collector", "--config=collector.yml")

    def wait_until_ready(self):
        self.wait_until(lambda: "Everything is ready" in self.read_log())

    def send(self, numbers, time_ms, text="état {}"):
        self.send_logs(dict.fromkeys(numbers, time_ms), text)
        spans = [
            {"trace_id": b"t" * 16, "span_id": (n + 1).to_bytes(8), "name": f"order {n}", "attributes": attributes(n)}
            | {"start_time_unix_nano": time_ms * 10**6, "end_time_unix_nano": time_ms * 10**6 + n}
            for n in numbers
        ]
        self.export("traces", ExportTraceServiceRequest(resource_spans=[{"scope_spans": [{"spans": spans}]}]))
        rows = [[n, f"{n + 1:016x}", f"order {n}", n, time_ms] for n in numbers]
        self.expect("otel.spans", "attributes['n'], span_id, name, duration_ns, time::bigint", rows)
        points = [{"attributes": attributes(n), "time_unix_nano": time_ms * 10**6, "as_double": n / 2} for n in numbers]
        metrics = [{"metrics": [{"name": "orders", "sum": {"data_points": points, "aggregation_temporality": 1}}]}]
        self.export("metrics", ExportMetricsServiceRequest(resource_metrics=[{"scope_metrics": metrics}]))
        rows = [[n, "orders", "delta", n / 2, time_ms] for n in numbers]
        self.expect("otel.metrics", "attributes['n'], metric, temporality, value, time::bigint", rows)

    def send_logs(self, times_ms, text="état {}"):
        """Send a log record for each number at its time. The surrogate U+DCFF in angle brackets stands for 0xFF."""
        # Protobuf's library refuses a byte that is not UTF-8, so it replaces a placeholder afterwards.
        placeholder, bad_byte = "<?>", "<\udcff>"
        records = [
            {"time_unix_nano": time_ms * 10**6, "attributes": attributes(n)}
            | {"body": {"string_value": text.format(n).replace(bad_byte, placeholder)}}
            for n, time_ms in times_ms.items()
        ]
        body = ExportLogsServiceRequest(resource_logs=[{"scope_logs": [{"log_records": records}]}]).SerializeToString()
        if bad_byte in text:
            body = body.replace(placeholder.encode(), bad_byte.encode(errors="surrogateescape"))
        post(f"http://{self.address}/v1/logs", body, "application/x-protobuf")
        rows = [[n, text.format(n).replace("\udcff", "\ufffdFF"), time_ms] for n, time_ms in times_ms.items()]
        self.expect("otel.logs", "attributes['n'], body, time::bigint", rows)

    def export(self, signal, request):
        post(f"http://{self.address}/v1/{signal}", request.SerializeToString(), "application/x-protobuf")


def attributes(number):
    return [{"key": "n", "value": {"int_value": number}}]


# --- Prometheus ------------------------------------------------------------------------------------------------------


class Target(BaseHTTPRequestHandler):
    """Serves the samples that Prometheus has yet to scrape."""

    def do_GET(self):
        self.send_response(200)
        self.send_header("Content-Type", "text/plain; version=0.0.4")
        self.end_headers()
        self.wfile.write(self.server.samples.encode())

    def log_message(self, *_):
        pass


class Prometheus(Agent):
    """Prometheus, which scrapes the test and sends the samples to one node."""

    page = "guides/ingest-prometheus.md"
    retries = ("Failed to send batch, retrying",)
    loss = "non-recoverable error"

    def __init__(self, directory, node):
        super().__init__(directory)
        self.target = self.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Target))
        self.target.samples = ""
        threading.Thread(target=self.target.serve_forever, daemon=True).start()
        self.callback(self.target.shutdown)
        manual = yaml.safe_load(blocks(self.page, "yaml")[0].replace(DEFAULT_URL, node.url))
        # Without the samples about each scrape, every refusal concerns samples that the test knows.
        own_samples = [{"source_labels": ["__name__"], "regex": "orders", "action": "keep"}]
        targets = [{"targets": [f"127.0.0.1:{self.target.server_port}"]}]
        config = {
            "scrape_configs": [{"job_name": "test", "scrape_interval": "1s", "static_configs": targets}],
            "remote_write": [manual["remote_write"][0] | {"write_relabel_configs": own_samples}],
        }
        (directory / "prometheus.yml").write_text(yaml.safe_dump(config))
        paths = ("--config.file=prometheus.yml", "--storage.tsdb.path=data")
        self.start("prometheus", *paths, f"--web.listen-address={self.address}")

    def has_scraped(self, query):
        url = f"http://{self.address}/api/v1/query?{urllib.parse.urlencode({'query': query})}"
        with urllib.request.urlopen(url, timeout=WAIT_S) as reply:
            return bool(json.load(reply)["data"]["result"])

    def wait_until_ready(self):
        self.wait_until(lambda: "Done replaying WAL" in self.read_log() and self.has_scraped("up == 1"))

    def send(self, numbers, time_ms):
        """Offer the samples until a scrape has stored them. Prometheus sends none from before its start."""
        self.target.samples = "".join(f'orders{{n="{n}"}} {n / 2} {time_ms}\n' for n in numbers)
        self.wait_until(lambda: self.has_scraped(f'orders{{n="{numbers[-1]}"}}'), "the end of a scrape")
        self.target.samples = ""
        self.expect(
            "prometheus.samples", "labels['n']::int, value, time::bigint", [[n, n / 2, time_ms] for n in numbers]
        )


def create_users(node):
    """Create the user of each agent with the first statements of its page, and return Telegraf's token."""
    statements = [one for agent in (Collector, Prometheus, Telegraf) for one in sql_blocks(agent.page)[0]]
    replies = [node.sql(statement) for statement in statements]
    return replies[-1]["rows"][0][0]


def now_ms():
    return time.time_ns() // 10**6
