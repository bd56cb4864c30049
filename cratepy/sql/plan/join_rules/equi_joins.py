"""Turns joins on OR, on arrays and on equalities that match NULLs into joins that can be hashed.

``a.x = ANY(b.list)``, for example, becomes ``a.x = element`` once each row of ``b`` has been repeated for the elements
of its list (``expansion``). ``a.x IS NOT DISTINCT FROM b.x`` becomes two ordinary equalities (``conditions``).

An outer join of repeated rows pads every repetition that finds no partner. The rows are therefore numbered before they
are repeated. Afterwards they are sorted by that number with their matches first, and a padded row stays only if it is
the first of its number.

A *key* is an equality between the two sides. To *pad* a row is to give it NULLs in place of a partner. A term *guards*
another if it rejects the rows on which that one would fail, as ``n <> 0`` guards ``1 / n``. To *mark* the left rows is
to give each a value that says whether it has a partner. An ``Apply`` evaluates a subquery for each row.
"""

from __future__ import annotations

from msgspec.structs import replace

from cratepy.model.plan.expressions import (
    TRUE,
    Call,
    Column,
    Expression,
    OuterColumn,
    SortKey,
    Window,
    conjuncts,
    disjuncts,
)
from cratepy.model.plan.relations import Apply, Filter, Item, Join, Relation, WindowCalculation, output_columns
from cratepy.model.plan.walk import conjunction, disjunction, item_reference, map_relations, substitute, with_items
from cratepy.plan_analysis.can_raise import may_fail
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.sql.plan.decorrelation import localize_outer_columns
from cratepy.sql.plan.join_rules.conditions import LEFT, RIGHT, Sides, is_null, negate
from cratepy.sql.plan.join_rules.context import Marked, RuleContext
from cratepy.sql.plan.join_rules.expansion import find_expansion
from cratepy.sql.plan.join_rules.extremes import reduce_right_side
from cratepy.types.data_types import BOOLEAN


def hash_null_matches(join: Relation, context: RuleContext) -> Relation | None:
    """Rewrite equalities that match NULLs as ordinary ones. The engine does that only for two plain columns."""
    if isinstance(join, Apply):
        return _hash_correlated_null_matches(join, context)
    if not isinstance(join, Join):
        return None
    kept: list[Expression] = []
    added: list[Expression] = []
    # In a full join with further terms, the engine does not even hash plain columns.
    hashes_columns = join.kind != "full" or len(conjuncts(join.condition)) == 1
    for term in conjuncts(join.condition):
        key = Sides(join).find_key(term) if isinstance(term, Call) and term.function != "op_=" else None
        # A plain IS NOT DISTINCT FROM of two columns (``key[:2]``) stays, because the engine hashes it by itself.
        if key is None or (
            hashes_columns and len(disjuncts(term)) == 1 and all(isinstance(value, Column) for value in key[:2])
        ):
            kept.append(term)
        elif may_fail(term) and len(conjuncts(join.condition)) > 1:
            kept.append(term)  # Another term may guard it.
        else:
            added += [part.as_term() for part in key.without_nulls()]
    if not added or not context.has_many_pairs(replace(join, condition=conjunction(kept))):
        return None
    return context.with_key_columns(replace(join, condition=conjunction([*added, *kept])), join)


def _hash_correlated_null_matches(apply: Apply, context: RuleContext) -> Relation | None:
    """Rewrite such equalities in the filters of a subquery, which the engine turns into joins."""
    outer = {column.id: OuterColumn(column.id, column.name, column.type) for column in output_columns(apply.left)}

    def change(rows: Relation) -> Relation:
        if not isinstance(rows, Filter):
            return rows
        join = Join("semi", apply.left, rows.child, None)
        kept: list[Expression] = []
        added: list[Expression] = []
        for term in conjuncts(localize_outer_columns(rows.predicate, frozenset(outer))):
            key = Sides(join).find_key(term)
            if key is None or not key.matches_null or may_fail(term) or is_volatile(term):
                kept.append(term)
            else:
                added += [part.as_term() for part in key.without_nulls()]
        if not added or not context.has_many_pairs(replace(join, condition=conjunction(kept))):
            return rows
        return Filter(rows.child, substitute(conjunction([*added, *kept]), outer))

    right = map_relations(apply.right, change)
    return None if right == apply.right else replace(apply, right=right)


