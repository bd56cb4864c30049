"""Searches a table of logs without a text index: fresh, merged, restored and cold."""

from __future__ import annotations

import hashlib
from pathlib import Path
from typing import Any

import pytest

from cratepy.protocols.decoding.batches import PARTITION_COLUMN
from harness import shippers
from harness.processes import Cluster, Node
from tests.processes.agents.test_shippers import send
from tests.processes.cold_tables import RATES, WAIT, rows
from tests.storage.repository.s3_server import ACCESS_KEY, BUCKET, SECRET_KEY, S3Server

pytestmark = pytest.mark.processes

_COUNT = 10_000


def make_request_id(number: int) -> str:
    return hashlib.sha256(b"%d" % number).hexdigest()[:32]


def make_document(number: int) -> dict[str, Any]:
    fields = {"n": number, "request": make_request_id(number), "status": "ok" if number % 1000 < 999 else 50200}
    return {"@timestamp": "2026-01-05T00:00:00Z", "message": f"sent order o{number}", **fields}


def find(node: Node, condition: str) -> list[int]:
    return [n for (n,) in rows(node, f"SELECT attributes['n'] FROM plain.logs WHERE {condition} ORDER BY 1")]


def check_searches(node: Node, *, has_filters: bool) -> None:
    assert find(node, "search_record(body, '50200 -o999')") == list(range(1999, _COUNT, 1000))
    assert find(node, f"search(body, '{make_request_id(77)}')") == []
    in_record = (make_request_id(77), f"request:{make_request_id(77)}", '"ORDER O77" OR absent')
    for condition in ("search(body, 'o77')", *(f"search_record(body, '{text}')" for text in in_record)):
        assert find(node, condition) == [77]
        newest = f"SELECT body FROM plain.logs WHERE {condition} ORDER BY time DESC LIMIT 5"
        plan = str(rows(node, f"EXPLAIN ANALYZE {newest}"))
        assert "leading_rows: taken" in plan, condition
        assert "word_filters: taken" in plan or not has_filters, condition


def test_filters_of_words_serve_a_table_without_a_text_index(tmp_path: Path) -> None:
    with Cluster(tmp_path, size=1) as cluster, S3Server() as store:
        node = cluster.nodes[0]
        send(node, "indexed", "/jsonlines", shippers.encode_lines([make_document(0)]))
        node.sql('SET GLOBAL "ingest.logs_text_index" = false')
        assert (
            send(node, "plain", "/jsonlines", shippers.encode_lines(list(map(make_document, range(_COUNT)))))[0] == 200
        )
        assert "FULLTEXT" in rows(node, "SHOW CREATE TABLE indexed.logs")[0][0]
        assert "FULLTEXT" not in rows(node, "SHOW CREATE TABLE plain.logs")[0][0]
        node.sql("REFRESH TABLE plain.logs")
        check_searches(node, has_filters=False)
        node.sql("OPTIMIZE TABLE plain.logs WITH (max_num_segments = 1)")
        node.sql(
            f"CREATE REPOSITORY s3 TYPE s3 WITH (bucket = '{BUCKET}', access_key = '{ACCESS_KEY}', "
            f"secret_key = '{SECRET_KEY}', endpoint = '{store.endpoint}', {RATES})"
        )
        node.sql(f"CREATE SNAPSHOT s3.first TABLE plain.logs {WAIT}")
        node.sql("DROP TABLE plain.logs")
        node.sql(f"RESTORE SNAPSHOT s3.first TABLE plain.logs {WAIT}")
        check_searches(node, has_filters=True)

        node.sql(f"ALTER TABLE plain.logs PARTITION ({PARTITION_COLUMN} = '2026-01-01') MOVE TO REPOSITORY s3")
        store.requests.clear()
        assert find(node, "search_record(body, 'absent')") == []
        assert 0 < len([request for request in store.requests if "/filters-" in request]) <= 3
        assert not [request for request in store.requests if "/columns-" in request]
        check_searches(node, has_filters=True)
