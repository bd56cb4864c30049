"""Tests which labels a result shares with all series that it is made from."""

from __future__ import annotations

import pytest

from cratepy.sql.promql.parser import parse_query
from cratepy.telemetry.alerts.independence import find_partitioning, write_stopped_queries


@pytest.mark.parametrize(
    ("query", "kept"),
    [
        ("rate(a[5m]) / b > 1", "job site"),
        ("histogram_quantile(0.9, sum by (le, site) (a))", "site"),
        ("sum without (job) (a)", "site"),
        ("a / on (job) group_left b", "job"),
        ("a unless ignoring (site) b", "job"),
        ('label_replace(a, "site", "$1", "job", "(.*)")', "job"),
        ('count_values by (site, job) ("job", a)', "site"),
        ("a > scalar(b)", ""),
        ("topk(3, a)", ""),
        ('absent(a{site="west"})', ""),
    ],
)
def test_only_the_labels_count_that_every_step_keeps(query: str, kept: str) -> None:
    partitioning = find_partitioning(parse_query(query), ["cluster"])
    labels = dict.fromkeys(("__name__", "cluster", "job", "le", "site"), "x")
    assert [name for name, _ in partitioning.project(labels)] == kept.split()
    assert all(map(parse_query, write_stopped_queries(parse_query(query), partitioning, silent_ms=1, stalled_ms=2)))
