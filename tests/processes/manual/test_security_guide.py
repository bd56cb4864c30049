"""Runs the statements, settings and commands of docs/operations/security.md verbatim, from first start to a locked-down
node.

Only addresses and ports are replaced with those of this machine.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import psycopg
import pytest

from harness.processes import START_TIMEOUT_S, free_ports, polls, tail
from tests.processes.guides import blocks

GUIDE = Path(__file__).parents[3] / "docs" / "operations" / "security.md"
PASSWORD = "a long sentence is fine"

pytestmark = pytest.mark.skipif(
    not all(map(shutil.which, ("openssl", "psql", "curl"))), reason="openssl, psql or curl is not installed"
)


class Newcomer:
    """A new user with the guide, a shell and an empty directory."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.http, self.psql, self.transport = free_ports(3)

    def example(self, language: str, first_words: str) -> str:
        """Return the guide's code block that contains these words, with this machine's addresses substituted."""
        (found,) = (block for block in blocks("operations/security.md", language) if first_words in block)
        for theirs, ours in (
            ("\\\n", ""),  # One command on each line.
            ("10.0.0.1:4200", f"127.0.0.1:{self.http}"),
            ("port=5432", f"port={self.psql}"),
            ("10.0.0.1", "127.0.0.1"),
        ):
            found = found.replace(theirs, ours)
        return found

    @contextmanager
    def node(self, settings: str) -> Iterator[None]:
        """Run a node with the given ``crate.yml`` for the duration of the ``with`` block."""
        (self.directory / "crate.yml").write_text(settings)
        log = self.directory / "log"
        command = [sys.executable, "-m", "cratepy", "start", "--config", "crate.yml", "-C", f"http.port={self.http}"]
        command += ["-C", f"psql.port={self.psql}", "-C", f"transport.port={self.transport}"]
        with log.open("wb") as output:
            process = subprocess.Popen(command, cwd=self.directory, stdout=output, stderr=output)
        try:
            for _ in polls(START_TIMEOUT_S):
                if process.poll() is not None or b"started: ready" in log.read_bytes():
                    break
            assert process.poll() is None, tail(log)
            yield
        finally:
            process.terminate()
            assert process.wait(30) == 0, tail(log)

    def run(self, command: str, password: str = "") -> str:
        """Run a shell command and return its output, including errors.

        The password is supplied in the environment and on standard input.
        """
        done = subprocess.run(
            ["bash", "-c", command],
            cwd=self.directory,
            env={**os.environ, "PGPASSWORD": password} if password else os.environ,
            input=password + "\n",
            start_new_session=True,  # no terminal: curl reads the password from its input
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
        return done.stdout + done.stderr

    def as_crate(self, statements: str) -> list[str]:
        """Run statements as the superuser, and return the first value of each result."""
        address = f"host=127.0.0.1 port={self.psql} user=crate dbname=doc"
        with psycopg.connect(address, autocommit=True) as connection:
            texts = [text for text in re.sub(r" --.*", "", statements).split(";") if text.strip()]
            found = [connection.execute(text.encode()) for text in texts]
            return [str(row[0]) for cursor in found if cursor.description and (row := cursor.fetchone())]


def test_from_first_start_to_a_locked_down_node(tmp_path: Path) -> None:
    newcomer = Newcomer(tmp_path)
    with newcomer.node(""):
        newcomer.as_crate(newcomer.example("sql", "CREATE USER admin"))
    assert "Error" not in newcomer.run(newcomer.example("sh", "our authority"))
    psql, curl = newcomer.example("sh", "curl -u admin").splitlines()
    make, certified_psql, certified_curl = newcomer.example("sh", "/CN=ann").splitlines()
    assert "Error" not in newcomer.run(make)
    rule = "{user: ann, ssl: on, method: cert}"
    assert rule in GUIDE.read_text()
    settings = newcomer.example("yaml", "ssl.psql.enabled").replace("  1: {", f"  1: {rule}\n  2: {{")
    with newcomer.node(f"{settings}ssl.authority_filepath: ca.pem\n"):
        assert " admin\n" in newcomer.run(psql, PASSWORD)
        assert '[["admin"]]' in newcomer.run(curl, PASSWORD)
        assert "password authentication failed" in newcomer.run(psql, "a wrong one")
        assert "password authentication failed" in newcomer.run(curl, "a wrong one")
        wait = f"{sys.executable} -m cratepy wait --timeout 0 --url https://127.0.0.1:{newcomer.http} && echo ready"
        assert newcomer.run(f"SSL_CERT_FILE=ca.pem {wait}").endswith("ready\n")
        assert "certificate" in newcomer.run(wait)
        assert "No rule" in newcomer.run(psql.replace("verify-full", "disable"), PASSWORD)
        newcomer.as_crate("CREATE USER ann")
        assert " ann\n" in newcomer.run(certified_psql)
        assert '[["ann"]]' in newcomer.run(certified_curl)
        assert "authentication failed" in newcomer.run(certified_psql.replace("ann.pem", "none"))
        newcomer.as_crate("DROP USER ann")

    # --- users, roles and the longer example of rules
    with newcomer.node(newcomer.example("yaml", "10.0.0.0/8")):
        newcomer.as_crate("CREATE TABLE logs.salaries (a INT); CREATE TABLE logs.events (a INT)")
        newcomer.as_crate(newcomer.example("sql", "CREATE ROLE readers"))
        newcomer.as_crate(newcomer.example("sql", "jwt ="))
        newcomer.as_crate(newcomer.example("sql", "CREATE USER dashboard"))
        (token,) = newcomer.as_crate(newcomer.example("sql", "CREATE TOKEN"))
        assert token.startswith("cratepy_token_")
        ann = f"psql 'host=127.0.0.1 port={newcomer.psql} user=ann dbname=crate' -At -c "
        assert newcomer.run(f"{ann} 'SELECT count(*) FROM events'", "another one") == "0\n"
        assert newcomer.run(f"{ann} 'SHOW statement_timeout'", "another one") == "30s\n"
        assert "Relation 'salaries' unknown" in newcomer.run(f"{ann} 'SELECT * FROM salaries'", "another one")
        assert "authentication failed" in newcomer.run(f"{ann} 'SELECT 1'", "secret")
