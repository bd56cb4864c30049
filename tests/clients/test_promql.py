"""Debian's promtool and vmalert query three nodes. ``make clients`` unpacks them."""

import json
import queue
import shlex
import shutil
import subprocess
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from harness.processes import free_ports, polls
from harness.prometheus import encode_series
from tests.clients.conftest import INSTALLED, output_of
from tests.processes.guides import blocks, sql_blocks
from tests.processes.promql_api import START, Api, write_samples


def find_program(name):
    if (path := shutil.which(name, path=INSTALLED.parent) or shutil.which(name)) is None:
        pytest.skip(f"{name} is not installed: make clients")
    return path


def test_promtool_runs_each_kind_of_query(node):
    samples = [((START + 15 * n) * 1000, 30 * n) for n in range(9)]
    write_samples(node, "promtool", *(encode_series({"__name__": "hits_total", "job": job}, samples) for job in "ab"))

    def query(kind, *arguments):
        command = [find_program("promtool"), "query", kind, f"{node.url}/schemas/promtool", *arguments]
        return output_of(command, node).splitlines()

    period = (f"--start={START + 60}", f"--end={START + 120}")
    assert query("instant", f"--time={START + 120}", "sum(irate(hits_total[1m]))") == [f"{{}} => 4 @[{START + 120}]"]
    assert query("instant", f"--time={START}", "1 + 1") == [f"scalar: 2 @[{START}]"]
    assert query("range", *period, "--step=1m", 'hits_total{job="a"}') == [
        'hits_total{job="a"} =>',
        f"120 @[{START + 60}]",
        f"240 @[{START + 120}]",
    ]
    assert query("series", *period, '--match={job="b"}') == ['{__name__="hits_total", job="b"}']
    assert query("labels", "job") == ["a", "b"]  # Without a period, it sends times that are centuries away.
    with pytest.raises(AssertionError, match='bad_data: invalid parameter "query"'):
        query("instant", "sum(")


class Alertmanager(BaseHTTPRequestHandler):
    """Puts the alerts that it receives into its server's queue."""

    def do_POST(self):
        for alert in json.loads(self.rfile.read(int(self.headers["Content-Length"]))):
            self.server.alerts.put(alert)
        self.send_response(200)
        self.end_headers()

    def log_message(self, *_):
        pass


@pytest.fixture
def alertmanager():
    with ThreadingHTTPServer(("127.0.0.1", 0), Alertmanager) as server:
        server.alerts = queue.Queue()
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


def test_vmalert_fires_the_alert_of_the_manual_and_records_its_rule(node, alertmanager, tmp_path):
    for statement in (*sql_blocks("guides/grafana.md")[0], *sql_blocks("guides/ingest-prometheus.md")[0]):
        node.sql(statement)
    (tmp_path / "rules.yml").write_text(blocks("reference/alerts.md", "yaml")[0].replace("for: 1m", "for: 2s"))
    script = blocks("reference/alerts.md", "sh")[0].replace("\\\n", "").replace("http://127.0.0.1:4200", node.url)
    script = script.replace(":9093", f":{alertmanager.server_port}").replace(":8880", f":{free_ports(1)[0]}")
    command = [
        find_program("vmalert"),
        *shlex.split(script)[1:],
        "-evaluationInterval=1s",
        "-remoteWrite.flushInterval=1s",
    ]
    api = Api(node)

    def report(**values):
        now_ms = time.time_ns() // 10**6
        series = ({"__name__": "up", "job": "web", "instance": name} for name in values)
        write_samples(node, "prometheus", *(encode_series(one, [(now_ms, values[one["instance"]])]) for one in series))

    def wait_for(query, expected):
        found = any(list(api.query(query, "").values()) == expected for _ in polls(60, interval_s=0.3))
        assert found, (tmp_path / "log").read_text()

    with (tmp_path / "log").open("wb") as log, subprocess.Popen(command, cwd=tmp_path, stderr=log) as process:
        try:
            report(a=1, b=1)
            wait_for("job:up:sum", [2])
            assert alertmanager.alerts.empty()
            report(a=1, b=0)
            alert = alertmanager.alerts.get(timeout=60)
            assert alert["labels"].items() >= {"alertname": "TargetDown", "instance": "b"}.items()
            assert alert["annotations"] == {"summary": "b is down"}
            wait_for('ALERTS{alertstate="firing", instance="b"}', [1])
        finally:
            process.kill()
    assert "\terror\t" not in (tmp_path / "log").read_text()
