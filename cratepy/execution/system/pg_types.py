"""Provides pg_type, pg_enum and pg_range, for the built-in types in ``pg_types.txt`` and for user-defined types."""

from __future__ import annotations

import zlib
from collections.abc import Iterator, Mapping
from functools import cache
from typing import Any, Final

from cratepy.execution.system.view import Provider, Row, SystemView
from cratepy.model.catalog.oids import SUPERUSER_OID, schema_oid
from cratepy.types.data_types import RANGES, DataType, TypeKind
from cratepy.types.pg_types import pg_type_facts, procedure_oid
from cratepy.types.registry import type_oid

#: Types that have a collation, and the preferred types of their categories.
_COLLATED: Final = frozenset({"text", "varchar", "bpchar", "name"})
_PREFERRED: Final = frozenset({"bool", "text", "oid", "float8", "timestamptz", "interval", "varbit", "inet"})
#: The oid of the only operator class, and of its family.
OPERATOR_CLASS_OID: Final = 10_000
#: The pseudo-type of the I/O functions that several types share, by their input function.
_SHARED_INPUTS: Final = {"array_in": "anyarray", "range_in": "anyrange"}


@cache
def pg_types() -> tuple[Row, ...]:
    """Return the pg_type rows of the built-in types."""
    rows: list[Row] = []
    for facts_of_type in pg_type_facts():
        row: dict[str, Any] = {
            **facts_of_type,
            "typnamespace": schema_oid("pg_catalog"),
            "typowner": SUPERUSER_OID,
            "typrelid": 0,
            "typnotnull": False,
            "typbasetype": 0,
            "typtypmod": -1,
            "typndims": 0,
            "typcollation": 100 if facts_of_type["typname"] in _COLLATED else 0,
            "typispreferred": facts_of_type["typname"] in _PREFERRED,
        }
        for name in ("typinput", "typoutput", "typreceive", "typsend"):
            row[name] = 0 if row[name] is None else procedure_oid(row[name])
        for name in ("typmodin", "typmodout", "typanalyze", "typsubscript"):
            row[name] = 0
        rows.append(row)
    return tuple(rows)


def list_io_functions() -> dict[str, tuple[int, int]]:
    """Return the type oids of the parameter and the result of each function that pg_type names."""
    oids = {facts["typname"]: facts["oid"] for facts in pg_type_facts()}
    functions = {}
    for facts in pg_type_facts():
        oid = oids[_SHARED_INPUTS.get(facts["typinput"], facts["typname"])]
        functions[facts["typinput"]] = (oids["cstring"], oid)
        functions[facts["typoutput"]] = (oid, oids["cstring"])
        if facts["typreceive"] is not None:
            functions[facts["typreceive"]] = (oids["internal"], oid)
            functions[facts["typsend"]] = (oid, oids["bytea"])
    return functions


def composite_relation_oid(composite: DataType) -> int:
    """Return the oid under which pg_class and pg_attribute list a composite type's attributes."""
    return type_oid(composite) + 2


def _pg_type(view: SystemView) -> Iterator[Row]:
    yield from pg_types()
    like = {row["typname"]: row for row in pg_types()}
    for kind in view.state.user_types():
        assert kind.named is not None
        oid, schema, is_enum = kind.named.oid, schema_oid(kind.named.schema), kind.kind == TypeKind.ENUM
        yield {
            **like["anyenum" if is_enum else "record"],
            "oid": oid,
            "typname": kind.name,
            "typnamespace": schema,
            "typtype": "e" if is_enum else "c",
            "typcategory": "E" if is_enum else "C",
            "typarray": oid + 1,
            "typrelid": 0 if is_enum else composite_relation_oid(kind),
        }
        yield {**like["_uuid"], "oid": oid + 1, "typname": f"_{kind.name}", "typnamespace": schema, "typelem": oid}


def _pg_enum(view: SystemView) -> Iterator[Row]:
    for named in filter(None, (kind.named for kind in view.state.user_types())):
        for number, label in enumerate(named.labels, 1):
            oid = zlib.crc32(f"{named.oid} {label}".encode()) >> 1
            yield {"oid": oid, "enumtypid": named.oid, "enumlabel": label, "enumsortorder": float(number)}


def _pg_range(view: SystemView) -> Iterator[Row]:
    absent = dict.fromkeys(("rngcanonical", "rngcollation", "rngmultitypid", "rngsubdiff"), 0)
    for kind in RANGES.values():
        yield {
            **absent,
            "rngsubopc": OPERATOR_CLASS_OID,
            "rngtypid": type_oid(kind),
            "rngsubtype": type_oid(kind.attributes[0].type),
        }


PROVIDERS: Final[Mapping[str, Provider]] = {"pg_type": _pg_type, "pg_enum": _pg_enum, "pg_range": _pg_range}
