"""Starts a PostgreSQL server on a free loopback port, for comparisons."""

from __future__ import annotations

import contextlib
import glob
import os
import pwd
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from harness.processes import free_ports


@dataclass(frozen=True)
class Postgres:
    """A running PostgreSQL server with default settings."""

    port: int

    @property
    def dsn(self) -> str:
        return f"host=127.0.0.1 port={self.port} user=postgres dbname=postgres"


def is_postgres_installed() -> bool:
    return bool(glob.glob("/usr/lib/postgresql/*/bin/initdb"))


@contextlib.contextmanager
def postgres_server(programs: Path | None = None) -> Iterator[Postgres]:
    """Run PostgreSQL with its data in a temporary directory, as the user postgres if we are root.

    ``programs`` is the directory with its ``initdb``, by default that of Debian's package.
    """
    found = [str(programs)] if programs else sorted(glob.glob("/usr/lib/postgresql/*/bin"))
    if not found:
        raise SystemExit("PostgreSQL is needed for the comparison: apt-get install -y postgresql")
    binaries, (port,) = found[-1], free_ports(1)
    as_user = ["setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups"] if os.geteuid() == 0 else []
    directory = tempfile.mkdtemp(prefix="postgres-")
    if as_user:
        owner = pwd.getpwnam("postgres")
        os.chown(directory, owner.pw_uid, owner.pw_gid)
    data = f"{directory}/data"
    try:
        run = [*as_user, f"{binaries}/initdb", "-D", data, "-A", "trust", "-U", "postgres"]
        subprocess.run(run, check=True, stdout=subprocess.DEVNULL, cwd="/")
        options = f"-p {port} -c listen_addresses=127.0.0.1 -c unix_socket_directories={directory}"
        control = [*as_user, f"{binaries}/pg_ctl", "-D", data, "-l", f"{directory}/log", "-w"]
        subprocess.run([*control, "-o", options, "start"], check=True, stdout=subprocess.DEVNULL, cwd="/")
        try:
            yield Postgres(port)
        finally:
            subprocess.run([*control, "-m", "fast", "stop"], check=True, stdout=subprocess.DEVNULL, cwd="/")
    finally:
        shutil.rmtree(directory, ignore_errors=True)
