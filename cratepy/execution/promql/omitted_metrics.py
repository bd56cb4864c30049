"""Finds the metrics that an input leaves to tables of other schemas, before any of its rows is read.

For example, ``prometheus.samples`` has ``up``, and the newer ``team.samples`` has ``up`` and ``jobs``. A query that
names no schema then takes only ``jobs`` from ``team``. :mod:`cratepy.sql.promql.precedence` has the rule.
"""

from __future__ import annotations

from functools import cache

from cratepy.execution.promql.input_rows import Omission
from cratepy.functions.evaluate import NO_COLUMNS, evaluate_expression
from cratepy.functions.promql.matchers import select_values
from cratepy.functions.promql.otlp_names import list_series_names
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.promql import NAME_LABEL, describe_omission, list_selectors
from cratepy.model.plan.relations import SeriesEvaluation


def find_omissions(operator: SeriesEvaluation, statement: StatementContext) -> dict[int, Omission]:
    """Return what is left out by the number of the input. The statement gets a warning if a table loses a metric."""
    selectors = {selector.number: selector for selector, _ in list_selectors(operator.expression)}

    @cache
    def read_names(list_index: int, selector: int) -> frozenset[str]:
        """Return the names in one of the operator's lists of metrics that a selector accepts."""
        rows = evaluate_expression(operator.metric_lists[list_index], NO_COLUMNS, statement) or ()
        names = {name for row in rows for name in list_series_names(*row)}
        matchers = [matcher for matcher in selectors[selector].matchers if matcher.name == NAME_LABEL]
        return frozenset(select_values(matchers, list(names)))

    omissions: dict[int, Omission] = {}
    for precedence in operator.precedences:
        taken = frozenset().union(*(read_names(index, precedence.selector) for index in precedence.preferred))
        if not taken:
            continue
        offered = read_names(precedence.offered, precedence.selector)
        # In ``sum({job="api"})``, a further metric would change the sum, so the input may add none at all.
        is_whole_input = precedence.is_exclusive or offered <= taken
        omissions[precedence.input] = Omission(taken, is_whole_input=is_whole_input)
        if offered and (is_whole_input or not offered.isdisjoint(taken)):
            statement.warnings[describe_omission(precedence.schema)] = None
    return omissions
