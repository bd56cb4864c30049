"""Starts Debian's PgBouncer on a free loopback port."""

from __future__ import annotations

import contextlib
import os
import shutil
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from harness.processes import free_ports

_START_S = 30


def find_pgbouncer() -> str | None:
    """Return the path of the program, which Debian keeps off the search path of ordinary users."""
    return shutil.which("pgbouncer") or shutil.which("/usr/sbin/pgbouncer")


@contextlib.contextmanager
def pgbouncer(
    server_port: int,
    users: Sequence[str],
    *,
    mode: str,
    pool_size: int,
    password: str = "",
    authority: Path | None = None,
) -> Iterator[int]:
    """Run a pool that uses its connections in turn, as a busy one does, and yield its port.

    The pool trusts its clients. It logs in to the server with the password, and over TLS if an authority is given.
    """
    program = find_pgbouncer()
    if program is None:
        raise SystemExit("PgBouncer is needed: apt-get install -y pgbouncer")
    (port,) = free_ports(1)
    with tempfile.TemporaryDirectory(prefix="pgbouncer-") as name:
        directory = Path(name)
        directory.chmod(0o755)
        (directory / "users").write_text("".join(f'"{user}" "{password}"\n' for user in users))
        tls = ""
        if authority is not None:
            tls = f"server_tls_sslmode = verify-full\nserver_tls_ca_file = {shutil.copy(authority, directory)}\n"
        (directory / "pool.ini").write_text(
            f"[databases]\n* = host=127.0.0.1 port={server_port}\n"
            f"[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\n"
            f"auth_type = trust\nauth_file = {directory / 'users'}\npool_mode = {mode}\n"
            f"default_pool_size = {pool_size}\nmin_pool_size = {pool_size}\nserver_round_robin = 1\n{tls}"
        )
        as_user = ["--user", "nobody"] if os.geteuid() == 0 else []
        with subprocess.Popen([program, "--quiet", *as_user, directory / "pool.ini"]) as process:
            try:
                wait_until_listening(port)
                yield port
            finally:
                process.kill()


def wait_until_listening(port: int) -> None:
    """Wait until a program accepts connections on a loopback port."""
    deadline = time.monotonic() + _START_S
    while time.monotonic() < deadline:
        with contextlib.suppress(ConnectionRefusedError), socket.create_connection(("127.0.0.1", port)):
            return
        time.sleep(0.05)
    raise TimeoutError(f"No program listens on port {port}")
