"""Runs the examples of the page on alerts on a real node, which sends them to a web server of the test."""

from __future__ import annotations

import json
import threading
import urllib.request
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import psycopg

from harness.processes import Cluster
from tests.processes.guides import sql_blocks
from tests.processes.waiting import polls, wait_for


def test_an_alert_of_each_kind_reaches_its_receivers(tmp_path: Path) -> None:
    received = set()

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            message = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            for alert in message["alerts"] if self.path == "/hook" else message:
                received.add((self.path, self.headers["Authorization"], alert["labels"]["alertname"]))
            self.send_response(200)
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Handler) as server, Cluster(tmp_path, size=1) as cluster:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            node, url = cluster.nodes[0], f"http://127.0.0.1:{server.server_port}"
            records = [{"body": {"stringValue": f"timeout {number}"}} for number in range(11)]
            body = json.dumps({"resourceLogs": [{"scopeLogs": [{"logRecords": records}]}]}).encode()
            request = urllib.request.Request(f"{node.url}/v1/logs", body, {"Content-Type": "application/json"})
            urllib.request.urlopen(request).close()
            node.sql("SET GLOBAL PERSISTENT audit.enabled = true")
            node.sql("CREATE RULE GROUP scrape WITH (interval = '1s') AS RECORD up AS PROMQL '0'")
            node.sql(f"CREATE RECEIVER hook TYPE webhook WITH (url = '{url}/hook', token = 't')")
            node.sql("CREATE USER u WITH (password = 'p')")
            node.sql("GRANT AL, DDL TO u")
            with psycopg.connect(node.dsn, user="u", password="p", autocommit=True) as session:
                session.execute(f"CREATE RECEIVER barred TYPE webhook WITH (url = '{url}/barred')".encode())
            for block in sql_blocks("guides/alerts.md"):
                for statement in block:
                    if "RECEIVER printer" not in statement:  # test_agent_guides.py runs it with its program.
                        node.sql(statement.replace("http://127.0.0.1:9093", url))
            names = ("host_down", "many_timeouts", "low_stock")
            for name in names:
                node.sql(f"ALTER ALERT {name} SET (interval = '1s', for = '0s')")
            targets = (("/api/v2/alerts", None), ("/hook", "Bearer t"))
            refusals = "SELECT name FROM sys.receivers WHERE last_error LIKE '%files.allowed_networks%'"
            wait_for(node, refusals, [["barred"]])
            for _ in polls(60):
                if len(received) >= len(targets) * len(names):
                    break
            assert received == {(*target, name) for target in targets for name in names}
            with urllib.request.urlopen(f"{node.url}/metrics") as reply:
                assert b'cratepy_rule_group_firing_alerts{group="low_stock",schema="doc"} 1.0' in reply.read()
            for _ in polls(60):
                if "ALTER ALERT" in (logged := str(node.sql("SELECT * FROM sys.audit_log")["rows"])):
                    break
            assert "CREATE RECEIVER hook" in logged
            assert "/hook" not in logged
        finally:
            server.shutdown()
