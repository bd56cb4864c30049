"""Rewrites ``(a, b) IN (SELECT x, y …)`` as EXISTS subqueries, for the places where a semi join does not suffice.

The result is true if a row of the subquery is equal. Otherwise it is NULL if some row differs in none of the pairs that
have no NULL, and false if there is no such row. Only rows that have a NULL are compared without a hash table.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, TypeGuard

from cratepy.model.plan.expressions import FALSE, TRUE, Branch, Call, Case, Column, Expression, Literal, OuterColumn
from cratepy.model.plan.relations import Apply, Filter, Item, Project, Relation, output_columns
from cratepy.model.plan.renumbering import renumber_columns
from cratepy.model.plan.walk import conjunction, identity_items, reference
from cratepy.types.data_types import BOOLEAN

#: The function whose arguments are the values on the left of IN. It is the operand of an Apply, and is never evaluated.
ROW_OPERAND: Final = "_row_operand"


def is_row_operand(operand: Expression | None) -> TypeGuard[Call]:
    """Return True if the operand of an Apply is a row whose values are compared with the columns of the subquery."""
    return isinstance(operand, Call) and operand.function == ROW_OPERAND


def compare_row(values: Sequence[Expression], subquery: Relation) -> list[Expression]:
    """Return the equality of each value with its column of the subquery."""
    columns = map(reference, output_columns(subquery))
    return [Call("op_=", pair, BOOLEAN) for pair in zip(values, columns, strict=True)]


def expand_row_subquery(apply: Apply, new_id: Callable[[], int]) -> Relation:
    """Rewrite an Apply with a row operand as three EXISTS subqueries, with the same output columns."""
    assert is_row_operand(apply.operand)
    passed = identity_items(output_columns(apply.left))
    items = tuple(Item(new_id(), "operand", value) for value in apply.operand.arguments)
    values = [OuterColumn(item.id, item.name, item.expression.type) for item in items]
    relation: Relation = Project(apply.left, (*passed, *items))

    def add_exists(subquery: Relation, terms: list[Expression]) -> Column:
        nonlocal relation
        matches = Filter(subquery, conjunction(terms))
        relation = Apply(kind="exists", left=relation, right=matches, id=new_id(), name=apply.name)
        return Column(relation.id, relation.name, BOOLEAN)

    def add_unknown(subquery: Relation, nullable: Sequence[Expression]) -> Column:
        has_null = _negate(conjunction([_negate(Call("op_isnull", (value,), BOOLEAN)) for value in nullable]))
        not_false = [_negate(Call("op_is_false", (equal,), BOOLEAN)) for equal in compare_row(values, subquery)]
        return add_exists(subquery, [has_null, *not_false])

    is_found = add_exists(apply.right, compare_row(values, apply.right))
    second, third = (renumber_columns(apply.right, new_id) for _ in range(2))
    unknown = (add_unknown(second, values), add_unknown(third, [*map(reference, output_columns(third))]))
    branches = (Branch(is_found, TRUE), Branch(Call("op_or", unknown, BOOLEAN), Literal(None, BOOLEAN)))
    return Project(relation, (*passed, Item(apply.id, apply.name, Case(branches, FALSE, BOOLEAN))))


def _negate(condition: Expression) -> Expression:
    return Call("op_not", (condition,), BOOLEAN)
