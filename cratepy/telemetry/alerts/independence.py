"""Finds the results of a rule that a stalled sender cannot change, so that the alerts of other senders need not wait.

``sum by (site) (rate(errors[5m])) > 1`` computes each site from the series of that site alone. If all series that have
stopped are of the site east, the result for west is final. In ``sum(rate(errors[5m])) > 1``, any such series matters.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Final, NamedTuple

import msgspec

from cratepy.model.plan import promql
from cratepy.model.plan.promql import (
    FunctionCall,
    LabelMatcher,
    Node,
    Operation,
    Selector,
    SeriesAggregate,
    String,
    Subquery,
)
from cratepy.sql.analyze.query.promql_functions import LOOKBACK_MS
from cratepy.telemetry.alerts.transitions import LabelSet, to_label_set

#: The functions whose result can depend on series with any labels.
_MIXING: Final = ("absent", "absent_over_time", "scalar", "info")


class Partitioning(NamedTuple):
    """The labels in which a result agrees with all series that it is made from, as with ``by`` or ``without``."""

    labels: frozenset[str]
    is_without: bool

    def project(self, labels: Mapping[str, str]) -> LabelSet:
        return to_label_set({name: text for name, text in labels.items() if (name in self.labels) != self.is_without})


def find_partitioning(query: Node, external_labels: Collection[str]) -> Partitioning:
    """Return the labels that no step of a query removes, changes or ignores."""
    steps = list(_list_steps(query))
    lost = {promql.NAME_LABEL, "le", *external_labels}.union(*(step.labels for step in steps if step.is_without))
    kept = [step.labels for step in steps if not step.is_without]
    if kept:
        return Partitioning(frozenset.intersection(*kept) - lost, is_without=False)
    return Partitioning(frozenset(lost), is_without=True)


def write_stopped_queries(
    query: Node, partitioning: Partitioning, *, silent_ms: int, stalled_ms: int
) -> list[str] | None:
    """Return queries for the partitions with a series that was there ``stalled_ms`` ago, and not for ``silent_ms``.

    Return None if the query reads times that do not simply precede its own.
    """
    grouping = "without" if partitioning.is_without else "by"
    labels = ", ".join(map(quote_string, sorted(partitioning.labels - {promql.NAME_LABEL})))
    queries = []
    for selector, around in promql.list_selectors(query):
        reach_ms = measure_reach(selector, around)
        if reach_ms is None:
            return None
        series = write_selector(selector.matchers)
        known = f"last_over_time({series}[{stalled_ms + max(reach_ms - LOOKBACK_MS, LOOKBACK_MS)}ms])"
        alive = f"last_over_time({series}[{silent_ms}ms])"
        # A series with a stale marker, such as that of a replaced pod, is not missed if its partition has others.
        recent = f"last_over_time({series}[{LOOKBACK_MS}ms] offset {stalled_ms}ms)"
        ended = f"({recent} unless {series} offset {stalled_ms}ms unless {series})"
        count = f"count {grouping} ({labels})"
        queries.append(f"{count} ({known} unless {alive} unless {ended}) or {count} ({known}) unless {count} ({alive})")
    return list(dict.fromkeys(queries))


def measure_reach(selector: Selector, around: tuple[Subquery, ...]) -> int | None:
    """Return how far before the query's time a selector reads, or None if it may read any time."""
    parts: tuple[Selector | Subquery, ...] = (selector, *around)
    if any(part.at is not None or part.range_formula or part.offset_formula or part.offset_ms < 0 for part in parts):
        return None
    return LOOKBACK_MS + sum(part.offset_ms + (part.range_ms or 0) for part in parts)


def write_selector(matchers: Iterable[LabelMatcher]) -> str:
    written = (f"{quote_string(matcher.name)}{matcher.operator}{quote_string(matcher.value)}" for matcher in matchers)
    return "{" + ",".join(written) + "}"


def _list_steps(node: Node) -> Iterator[Partitioning]:
    """Yield the labels that each step of a query leaves alone."""
    match node:
        case SeriesAggregate():
            yield Partitioning(frozenset(node.labels), node.is_without)
        case Operation():
            yield Partitioning(frozenset(node.labels), not node.is_on)
        case FunctionCall() if node.name in _MIXING:
            yield Partitioning(frozenset(), is_without=False)
    # The first string of label_replace, label_join or count_values is the label that it sets.
    strings = [operand.value for operand in promql.operands_of(node) if isinstance(operand, String)]
    yield Partitioning(frozenset(strings[:1]), is_without=True)
    for operand in promql.operands_of(node):
        yield from _list_steps(operand)


def quote_string(text: str) -> str:
    return msgspec.json.encode(text).decode()
