"""Runs Prometheus and Alertmanager with the manual's configuration, with a target to scrape and a pager to notify."""

import json
import threading
import time
import urllib.parse
import urllib.request
from collections import Counter
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import yaml

from harness.processes import polls
from tests.processes.guides import blocks
from tests.processes.promql.peers import serve
from tests.soak.incidents import Page
from tests.soak.ledger import Ledger
from tests.stress.nodes import ROOT

#: A scrape is stored at most this long after its time, because it times out after ten seconds.
_SCRAPE_S_MAX = 12


class _ShopHandler(BaseHTTPRequestHandler):
    """Serves the shop's metrics, and takes the notifications of Alertmanager."""

    def do_GET(self):
        lines = [f"shop_visits_total {time.time():.0f}", 'shop_queue_length{subject="none"} 5']
        lines += [f'shop_queue_length{{subject="{subject}"}} 500' for subject in self.server.incidents.list_active()]
        self._reply("\n".join(lines) + "\n")

    def do_POST(self):
        for alert in json.loads(self.rfile.read(int(self.headers["Content-Length"])))["alerts"]:
            self.server.incidents.pages.append(Page(alert["labels"], alert["status"], time.time()))
            self.server.journal.say(f"  {alert['status']}: {' '.join(alert['labels'].values())}")
        self._reply("")

    def _reply(self, text):
        self.send_response(200)
        self.send_header("Content-Type", "text/plain; version=0.0.4")
        self.end_headers()
        self.wfile.write(text.encode())

    def log_message(self, *_):
        pass


class Monitoring:
    """Both servers, which run until the stack is closed. The ledger has the number of samples of each scrape."""

    def __init__(self, site, stack):
        self.ledger = Ledger(
            "prometheus.samples",
            key="labels['instance'] || '@' || time::bigint",
            where="NOT is_stale AND metric NOT LIKE 'ALERTS%'",
        )
        self._site = site
        self._recorded_until_ms = round(time.time() * 1000)
        shop = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), _ShopHandler))
        shop.incidents = site.incidents
        shop.journal = site.journal
        threading.Thread(target=shop.serve_forever, daemon=True).start()
        stack.callback(shop.shutdown)
        self._shop = f"127.0.0.1:{shop.server_port}"
        log = stack.enter_context((site.directory / "monitoring.log").open("ab"))
        self.alertmanager = stack.enter_context(self._serve_alertmanager(log))
        self._prometheus = stack.enter_context(self._serve_prometheus(log))

    def _serve_alertmanager(self, log):
        """Pass on each change of each alert, so that grouping hides no flapping."""
        route = {"group_by": ["..."], "group_wait": "0s", "group_interval": "1s", "receiver": "pager"}
        config = {
            "route": route,
            "receivers": [{"name": "pager", "webhook_configs": [{"url": f"http://{self._shop}"}]}],
        }
        flags = ("--cluster.listen-address=", "--storage.path=alertmanager")
        return serve("prometheus-alertmanager", self._site.directory, config, *flags, log=log)

    def _serve_prometheus(self, log):
        tls = {"tls_config": {"ca_file": str(self._site.authority)}}
        (job,) = yaml.safe_load(blocks("operations/monitoring.md", "yaml")[0])["scrape_configs"]
        del job["static_configs"]
        job |= {"scheme": "https", "file_sd_configs": [{"files": [str(self._site.targets)]}], **tls}
        (remote_write,) = yaml.safe_load(blocks("guides/ingest-prometheus.md", "yaml")[0])["remote_write"]
        remote_write |= {"url": f"https://{self._site.http_balancer.address}/api/v1/write", **tls}
        config = {
            "global": {"scrape_interval": "15s"},
            "scrape_configs": [job, {"job_name": "shop", "static_configs": [{"targets": [self._shop]}]}],
            "remote_write": [remote_write],
            "rule_files": [str(ROOT / "deploy/alerts.yml")],
            "alerting": {"alertmanagers": [{"static_configs": [{"targets": [self.alertmanager]}]}]},
        }
        flags = ("--storage.tsdb.path=prometheus", "--storage.remote.flush-deadline=10m")
        return serve("prometheus", self._site.directory, config, *flags, log=log)

    def record_sent_samples(self):
        """Copy the scrapes that Prometheus is done with from its own storage into the ledger."""
        for _ in polls(3, interval_s=0.5):
            queue = self._read_queue()
            if not queue["samples_pending"]:
                break
        else:
            return
        until_s = int(queue.get("queue_highest_sent_timestamp_seconds", 0)) - _SCRAPE_S_MAX
        range_ms = until_s * 1000 - self._recorded_until_ms
        if range_ms <= 0:
            return
        query = urllib.parse.urlencode({"query": f'{{job!="",__name__!~"ALERTS.*"}}[{range_ms}ms]', "time": until_s})
        scrapes = Counter(
            (series["metric"]["instance"], round(time_s * 1000))
            for series in json.loads(self._get(f"/api/v1/query?{query}"))["data"]["result"]
            for time_s, _ in series["values"]
        )
        for (instance, time_ms), samples in scrapes.items():
            self.ledger.record(f"{instance}@{time_ms}", sent_at=time_ms / 1000, is_acknowledged=True, rows=samples)
        self._recorded_until_ms = until_s * 1000

    def find_unscraped_targets(self):
        for _ in polls(60, interval_s=1):
            targets = json.loads(self._get("/api/v1/targets"))["data"]["activeTargets"]
            errors = {target["scrapeUrl"]: target["lastError"] for target in targets if target["health"] != "up"}
            if not errors:
                return
        yield f"Prometheus cannot scrape {errors}."

    def _read_queue(self):
        prefix = "prometheus_remote_storage_"
        lines = [line.removeprefix(prefix) for line in self._get("/metrics").splitlines() if line.startswith(prefix)]
        return {line.partition("{")[0]: float(line.split()[-1]) for line in lines}

    def _get(self, path):
        with urllib.request.urlopen(f"http://{self._prometheus}{path}", timeout=60) as reply:
            return reply.read().decode()
