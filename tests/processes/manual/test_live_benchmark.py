"""The benchmark of a normal day sends what real senders do, reads everything back, and notices different answers."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from benchmarks.live import day, fresh_lines, queries, report, senders  # noqa: TID251 - it is the subject
from benchmarks.live.heads import WrittenHeads  # noqa: TID251
from benchmarks.live.log_traffic import LINES, SEARCH  # noqa: TID251
from benchmarks.live.options import Options  # noqa: TID251
from benchmarks.live.plan import make_plan  # noqa: TID251
from benchmarks.series.servers import Cratepy  # noqa: TID251
from harness import prometheus
from harness.processes import Cluster

pytestmark = pytest.mark.processes

_NOON_S = 1_767_268_800


def test_a_short_day_is_measured_and_read_back(tmp_path: Path) -> None:
    plan = make_plan(Options(size=0.01, heads=0, seconds=15, pace=100), now_s=_NOON_S)
    outcome = day.measure(Cratepy("cratepy", Cluster(tmp_path, size=1, name="live")), None, plan, quiet_s=0.05)
    counts = {name: len(times_ms) for name, times_ms in outcome.times_ms.items()}
    wanted = {day.DASHBOARD: 3, day.RULES: 1, SEARCH: 3, LINES: 15, day.OTLP: 1, day.TELEGRAF: 1}
    wanted |= dict.fromkeys([day.FIRST_DASHBOARD, *day.AGENT_DASHBOARDS], 1)
    assert {name: counts[name] for name in wanted} == wanted
    assert len(outcome.answers) == 30
    assert all(outcome.answers.values())
    assert (outcome.refused_requests, outcome.heads_in_all, outcome.heads_while_measured) == (0, 1, 1)
    # There are 20 scrapes of a host and two pods, and the stale markers of nine pods.
    assert outcome.head_samples == 20 * 600 + 9 * 50

    outcomes = {"cratepy": outcome, "three nodes": outcome, "Prometheus": outcome}
    assert not list(report.find_differences(outcomes))
    claims = [row.make_claim() for row in report.list_day_rows(outcomes, has_log_server=False)]
    assert [claim.ratio for claim in claims if claim and claim.peer_name == "Prometheus"] == [1] * 12

    panel = queries.PANELS[2]
    changed = {labels: points * [[1], [1.0001]] for labels, points in outcome.answers[panel].items()}
    for name in ("Prometheus", "an earlier commit"):
        wrong = replace(outcome, answers=outcome.answers | {panel: changed})
        (difference,) = report.find_differences(outcomes | {name: wrong})
        assert difference.startswith(panel)


def test_fresh_lines_are_measured_and_read_back(tmp_path: Path) -> None:
    server = Cratepy("cratepy", Cluster(tmp_path, size=1, name="live"))
    outcome = fresh_lines.measure(server, shippers=1, phase_s=10, pace=100, quiet_s=0.05)
    assert {name: len(times_ms) for name, times_ms in outcome.times_ms.items()} == {LINES: 10, SEARCH: 2}


def test_remote_write_omits_a_value_of_zero_and_keeps_a_stale_marker() -> None:
    labels = {"__name__": "up", "job": "x" * 100}
    writer = senders.RemoteWriter([senders.Series(labels, senders.Kind.LOAD)] * 3)
    pieces = writer.encode(np.full(3, 2**40), np.array([0, 0.5, prometheus.STALE]))
    only_time = prometheus.encode_fields((2, prometheus.encode_fields((2, 2**40))))
    assert [b"".join(row) for row in pieces] == [
        prometheus.encode_series(labels, more=only_time),
        prometheus.encode_series(labels, [(2**40, 0.5)]),
        prometheus.encode_series(labels, [(2**40, prometheus.STALE)]),
    ]


def test_the_next_heads_are_predicted_once_every_shard_has_written_the_others() -> None:
    class Segments:
        rows = ((0, 100),)

        def sql(self, statement: str) -> object:
            return {"rows": self.rows}

    heads = WrittenHeads(node := Segments(), shards=2)
    assert (heads.count(), heads.predict_rows(2)) == (1, None)
    node.rows = (0, 100), (1, 110)
    assert (heads.count(), heads.predict_rows(2), heads.predict_rows(3)) == (2, 399, None)
    node.rows = (0, 180), (1, 200)
    assert (heads.count(), heads.predict_rows(3)) == (4, 533)


@pytest.mark.parametrize("minutes", [-3, 0, 2, 30, 200])
def test_a_day_lies_in_the_past_and_in_one_partition(minutes: int) -> None:
    now_s = _NOON_S + 12 * 3600 + minutes * 60
    plan = make_plan(Options(size=1), now_s=now_s)
    assert plan.start_s < now_s - 30
    assert plan.first_s // 86_400 == (plan.end_s - 1) // 86_400
