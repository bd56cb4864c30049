"""Chooses the type that holds a PostgreSQL column's values exactly. Where cratepy has none, that is ``text``."""

from __future__ import annotations

import re
from dataclasses import replace
from typing import Any, Final

from cratepy.model.catalog.names import quoted_name
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.server.cli.commands.database_import.postgres.source import Source
from cratepy.support.records import dataclass
from cratepy.types.arrow import DECIMAL128_DIGITS_MAX
from cratepy.types.vector_measures import VECTOR_DIMENSIONS_MAX

_TYPE: Final = """
    SELECT nspname, typname, typtype::text, typbasetype, typtypmod, typnotnull, typelem, typrelid,
        typinput = 'array_in'::regproc AS is_array, format_type(t.oid, $2) AS sql,
        pg_get_expr(typdefaultbin, 0) AS default_sql,
        ARRAY(SELECT enumlabel::text FROM pg_enum WHERE enumtypid = t.oid ORDER BY enumsortorder) AS labels,
        ARRAY(SELECT pg_get_expr(conbin, 0) FROM pg_constraint WHERE contypid = t.oid AND contype = 'c' ORDER BY oid)
            AS checks,
        EXISTS (SELECT FROM pg_class WHERE oid = typrelid AND relkind = 'c') AS is_composite
    FROM pg_type t JOIN pg_namespace n ON n.oid = typnamespace WHERE t.oid = $1
"""
_ATTRIBUTES: Final = """
    SELECT attname, atttypid, atttypmod FROM pg_attribute WHERE attrelid = $1 AND NOT attisdropped ORDER BY attnum
"""
_UNUSUAL_DAY: Final = r"infinity| BC|\d{5}-\d\d-"
#: The types that cratepy has too. Each has a pattern for the texts of the values that it would refuse or change.
_SHARED: Final = {
    **dict.fromkeys(("bool", "int2", "int4", "int8", "float4", "float8", "text", "varchar", "bpchar", "bytea"), ""),
    **dict.fromkeys(("uuid", "time", "json", "jsonb", "bit", "int4range", "int8range"), ""),
    **dict.fromkeys(("tsvector", "tsquery"), ""),
    **dict.fromkeys(("numeric", "numrange"), "NaN|Infinity"),
    **dict.fromkeys(("date", "timestamp", "timestamptz", "daterange"), _UNUSUAL_DAY),
    **dict.fromkeys(("tsrange", "tstzrange"), _UNUSUAL_DAY + r"|\.\d{4}"),
    "interval": r"infinity|\d{7}:",
    "inet": r"/|:\d+\.\d+\.",
}
#: Matches an array with explicit bounds, or with several dimensions.
_UNUSUAL_ARRAY: Final = r"^\[|^\{\{"


@dataclass(frozen=True, slots=True, kw_only=True)
class ColumnType:
    """A type of cratepy that stands for one of PostgreSQL."""

    sql: str
    #: The name in PostgreSQL's pg_type, after resolving domains, such as ``int4`` or ``_text``.
    base: str
    #: True if the values are only kept as their texts.
    is_substitute: bool = False
    #: Patterns for the texts of the values that the type cannot hold.
    unusual: tuple[str, ...] = ()
    #: True if 2.50 becomes 2.5.
    drops_zeros: bool = False
    has_floats: bool = False
    #: What a domain adds. Its checks call the column VALUE.
    is_required: bool = False
    default: str | None = None
    checks: tuple[str, ...] = ()

    def as_text(self) -> ColumnType:
        return replace(self, sql="text", is_substitute=True, unusual=(), drops_zeros=False, has_floats=False)


