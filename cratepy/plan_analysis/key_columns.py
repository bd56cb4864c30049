"""Traces the key columns of a join down a plan, to the places where a filter by the other side's keys is valid.

A filter passes through an operator if removing the input rows with some key values leaves the operator's output for all
other key values unchanged. That holds for a GROUP BY on the key, for example, but not for a LIMIT.

A filter on the right side of a left or anti join can add rows, because some left rows lose their partners. The join
whose keys are the filter drops those, but ``total / coalesce(rate, 0)`` could fail on them before. Below such an
expression, only the left side is filtered.

In ``shops JOIN (SELECT shop, sum(x) FROM sales GROUP BY shop) s ON s.shop = shops.id``, for example, the ids of the
shops can filter the scan of ``sales``. The planner's key filters and the runtime filters of scans both use this.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Iterator, Sequence, Set
from typing import Final, NamedTuple

from cratepy.model.plan.expressions import Aggregate, Call, Column, Expression, conjuncts
from cratepy.model.plan.relations import (
    DROPS_RIGHT,
    Aggregation,
    Filter,
    Join,
    Project,
    Relation,
    SetOperation,
    Sort,
    WindowCalculation,
    children,
    output_columns,
)
from cratepy.model.plan.walk import child_expressions, expressions_of, output_ids
from cratepy.plan_analysis.can_raise import may_fail, strip_widening
from cratepy.types.data_types import IDENTICAL_KINDS, TypeKind

#: The kinds whose values are equal only if they are stored alike.
_KEY_KINDS: Final = IDENTICAL_KINDS | {TypeKind.UUID}
#: The aggregates that accept any value. Only the overflow of a total could make them fail.
_PLAIN_AGGREGATES: Final = frozenset({"count", "min", "max", "sum", "avg"})


class TracedKeys(NamedTuple):
    """A filter on its way down a plan."""

    #: The output columns that have the key here. There are none if the filter cannot get here.
    ids: Set[int]
    #: The join whose keys are the filter, and the operators that the filter has passed since.
    above: tuple[Relation, ...]


def needs_whole_groups(passed: Sequence[Relation]) -> bool:
    """Return True if a filter has passed a grouping or window whose results may cause an error, as in ``1 / sum(x)``.

    ``passed`` has the operators from the top down. The filter must then remove all rows of a key or none. It would
    leave groups with a part of their rows if it were applied to only some branches of a union, for example.
    """
    groupings = (index for index, step in enumerate(passed) if isinstance(step, Aggregation | WindowCalculation))
    return _may_any_fail(passed[: max(groupings, default=0)])


def _may_any_fail(steps: Iterable[Relation]) -> bool:
    return any(_may_fail_on_values(expression) for step in steps for expression in expressions_of(step))


def _may_fail_on_values(expression: Expression) -> bool:
    if isinstance(expression, Aggregate) and expression.function in _PLAIN_AGGREGATES:
        return any(map(may_fail, child_expressions(expression)))
    return may_fail(expression)


def find_key_column(expression: Expression) -> Column | None:
    """Return the column that an expression is, also behind a cast to a wider integer, if keys can filter it."""
    expression = strip_widening(expression)
    return expression if isinstance(expression, Column) and expression.type.kind in _KEY_KINDS else None


def find_equal_columns(join: Join, side: Relation, other_side: Relation) -> Iterator[tuple[Column, Column]]:
    """Yield the pairs of key columns, from ``side`` and from ``other_side``, that the join requires to be equal."""
    for part in conjuncts(join.condition):
        if isinstance(part, Call) and part.function == "op_=":
            for first, second in itertools.permutations(map(find_key_column, part.arguments)):
                if first is None or second is None or not _are_comparable(first, second):
                    continue
                if first.id in output_ids(side) and second.id in output_ids(other_side):
                    yield first, second


def _are_comparable(first: Column, second: Column) -> bool:
    return first.type.kind == second.type.kind or (first.type.is_integer and second.type.is_integer)


def trace_keys_to_children(relation: Relation, keys: TracedKeys) -> list[TracedKeys]:
    """Return, for each child of an operator, the columns to which a filter on the operator's output can move."""
    return [TracedKeys(ids, (*keys.above, relation)) for ids in _trace_ids(relation, keys)]


def _trace_ids(relation: Relation, keys: TracedKeys) -> list[Set[int]]:
    """Return the ids of the key columns in each child. An empty set means that the filter cannot enter it."""
    ids = keys.ids
    match relation:
        case Filter() | Sort():
            return [ids]
        case Project(items=items) | Aggregation(keys=items):
            passed = (find_key_column(item.expression) for item in items if item.id in ids)
            return [{column.id for column in passed if column is not None}]
        case SetOperation(kind="union_all", columns=columns):
            return [
                {
                    source.id
                    for column, source in zip(columns, output_columns(branch), strict=True)
                    if column.id in ids and source.type == column.type
                }
                for branch in relation.children
            ]
        # These are the joins that drop a right row without a partner: inner, left, semi and anti.
        case Join(kind=kind, left=left, right=right) if kind in DROPS_RIGHT:
            # In an outer join, a row whose partner was filtered out would remain, padded with NULLs.
            traced = set(ids if kind == "inner" else ids & output_ids(left))
            if kind in ("left", "anti") and _may_any_fail(keys.above):
                return [traced, set()]
            # A filter on one column of an equality also holds for the other column.
            pairs = [{first.id, second.id} for first, second in find_equal_columns(relation, left, right)]
            traced.update(*[pair for pair in pairs if traced & pair])
            return [traced & output_ids(left), traced & output_ids(right)]
    return [set() for _ in children(relation)]
