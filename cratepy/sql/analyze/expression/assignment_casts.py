"""Adds the casts that PostgreSQL makes when a value is assigned to a column, and that are not implicit here.

``UPDATE t SET label = gen_random_uuid()`` stores the text of the UUID, although ``lower(gen_random_uuid())`` fails.
"""

from __future__ import annotations

from typing import Final

from cratepy.functions import registry
from cratepy.model.plan.expressions import Expression, Parameter
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.casts import cast_array_to_text
from cratepy.sql.analyze.expression.session_zone import build_cast, prepare_cast_operand
from cratepy.sql.analyze.expression.time_calls import interval_as_time, time_as_interval
from cratepy.types.data_types import CHARACTER_KINDS, INTERVAL, TEXT, TIME, DataType, TypeKind, is_undetermined

#: The pairs of ``pg_cast`` with the context ``a``, apart from those of strings, numbers and intervals.
_ASSIGNABLE: Final = frozenset(
    {
        (TypeKind.JSON, TypeKind.JSONB),
        (TypeKind.JSONB, TypeKind.JSON),
        (TypeKind.TIMESTAMP, TypeKind.TIME),
        (TypeKind.TIMESTAMPTZ, TypeKind.TIME),
    }
)


def apply_assignment_cast(context: Context, value: Expression, column_type: DataType) -> Expression:
    """Return a value in a type that is cast to the column's implicitly, or unchanged if no assignment cast applies."""
    source = value.type
    if not context.is_postgres or is_undetermined(source) or registry.can_cast(source, column_type, explicit=False):
        return value
    if isinstance(value, Parameter) and source.kind == TypeKind.OBJECT:
        return value  # A client declares any JSON value so, and the implicit cast gives it the column's type.
    if isinstance(value, Parameter) and not context.has_postgres_profile:
        return value  # Keep the conversion of release 0.6.0, which did not store a bytea in hexadecimal digits.
    if (source, column_type) == (TIME, INTERVAL):
        return time_as_interval(value)
    if (source, column_type) == (INTERVAL, TIME):
        return interval_as_time(value)
    if column_type.kind in CHARACTER_KINDS and source.element is not None:
        return cast_array_to_text(context, value, TEXT)
    if column_type.kind in CHARACTER_KINDS:
        target = TEXT  # The write checks the length, whereas a cast would cut the string.
    elif (source.kind, column_type.kind) in _ASSIGNABLE:
        target = column_type
    else:
        return value
    if not registry.can_cast(prepare_cast_operand(context, value, target).type, target, explicit=True):
        return value
    return build_cast(context, value, target)
