"""Converts between the names and oids of built-in types, for PostgreSQL's catalog functions.

It follows PostgreSQL's ``format_type`` and ``to_regtype``, with the oids of CrateDB's types.
"""

from __future__ import annotations

import functools
import re
from typing import Final

from cratepy.types.data_types import DataType, TypeKind, array_of, innermost
from cratepy.types.pg_types import pg_type_facts
from cratepy.types.registry import POSTGRES_TYPES, TYPE_NAMES, postgres_type_oid, type_oid

#: oid → PostgreSQL's name, for the types whose name there is not CrateDB's.
_POSTGRES_NAMES: Final[dict[int, str]] = {
    16: "boolean",
    17: "bytea",
    18: '"char"',
    19: "name",
    20: "bigint",
    21: "smallint",
    23: "integer",
    24: "regproc",
    25: "text",
    26: "oid",
    30: "oidvector",
    114: "json",
    600: "point",
    700: "real",
    701: "double precision",
    705: "unknown",
    1042: "character",
    1043: "character varying",
    1082: "date",
    1083: "time without time zone",
    1114: "timestamp without time zone",
    1184: "timestamp with time zone",
    1186: "interval",
    1266: "time with time zone",
    1560: "bit",
    1700: "numeric",
    2205: "regclass",
    2206: "regtype",
    2249: "record",
    2276: '"any"',
    2277: "anyarray",
    2950: "uuid",
}
_ARRAY_OIDS: Final[dict[int, int]] = {
    1002: 18,
    1003: 19,
    1009: 25,
    1028: 26,
    **{
        postgres_type.array_oid: postgres_type.oid
        for postgres_type in POSTGRES_TYPES
        if postgres_type.array_oid != postgres_type.oid
    },
}
_TYPMOD_HEADER: Final = 4
_TYPE_MODIFIER: Final = re.compile(r" ?\( ?\d+ ?(?:, ?\d+ ?)?\)")
#: The precision of a float chooses its type.
_FLOAT_WITH_BITS: Final = re.compile(r"float ?\((\d\d?)\)")
#: The bits of the mantissa of a real.
REAL_BITS_MAX: Final = 24


def format_type(oid: int | None, typmod: int | None) -> str | None:
    """Return PostgreSQL's name for the type with this oid, including its modifier, as in ``numeric(10,2)``.

    The result is None if ``oid`` is None, ``-`` for 0, and ``???`` for an unknown oid.
    """
    if oid is None:
        return None
    element = _ARRAY_OIDS.get(oid) if oid not in _POSTGRES_NAMES else None
    if element is not None:
        return f"{format_type(element, typmod)}[]"
    name = _POSTGRES_NAMES.get(oid) or _catalog_names().get(oid)
    if name is None:
        return "-" if oid == 0 else "???"
    if oid in (1114, 1184) and typmod is not None and typmod >= 0:
        return name.replace("timestamp", f"timestamp({typmod})")
    return name + _typmod_text(oid, typmod)


@functools.cache
def _catalog_names() -> dict[int, str]:
    """Return the name of each type in pg_type by oid. An array is named ``element[]``, as PostgreSQL prints it."""
    rows = {row["oid"]: row for row in pg_type_facts()}
    plain = {oid: _POSTGRES_NAMES.get(oid, row["typname"]) for oid, row in rows.items()}
    arrays = {oid: f"{plain[row['typelem']]}[]" for oid, row in rows.items() if row["typinput"] == "array_in"}
    return plain | arrays


def type_modifier(data_type: DataType) -> int:
    """Return PostgreSQL's typmod: length + 4 for varchar, ``(precision << 16 | scale) + 4`` for numeric, the length for
    bit, the precision of a timestamp with microseconds, or -1.
    """
    if data_type.kind in (TypeKind.TEXT, TypeKind.CHARACTER) and data_type.length is not None:
        return data_type.length + 4
    if data_type.kind == TypeKind.BIT and data_type.length is not None:
        return data_type.length
    if data_type.kind == TypeKind.NUMERIC and data_type.precision is not None:
        return (data_type.precision << 16 | (data_type.scale or 0)) + 4
    return data_type.second_digits if data_type.has_micros else -1


def _typmod_text(oid: int, typmod: int | None) -> str:
    """Return the suffix for a type modifier, such as ``(10,2)``, or an empty string."""
    if typmod is None or typmod < 0:
        return ""
    if oid in (1042, 1043) and typmod >= _TYPMOD_HEADER:
        return f"({typmod - _TYPMOD_HEADER})"
    if oid == 1560:
        return f"({typmod})"
    if oid == 1700 and typmod >= _TYPMOD_HEADER:
        packed = typmod - _TYPMOD_HEADER
        return f"({packed >> 16},{packed & 0xFFFF})"
    return ""


@functools.cache
def _oids_by_type_name() -> dict[str, int]:
    found: dict[str, int] = {name.strip('"'): oid for oid, name in _POSTGRES_NAMES.items()}
    for name, data_type in TYPE_NAMES.items():
        found.setdefault(name, type_oid(data_type))
        found.setdefault(f"{name}[]", type_oid(array_of(data_type)))
        found.setdefault(f"{name}_array", type_oid(array_of(data_type)))  # as pg_typeof prints it
    for postgres_type in POSTGRES_TYPES:
        found.setdefault(postgres_type.name, postgres_type.oid)
    for row in pg_type_facts():
        found.setdefault(row["typname"], row["oid"])
        if row["typarray"]:
            found.setdefault(f"{row['typname']}[]", row["typarray"])
    return found


def type_oid_of_name(name: str) -> int | None:
    """Return the oid of a type by its PostgreSQL or CrateDB name, or None if it is unknown.

    A length or a precision is ignored, as in ``varchar(30)`` or ``timestamp(3) with time zone``.
    """
    plain = name.strip().lower().removeprefix("pg_catalog.").removeprefix('"pg_catalog".').strip('"')
    if (float_type := _FLOAT_WITH_BITS.fullmatch(plain)) is not None:
        plain = "real" if int(float_type[1]) <= REAL_BITS_MAX else "double precision"
    return _oids_by_type_name().get(_TYPE_MODIFIER.sub("", " ".join(plain.split())))


@functools.cache
def _short_names() -> dict[int, str]:
    return {row["oid"]: row["typname"] for row in pg_type_facts()}


def short_type_name(data_type: DataType) -> str:
    """Return the name that a type has in PostgreSQL's ``pg_type``, such as ``int8`` or ``_text``."""
    if (named := innermost(data_type).named) is not None:
        return named.name if data_type.element is None else f"_{named.name}"
    return _short_names().get(postgres_type_oid(data_type)) or type_name(data_type)


def type_name(data_type: DataType) -> str:
    """Return the name that ``pg_typeof`` prints for a type."""
    has_parameters = data_type.kind in (TypeKind.TEXT, TypeKind.CHARACTER, TypeKind.NUMERIC, TypeKind.BIT)
    return str(data_type.kind) if has_parameters or data_type.has_micros else data_type.name
