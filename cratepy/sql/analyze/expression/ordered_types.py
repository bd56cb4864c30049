"""Decides which types have an order, for ORDER BY, comparisons, ``min`` and ``max``."""

from __future__ import annotations

from typing import Final

from cratepy.sql.analyze.context import Context
from cratepy.types.data_types import DataType, TypeKind, innermost

#: The types that have no order. Arrays of them have none either.
UNORDERED_KINDS: Final = frozenset(
    {TypeKind.OBJECT, TypeKind.GEO_POINT, TypeKind.GEO_SHAPE, TypeKind.FLOAT_VECTOR, TypeKind.JSON, TypeKind.RECORD}
)


def can_order(context: Context, data_type: DataType) -> bool:
    """Return True if the type has an order. Raise UnsupportedFeature if a node of the cluster does not know it."""
    if innermost(data_type).kind in UNORDERED_KINDS:
        return False
    if data_type.kind in (TypeKind.ARRAY, TypeKind.JSONB):
        context.require("The order of {}", data_type.name)
    return True
