"""Tests that three nodes answer from local partitions while the repository of the cold ones is away."""

from __future__ import annotations

import json
import shutil
from pathlib import Path
from urllib.parse import urlencode

import pytest

from harness.processes import Cluster, Node
from harness.prometheus import encode_series
from tests.execution.distributed.test_local_first import COLD_DAYS, COLD_QUERIES, LOCAL_QUERIES, list_setup
from tests.processes.cold_tables import refusal, rows
from tests.processes.promql_api import write_samples
from tests.processes.web import request

pytestmark = pytest.mark.processes

_OLD_S, _NEW_S = 1_704_067_200, 1_709_294_400
_RECENT = {"start": _NEW_S - 600, "end": _NEW_S}
_PROMQL = (
    ("query", {"query": "up", "time": _NEW_S}),
    ("query_range", {"query": "sum by (job) (rate(up[5m]))", "step": 60, **_RECENT}),
    ("series", {"match[]": "up", **_RECENT}),
    ("labels", _RECENT),
    ("label/job/values", _RECENT),
    ("label/__name__/values", _RECENT),
)


def _ask(node: Node, path: str, parameters: dict[str, object]) -> tuple[int, object]:
    status, body = request(node, "GET", f"/api/v1/{path}?{urlencode(parameters)}")
    return status, json.loads(body).get("data")


def test_three_nodes_answer_from_local_partitions_in_an_outage(tmp_path: Path) -> None:
    with Cluster(tmp_path, size=3, settings=(f"path.repo={tmp_path / 'repos'}",)) as cluster:
        first = cluster.node(0)
        for statement in list_setup(shards=3):
            first.sql(statement)
        samples = [((start - 60 * back) * 1000, 9 - back) for start in (_OLD_S + 600, _NEW_S) for back in (2, 1, 0)]
        write_samples(first, "prometheus", encode_series({"__name__": "up", "job": "a"}, samples))
        ((key,),) = rows(first, "SELECT _id FROM logs WHERE n = 5")
        wanted = {sql: rows(first, sql) for sql in (*LOCAL_QUERIES, f"SELECT n FROM logs WHERE _id = '{key}'")}
        series = [_ask(first, *question) for question in _PROMQL]
        assert all(status == 200 and data for status, data in series)
        for day in COLD_DAYS:
            first.sql(f"ALTER TABLE logs PARTITION (day = {day}) MOVE TO REPOSITORY r")
        first.sql(f"ALTER TABLE prometheus.samples PARTITION (time_partition = {_OLD_S}000) MOVE TO REPOSITORY r")
        first.sql("SET GLOBAL cluster.cold.cache_size = '0b'")
        shutil.move(tmp_path / "repos" / "r", tmp_path / "away")
        for node in cluster.nodes:
            for sql, answer in wanted.items():
                assert rows(node, sql) == answer, sql
            assert [_ask(node, *question) for question in _PROMQL] == series
        for number, sql in enumerate(COLD_QUERIES):
            assert refusal(cluster.node(number % 3), sql).status == 503, sql
        assert _ask(first, "query", {"query": "up", "time": _OLD_S + 600})[0] == 503
