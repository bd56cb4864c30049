"""Leaves out the metrics that an input has to yield to tables of other schemas, before any of its rows is read.

:mod:`cratepy.sql.promql.precedence` has the rule.
"""

from __future__ import annotations

from functools import cache

from cratepy.functions.evaluate import NO_COLUMNS, evaluate_expression
from cratepy.functions.promql.matchers import select_values
from cratepy.functions.promql.otlp_names import list_series_names
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.promql import NAME_LABEL, describe_omission, list_selectors
from cratepy.model.plan.relations import SeriesEvaluation


def decide_contests(operator: SeriesEvaluation, statement: StatementContext) -> dict[int, frozenset[str] | None]:
    """Return the metrics to leave out by the numbers of the inputs, or None for all of an input's metrics.

    The statement gets a warning for each table that has such a metric.
    """
    selectors = {one.number: one for one, _ in list_selectors(operator.expression)}

    @cache
    def read_names(index: int, selector: int) -> frozenset[str]:
        rows = evaluate_expression(operator.metric_lists[index], NO_COLUMNS, statement) or ()
        names = {name for row in rows for name in list_series_names(*row)}
        matchers = [one for one in selectors[selector].matchers if one.name == NAME_LABEL]
        return frozenset(select_values(matchers, list(names)))

    omitted: dict[int, frozenset[str] | None] = {}
    for contest in operator.contests:
        if taken := frozenset().union(*(read_names(index, contest.selector) for index in contest.rivals)):
            own = read_names(contest.own, contest.selector)
            is_whole = contest.is_exclusive or own <= taken
            omitted[contest.input] = None if is_whole else taken
            if own and (is_whole or not own.isdisjoint(taken)):
                statement.warnings[describe_omission(contest.schema)] = None
    return omitted
