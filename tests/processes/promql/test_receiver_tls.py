"""A node sends alerts to a webhook that has its own authority, and that demands a client certificate."""

from __future__ import annotations

import json
import ssl
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from harness.processes import Cluster, SqlError, polls

pytestmark = pytest.mark.processes


def test_a_receiver_with_certificates_and_headers_is_tested_and_then_gets_alerts(pki: Path, tmp_path: Path) -> None:
    got = []

    class Hook(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            message = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            is_allowed = self.headers["X-Scope-OrgID"] == "shop"
            if is_allowed:
                got.append((message["groupLabels"]["alertname"], message["status"]))
            self.send_response(200 if is_allowed else 403)
            self.end_headers()

    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=pki / "ca.pem")
    context.load_cert_chain(pki / "server.pem", pki / "server.key")
    context.verify_mode = ssl.CERT_REQUIRED
    key = (pki / "ann.key").read_text()
    authority = f", ca_certificate = '{(pki / 'ca.pem').read_text()}'"
    client = f", client_certificate = '{(pki / 'ann.pem').read_text()}', client_key = '{key}'"
    with Cluster(tmp_path, size=1) as cluster, HTTPServer(("127.0.0.1", 0), Hook) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        node = cluster.nodes[0]

        def try_receiver(options: str) -> None:
            url = f"https://127.0.0.1:{server.server_port}"
            node.sql(f"CREATE OR REPLACE RECEIVER r TYPE webhook WITH (url = '{url}'{options})")
            node.sql("ALTER RECEIVER r TEST")

        try:
            for options, error in (
                (client, "certificate verify failed"),
                (authority, "Cannot send alerts"),
                (authority + client, "status 403"),
                (client.replace(key, (pki / "newer.key").read_text()), "does not belong"),
            ):
                with pytest.raises(SqlError, match=error):
                    try_receiver(options)
            try_receiver(authority + client + """, headers = {"X-Scope-OrgID" = 'shop'}""")
            node.sql("CREATE ALERT a AS SELECT 1 AS value")
            for _ in polls(60):
                if len(got) == 3:
                    break
        finally:
            server.shutdown()
        assert got == [("CratepyReceiverTest", "firing"), ("CratepyReceiverTest", "resolved"), ("a", "firing")]
        assert key.splitlines()[1] not in str(node.sql("SELECT stmt, error FROM sys.jobs_log")["rows"])
