"""Tests what the system tables show about a session: its cursors and its failed statements."""

from __future__ import annotations

import json
import socket
import time
from typing import Any

import psycopg
import pytest

from harness.processes import Cluster, Node


def _connect(node: Node) -> psycopg.Connection[Any]:
    return psycopg.connect(host="127.0.0.1", port=node.psql_port, user="crate", dbname="doc", autocommit=True)


def test_a_session_sees_its_own_cursors_until_they_are_closed(cluster: Cluster) -> None:
    query = "SELECT name, statement, is_scrollable, is_holdable, is_binary FROM pg_cursors ORDER BY name"
    with _connect(cluster.nodes[0]) as connection, _connect(cluster.nodes[0]) as other:
        kept = "DECLARE kept SCROLL CURSOR WITH HOLD FOR SELECT * FROM generate_series(1, 3)"
        passing = "DECLARE passing NO SCROLL CURSOR FOR SELECT mountain FROM sys.summits"
        connection.execute("BEGIN")
        connection.execute(kept)
        connection.execute(passing)
        assert connection.execute(query).fetchall() == [
            ("kept", kept, True, True, False),
            ("passing", passing, False, False, False),
        ]
        ((is_past,),) = connection.execute("SELECT max(creation_time) <= now() FROM pg_cursors").fetchall()
        assert is_past
        assert other.execute(query).fetchall() == []
        connection.execute("COMMIT")
        assert [row[0] for row in connection.execute(query).fetchall()] == ["kept"]
        connection.execute("CLOSE kept")
        assert connection.execute(query).fetchall() == []


def test_refused_statements_are_in_the_log_with_their_error(cluster: Cluster) -> None:
    node = cluster.nodes[0]
    missing, several = "SELECT heigth FROM sys.summits", "SELECT 1 AS logged; SELEKT 2"
    with _connect(node) as connection:
        for text in (missing, several):
            try:
                connection.execute(text)
            except psycopg.Error:
                continue
            raise AssertionError("not refused")
        found = connection.execute(
            "SELECT stmt, error, classification['type'], username, session_id, ended >= started FROM sys.jobs_log "
            "WHERE stmt = %s OR stmt = %s",
            (missing, several),
        ).fetchall()
        ((session,),) = connection.execute(
            "SELECT session_id FROM sys.jobs WHERE stmt LIKE '%sys.jobs WHERE%'"
        ).fetchall()
    rows = sorted(found)
    assert [(stmt, kind, user) for stmt, _, kind, user, _, _ in rows] == [
        (several, "UNDEFINED", "crate"),
        (missing, "UNDEFINED", "crate"),
    ]
    assert rows[1][1] == "Column heigth unknown"
    assert rows[0][1].startswith("line 1:")
    assert {row[4:] for row in rows} == {(session, True)}


def test_a_huge_statement_is_truncated_in_the_log(cluster: Cluster) -> None:
    node = cluster.nodes[0]
    with _connect(node) as connection:
        try:
            connection.execute(f"SELECT '{'huge' * 200_000}'")
        except psycopg.Error:
            pass
        else:
            raise AssertionError("not refused")
        ((length,),) = connection.execute(
            "SELECT max(length(stmt)) FROM sys.jobs_log WHERE stmt LIKE 'SELECT ''hugehuge%' AND error IS NOT NULL"
        ).fetchall()
    assert length == 262_144


def test_big_messages_arrive_whatever_their_size(cluster: Cluster) -> None:
    """Edge-triggered epoll does not report the bytes that remain in the socket after the first read."""
    with _connect(cluster.nodes[0]) as connection:
        for size in (60_000, 70_000, 130_000, 260_000):
            assert connection.execute(f"SELECT length('{'x' * size}')").fetchall() == [(size,)]
        for size in (60_000, 500_000, 3_000_000):
            assert connection.execute("SELECT length(%s::text)", ("x" * size,)).fetchall() == [(size,)]


def test_a_statement_cancelled_by_a_disconnect_is_logged_with_that_reason(cluster: Cluster) -> None:
    node = cluster.nodes[0]
    text = "SELECT count(*) FROM generate_series(1, 100000) a, generate_series(1, 1000000) b"
    body = json.dumps({"stmt": text})
    with socket.create_connection(("127.0.0.1", node.http_port), timeout=10) as client:
        client.sendall(f"POST /_sql HTTP/1.1\r\nHost: x\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode())
        _rows(node, "SELECT 1 FROM sys.jobs WHERE stmt = ?", text)
    assert _rows(node, "SELECT error FROM sys.jobs_log WHERE stmt = ?", text) == [["Job killed. client disconnected"]]


def _send_and_close_half(node: Node, text: str) -> socket.socket:
    """Send a statement in one packet with the end of the stream, so that the node knows of that before it reads."""
    body = json.dumps({"stmt": text})
    client = socket.create_connection(("127.0.0.1", node.http_port), timeout=60)
    client.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, 1)
    client.sendall(b"GET /health/live HTTP/1.1\r\nHost: x\r\n\r\n")
    assert b"live" in client.recv(4096)
    # Right after a reply, the connection reads without asking the poll, which is what reports the end of the stream.
    # Once the node has served another request, the connection is waiting for the poll.
    node.sql("SELECT 1")
    client.sendall(f"POST /_sql HTTP/1.1\r\nHost: x\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode())
    client.shutdown(socket.SHUT_WR)
    return client


@pytest.mark.linux
def test_a_query_ends_if_its_client_left_before_it_was_read_but_not_if_it_listens(cluster: Cluster) -> None:
    node, text = cluster.nodes[0], "SELECT count(*) FROM generate_series(0, 100000) a, generate_series(0, 1000000) b"
    _send_and_close_half(node, text).close()
    with _send_and_close_half(node, "SELECT 47, pg_sleep(1.2)") as client, client.makefile("rb") as reply:
        assert b'"rows":[[47,' in reply.read()
    assert _rows(node, "SELECT error FROM sys.jobs_log WHERE stmt = ?", text) == [["Job killed. client disconnected"]]


def _rows(node: Node, query: str, argument: str) -> list[list[Any]]:
    """Poll the query for up to ten seconds, and return its first non-empty result."""
    end = time.monotonic() + 10
    while not (rows := node.sql(query, [argument])["rows"]):
        assert time.monotonic() < end, query
        time.sleep(0.02)
    return rows
