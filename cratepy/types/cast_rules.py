"""Decides which types can be cast to which, and to which type the operands of an operation are cast.

The rules for each kind are in the registry, and :mod:`cratepy.types.casts` converts the values.

The rules follow the observed behaviour of CrateDB's ``DataTypes.ALLOWED_CONVERSIONS``. In addition, explicit casts are
allowed from ``uuid``, ``interval``, ``json`` and ``time with time zone`` to text, and from text to any array.
"""

from __future__ import annotations

from cratepy.types.data_types import (
    ANY_JSON,
    CHARACTER_KINDS,
    DOUBLE,
    NUMERIC,
    NUMERIC_KINDS,
    UNDEFINED,
    DataType,
    Field,
    TypeKind,
    array_of,
    bounded_numeric,
    decimal_digits,
    is_anonymous,
    object_of,
    row_of,
    with_micros,
)
from cratepy.types.definition import CastRule
from cratepy.types.registry import DEFINITIONS


def can_cast(source: DataType, target: DataType, *, explicit: bool) -> bool:
    """Return True if ``source`` may be cast to ``target``. The cast can still fail for a particular value."""
    if source == target or source.kind == TypeKind.UNDEFINED or target.kind == TypeKind.UNDEFINED:
        return True
    if source.kind == TypeKind.ARRAY:
        return _can_cast_array(source, target, explicit=explicit)
    if target.kind == TypeKind.ARRAY:
        assert target.element is not None
        return explicit and (source.kind in CHARACTER_KINDS or source.kind == TypeKind.OIDVECTOR)
    if is_anonymous(source) and target.kind == TypeKind.COMPOSITE:
        pairs = zip(source.attributes, target.attributes, strict=False)
        fit = all(can_cast(a.type, b.type, explicit=explicit or a.type.kind in CHARACTER_KINDS) for a, b in pairs)
        return fit and len(source.attributes) == len(target.attributes)
    if source.named is not None and target.named is not None:
        return source.named.oid == target.named.oid
    if source.kind == target.kind:
        return True
    rule = _cast_rule(source.kind, target.kind)
    return rule == CastRule.IMPLICIT or (explicit and rule == CastRule.EXPLICIT)


def _cast_rule(source: TypeKind, target: TypeKind) -> CastRule:
    """Return when the definitions of two different kinds allow a cast from one to the other."""
    definition = DEFINITIONS[source]
    if target in definition.implicit_targets:
        return CastRule.IMPLICIT
    if target in definition.explicit_targets:
        return CastRule.EXPLICIT
    if target in CHARACTER_KINDS:
        return definition.cast_to_text
    return DEFINITIONS[target].cast_from_text if source in CHARACTER_KINDS else CastRule.NEVER


def _can_cast_array(source: DataType, target: DataType, *, explicit: bool) -> bool:
    """Return True if the array type ``source`` can be cast to ``target``."""
    assert source.element is not None
    element = source.element
    if target.kind == TypeKind.ARRAY:
        assert target.element is not None
        return can_cast(element, target.element, explicit=explicit)
    if target.kind == TypeKind.OIDVECTOR and element.kind == TypeKind.REGTYPE:
        return explicit
    if target.kind in (TypeKind.GEO_POINT, TypeKind.FLOAT_VECTOR, TypeKind.OIDVECTOR):
        return (
            element.kind in NUMERIC_KINDS
            or element.kind == TypeKind.UNDEFINED
            or (element.kind == TypeKind.TEXT and target.kind != TypeKind.OIDVECTOR)
        )
    return False


def keeps_ticks(source: DataType, target: DataType) -> bool:
    """Return True if both types are timestamps, and a cast from one to the other changes no number."""
    if not (source.is_timestamp and target.is_timestamp):
        return False
    return source.unit is target.unit and (source.precision or 0) <= (target.precision or 0)


def is_wider(target: DataType, source: DataType) -> bool:
    """Return True if ``source`` needs no conversion to ``target``, as ``varchar(3)`` needs none to ``text``.

    That holds only if both are of kind ``integer``, if both are text and the target has no length limit, or for
    ``timestamp(4)`` to ``timestamp(6)``. It does not hold for ``integer`` and ``bigint``.
    """
    if source.kind == target.kind and (source.kind == TypeKind.INTEGER or keeps_ticks(source, target)):
        return True
    return source.kind == target.kind == TypeKind.TEXT and target.length is None


