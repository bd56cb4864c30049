"""Tests the demo's surroundings. ``make demo-check`` checks its tours."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
from pathlib import Path

#: Runs the demo with a tour that only asks a local server.
SHORT_TOUR = """
import http.server, threading, urllib.request
import demo.__main__ as demo
server = http.server.HTTPServer(("127.0.0.1", 0), http.server.SimpleHTTPRequestHandler)
threading.Thread(target=server.serve_forever, daemon=True).start()
url = f"http://127.0.0.1:{server.server_port}"
demo._run = lambda tour, stays_up: [urllib.request.urlopen(url, timeout=30).status == 200]
demo.main()
"""


def test_the_demo_reaches_its_nodes_without_the_users_proxy(tmp_path: Path) -> None:
    with socket.socket() as proxy:
        proxy.bind(("127.0.0.1", 0))
        environment = os.environ | {
            "http_proxy": f"http://127.0.0.1:{proxy.getsockname()[1]}",
            "no_proxy": "",
            "PYTHONPATH": str(Path(__file__).parents[3]),
        }
        command = [sys.executable, "-c", SHORT_TOUR, "--check"]
        done = subprocess.run(command, env=environment, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.stdout == "2 passed, 0 failed\n", done.stderr
