"""Finds the equalities of a join condition that can serve as hash keys."""

from __future__ import annotations

from typing import Final

from cratepy.functions.scalar.comparison_keys import has_several_forms
from cratepy.model.plan.expressions import Call, Expression, conjuncts
from cratepy.model.plan.relations import Join
from cratepy.model.plan.walk import column_ids, output_ids
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.types.data_types import DataType, TypeKind

KeyPair = tuple[Expression, Expression]


#: Kinds that have no hash. Nor is a type partitioned whose equal values may differ in their bits.
_UNHASHABLE_KINDS: Final = frozenset({TypeKind.ARRAY, TypeKind.OIDVECTOR})


def is_partitionable(data_type: DataType) -> bool:
    """Return True if equal values of the type always have equal hashes, so that rows can be hash-partitioned by it."""
    return data_type.kind not in _UNHASHABLE_KINDS and not has_several_forms(data_type)


def find_equi_join_keys(join: Join) -> list[KeyPair]:
    """Return the (left, right) expression pairs of a join condition's equalities that can serve as hash keys."""
    left_ids, right_ids = output_ids(join.left), output_ids(join.right)
    found: list[KeyPair] = []
    for predicate in conjuncts(join.condition):
        if not (isinstance(predicate, Call) and predicate.function == "op_=" and len(predicate.arguments) == 2):
            continue
        first, second = predicate.arguments
        if _uses_only(first, right_ids) and _uses_only(second, left_ids):
            first, second = second, first
        if not (_uses_only(first, left_ids) and _uses_only(second, right_ids)):
            continue
        # Equal decimals of different scale have different bits.
        same = first.type == second.type or (
            first.type.kind == second.type.kind and first.type.kind != TypeKind.NUMERIC
        )
        if same and is_partitionable(first.type) and not is_volatile(predicate):
            found.append((first, second))
    return found


def _uses_only(expression: Expression, ids: frozenset[int]) -> bool:
    """Return True if the expression refers to at least one column, and only to columns in ``ids``."""
    named = column_ids(expression)
    return bool(named) and named <= ids
