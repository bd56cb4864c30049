"""Builds the conditions that test whether a time is in a set of spans."""

from __future__ import annotations

from cratepy.model.plan.expressions import TRUE, Call, Expression, Literal
from cratepy.model.plan.walk import conjunction, disjunction
from cratepy.types.data_types import BOOLEAN
from cratepy.types.time_spans import ALL_TIMES, EARLIEST, END, NULL_TIME, Spans


def build_span_condition(time: Expression, spans: Spans) -> Expression:
    """Return a condition that is true exactly if the time, which may be NULL, is in one of the spans.

    It consists of plain comparisons, so that partitions and blocks are pruned by it.
    """
    if spans == ALL_TIMES:
        return TRUE
    is_null = Call("op_isnull", (time,), BOOLEAN)
    alternatives: list[Expression] = [is_null] if spans and spans[0][0] == NULL_TIME else []
    for start, end in spans:
        bounds = [("op_>=", start)] * (start > EARLIEST) + [("op_<", end)] * (end < END)
        if end > EARLIEST:
            terms = [Call(operator, (time, Literal(bound, time.type)), BOOLEAN) for operator, bound in bounds]
            alternatives.append(conjunction(terms or [Call("op_not", (is_null,), BOOLEAN)]))
    return disjunction(alternatives)
