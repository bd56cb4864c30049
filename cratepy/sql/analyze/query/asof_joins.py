"""Builds an ASOF JOIN, which pairs each left row with the nearest right row in time that has the same keys.

``trades t ASOF JOIN quotes q ON t.symbol = q.symbol AND t.ts >= q.ts`` gives each trade the latest quote up to its
time. A further term ``q.ts > t.ts - INTERVAL '1 minute'`` is a *tolerance*: it limits how far away that quote may be.

The terms of the condition mean what they mean in DuckDB:

- Equalities between the sides are the keys.
- The first ``<``, ``<=``, ``>`` or ``>=`` between the sides says in which direction the nearest row lies.
- Any other term restricts the right rows among which the nearest is chosen.

A term on the right side alone is a filter of that side. A tolerance, which no row passes if a nearer one fails it, is
tested on the nearest row only. Any other term needs all pairs, so the join is then planned as an ordinary one.
"""

from __future__ import annotations

from typing import Final

from cratepy.errors import SQLParseError
from cratepy.model.plan.expressions import (
    NEAREST_ROW,
    Call,
    Cast,
    Column,
    Expression,
    Literal,
    SortKey,
    Window,
    conjuncts,
)
from cratepy.model.plan.relations import ASOF, Filter, Item, Join, Project, Relation, WindowCalculation, output_columns
from cratepy.model.plan.walk import column_ids, conjunction, identity_items, output_ids
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.ordered_types import UNORDERED_KINDS
from cratepy.types.data_types import BIGINT, BOOLEAN, DataType, TypeKind

#: The comparisons of two times, each with the one that says the same if its operands are swapped.
_ORDERINGS: Final = {"op_<": "op_>", "op_<=": "op_>=", "op_>": "op_<", "op_>=": "op_<="}
_EQUALITIES: Final = ("op_=", "op_is_not_distinct_from")


def build_asof_join(context: Context, join: Join) -> Relation:
    """Rewrite an inner or left join as an ASOF join. Raise SQLParseError if its condition does not compare times."""
    left_ids, right_ids = output_ids(join.left), output_ids(join.right)
    keys: list[Expression] = []
    filters: list[Expression] = []
    tolerance: list[Expression] = []
    computed: list[Item] = []
    ordering: Call | None = None

    def with_right_column(comparison: Call) -> Call:
        left_value, right_value = comparison.arguments
        if not isinstance(right_value, Column):
            computed.append(Item(context.next_id(), "key", right_value))
            right_value = Column(computed[-1].id, "key", right_value.type)
        return Call(comparison.function, (left_value, right_value), BOOLEAN)

    for term in conjuncts(join.condition):
        comparison = _orient_comparison(term, left_ids, right_ids)
        if comparison is not None and comparison.function in _EQUALITIES:
            keys.append(with_right_column(comparison))
        elif comparison is not None and ordering is None and comparison.arguments[0].type.kind not in UNORDERED_KINDS:
            ordering = comparison
        else:
            (filters if column_ids(term) <= right_ids else tolerance).append(term)
    if ordering is None:
        raise SQLParseError("ASOF JOIN needs a comparison of its two sides with <, <=, > or >=")
    if not all(_is_tolerance(term, ordering, right_ids) for term in tolerance):
        return _choose_among_pairs(context, join, ordering)
    ordering = with_right_column(ordering)
    right = Filter(join.right, conjunction(filters)) if filters else join.right
    if computed:
        right = Project(right, (*identity_items(output_columns(right)), *computed))
    nearest = Call(NEAREST_ROW, (ordering, conjunction(tolerance)), BOOLEAN)
    joined = Join(ASOF, join.left, right, conjunction([*keys, nearest]))
    if join.kind == "left":
        return joined
    return Filter(joined, Call("op_not", (Call("op_isnull", ordering.arguments[1:], BOOLEAN),), BOOLEAN))


def _choose_among_pairs(context: Context, join: Join, ordering: Call) -> Relation:
    """Return the pairs of an ordinary join, reduced to the one with the nearest time for each left row."""
    row = Item(context.next_id(), "row", Window("row_number", (), BIGINT))
    pairs = Join(join.kind, WindowCalculation(join.left, (row,)), join.right, join.condition)
    nearest_first = SortKey(ordering.arguments[1], is_descending=">" in ordering.function)
    window = Window("row_number", (), BIGINT, (Column(row.id, row.name, BIGINT),), (nearest_first,))
    rank = Item(context.next_id(), "rank", window)
    is_first = Call("op_=", (Column(rank.id, rank.name, BIGINT), Literal(1, BIGINT)), BOOLEAN)
    return Filter(WindowCalculation(pairs, (rank,)), is_first)


def _is_tolerance(term: Expression, ordering: Call, right_ids: frozenset[int]) -> bool:
    """Return True if a right row that fails the term proves that all rows farther away in time fail it too."""
    times = [_strip_implicit_casts(time) for time in ordering.arguments]

    def trends(value: Expression) -> set[int]:
        """Return the ways in which the value can change as the right row gets farther away: up (1) and down (-1)."""
        if column_ids(value).isdisjoint(right_ids):
            return set()
        if value == times[1]:
            return {-1 if ">" in ordering.function else 1}
        match value:
            case Cast(inner, is_try=False) if _is_on_a_line(inner.type) and _is_on_a_line(value.type):
                return trends(inner)
            case Call("op_+", (first, second)) if _is_on_a_line(value.type):
                return trends(first) | trends(second)
            case Call("op_-", (first, second)) if _is_on_a_line(value.type):
                return trends(first) | {-trend for trend in trends(second)}
            case Call("op_>" | "op_>=", (first, second)) | Call("op_<" | "op_<=", (second, first)):
                return trends(first) | {-trend for trend in trends(second)}
            case Call("extract_epoch", (inner,)):
                return trends(inner)
            case Call("op_*" | "op_/", (inner, Literal(int() | float() as factor))) if factor > 0:
                return trends(inner)
            case Call("abs", (Call("op_-", pair),)) if [*map(_strip_implicit_casts, pair)] in (times, times[::-1]):
                return {1}
        return {1, -1}

    # With false below true, a term that never goes up cannot become true again for a farther row.
    return 1 not in trends(term)


def _strip_implicit_casts(value: Expression) -> Expression:
    while isinstance(value, Cast) and value.is_implicit and _is_on_a_line(value.argument.type):
        value = value.argument
    return value


def _is_on_a_line(data_type: DataType) -> bool:
    """Return True for numbers, times and intervals, whose order is kept by additions and by casts among them."""
    return data_type.is_numeric or data_type.is_timestamp or data_type.kind in (TypeKind.DATE, TypeKind.INTERVAL)


def _orient_comparison(term: Expression, left_ids: frozenset[int], right_ids: frozenset[int]) -> Call | None:
    """Return a comparison between the two sides of a join with the left side first, or None for any other term."""
    match term:
        case Call("op_not", (Call("op_is_distinct_from", arguments),)):
            return _orient_comparison(Call("op_is_not_distinct_from", arguments, BOOLEAN), left_ids, right_ids)
        case Call(function, (first, second)) if function in _ORDERINGS or function in _EQUALITIES:
            first_ids, second_ids = column_ids(first), column_ids(second)
            if first_ids and second_ids and first_ids <= left_ids and second_ids <= right_ids:
                return term
            if first_ids and second_ids and first_ids <= right_ids and second_ids <= left_ids:
                return Call(_ORDERINGS.get(function, function), (second, first), BOOLEAN)
    return None
