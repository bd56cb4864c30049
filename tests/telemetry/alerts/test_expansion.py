"""Tests how recorded metrics are replaced with the queries of their rules."""

from __future__ import annotations

import pytest

from cratepy.model.catalog.catalog_objects import RuleGroup
from cratepy.sql.promql.parser import parse_query
from cratepy.telemetry.alerts.expansion import Expansion, expand_query
from cratepy.telemetry.alerts.recorders import Recorders
from tests.named_limits import limits
from tests.sql.analyze.helpers import with_tables


def expand(query: str) -> Expansion | None:
    state = with_tables(
        "CREATE RULE GROUP g WITH (interval = '30s') AS RECORD total AS PROMQL 'a + b # total', "
        "RECORD twice AS PROMQL 'total * 2', RECORD twice WITH (labels = {k = 'v'}) AS PROMQL 'c', "
        f"RECORD circle AS PROMQL 'circle + 1', ALERT x AS PROMQL '{query}'"
    )
    (group,) = state.objects_of_kind(RuleGroup)
    return expand_query(Recorders(state), group, group.rules[-1])


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("twice > 1", '((a + b) * 2 or label_replace(c, "k", "v", "", "")) > 1'),
        ("rate(total[ 5m ])", "rate((a + b)[5m:30s])"),
        ("rate(total[5m:1m] offset 1h)", "rate((a + b)[5m:1m] offset 1h)"),
        ('sum BY (total) (c{total="} total"}) / total', 'sum by (total) (c{total="} total"}) / (a + b)'),
        ("c * on (k) group_left (total) total", "c * on (k) group_left (total) (a + b)"),
    ],
)
def test_only_selectors_are_replaced(query: str, expected: str) -> None:
    expansion = expand(query)
    assert expansion is not None
    assert parse_query(expansion.query) == parse_query(expansion.unfiltered) == parse_query(expected)


def test_matchers_select_from_the_recorded_series() -> None:
    expansion = expand('total{k="}"} > 1')
    assert expansion is not None
    range_ms = limits.SENDER_WAIT_MS + limits.RULE_CATCH_UP_MS
    assert parse_query(expansion.query) == parse_query(f'(a + b and last_over_time(total{{k="}}"}}[{range_ms}ms])) > 1')
    assert parse_query(expansion.unfiltered) == parse_query("a + b > 1")


def test_a_rule_that_reads_itself_has_no_expansion() -> None:
    assert expand("circle > 1") is None
