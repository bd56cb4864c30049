"""Tests when a rule spends a query on finding out whether a late table has its metrics."""

from __future__ import annotations

from types import SimpleNamespace
from unittest import mock

import pytest
import trio

from cratepy.model.catalog.catalog_objects import RuleGroup
from cratepy.model.catalog.names import RelationName
from cratepy.model.cluster.rule_states import GroupState, RuleState
from cratepy.sql.promql.rule_scopes import RuleScope
from cratepy.telemetry.alerts.group_sources import GroupSources
from cratepy.telemetry.alerts.profiles import Profile
from cratepy.telemetry.alerts.recorders import RecorderCache
from cratepy.telemetry.alerts.senders import Progress
from tests.sql.analyze.helpers import with_tables

NOW_MS = 1_000_000
LATE_MS = NOW_MS - 35_000
OTLP = RelationName("otel", "metrics")


@pytest.mark.parametrize(
    ("progress", "waited_ms", "queries"),
    [(Progress(LATE_MS), 20_000, 0), (Progress(LATE_MS), 33_000, 1), (Progress(LATE_MS, stalled_ms=LATE_MS), 0, 1)],
)
def test_a_lag_costs_a_query_only_once_the_rule_is_late(progress: Progress, waited_ms: int, queries: int) -> None:
    (group,) = with_tables("CREATE ALERT a WITH (interval = '1s') AS PROMQL 'up == 0'").objects_of_kind(RuleGroup)
    states = {}
    services = SimpleNamespace(clock=SimpleNamespace(wall_ms=lambda: NOW_MS), rule_states=states)
    sources = GroupSources(services, SimpleNamespace(find_progress={OTLP: progress}.get), RecorderCache())
    tables = (OTLP, RelationName("prometheus", "samples"))
    sources.profiles = {"a": Profile(rule=group.rules[0], scope=RuleScope(), tables=tables, reads_promql=True)}
    with mock.patch.object(sources, "_has_metrics", return_value=False) as has_metrics:
        for scheduled_ms in (NOW_MS - waited_ms, NOW_MS):  # The answer is kept after the rule has caught up.
            states[group.id] = GroupState(rules={"a": RuleState(scheduled_ms=scheduled_ms)})
            trio.run(sources._find_related_tables, group)
            assert sources.find_progress("a") == {OTLP: Progress() if queries else progress}
    assert has_metrics.call_count == queries
