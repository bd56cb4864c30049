"""Combines and classifies the predicates of filters and joins for the planner."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from cratepy.model.plan.expressions import FALSE, Expression, is_null_literal
from cratepy.model.plan.walk import conjunction
from cratepy.plan_analysis.volatility import is_volatile

#: Duplicates are not looked for among more predicates than this, because the search is quadratic.
_COMPARED_MAX: Final = 200


def merge_predicates(predicates: Sequence[Expression]) -> Expression | None:
    """Join predicates with AND and drop duplicates, or return None if there are no predicates.

    A volatile predicate is never a duplicate, because each evaluation may give another result. Duplicates are kept if
    there are more than ``_COMPARED_MAX`` predicates.
    """
    kept: list[Expression] = []
    for predicate in predicates:
        # Literals may hold lists, so expressions are unhashable and each is compared with all the others.
        if len(predicates) > _COMPARED_MAX or predicate not in kept or is_volatile(predicate):
            kept.append(predicate)
    return conjunction(kept) if kept else None


def is_false(predicate: Expression) -> bool:
    """Return True if the predicate is the constant FALSE or NULL, and so keeps no row."""
    return predicate == FALSE or is_null_literal(predicate)
