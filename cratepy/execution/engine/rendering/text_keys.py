"""Lets the engine hash the keys of a join that it cannot compare itself, so that it need not test all pairs of rows.

The *engine* is DataFusion. For jsonb columns, ``a.doc = b.doc`` becomes an equality of two texts that are equal exactly
when the documents are. ``left`` has the ids of the left side's columns, and ``orient`` returns a comparison of the two
sides with its left operand first, or None for any other term.
"""

from __future__ import annotations

from collections.abc import Sequence, Set

from cratepy.functions.scalar.comparison_keys import comparison_key, exact_text
from cratepy.model.plan.expressions import Call, Expression
from cratepy.plan_analysis.implied_comparisons import orient
from cratepy.types.data_types import JSONB, DataType, TypeKind


def equate_as_texts(conditions: Sequence[Expression], left: Set[int]) -> Sequence[Expression]:
    """Rewrite the equalities of the two sides' documents or arrays as equalities of texts.

    A join with another key is kept as it is, because it computes the documents only for the pairs which that key finds.
    """
    rewritten = list(conditions)
    for index, condition in enumerate(conditions):
        match orient(condition, left):
            case Call("op_=", sides) if all(_has_text_key(side.type) for side in sides):
                texts = tuple(exact_text(comparison_key(side)) for side in sides)
                rewritten[index] = Call("op_=", texts, condition.type)
            case Call("op_="):
                return conditions
    return rewritten


def _has_text_key(kind: DataType) -> bool:
    """Return True if values of the type are equal exactly when the texts of their comparison keys are."""
    if kind.kind == TypeKind.ARRAY and kind.element is not None:
        return kind.element.is_integer or kind.element.kind in (TypeKind.TEXT, TypeKind.UUID)
    return kind == JSONB
