"""Checks in a few seconds that a real node works at all. ``make test-changed`` runs this after every change."""

from __future__ import annotations

import json
import urllib.parse
import urllib.request
from pathlib import Path

import psycopg
import pytest

from harness.processes import Cluster, Node, polls

pytestmark = pytest.mark.processes

#: Two counters, as Telegraf sends them. In the minute after 2026-01-01 00:00, they rise by 2 and by 1 in a second.
LINES = b"""\
web,host=a requests=0 1767225600
web,host=a requests=120 1767225660
web,host=b requests=0 1767225600
web,host=b requests=60 1767225660
"""


def post(node: Node, path: str, body: bytes) -> bytes:
    with urllib.request.urlopen(node.url + path, body, timeout=60) as reply:
        return reply.read()


def check_answers(node: Node) -> None:
    """Read by key, by a scan and by a search, over both protocols, and then with PromQL."""
    with psycopg.connect(node.dsn, autocommit=True) as connection:
        assert connection.execute("SELECT note FROM readings WHERE id = %s", [7]).fetchall() == [("changed",)]
        grouped = "SELECT id % 2, count(*), sum(value) FROM readings WHERE value > 900 GROUP BY 1 ORDER BY 1"
        assert connection.execute(grouped).fetchall() == [(0, 49, 46_550), (1, 50, 47_500)]
    assert node.sql("SELECT id FROM readings WHERE MATCH(note, ?)", ["CHANGED"])["rows"] == [[7]]
    latest = "SELECT upper(note), value FROM readings ORDER BY value DESC LIMIT 2"
    assert node.sql(latest)["rows"] == [["ROW 999", 999], ["ROW 998", 998]]
    query = urllib.parse.urlencode({"time": "2026-01-01T00:01:00Z", "query": "sum(irate(web_requests[5m]))"})
    answer = json.loads(post(node, "/api/v1/query", query.encode()))
    assert answer["data"]["result"] == [{"metric": {}, "value": [1767225660, "3"]}]


def test_a_node_stores_and_answers_over_each_protocol_and_after_a_crash(tmp_path: Path) -> None:
    with Cluster(tmp_path, size=1) as cluster:
        (node,) = cluster.nodes
        node.sql("CREATE TABLE readings (id int PRIMARY KEY, value int, note text INDEX USING FULLTEXT)")
        node.sql("INSERT INTO readings SELECT n, n, 'row ' || n FROM generate_series(1, 1000) AS numbers (n)")
        node.sql("OPTIMIZE TABLE readings")
        # These changes are only in the translog when the node is killed.
        with psycopg.connect(node.dsn, autocommit=True) as connection:
            assert connection.execute("UPDATE readings SET note = %s WHERE id = %s", ["changed", 7]).rowcount == 1
            assert connection.execute("DELETE FROM readings WHERE id = 1000").rowcount == 1
        post(node, "/write?db=telegraf&precision=s", LINES)
        node.sql("REFRESH TABLE readings, telegraf.web")
        check_answers(node)

        node.kill()
        node.start()
        cluster.wait_ready()
        unstarted = "SELECT count(*) FROM sys.allocations WHERE \"primary\" AND current_state <> 'STARTED'"
        assert any(node.sql(unstarted)["rows"] == [[0]] for _ in polls(60))
        node.sql("REFRESH TABLE readings, telegraf.web")
        check_answers(node)
