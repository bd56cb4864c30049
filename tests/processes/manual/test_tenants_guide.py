"""Runs the examples of docs/guides/tenants.md, those for a pool also behind PgBouncer."""

from __future__ import annotations

import json
import shutil
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import psycopg
import pytest

from harness.pgbouncer import find_pgbouncer, pgbouncer
from harness.processes import Cluster, Node
from tests.processes.guides import blocks, run_shell, sql_blocks

PAGE = "guides/tenants.md"
TABLE, (SEARCH,), MEMBERS, POOL_USER, REQUEST, SAMPLES = sql_blocks(PAGE)
POOL_PASSWORD = "the phrase of the pool"


def search_as(node: Node, user: str) -> list[tuple[str]]:
    with psycopg.connect(node.dsn, user=user, password=f"the phrase of {user}") as connection:
        return connection.execute(SEARCH).fetchall()


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    trusts_all = ("auth.host_based.enabled=true", "auth.host_based.config.0.method=trust")  # The pool has no passwords.
    with Cluster(tmp_path_factory.mktemp("tenants"), 1, trusts_all) as cluster:
        (node,) = cluster.nodes
        for block in (TABLE, MEMBERS, POOL_USER, SAMPLES):
            for statement in block:
                node.sql(statement)
            assert search_as(node, "acme") == [("/cart",)]
            assert search_as(node, "globex") == [("/merger",)]
        yield node


@pytest.mark.skipif(not shutil.which("curl"), reason="curl is not installed")
def test_an_http_request_brings_its_role(node: Node, tmp_path: Path) -> None:
    command, _ = blocks(PAGE, "sh")
    assert json.loads(run_shell(command, node, tmp_path))["rows"] == [["/reports"]]


@pytest.mark.skipif(not shutil.which("curl"), reason="curl is not installed")
def test_promql_shows_only_the_series_of_the_tenant(node: Node, tmp_path: Path) -> None:
    _, command = blocks(PAGE, "sh")
    (series,) = json.loads(run_shell(command, node, tmp_path))["data"]["result"]
    assert (series["metric"]["path"], series["value"][1]) == ("/cart", "12")
    listing = command.replace("query?query=request_millis", "label/path/values")
    assert json.loads(run_shell(listing, node, tmp_path))["data"] == ["/cart"]


def check_requests(first: psycopg.Connection, second: psycopg.Connection) -> None:
    """Check that a request gets its tenant's rows, and that its role ends with it, however it ends."""
    begin, set_role, query, commit = REQUEST
    for end in (commit, "ROLLBACK", commit):
        first.execute(begin)
        first.execute(set_role)
        assert first.execute(query).fetchall() == [("/reports",)]
        if end == "ROLLBACK":
            with pytest.raises(psycopg.Error, match="printer jammed"):
                first.execute(f"{query} WHERE message::int > 0")
        first.execute(end)
        assert second.execute(query).fetchall() == []


def test_the_role_of_a_request_ends_with_it(node: Node) -> None:
    with psycopg.connect(node.dsn, user="pool", password=POOL_PASSWORD, autocommit=True, prepare_threshold=0) as pooled:
        check_requests(pooled, pooled)


@pytest.mark.skipif(find_pgbouncer() is None, reason="PgBouncer is not installed")
def test_two_clients_share_one_connection_of_pgbouncer(node: Node) -> None:
    with pgbouncer(node.psql_port, ["pool"], mode="transaction", pool_size=1) as port:
        connect = partial(psycopg.connect, node.dsn, port=port, user="pool", autocommit=True, prepare_threshold=None)
        with connect() as first, connect() as second:
            check_requests(first, second)
