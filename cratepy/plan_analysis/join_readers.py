"""Recognizes the operators that need only a summary of a join's pairs, or only the first pairs of each row.

The engine answers them without forming all pairs, and the planner therefore keeps them on the nodes of the join.

Two examples, for a join of ``trades`` with the ``quotes`` before them:

- ``count(*)`` for each trade needs only the number of its quotes, and not the pairs.
- ``DISTINCT ON (trades.id) … ORDER BY trades.id, quotes.t DESC`` needs only the first pair of each trade.

A *bound* is an inequality between the sides of a join, and *places* are points or shapes. The engine can search for
both instead of testing all pairs (see `join_bounds`). ``orient`` puts the left side of a comparison first.
"""

from __future__ import annotations

from collections.abc import Sequence, Set
from typing import Final, NamedTuple

from msgspec.structs import replace

from cratepy.model.plan.expressions import Call, Column, Expression, Literal, SortKey, Window, conjuncts
from cratepy.model.plan.relations import Filter, Join, Project, Relation, Sort, WindowCalculation
from cratepy.model.plan.walk import conjunction, count_nodes, has_columns, map_keys, output_ids, substitute
from cratepy.plan_analysis.can_raise import may_fail, strip_widening
from cratepy.plan_analysis.implied_comparisons import orient
from cratepy.plan_analysis.join_bounds import bound_unequal, classify_terms, is_searchable
from cratepy.plan_analysis.place_tests import find_nearest_places
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.types.data_types import BIGINT, BOOLEAN, FLOAT_KINDS

#: Nested projections can double an expression at each level, so larger ones are not followed.
_VALUE_NODES_MAX: Final = 200


class JoinBelow(NamedTuple):
    """A join, and the values of the columns that the projections above it compute."""

    join: Join
    values: dict[int, Expression]


class FirstRows(NamedTuple):
    """A filter that keeps no row whose number exceeds ``limit + offset``. Both are constants, and may be NULL."""

    numbered: WindowCalculation
    window: Window
    limit: Expression
    offset: Expression
    #: A condition on the number that is true for all rows up to the last one that the filter keeps.
    term: Expression


def find_join_below(relation: Relation) -> JoinBelow | None:
    """Return the join that has the rows of the relation, in any order. It absorbs the filters above an inner join."""
    match relation:
        # Subclasses of Join are other operators.
        case Join(kind="inner" | "cross" | "left" | "right") if type(relation) is Join:
            return JoinBelow(relation, {})
        case Sort():
            return find_join_below(relation.child)
        case Project() if below := find_join_below(relation.child):
            values = {item.id: substitute(item.expression, below.values) for item in relation.items}
            if all(count_nodes(value) < _VALUE_NODES_MAX and not is_volatile(value) for value in values.values()):
                return JoinBelow(below.join, values)
        case Filter() if (below := find_join_below(relation.child)) and below.join.kind in ("inner", "cross"):
            terms = [*conjuncts(below.join.condition), *conjuncts(substitute(relation.predicate, below.values))]
            return JoinBelow(replace(below.join, kind="inner", condition=conjunction(terms)), below.values)
    return None


def reads_range_join(relation: Relation, order: tuple[SortKey, ...] = ()) -> bool:
    """Return True if the rows are those of a join with bounds, or if ``order`` is a distance between its sides."""
    below = find_join_below(relation)
    # A join that follows a unique key has no more pairs than one side has rows.
    if below is None or below.join.follows_key:
        return False
    left, order = output_ids(below.join.left), map_keys(order, lambda key: substitute(key, below.values))
    terms = classify_terms(bound_unequal(below.join).condition, left)
    return bool(terms.bounds or terms.places or split_by_distance(order, left) or find_nearest_places(order, left))


def find_first_rows(relation: Filter) -> FirstRows | None:
    """Recognize a limit on ``row_number()``, which is what DISTINCT ON and the LIMIT of a subquery become."""
    numbered = relation.child
    if not isinstance(numbered, WindowCalculation) or len(numbered.items) != 1:
        return None
    number, window = numbered.items[0].id, numbered.items[0].expression
    if not isinstance(window, Window) or window.function != "row_number" or is_volatile(window):
        return None
    rows = numbered.child
    while isinstance(rows, Filter | Project):
        rows = rows.child
    if isinstance(rows, Sort) and len(rows.keys) > len(window.order_by):
        return None  # That sort decides between the window's ties.
    # Look for "number - offset <= count", which may be preceded by "count IS NULL OR".
    for term in conjuncts(relation.predicate):
        offset: Expression = Literal(0, BIGINT)
        match term:
            case Call("op_<=" | "op_<" | "op_=", (position, count)):
                pass
            case Call("op_or", (Call("op_isnull", (absent,)), Call("op_<=", (position, count)))) if absent == count:
                pass
            case _:
                continue
        if isinstance(position, Call) and position.function == "op_-":
            position, offset = position.arguments
        position = strip_widening(position)
        is_fixed = all(v.type.is_integer and not has_columns(v) and not is_volatile(v) for v in (count, offset))
        if is_fixed and isinstance(position, Column) and position.id == number:
            # "number = 3" is false for the first two rows, so it becomes "number <= 3".
            up_to = replace(term, function="op_<=") if term.function == "op_=" else term
            return FirstRows(numbered, window, count, offset, up_to)
    return None


def split_by_distance(order: Sequence[SortKey], left: Set[int]) -> list[tuple[Expression, tuple[SortKey, ...]]]:
    """Divide the pairs that are ordered by ``abs(a.t - b.t)`` into parts that the right side alone orders.

    Among the rows of ``b`` before ``a.t``, the latest is the nearest. Among the others, the earliest is. The pairs with
    a NULL are a third part. Return the condition and the order of each part, or nothing for any other order.
    """
    match order:
        case [SortKey(Call("abs", (difference,)), is_descending=False), *later]:
            pass
        case _:
            return []
    match difference:
        case Call("op_-", values) | Call("extract_epoch", (Call("op_-", values),)):
            pair = orient(Call("op_<", values, BOOLEAN), left)
        case _:
            return []
    if pair is None or any(may_fail(value) or not is_searchable(value.type) for value in values):
        return []
    # The names say where b.t lies: b.t < a.t, b.t <= a.t, b.t > a.t and b.t >= a.t.
    below, up_to, above, from_on = (replace(pair, function=name) for name in ("op_>", "op_>=", "op_<", "op_<="))
    rising, falling = ((SortKey(pair.arguments[1], is_descending), *later) for is_descending in (False, True))
    left_null, right_null = (Call("op_isnull", (value,), BOOLEAN) for value in pair.arguments)
    # As false < true, "(NOT a IS NULL) <= (b IS NULL)" holds exactly if either is NULL. This form is a bound.
    unknown = Call("op_<=", (Call("op_not", (left_null,), BOOLEAN), right_null), BOOLEAN)
    if values[0].type.kind not in FLOAT_KINDS:
        return [(below, falling), (from_on, rising), (unknown, tuple(later))]
    # Different floats can have the same distance, and equal infinities have the largest, which is NaN.
    # Later sort keys would have to decide such ties, so they are not supported. Equal values get their own part.
    if later:
        return []
    return [(below, falling), (above, rising), (conjunction([up_to, from_on]), ()), (unknown, ())]
