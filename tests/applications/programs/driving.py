"""What the drivers share. Each runs in its application's own environment, with the step as its argument.

``migrate`` creates the schema. ``work`` does whatever is left of the job, so that it can be killed and started again,
and returns the results. The test ends the processes that a driver leaves behind.
"""

import json
import os
import socket
import subprocess
import sys
import time
import urllib.request
from pathlib import Path

DATABASE_URL = os.environ["DATABASE_URL"]
_POLL_S = 1
_servers = []


def main(migrate, work):
    results = {"migrate": migrate, "work": work}[sys.argv[1]]()
    Path("results.json").write_text(json.dumps(results, default=str, indent=1))


def run(*command):
    subprocess.run(command, check=True)


def start(*command):
    """Start a server. If it ends, the next wait fails."""
    _servers.append(subprocess.Popen(command))


def wait_until(condition):
    while not condition():
        for server in _servers:
            assert server.poll() is None, f"{server.args} has ended"
        time.sleep(_POLL_S)


def wait_for_port(port):
    def is_listening():
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    wait_until(is_listening)


def find_free_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


def call(method, url, body=None, **headers):
    """Send a request with a JSON body, and return the decoded reply."""
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(url, data, {"Content-Type": "application/json", **headers}, method=method)
    with urllib.request.urlopen(request) as reply:
        return json.loads(reply.read() or "null")
