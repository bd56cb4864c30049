"""Starts Debian's nginx, which ``make .drivers/nginx`` unpacks, on a free loopback port."""

from __future__ import annotations

import contextlib
import subprocess
from collections.abc import Iterator
from pathlib import Path

from harness.pgbouncer import wait_until_listening
from harness.processes import free_ports

_ROOT = Path(__file__).parents[1] / ".drivers" / "nginx"
NGINX = _ROOT / "usr/sbin/nginx"


@contextlib.contextmanager
def run_nginx(servers: str, directory: Path, *, node_port: int) -> Iterator[int]:
    """Run a configuration that listens on port 8080 for a node at 127.0.0.1:4200, and yield its real port."""
    assert "listen 8080;" in servers
    (port,) = free_ports(1)
    servers = servers.replace("127.0.0.1:4200", f"127.0.0.1:{node_port}")
    servers = servers.replace("listen 8080;", f"listen 127.0.0.1:{port};")
    paths = "".join(f"{kind}_temp_path {kind};\n" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    (directory / "nginx.conf").write_text(
        f"daemon off; master_process off; pid nginx.pid; events {{}}\nhttp {{ access_log off;\n{paths}{servers} }}"
    )
    command = [str(NGINX), "-p", str(directory), "-c", "nginx.conf", "-e", "stderr"]
    with subprocess.Popen(command, env={"LD_LIBRARY_PATH": ":".join(map(str, _ROOT.glob("usr/lib/*")))}) as process:
        try:
            wait_until_listening(port)
            yield port
        finally:
            process.kill()