class TypeMapper:
    """Maps PostgreSQL's types, and collects the enums and composite types among them."""

    def __init__(self, source: Source) -> None:
        self._source = source
        self._mapped: dict[tuple[int, int], ColumnType] = {}
        #: What follows ``CREATE TYPE name AS``, by name. A type comes after those that it uses.
        self.definitions: dict[str, str] = {}
        #: The type that replaces each domain and ``money``, by the name that PostgreSQL prints.
        self.domains: dict[str, str] = {}

    def map(self, oid: int, modifier: int) -> ColumnType:
        if (oid, modifier) not in self._mapped:
            (row,) = self._source.fetch(_TYPE, oid, modifier)
            self._mapped[oid, modifier] = self._map_row(row, modifier)
        return self._mapped[oid, modifier]

    def map_column(self, oid: int, modifier: int) -> ColumnType:
        """Map the type of a whole column. Only there are a ``money`` and pgvector's types read as numbers."""
        mapped = self.map(oid, modifier)
        if mapped.base.endswith(('."vector"', '."halfvec"')) and 0 < modifier <= VECTOR_DIMENSIONS_MAX:
            return ColumnType(sql=f"float_vector({modifier})", base="vector", has_floats=True)
        if mapped.base != "money":
            return mapped
        ((scale,),) = self._source.fetch("SELECT scale(0::money::numeric)")
        self.domains["money"] = f"numeric(19,{scale})"
        return replace(mapped, sql=self.domains["money"], is_substitute=False)

    def _map_row(self, row: Any, modifier: int) -> ColumnType:
        base = row["typname"]
        name = quoted_name(row["nspname"], base)
        if row["typtype"] == "d":
            inner = self.map(row["typbasetype"], row["typtypmod"])
            self.domains[row["sql"]] = inner.sql
            return replace(
                inner,
                is_required=inner.is_required or row["typnotnull"],
                default=row["default_sql"] or inner.default,
                checks=(*inner.checks, *row["checks"]),
            )
        if row["is_array"]:
            element = self.map(row["typelem"], modifier)
            array = ColumnType(
                sql=f"{element.sql}[]",
                base=base,
                is_substitute=element.is_substitute,
                unusual=(*element.unusual, _UNUSUAL_ARRAY),
                drops_zeros=element.drops_zeros,
                has_floats=element.has_floats,
            )
            return array.as_text() if element.sql.endswith("[]") or element.base == "box" else array
        if row["typtype"] == "e":
            self.definitions[name] = f"ENUM ({', '.join(map(quote_literal, row['labels']))})"
            return ColumnType(sql=name, base=name)
        if row["is_composite"]:
            return self._map_composite(name, row["typrelid"])
        if row["nspname"] == "pg_catalog":
            return _map_built_in(base, row["sql"])
        return ColumnType(sql=name, base=name).as_text()

    def _map_composite(self, name: str, relation_oid: int) -> ColumnType:
        rows = self._source.fetch(_ATTRIBUTES, relation_oid)
        parts = {quoted_name(attribute): self.map(oid, modifier) for attribute, oid, modifier in rows}
        self.definitions[name] = "(" + ", ".join(f"{attribute} {part.sql}" for attribute, part in parts.items()) + ")"
        return ColumnType(
            sql=name,
            base=name,
            unusual=tuple(pattern for part in parts.values() for pattern in part.unusual),
            has_floats=any(part.has_floats for part in parts.values()),
            drops_zeros=any(part.drops_zeros for part in parts.values()),
        )


def _map_built_in(base: str, sql: str) -> ColumnType:
    """Map a type of pg_catalog. ``sql`` is its name with its modifiers, such as ``numeric(5,2)``."""
    if base == "oid":
        return ColumnType(sql="bigint", base=base)
    if base not in _SHARED or (base in ("bpchar", "bit") and "(" not in sql):
        return ColumnType(sql=sql, base=base).as_text()
    if base == "numeric":
        digits = re.fullmatch(r"numeric\((\d+),(\d+)\)", sql)
        if not digits or not int(digits[2]) <= int(digits[1]) <= DECIMAL128_DIGITS_MAX:
            sql = base
    elif base == "interval":
        sql = base
    unusual = (_SHARED[base],) if _SHARED[base] else ()
    return ColumnType(
        sql=sql,
        base=base,
        unusual=unusual,
        drops_zeros=sql in ("numeric", "numrange"),
        has_floats=base in ("float4", "float8"),
    )
