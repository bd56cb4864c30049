"""Removes GROUP BY keys that do not distinguish any groups, and computes them once per group instead of once per row.

::

    Aggregation [1, ip, ip - 1] [count(*)]   →   Project [1, ip, ip - 1, count(*)]
                                                 └ Aggregation [ip] [count(*)]
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec

from cratepy.model.plan.expressions import Column, Expression
from cratepy.model.plan.relations import Aggregation, Item, Project, Relation, output_columns
from cratepy.model.plan.walk import column_ids, map_child_expressions, map_relations, pass_through
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.types.data_types import IDENTICAL_KINDS

#: The rule is skipped for more keys than this, because each key is compared with all the others.
_KEYS_MAX: Final = 64


def drop_dependent_keys(relation: Relation) -> Relation:
    """Move group keys that are constants, duplicates or functions of other keys to a projection above
    the aggregation.
    """
    return map_relations(relation, _drop_dependent_keys_of)


def _drop_dependent_keys_of(operator: Relation) -> Relation:
    """If the operator is an aggregation with dependent keys, return it without them, below a projection
    that adds them.
    """
    if not isinstance(operator, Aggregation) or not 1 < len(operator.keys) <= _KEYS_MAX:
        return operator
    kept = list(operator.keys)
    for key in reversed(operator.keys):
        # One key has to stay: without keys, an empty input would still produce a group.
        others = [other for other in kept if other.id != key.id]
        if others and _express_with_keys(key.expression, others) is not None:
            kept = others
    if len(kept) == len(operator.keys):
        return operator
    dropped = {key.id: _express_with_keys(key.expression, kept) for key in operator.keys if key not in kept}
    items = tuple(
        pass_through(column) if (computed := dropped.get(column.id)) is None else Item(column.id, column.name, computed)
        for column in output_columns(operator)
    )
    assert None not in dropped.values(), "a dropped key must be computable from the remaining keys"
    return Project(msgspec.structs.replace(operator, keys=tuple(kept)), items)


def _express_with_keys(expression: Expression, keys: Sequence[Item]) -> Expression | None:
    """Rewrite an expression in terms of the given group keys.

    Return None if it is volatile or needs any other column.
    """
    if is_volatile(expression):
        return None
    usable = [key for key in keys if key.expression.type.kind in IDENTICAL_KINDS and column_ids(key.expression)]
    needs_row = False

    def replaced(part: Expression) -> Expression:
        nonlocal needs_row
        if key := next((key for key in usable if key.expression == part), None):
            return Column(key.id, key.name, part.type)
        needs_row = needs_row or isinstance(part, Column)
        return map_child_expressions(part, replaced)

    found = replaced(expression)
    return None if needs_row else found
