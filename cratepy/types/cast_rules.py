"""Decides which types can be cast to which, explicitly or implicitly. :mod:`cratepy.types.casts` converts the
values.

The rules follow the observed behaviour of CrateDB's ``DataTypes.ALLOWED_CONVERSIONS``. In addition, explicit casts are
allowed from ``uuid``, ``interval``, ``json`` and ``time with time zone`` to text, and from text to any array.
"""

from __future__ import annotations

from typing import Final

from cratepy.types.data_types import CONSTRUCTED_KINDS, ORDERED_AS_TEXT, DataType, TypeKind, is_anonymous

_NUMBERS: Final = frozenset(
    {
        TypeKind.BYTE,
        TypeKind.SMALLINT,
        TypeKind.INTEGER,
        TypeKind.BIGINT,
        TypeKind.REAL,
        TypeKind.DOUBLE,
        TypeKind.NUMERIC,
    }
)
_TEXTS: Final = frozenset({TypeKind.TEXT, TypeKind.CHARACTER})
_TIMES: Final = frozenset({TypeKind.TIMESTAMPTZ, TypeKind.TIMESTAMP, TypeKind.DATE})
_CATALOG: Final = frozenset({TypeKind.REGCLASS, TypeKind.REGPROC, TypeKind.REGTYPE})

_FROM_TEXT: Final = (
    _NUMBERS
    | _TEXTS
    | _TIMES
    | {
        TypeKind.BOOLEAN,
        TypeKind.IP,
        *ORDERED_AS_TEXT,
        *CONSTRUCTED_KINDS,
        TypeKind.JSON,
        TypeKind.JSONB,
        TypeKind.OBJECT,
        TypeKind.GEO_POINT,
        TypeKind.GEO_SHAPE,
        TypeKind.BIT,
        TypeKind.REGCLASS,
        TypeKind.REGPROC,
        TypeKind.REGTYPE,
    }
    | {TypeKind.TIMETZ}
)

_IMPLICIT: Final[dict[TypeKind, frozenset[TypeKind]]] = {
    **{kind: _NUMBERS | _TEXTS | _TIMES | {TypeKind.BOOLEAN, TypeKind.IP} for kind in _NUMBERS},
    TypeKind.BYTE: _NUMBERS | _TEXTS | _TIMES | _CATALOG | {TypeKind.BOOLEAN, TypeKind.IP},
    TypeKind.SMALLINT: _NUMBERS | _TEXTS | _TIMES | _CATALOG | {TypeKind.BOOLEAN, TypeKind.IP},
    **dict.fromkeys(_TEXTS, _FROM_TEXT),
    **{kind: _TIMES | _TEXTS | {TypeKind.BIGINT, TypeKind.DOUBLE} for kind in _TIMES},
    TypeKind.BOOLEAN: _TEXTS,
    TypeKind.IP: _TEXTS,
    TypeKind.INTEGER: _NUMBERS | _TEXTS | _TIMES | _CATALOG | {TypeKind.BOOLEAN, TypeKind.IP},
    TypeKind.BIGINT: _NUMBERS | _TEXTS | _TIMES | _CATALOG | {TypeKind.BOOLEAN, TypeKind.IP},
    TypeKind.REGCLASS: _TEXTS | {TypeKind.INTEGER, TypeKind.BIGINT},
    TypeKind.REGPROC: _TEXTS | {TypeKind.INTEGER, TypeKind.BIGINT},
    TypeKind.REGTYPE: _TEXTS | {TypeKind.INTEGER, TypeKind.BIGINT},
    TypeKind.GEO_SHAPE: frozenset({TypeKind.OBJECT}),
    TypeKind.OBJECT: frozenset({TypeKind.JSON, TypeKind.JSONB, TypeKind.GEO_SHAPE}),
    TypeKind.JSON: frozenset({TypeKind.OBJECT, TypeKind.JSONB}),
    TypeKind.JSONB: frozenset({TypeKind.OBJECT, TypeKind.JSON}),
    TypeKind.TIME: frozenset({TypeKind.TIMETZ}),
}

_EXPLICIT: Final[dict[TypeKind, frozenset[TypeKind]]] = {
    TypeKind.TEXT: frozenset({TypeKind.INTERVAL, TypeKind.FLOAT_VECTOR}),
    TypeKind.CHARACTER: frozenset({TypeKind.INTERVAL}),
    TypeKind.OBJECT: _TEXTS,
    TypeKind.JSON: _TEXTS,
    TypeKind.JSONB: _TEXTS | _NUMBERS | {TypeKind.BOOLEAN},
    **dict.fromkeys(ORDERED_AS_TEXT | CONSTRUCTED_KINDS, _TEXTS),
    **dict.fromkeys(_TIMES - {TypeKind.DATE}, frozenset({TypeKind.TIME})),
    TypeKind.INTERVAL: _TEXTS,
    TypeKind.TIMETZ: _TEXTS | {TypeKind.TIME},
    TypeKind.RECORD: _TEXTS,
}


def can_cast(source: DataType, target: DataType, *, explicit: bool) -> bool:
    """Return True if ``source`` may be cast to ``target``. The cast can still fail for a particular value."""
    if source == target or source.kind == TypeKind.UNDEFINED or target.kind == TypeKind.UNDEFINED:
        return True
    if source.kind == TypeKind.ARRAY:
        return _can_cast_array(source, target, explicit=explicit)
    if target.kind == TypeKind.ARRAY:
        assert target.element is not None
        return explicit and (source.kind in _TEXTS or source.kind == TypeKind.OIDVECTOR)
    if is_anonymous(source) and target.kind == TypeKind.COMPOSITE:
        pairs = zip(source.attributes, target.attributes, strict=False)
        fit = all(can_cast(a.type, b.type, explicit=explicit or a.type.kind in _TEXTS) for a, b in pairs)
        return fit and len(source.attributes) == len(target.attributes)
    if source.named is not None and target.named is not None:
        return source.named.oid == target.named.oid
    if source.kind == target.kind:
        return True
    if target.kind in _IMPLICIT.get(source.kind, frozenset()):
        return True
    return explicit and target.kind in _EXPLICIT.get(source.kind, frozenset())


def _can_cast_array(source: DataType, target: DataType, *, explicit: bool) -> bool:
    assert source.element is not None
    element = source.element
    if target.kind == TypeKind.ARRAY:
        assert target.element is not None
        return can_cast(element, target.element, explicit=explicit)
    if target.kind in (TypeKind.GEO_POINT, TypeKind.FLOAT_VECTOR, TypeKind.OIDVECTOR):
        return (
            element.kind in _NUMBERS
            or element.kind == TypeKind.UNDEFINED
            or (element.kind == TypeKind.TEXT and target.kind != TypeKind.OIDVECTOR)
        )
    return False
