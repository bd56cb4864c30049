"""Reduces the right side of a test for existence to one row for each key.

``EXISTS (SELECT FROM b WHERE b.k = a.k AND b.t > a.t)`` is true exactly if the greatest ``t`` of that key is above
``a.t``. A value differs from some ``t`` if it differs from the least or the greatest. Two comparisons that must hold
for the same row cannot be decided in this way.

``terms`` sorts the join's condition into ``keys`` (equalities of both sides), terms of only the ``left`` or the
``right`` side, and ``mixed`` ones, which are the other comparisons of both sides.
"""

from __future__ import annotations

from typing import Final

from cratepy.model.plan.expressions import Aggregate, Call, Cast, Expression, Literal, conjuncts, disjuncts
from cratepy.model.plan.relations import Aggregation, Item, Join, Relation
from cratepy.model.plan.walk import column_ids, conjunction, disjunction, replace_subexpressions, substitute
from cratepy.plan_analysis.can_raise import may_fail
from cratepy.sql.plan.join_rules.conditions import RIGHT, Sides, are_key_types, is_null, keep_rows, make_filler
from cratepy.sql.plan.join_rules.context import RuleContext, may_copy
from cratepy.types.data_types import BIGINT, BOOLEAN, TEXT, TypeKind

_BOTH: Final = ("min", "max")
_DIFFERENCES: Final = ("op_<>", "op_is_distinct_from")
#: For each comparison, the extremes of its first and of its second operand that are most likely to satisfy it.
_EXTREMES: Final = {
    **dict.fromkeys(("op_<", "op_<="), (("min",), ("max",))),
    **dict.fromkeys(("op_>", "op_>="), (("max",), ("min",))),
    **dict.fromkeys(_DIFFERENCES, (_BOTH, _BOTH)),
}
#: The extremes of these kinds are taken from their texts, which differ if the values do but may have another order.
_UNEQUAL_AS_TEXT: Final = (TypeKind.UUID, TypeKind.IP, TypeKind.ENUM)
#: The aggregates that give the extremes of booleans.
_OF_BOOLEANS: Final = {"min": "bool_and", "max": "bool_or"}


def reduce_right_side(join: Join, context: RuleContext, *, may_read_left: bool = True) -> Join | None:
    """Return a join in which the same left rows have a partner, but none has two. Return None if there is no such."""
    sides = Sides(join)
    terms = sides.classify(join.condition)
    if context.is_unique(join.right, [key.right for key in terms.keys]):
        return join
    aggregates: list[Item] = []
    alternatives = [part for term in terms.mixed for part in disjuncts(term)]
    tests = [test for part in alternatives if (test := _test_group(part, sides, aggregates, context))]
    # Give up if two comparisons must hold for one row, if an alternative of the OR cannot be decided from aggregates,
    # or if a later alternative can fail, which an earlier one may have prevented.
    if len(terms.mixed) > 1 or len(tests) < len(alternatives) or any(map(may_fail, alternatives[1:])):
        return None
    rows: Relation | None = keep_rows(join.right, terms.right)
    values = [
        value for item in aggregates if isinstance(item.expression, Aggregate) for value in item.expression.arguments
    ]
    if any(map(may_fail, [*terms.right, *values])):
        # Grouping would compute these for all right rows, including those that the join would never have tested.
        guards = [term for term in conjuncts(join.condition) if term not in terms.mixed or not may_fail(term)]
        rows = _keep_matched_rows(join, guards, context) if may_read_left else None
    if rows is None:
        return None
    keys: list[Item] = []
    kept = [key._replace(right=context.add_item(keys, "key", key.right)).as_term() for key in terms.keys]
    # An aggregation without keys returns one row even for no input, so the join has to test ``count > 0``.
    if not keys:
        count = context.add_item(aggregates, "count", Aggregate("count", (), BIGINT))
        kept.append(Call("op_>", (count, make_filler(BIGINT)), BOOLEAN))
    # The order stays, because a term may guard a later one.
    remaining = (term for term in conjuncts(join.condition) if term in terms.left + terms.mixed)
    kept += [term if term in terms.left else disjunction(tests) for term in remaining]
    return Join(join.kind, join.left, Aggregation(rows, tuple(keys), tuple(aggregates)), conjunction(kept))


def _test_group(test: Expression, sides: Sides, aggregates: list[Item], context: RuleContext) -> Expression | None:
    """Return whether some row of a group passes the test, in terms of aggregates that are added to the list."""

    def aggregate(function: str, value: Expression) -> Expression:
        function = _OF_BOOLEANS[function] if value.type == BOOLEAN else function
        return context.add_item(aggregates, function, Aggregate(function, (value,), value.type))

    if column_ids(test).isdisjoint(sides.ids[RIGHT]):
        return test
    if sides.find_side(test) == RIGHT:
        # The maximum of a boolean is true if any row of the group passes.
        return aggregate("max", test)
    if not isinstance(test, Call) or test.function not in _EXTREMES:
        return None
    first, second = (operand.type for operand in test.arguments)
    if test.function in _DIFFERENCES and first == second and first.kind in _UNEQUAL_AS_TEXT:
        test = Call(test.function, tuple(Cast(operand, TEXT) for operand in test.arguments), BOOLEAN)
    value = _find_monotonic_operand(test, sides)
    if value is None or not are_key_types(value.type, value.type) or value.type.kind in _UNEQUAL_AS_TEXT:
        return None

    def test_extreme(function: str) -> Expression:
        return replace_subexpressions(test, lambda node: aggregate(function, node) if node is value else None)

    # Within a sum or a difference, the value's sign is not followed, so both of its extremes are tested.
    functions = _EXTREMES[test.function][test.arguments.index(value)] if value in test.arguments else _BOTH
    tests = list(map(test_extreme, functions))
    if test.function == "op_is_distinct_from":  # The extremes leave out NULL, which is a value of its own here.
        of_null = replace_subexpressions(test, lambda node: Literal(None, value.type) if node is value else None)
        tests.append(conjunction([aggregate("max", is_null(value)), of_null]))
    return disjunction(tests)


def _find_monotonic_operand(call: Call, sides: Sides) -> Expression | None:
    """Return the only value of the right side in a comparison. It may be within sums, as in ``b.t - a.t > 60``."""
    match [operand for operand in call.arguments if not column_ids(operand).isdisjoint(sides.ids[RIGHT])]:
        case [operand] if sides.find_side(operand) == RIGHT:
            return operand
        case [Call("op_+" | "op_-", parts) as operand] if all(p.type.is_integer or p.type.is_timestamp for p in parts):
            return _find_monotonic_operand(operand, sides)
    return None


def _keep_matched_rows(join: Join, terms: list[Expression], context: RuleContext) -> Relation | None:
    """Return the right rows that have a partner by these terms. Only for those may ``100 / b.n`` be computed."""
    if not may_copy(join.left):
        return None
    left, columns = context.copy(join.left)
    # The mirrored join must not mirror itself again, which ``may_read_left=False`` prevents.
    mirrored = Join("semi", join.right, left, substitute(conjunction(terms), columns))
    return reduce_right_side(mirrored, context, may_read_left=False)