def hash_alternatives(join: Relation, context: RuleContext) -> Relation | None:
    """Rewrite an inner or outer join on OR or on arrays as an equi-join of repeated rows."""
    if not isinstance(join, Join) or join.kind not in ("inner", "left", "right", "full"):
        return None
    if (expansion := find_expansion(join, context)) is None:
        return None
    is_kept = join.kind in ("left", "full"), join.kind in ("right", "full")
    # These sides keep their unmatched rows and are also repeated, so they can get surplus padded rows.
    padded = [side for side in (LEFT, RIGHT) if is_kept[side] and expansion.sets[side]]
    inputs: list[Relation] = []
    numbers: list[Expression] = []
    for side, given in enumerate((join.left, join.right)):
        if side in padded or expansion.repeats_pairs:
            rows, number = context.number_rows(given)
        else:  # It is enough to see whether this side has a row in a pair.
            marker = Item(context.new_id(), "matched", TRUE)
            rows, number = with_items(given, [marker]), item_reference(marker)
        inputs.append(expansion.repeat_rows(side, rows, keeps_all=is_kept[side]))
        numbers.append(number)
    rows = context.with_key_columns(Join(join.kind, inputs[LEFT], inputs[RIGHT], conjunction(expansion.terms)), join)
    # Remove what the repetition has added: surplus padded rows, and pairs that have met more than once.
    deduplicated = padded
    if not padded and expansion.repeats_pairs:
        deduplicated = [LEFT]
    for side in deduplicated:
        kept, other = numbers[side], numbers[1 - side]
        rows, (is_first, is_new_partner) = _compare_with_previous(rows, kept, other, context)
        match_terms = [negate(is_null(other))]
        if expansion.repeats_pairs:
            match_terms.append(is_new_partner)
        is_match = conjunction(match_terms)
        # Keep the unmatched rows of the other side, the first row of each number, and every real match.
        rows = Filter(rows, disjunction([is_null(kept), is_first, is_match]))
    return rows


def mark_by_expansion(join: Join, context: RuleContext) -> Marked | None:
    """Mark the left rows that have a partner by a condition on OR or on arrays."""
    if (expansion := find_expansion(join, context)) is None:
        return None
    right, condition = expansion.repeat_rows(RIGHT, join.right), conjunction(expansion.terms)
    # If the left rows are not repeated, and each has at most one partner, they need no numbers.
    if not expansion.sets[LEFT] and (reduced := reduce_right_side(Join("semi", join.left, right, condition), context)):
        return context.join_with_marker(reduced)
    left, number = context.number_rows(join.left)
    repeated = Join("semi", expansion.repeat_rows(LEFT, left, keeps_all=True), right, condition)
    repeated = context.with_key_columns(repeated, join)
    rows, is_matched = context.join_with_marker(reduce_right_side(repeated, context) or repeated)
    # Of the repetitions of a left row, keep only the first, which is a matched one if there is any.
    rows, (is_first, _) = _compare_with_previous(rows, number, negate(is_matched), context)
    return Marked(Filter(rows, is_first), is_matched)


def _compare_with_previous(
    rows: Relation, first: Expression, second: Expression, context: RuleContext
) -> tuple[Relation, list[Expression]]:
    """Sort the rows by two values with NULLs last. Return for each whether it differs from that of the previous row."""
    items: list[Item] = []
    changes: list[Expression] = []
    for value in (first, second):
        previous = Window("lag", (value,), value.type, order_by=(SortKey(first), SortKey(second)))
        changes.append(Call("op_is_distinct_from", (value, context.add_item(items, "previous", previous)), BOOLEAN))
    return WindowCalculation(rows, tuple(items)), changes