def are_interchangeable(first: DataType, second: DataType) -> bool:
    """Return True if values of two types are compared as they are, such as those of ``text`` and ``varchar(3)``."""
    are_texts = first.kind == second.kind == TypeKind.TEXT
    return first == second or are_texts or is_wider(first, second) or is_wider(second, first)


def common_type(left: DataType, right: DataType) -> DataType:
    """Return the type to which both operands of an operation are cast: the one with the higher precedence.

    The analyzer decides whether that cast is allowed. Arrays combine element-wise. Objects keep the left type's fields,
    promoted if both sides are numbers, and add the right type's fields. A timestamp that meets one with microseconds
    gets all six digits, and so does one with microseconds that meets another type.
    """
    if left == right or right.kind == TypeKind.UNDEFINED or right == ANY_JSON:
        return left if left.kind != TypeKind.UNDEFINED else right
    if left.kind == TypeKind.UNDEFINED or left == ANY_JSON:
        return right
    if left.kind == TypeKind.ARRAY and right.kind == TypeKind.ARRAY:
        assert left.element is not None
        assert right.element is not None
        return array_of(common_type(left.element, right.element))
    if left.kind == right.kind:
        if left.kind == TypeKind.NUMERIC:
            return _common_numeric(left, right)
        if left.kind == TypeKind.OBJECT:
            types = {field.name: field.type for field in left.fields}
            for field in right.fields:
                types[field.name] = _common_key_type(types.get(field.name, field.type), field.type)
            return object_of(tuple(Field(name, kind) for name, kind in types.items()), left.policy)
        if is_anonymous(left) and is_anonymous(right) and len(left.attributes) == len(right.attributes):
            return row_of(common_type(a.type, b.type) for a, b in zip(left.attributes, right.attributes, strict=True))
        if left.named is not None:
            return right if is_anonymous(left) else left
        if left.kind == TypeKind.IP:
            return left
        if left.is_timestamp:
            return with_micros(left)
        if left.length is None or right.length is None or left.kind == TypeKind.BIT:
            return DataType(left.kind)  # Bit strings are never padded.
        return left if left.length >= right.length else right
    higher = left if DEFINITIONS[left.kind].precedence > DEFINITIONS[right.kind].precedence else right
    if higher.kind == TypeKind.NUMERIC and left.is_numeric and right.is_numeric:
        return _common_numeric(left, right)
    return with_micros(higher) if left.has_micros or right.has_micros else higher


def stored_common_type(left: DataType, right: DataType) -> DataType:
    """Return the type for a new column that receives values of both types.

    This is their common type, except that a numeric without a declared precision, as results from very large integers
    mixed with fractions, becomes double precision.
    """
    common = common_type(left, right)
    return DOUBLE if common.kind == TypeKind.NUMERIC and common.precision is None else common


def _common_key_type(left: DataType, right: DataType) -> DataType:
    """Return the common type of a key that two object types both have.

    Numbers are promoted, so no fraction is lost, and arrays and objects combine recursively. A mix of string, number
    and boolean gives UNDEFINED, so that each object keeps its own JSON value. In any other case the result is ``left``.
    """
    if left.element is not None and right.element is not None:
        return array_of(_common_key_type(left.element, right.element))
    is_finer = right.has_micros and left.kind == right.kind
    if left.kind == right.kind == TypeKind.OBJECT or (left.is_numeric and right.is_numeric) or is_finer:
        return common_type(left, right)
    # A string mixed with a number or a boolean: each object keeps its own JSON value.
    are_scalars = all(
        data_type.is_numeric or data_type.kind in (TypeKind.TEXT, TypeKind.BOOLEAN) for data_type in (left, right)
    )
    return UNDEFINED if are_scalars and left.kind != right.kind else left


def _common_numeric(left: DataType, right: DataType) -> DataType:
    """Return a numeric type that holds the values of both types exactly."""
    first, second = decimal_digits(left), decimal_digits(right)
    if first is None or second is None:
        return NUMERIC
    scale = max(first[1], second[1])
    digits = max(first[0] - first[1], second[0] - second[1]) + scale
    # Prefer a column's declared type to one that only has bounds: a column without a cast can be used for lookups.
    fitting = [
        data_type
        for data_type, known in ((left, first), (right, second))
        if known == (digits, scale) and not data_type.is_integer
    ]
    return min(fitting, key=lambda data_type: data_type.precision is None, default=bounded_numeric(digits, scale))
