"""Finds the rules that write the series which another rule reads."""

from __future__ import annotations

import re
from typing import NamedTuple

import trio

from cratepy import limits
from cratepy.model.catalog.catalog_objects import RuleGroup
from cratepy.model.catalog.rules import METRICS_SCHEMA, Rule
from cratepy.model.cluster.rule_states import list_keyed_rules
from cratepy.model.cluster.state import ClusterState
from cratepy.sql.promql.parser import parse_query
from cratepy.sql.promql.rule_scopes import RuleScope, lacks_label
from cratepy.telemetry.alerts.series import ALERTS_METRIC


def list_names(rule: Rule) -> list[str]:
    """Return the words of a query that may be metrics or labels. In SQL, those stand within strings."""
    return re.findall(r"[\w:.]+", rule.query)


class Recorder(NamedTuple):
    """A recording rule, or an alerting rule as the writer of ``ALERTS``."""

    group: RuleGroup
    key: str
    rule: Rule


class Recorders:
    """The running rules of one cluster state, by the metrics that they write. Build it on a worker thread."""

    def __init__(self, state: ClusterState) -> None:
        self.objects = state.objects
        self._by_metric: dict[str, list[Recorder]] = {}
        self._series = set[tuple[str, str]]()
        for group in state.objects_of_kind(RuleGroup):
            for key, rule in list_keyed_rules(group) if group.options.enabled else ():
                metric = rule.name if rule.kind == "recording" else ALERTS_METRIC
                self._by_metric.setdefault(metric, []).append(Recorder(group, key, rule))
                if rule.kind == "recording":
                    self._series.add((group.series_schema, key))

    def is_recorded(self, schema: str, key: str) -> bool:
        """Return True if some rule with the name and the labels of this key records into the schema."""
        return (schema, key) in self._series

    def find(self, group: RuleGroup, rule: Rule) -> dict[str, list[Recorder]]:
        """Return the writers of each metric that the query of a rule names."""
        sources = group.sources or (METRICS_SCHEMA,)
        found: dict[str, list[Recorder]] = {}
        for metric in dict.fromkeys(list_names(rule)):
            for recorder in self._by_metric.get(metric, ()):
                is_among_sources = recorder.rule.kind == "recording" and recorder.group.series_schema in sources
                if is_among_sources or recorder.group.name.schema == group.name.schema:
                    found.setdefault(metric, []).append(recorder)
        return found

    def describe_scope(self, group: RuleGroup, rule: Rule, external_labels: dict[str, str]) -> RuleScope:
        """Return what the compiler has to know about a rule of PromQL."""
        recorded_in = {}
        for metric, recorders in self.find(group, rule).items():
            schemas = {recorder.group.series_schema for recorder in recorders}
            if others := schemas.difference(group.sources or (METRICS_SCHEMA,)):
                recorded_in[metric] = tuple(sorted(others))
        return RuleScope(
            schema="" if group.sources else group.name.schema,
            recorded_in=recorded_in,
            external_labels=external_labels,
            recorded_without={name: self._list_without(name, group, rule, {}) for name in external_labels},
        )

    def _list_without(self, label: str, group: RuleGroup, rule: Rule, seen: dict[str, bool]) -> tuple[str, ...]:
        """Return the recorded metrics in a rule's query that lack a label. ``seen`` has the answers so far."""
        found = self.find(group, rule)
        for metric, recorders in found.items():
            if metric not in seen and metric != ALERTS_METRIC and len(seen) < limits.RULE_CHAIN_METRICS_MAX:
                seen[metric] = False  # A rule may read its own series.
                seen[metric] = all(self._records_without(label, recorder, seen) for recorder in recorders)
        return tuple(metric for metric in found if seen.get(metric))

    def _records_without(self, label: str, recorder: Recorder, seen: dict[str, bool]) -> bool:
        group, _, rule = recorder
        if label in rule.labels:
            return False
        if rule.language == "sql":
            return label not in list_names(rule)
        return lacks_label(parse_query(rule.query), label, self._list_without(label, group, rule, seen))


class RecorderCache:
    """The `Recorders` of the latest cluster state, which all groups of a node share."""

    def __init__(self) -> None:
        self._recorders: Recorders | None = None

    async def get(self, state: ClusterState) -> Recorders:
        if self._recorders is None or self._recorders.objects is not state.objects:
            self._recorders = await trio.to_thread.run_sync(Recorders, state)
        return self._recorders
