"""Tests a cluster whose nodes use the portable forms of Linux's calls, as they do on macOS."""

from __future__ import annotations

import contextlib
import socket
import struct
import subprocess
import sys
from collections.abc import Iterator

import psycopg
import pytest

from harness.processes import Cluster, SqlError, polls


@pytest.fixture(scope="module")
def portable(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("CRATEPY_PORTABLE", "1")
        settings = ("cluster.secret=a-secret-that-is-long-enough-for-a-test",)
        with Cluster(tmp_path_factory.mktemp("portable"), size=2, settings=settings) as cluster:
            yield cluster


def test_both_protocols_write_and_read_large_messages(portable: Cluster) -> None:
    first, second = portable.nodes
    first.sql("CREATE TABLE notes (id INTEGER PRIMARY KEY, body TEXT INDEX OFF) WITH (number_of_replicas = 1)")
    with psycopg.connect(second.dsn, autocommit=True) as connection:
        connection.cursor().executemany("INSERT INTO notes VALUES (%s, %s)", [(n, "x" * 5000) for n in range(200)])
        assert connection.execute("SELECT length(body) FROM notes WHERE id = %s", [7]).fetchall() == [(5000,)]
    first.sql("REFRESH TABLE notes")
    assert first.sql("SELECT body FROM notes")["rows"] == [["x" * 5000]] * 200
    assert first.sql("SELECT min(process['max_open_file_descriptors']) > 0 FROM sys.nodes")["rows"] == [[True]]


def test_a_disconnect_behind_unread_data_ends_the_statement(portable: Cluster) -> None:
    node = portable.nodes[0]

    def wait_for_jobs(count: int) -> None:
        asked = "SELECT count(*) FROM sys.jobs WHERE stmt LIKE 'SELECT pg_sleep%'"
        assert any(node.sql(asked)["rows"] == [[count]] for _ in polls(60))

    with contextlib.closing(psycopg.connect(node.dsn, autocommit=True)) as connection:
        connection.pgconn.send_query(b"SELECT pg_sleep(200)")
        wait_for_jobs(1)
        with socket.socket(fileno=socket.dup(connection.fileno())) as raw:
            raw.sendall(b"S" + struct.pack(">i", 4))
            wait_for_jobs(1)
            raw.shutdown(socket.SHUT_WR)
        wait_for_jobs(0)


def test_what_needs_linux_is_refused(portable: Cluster, tmp_path) -> None:
    with pytest.raises(SqlError, match="need Linux"):
        portable.nodes[0].sql("CREATE FUNCTION f() RETURNS INTEGER LANGUAGE python AS 'def f(): return 1'")
    command = [sys.executable, "-m", "cratepy", "start", "--data", str(tmp_path), "--processes", "2"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert (done.returncode, done.stderr) == (2, "cratepy: --processes 2 needs Linux. Start several nodes instead\n")
