"""Tests with real clients and default settings that every query sees every acknowledged write."""

from __future__ import annotations

import itertools
import json
import threading
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from harness.processes import Cluster, Node

pytestmark = pytest.mark.processes
_ROWS = 20


def _connect(node: Node) -> psycopg.Connection:
    return psycopg.connect(f"host=127.0.0.1 port={node.psql_port} user=crate dbname=doc", autocommit=True)


def test_queries_and_searches_beside_a_second_writer_miss_no_write_and_no_row(cluster: Cluster) -> None:
    first, second, third = cluster.nodes
    first.sql("CREATE TABLE memos (id INT PRIMARY KEY, edits INT, body TEXT INDEX USING FULLTEXT)")
    first.sql(f"INSERT INTO memos SELECT n, 0, 'urgent memo' FROM generate_series(1, {_ROWS}) AS n")
    acknowledged, is_over = 0, threading.Event()

    def write() -> None:
        nonlocal acknowledged
        with _connect(first) as client:
            for key in itertools.cycle(range(1, _ROWS + 1)):
                if is_over.is_set():
                    return
                client.execute("UPDATE memos SET edits = edits + 1 WHERE id = %s", [key])
                acknowledged += 1

    def check(fetch, condition: str) -> None:
        for _ in range(25):
            least = acknowledged
            ((count, edits),) = fetch(f"SELECT count(*), sum(edits) FROM memos WHERE {condition}")
            assert count == _ROWS
            assert edits >= least

    with ThreadPoolExecutor(4) as threads, _connect(third) as reader:
        writer = threads.submit(write)
        checks = [
            threads.submit(check, lambda text: second.sql(text)["rows"], "edits >= 0"),
            threads.submit(check, lambda text: second.sql(text)["rows"], "MATCH (body, 'urgent')"),
            threads.submit(check, lambda text: reader.execute(text).fetchall(), "MATCH (body, 'memo')"),
        ]
        try:
            for finished in checks:
                finished.result()
        finally:
            is_over.set()
        writer.result()
    assert acknowledged > 0


def test_promql_sees_the_sample_that_another_node_has_just_acknowledged(cluster: Cluster) -> None:
    for value, (writer, reader) in enumerate(list(itertools.permutations(cluster.nodes, 2)) * 2):
        seconds = 1_767_225_600 + value
        line = f"boiler,room=cellar celsius={value} {seconds}".encode()
        urllib.request.urlopen(f"http://127.0.0.1:{writer.http_port}/write?db=telegraf&precision=s", line).close()
        query = f"http://127.0.0.1:{reader.http_port}/api/v1/query?query=boiler_celsius&time={seconds}"
        with urllib.request.urlopen(query) as reply:
            (series,) = json.load(reply)["data"]["result"]
        assert series["value"][1] == str(value)
