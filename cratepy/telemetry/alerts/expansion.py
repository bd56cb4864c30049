"""Replaces the recorded metrics in a query of PromQL with the queries of their rules.

While a sender stalls, nothing is recorded, because a stored sample cannot be corrected. An alert on ``site:errors > 1``
can still look ahead, as ``(sum by (site) (errors)) > 1``.
"""

from __future__ import annotations

from collections import deque
from typing import NamedTuple

from cratepy import limits
from cratepy.model.catalog.catalog_objects import RuleGroup
from cratepy.model.catalog.rules import Rule
from cratepy.sql.promql.tokens import GROUPINGS, split_tokens
from cratepy.telemetry.alerts.independence import quote_string
from cratepy.telemetry.alerts.recorders import Recorder, Recorders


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
    if not recorders.find(group, rule):
        return Expansion(rule.query, rule.query, ())
    expander = _Expander(recorders, group)
    try:
        expander.write_query(rule)
    except _NotExpandable:
        return None
    return Expansion(" ".join(expander.query), " ".join(expander.unfiltered), tuple(expander.used))


class _Expander:
    """Writes both texts of an expansion, piece by piece."""

    def __init__(self, recorders: Recorders, group: RuleGroup) -> None:
        self._recorders = recorders
        self._group = group
        self.query: list[str] = []
        self.unfiltered: list[str] = []
        self.used: list[Recorder] = []

    def write_query(self, rule: Rule) -> None:
        recorded = self._recorders.find(self._group, rule)
        tokens = deque(token for _, token in split_tokens(rule.query))
        while tokens:
            if tokens[0] in recorded:
                self._write_selector(tokens, recorded[tokens[0]])
            elif tokens[0].lower() in GROUPINGS:  # A label may have the name of a metric, here or within braces.
                self._write(tokens.popleft(), *_take_brackets(tokens, "()"))
            else:
                self._write(*(_take_brackets(tokens, "{}") or [tokens.popleft()]))

    def _write_selector(self, tokens: deque[str], recorders: list[Recorder]) -> None:
        """Write a selector such as ``site:errors[5m]`` as ``(first rule or second rule)[5m:30s]``."""
        metric = tokens.popleft()
        for position, recorder in enumerate(recorders):
            self._write("or" if position else "((")
            self._write_recorder(recorder)
        self._write(")")
        if matchers := _take_brackets(tokens, "{}"):
            # PromQL cannot apply matchers to an expression, so the series from before the stall select the results.
            range_ms = limits.SENDER_WAIT_MS + limits.RULE_CATCH_UP_MS
            self.query += ["and last_over_time(", metric, *matchers, f"[{range_ms}ms])"]
        self._write(")")
        time_range = _take_brackets(tokens, "[]")
        if time_range and ":" not in time_range:
            time_range.insert(-1, f":{recorders[0].group.options.interval_ms}ms")
        self._write(*time_range)

    def _write_recorder(self, recorder: Recorder) -> None:
        group, _, rule = recorder
        self.used.append(recorder)
        reads_alike = group.name.schema == self._group.name.schema and group.sources == self._group.sources
        is_computed = rule.kind == "recording" and rule.language == "promql"
        if not reads_alike or not is_computed or len(self.used) > limits.RULE_CHAIN_METRICS_MAX:
            raise _NotExpandable
        self._write("label_replace(" * len(rule.labels) + "(")
        self.write_query(rule)
        self._write(")")
        for name, value in rule.labels.items():
            self._write(f', {quote_string(name)}, {quote_string(value.replace("$", "$$"))}, "", "")')

    def _write(self, *pieces: str) -> None:
        self.query += pieces
        self.unfiltered += pieces


def _take_brackets(tokens: deque[str], brackets: str) -> list[str]:
    """If the tokens begin with the first bracket, remove and return all up to the second one."""
    if not tokens or tokens[0] != brackets[0]:
        return []
    return [tokens.popleft() for _ in range(tokens.index(brackets[1]) + 1)]
