"""Decides which types can be cast to which, explicitly or implicitly. :mod:`cratepy.types.casts` converts the
values.

The rules follow the observed behaviour of CrateDB's ``DataTypes.ALLOWED_CONVERSIONS``. In addition, explicit casts are
allowed from ``uuid``, ``interval``, ``json`` and ``time with time zone`` to text, and from text to any array.
"""

from __future__ import annotations

from typing import Final

from cratepy.types.data_types import CONSTRUCTED_KINDS, ORDERED_AS_TEXT, DataType, is_anonymous

_NUMBERS: Final = frozenset({"byte", "smallint", "integer", "bigint", "real", "double precision", "numeric"})
_TEXTS: Final = frozenset({"text", "character"})
_TIMES: Final = frozenset({"timestamp with time zone", "timestamp without time zone", "date"})
_CATALOG: Final = frozenset({"regclass", "regproc", "regtype"})

_FROM_TEXT: Final = (
    _NUMBERS
    | _TEXTS
    | _TIMES
    | {
        "boolean",
        "ip",
        *ORDERED_AS_TEXT,
        *CONSTRUCTED_KINDS,
        "json",
        "jsonb",
        "object",
        "geo_point",
        "geo_shape",
        "bit",
        "regclass",
        "regproc",
        "regtype",
    }
    | {"time with time zone"}
)

_IMPLICIT: Final[dict[str, frozenset[str]]] = {
    **{kind: _NUMBERS | _TEXTS | _TIMES | {"boolean", "ip"} for kind in _NUMBERS},
    "byte": _NUMBERS | _TEXTS | _TIMES | _CATALOG | {"boolean", "ip"},
    "smallint": _NUMBERS | _TEXTS | _TIMES | _CATALOG | {"boolean", "ip"},
    **dict.fromkeys(_TEXTS, _FROM_TEXT),
    **{kind: _TIMES | _TEXTS | {"bigint", "double precision"} for kind in _TIMES},
    "boolean": _TEXTS,
    "ip": _TEXTS,
    "integer": _NUMBERS | _TEXTS | _TIMES | _CATALOG | {"boolean", "ip"},
    "bigint": _NUMBERS | _TEXTS | _TIMES | _CATALOG | {"boolean", "ip"},
    "regclass": _TEXTS | {"integer", "bigint"},
    "regproc": _TEXTS | {"integer", "bigint"},
    "regtype": _TEXTS | {"integer", "bigint"},
    "geo_shape": frozenset({"object"}),
    "object": frozenset({"json", "jsonb", "geo_shape"}),
    "json": frozenset({"object", "jsonb"}),
    "jsonb": frozenset({"object", "json"}),
    "time without time zone": frozenset({"time with time zone"}),
}

_EXPLICIT: Final[dict[str, frozenset[str]]] = {
    "text": frozenset({"interval", "float_vector"}),
    "character": frozenset({"interval"}),
    "object": _TEXTS,
    "json": _TEXTS,
    "jsonb": _TEXTS | _NUMBERS | {"boolean"},
    **dict.fromkeys(ORDERED_AS_TEXT | CONSTRUCTED_KINDS, _TEXTS),
    **dict.fromkeys(_TIMES - {"date"}, frozenset({"time without time zone"})),
    "interval": _TEXTS,
    "time with time zone": _TEXTS | {"time without time zone"},
    "record": _TEXTS,
}


def can_cast(source: DataType, target: DataType, *, explicit: bool) -> bool:
    """Return True if ``source`` may be cast to ``target``. The cast can still fail for a particular value."""
    if source == target or source.kind == "undefined" or target.kind == "undefined":
        return True
    if source.kind == "array":
        return _can_cast_array(source, target, explicit=explicit)
    if target.kind == "array":
        assert target.element is not None
        return explicit and (source.kind in _TEXTS or source.kind == "oidvector")
    if is_anonymous(source) and target.kind == "composite":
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
    if target.kind == "array":
        assert target.element is not None
        return can_cast(element, target.element, explicit=explicit)
    if target.kind in ("geo_point", "float_vector", "oidvector"):
        return (
            element.kind in _NUMBERS
            or element.kind == "undefined"
            or (element.kind == "text" and target.kind != "oidvector")
        )
    return False
