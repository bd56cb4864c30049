"""Replaces the recorded metrics in a query of PromQL with the queries of their rules.

While a sender stalls, nothing is recorded, because a stored sample cannot be corrected. An alert on ``site:errors > 1``
can still look ahead, as ``(sum by (site) (errors)) > 1``.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from cratepy import limits
from cratepy.model.catalog.catalog_objects import RuleGroup
from cratepy.model.catalog.rules import Rule
from cratepy.telemetry.alerts.independence import quote_string
from cratepy.telemetry.alerts.recorders import Recorder, Recorders

_STRING: Final = r""""(?>\\.|[^"\\])*+"|'(?>\\.|[^'\\])*+'|`[^`]*+`"""
_MATCHERS: Final = rf"""\{{(?>{_STRING}|[^{{}}"'`])*+\}}"""
#: A name with its matchers and its range, or else a part of a query that has no metric.
_SELECTOR: Final = re.compile(
    rf"{_STRING}|{_MATCHERS}|#[^\n]*|\b(?:by|without|on|ignoring)\s*\([^()]*\)"
    rf"|(?P<metric>[\w:.]+)(?P<matchers>\s*{_MATCHERS})?(?:\s*\[(?P<range>\w+)\])?"
)


class Expansion(NamedTuple):
    """A query that needs no current samples of recorded series."""

    query: str
    #: The same without the matchers of recorded metrics, so that all its selectors read the series of agents.
    unfiltered: str
    #: The rules whose queries it contains.
    recorders: tuple[Recorder, ...]


class _NotExpandable(Exception):
    """Raised if a query cannot stand in for the series that it records."""


def expand_query(recorders: Recorders, group: RuleGroup, rule: Rule) -> Expansion | None:
    """Return the expansion of a rule of PromQL, or None if it reads series that it cannot compute itself."""
    expander = _Expander(recorders, group, is_filtered=True)
    try:
        query = expander.expand(rule)
        unfiltered = _Expander(recorders, group, is_filtered=False).expand(rule)
    except _NotExpandable:
        return None
    return Expansion(query, unfiltered, tuple(expander.used))


class _Expander:
    def __init__(self, recorders: Recorders, group: RuleGroup, *, is_filtered: bool) -> None:
        self._recorders = recorders
        self._group = group
        self._is_filtered = is_filtered
        self.used: list[Recorder] = []

    def expand(self, rule: Rule) -> str:
        found = self._recorders.find(self._group, rule)
        if not found:
            return rule.query
        return _SELECTOR.sub(lambda match: self._expand_selector(match, found.get(match["metric"], [])), rule.query)

    def _expand_selector(self, selector: re.Match[str], recorders: list[Recorder]) -> str:
        if not recorders:
            return selector[0]
        query = "(" + " or ".join(map(self._expand_recorder, recorders)) + ")"
        if selector["matchers"] and self._is_filtered:
            # PromQL cannot apply matchers to an expression, so the series from before the stall select the results.
            range_ms = limits.SENDER_WAIT_MS + limits.RULE_CATCH_UP_MS
            query = f"({query} and last_over_time({selector['metric']}{selector['matchers']}[{range_ms}ms]))"
        if selector["range"]:
            query += f"[{selector['range']}:{recorders[0].group.options.interval_ms}ms]"
        return query

    def _expand_recorder(self, recorder: Recorder) -> str:
        group, _, rule = recorder
        self.used.append(recorder)
        reads_alike = group.name.schema == self._group.name.schema and group.sources == self._group.sources
        is_computed = rule.kind == "recording" and rule.language == "promql"
        if not reads_alike or not is_computed or len(self.used) > limits.RULE_CHAIN_METRICS_MAX:
            raise _NotExpandable
        query = f"({self.expand(rule)}\n)"  # The query may end in a comment.
        for name, value in rule.labels.items():
            query = f'label_replace({query}, {quote_string(name)}, {quote_string(value.replace("$", "$$"))}, "", "")'
        return query
