"""Finds the conditions that bound the time of a query with ``time_bucket_gapfill``.

Gap filling has to know its first and last bucket. For ``WHERE ts >= $1 AND ts < $2``, ``find_comparisons`` yields
``op_>=`` with ``$1`` and ``op_<`` with ``$2``, from which ``gap_filling`` derives the range.

A bound is a comparison that every grouped row has passed. Its other side is constant within the statement, and may
have scalar subqueries that do not refer to the query's rows.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence, Set

from cratepy.functions.scalar.time.zones import CAST_IN_ZONE
from cratepy.model.plan.expressions import MIRRORED_COMPARISONS, Call, Cast, Expression, Literal, conjuncts
from cratepy.model.plan.relations import Apply, Filter, Join, Relation
from cratepy.model.plan.walk import column_ids, expression_key, has_columns, replace_subexpressions
from cratepy.plan_analysis.restrictions import Term, analyze_condition, required_parts
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.session_zone import build_cast
from cratepy.types.data_types import DATETIME_KINDS


def list_row_steps(rows: Relation) -> Iterator[Filter | Join | Apply]:
    """Yield the filters, inner joins and subqueries of FROM and WHERE that every one of the rows has passed."""
    pending = [rows]
    while pending:
        match step := pending.pop():
            case Filter():
                yield step
                pending.append(step.child)
            case Apply():
                yield step
                pending.append(step.left)
            case Join(kind="inner" | "cross"):
                yield step
                pending += (step.left, step.right)
            case Join(kind="left" | "right"):
                pending.append(step.left if step.kind == "left" else step.right)


def list_conditions(steps: Sequence[Filter | Join | Apply]) -> list[Expression]:
    """Return the conjuncts of the filters and joins among the steps."""
    conditions = (
        step.predicate if isinstance(step, Filter) else step.condition for step in steps if not isinstance(step, Apply)
    )
    return [term for condition in conditions for term in conjuncts(condition)]


def find_comparisons(
    time: Expression, conditions: Sequence[Expression], constant_ids: Set[int] | None, *, is_any_spelling: bool
) -> Iterator[tuple[str, Sequence[Expression]]]:
    """Yield the operator and the constants of each condition of the form ``time <operator> constant``.

    Unless ``constant_ids`` is None, a constant may read those columns and the columns of an enclosing query. With
    ``is_any_spelling``, negated comparisons and lists of values count too.
    """

    def is_constant(value: Expression) -> bool:
        return not has_columns(value) if constant_ids is None else column_ids(value) <= constant_ids

    wanted = expression_key(strip_implicit_casts(time))
    for condition in conditions:
        if is_any_spelling or (isinstance(condition, Call) and condition.function in MIRRORED_COMPARISONS):
            for term in required_parts(analyze_condition(condition, is_constant)):
                if isinstance(term, Term) and term.values and not term.is_negated:
                    is_discrete = all(
                        value.type.is_integer or value.type.kind in DATETIME_KINDS for value in term.values
                    )
                    if is_discrete and expression_key(strip_implicit_casts(term.operand)) == wanted:
                        yield term.operator, term.values


def strip_implicit_casts(expression: Expression) -> Expression:
    """Remove the implicit casts around an expression, including those between local times and moments."""
    while True:
        match expression:
            case Cast(argument, is_implicit=True):
                expression = argument
            case Call(function, (argument, _, Literal("implicit"))) if function == CAST_IN_ZONE:
                expression = argument
            case _:
                return expression


def find_unconverted_time(time: Expression) -> Expression:
    """Return the time inside any AT TIME ZONE and casts between times. A bound for it implies one for ``time``."""
    while True:
        match time:
            case Cast(argument) | Call("timezone", (_, argument)) if argument.type.kind in DATETIME_KINDS:
                time = argument
            case Call(function, (argument, *_)) if function == CAST_IN_ZONE and argument.type.kind in DATETIME_KINDS:
                time = argument
            case _:
                return time


def convert_bound(context: Context, bound: Expression, compared: Expression, time: Expression) -> Expression:
    """Convert a bound of ``compared``, which is ``time`` or a part of it, into a bound of ``time``."""
    value = bound if bound.type == compared.type else build_cast(context, bound, compared.type)
    return replace_subexpressions(time, lambda node: value if node is compared else None)
