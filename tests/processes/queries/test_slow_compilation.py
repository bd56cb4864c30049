"""Tests that a statement that is still compiling is listed in sys.jobs and can be stopped by every mechanism."""

from __future__ import annotations

import psycopg
import pytest

from harness.processes import Cluster, SqlError, polls
from tests.processes.jobs import Running, jobs_like, wait_running


def slow(marker: str) -> str:
    """Return a statement that takes many seconds to compile."""
    subqueries = ", ".join(f"(SELECT max(height) + {n} FROM sys.summits)" for n in range(4_000))
    return f"SELECT 1 AS {marker}, {subqueries}"


def connect(cluster: Cluster) -> psycopg.Connection[tuple[object, ...]]:
    return psycopg.connect(f"host=127.0.0.1 port={cluster.nodes[0].psql_port} user=crate dbname=doc", autocommit=True)


def logged_error(cluster: Cluster, marker: str) -> str:
    """Wait until the statement has left sys.jobs, and return the error of its only entry in the log."""
    for _ in polls(30):
        if not jobs_like(cluster.nodes[0], marker):
            break
    query = "SELECT classification['type'], error FROM sys.jobs_log WHERE stmt LIKE ?"
    ((kind, error),) = cluster.nodes[0].sql(query, [f"SELECT 1 AS {marker}%"])["rows"]
    assert kind == "UNDEFINED", "the statement was compiled before it was stopped"
    return str(error)


def test_kill_stops_the_compilation_of_an_http_request(cluster: Cluster) -> None:
    running = Running(lambda: cluster.nodes[0].sql(slow("compile_killed"), timeout_s=60))
    cluster.nodes[1].sql("KILL ?", [wait_running(cluster.nodes[1], "compile_killed")])
    assert isinstance(running.result(), SqlError)
    assert "KILL invoked" in logged_error(cluster, "compile_killed")


def test_a_cancel_request_stops_a_parse_message(cluster: Cluster) -> None:
    with connect(cluster) as connection:
        running = Running(lambda: connection.execute(slow("compile_cancelled"), prepare=True))
        wait_running(cluster.nodes[0], "compile_cancelled")
        connection.cancel()
        assert isinstance(running.result(), psycopg.errors.QueryCanceled)
        assert connection.execute("SELECT 1").fetchone() == (1,)
    assert "user request" in logged_error(cluster, "compile_cancelled")


def test_statement_timeout_stops_a_compilation(cluster: Cluster) -> None:
    with connect(cluster) as connection:
        connection.execute("SET statement_timeout = '50ms'")
        with pytest.raises(psycopg.errors.QueryCanceled):
            connection.execute(slow("compile_late"))
    assert "statement_timeout" in logged_error(cluster, "compile_late")


@pytest.mark.parametrize("kind", ["tsquery", "tsvector"])
def test_statement_timeout_stops_the_parsing_of_a_parameter(cluster: Cluster, kind: str) -> None:
    text = "|".join(["(" * 30 + "a" + ")" * 30] * 16_000) if kind == "tsquery" else "a " * 2_000_000
    with connect(cluster) as connection:
        connection.execute("SET statement_timeout = '50ms'")
        with pytest.raises(psycopg.errors.QueryCanceled):
            connection.execute(f"SELECT 1 AS parse_{kind}, %s::{kind}", [text])
    assert "statement_timeout" in logged_error(cluster, f"parse_{kind}")


def test_a_client_that_hangs_up_stops_its_compilation(cluster: Cluster) -> None:
    connection = connect(cluster)
    connection.pgconn.nonblocking = 0
    connection.pgconn.send_query(slow("compile_gone").encode())
    wait_running(cluster.nodes[0], "compile_gone")
    connection.pgconn.finish()
    assert "client disconnected" in logged_error(cluster, "compile_gone")


def test_a_statement_keeps_the_job_id_of_its_compilation(cluster: Cluster) -> None:
    node = cluster.nodes[0]
    subqueries = ", ".join(f"(SELECT max(height) + {n} FROM sys.summits WHERE false)" for n in range(300))
    running = Running(lambda: node.sql(f"SELECT 1 AS same_job, nothing FROM (SELECT {subqueries}, 1 AS nothing) s"))
    seen = {wait_running(node, "same_job")}
    for _ in polls(60):
        if not (found := jobs_like(node, "same_job")):
            break
        seen.update(found)
    assert running.result() is None
    assert node.sql("SELECT id FROM sys.jobs_log WHERE stmt LIKE 'SELECT 1 AS same_job%'")["rows"] == [[*seen]]
