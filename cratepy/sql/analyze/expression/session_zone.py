"""Builds the casts and chooses the common types that depend on the session's time zone.

The zone becomes a constant argument in the plan, so nothing below the analyzer reads the session. A session in UTC gets
the same plans as if there were no time zones.
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from cratepy.functions.scalar.time.zones import CAST_IN_ZONE
from cratepy.model.plan.expressions import Call, Cast, Expression, Literal
from cratepy.protocols.node.capabilities import Capability
from cratepy.sql.analyze.context import Context
from cratepy.types.data_types import TEXT, DataType, TypeKind, array_of, innermost
from cratepy.types.time_zones import unambiguous_name
from cratepy.types.zoned_casts import depends_on_zone


def zone_argument(context: Context, *, is_folded: bool = False) -> Literal:
    """Return the name of the session's time zone as an argument of a call.

    Raise UnsupportedFeature if a node could not evaluate that call, unless it ``is_folded`` during planning.
    """
    if context.zone is None:
        return Literal("UTC", TEXT)
    if not is_folded:
        context.require(Capability.ADDED_FUNCTIONS, "A session time zone other than UTC")
    return Literal(unambiguous_name(context.zone), TEXT)


def build_cast(
    context: Context, operand: Expression, target: DataType, *, is_implicit: bool = False, is_try: bool = False
) -> Expression:
    """Return a cast of the operand, which is evaluated in the session's time zone if that matters."""
    if context.zone is None or not depends_on_zone(operand.type, target):
        return Cast(operand, target, is_try=is_try, is_implicit=is_implicit)
    mode = "try" if is_try else "implicit" if is_implicit else "explicit"
    zone = zone_argument(context, is_folded=isinstance(operand, Literal))
    return Call(CAST_IN_ZONE, (operand, zone, Literal(mode, TEXT)), target)


def prefer_moments(context: Context, common: DataType, types: Iterable[DataType]) -> DataType:
    """Return the common type of some types, with a time zone if it is a timestamp and one of them has a zone.

    In UTC the two are the same, and CrateDB prefers the type without a zone. Elsewhere that would confuse the two
    occurrences of an hour.
    """
    if context.zone is None or innermost(common).kind != TypeKind.TIMESTAMP:
        return common
    has_zone = any(innermost(one).kind == TypeKind.TIMESTAMPTZ for one in types)
    return with_timestamp_kind(common, TypeKind.TIMESTAMPTZ) if has_zone else common


def with_timestamp_kind(data_type: DataType, kind: TypeKind) -> DataType:
    """Return the timestamp type of this kind, or the array of it, that has the precision of a given type."""
    if data_type.element is not None:
        return array_of(with_timestamp_kind(data_type.element, kind))
    return replace(data_type, kind=kind) if data_type.is_timestamp else DataType(kind)
