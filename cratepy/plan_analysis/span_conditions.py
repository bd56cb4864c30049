"""Builds the conditions that test whether a time is in a set of spans."""

from __future__ import annotations

from cratepy.model.plan.expressions import TRUE, Call, Expression, Literal
from cratepy.model.plan.walk import conjunction, disjunction
from cratepy.types.data_types import BOOLEAN, DataType, TypeKind
from cratepy.types.temporal import TICKS_PER_DAY
from cratepy.types.time_spans import ALL_TIMES, EARLIEST, END, NULL_TIME, Span, Spans, unite
from cratepy.types.values import INTEGER_RANGES


def build_span_condition(time: Expression, spans: Spans) -> Expression:
    """Return a condition that is true exactly if the time, which may be NULL, is in one of the spans.

    It consists of plain comparisons, so that partitions and blocks are pruned by it.
    """
    if spans == ALL_TIMES:
        return TRUE
    is_null = Call("op_isnull", (time,), BOOLEAN)
    alternatives: list[Expression] = [is_null] if spans and spans[0][0] == NULL_TIME else []
    for start, end in unite(_fit_to_type(span, time.type) for span in spans):
        bounds = [("op_>=", start)] * (start > EARLIEST) + [("op_<", end)] * (end < END)
        if end > EARLIEST:
            terms = [Call(operator, (time, Literal(bound, time.type)), BOOLEAN) for operator, bound in bounds]
            alternatives.append(conjunction(terms or [Call("op_not", (is_null,), BOOLEAN)]))
    return disjunction(alternatives)


def _fit_to_type(span: Span, kind: DataType) -> Span:
    """Return the span that has the same dates or integers, and whose ends are values of the type or unbounded."""

    def fit(edge: int) -> int:
        if not EARLIEST < edge < END:
            return edge
        if kind.kind == TypeKind.DATE:
            return edge + -edge % TICKS_PER_DAY
        lowest, highest = INTEGER_RANGES.get(kind.kind, (EARLIEST, END))
        return EARLIEST if edge < lowest else END if edge > highest else edge

    return fit(span[0]), fit(span[1])
