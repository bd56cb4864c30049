"""Loads PostgreSQL's types, as pg_type shows them, from ``pg_types.txt``.

The rows of pg_type, the names of ``regtype`` and ``regproc`` values, and their text on the wire must agree, so all of
them come from here. Source: src/include/catalog/pg_type.dat of PostgreSQL 15.
"""

from __future__ import annotations

import zlib
from functools import cache
from importlib import resources
from typing import Any, Final

#: The columns of the file, in order.
_FIELDS: Final = (
    "oid", "typname", "typlen", "typbyval", "typtype", "typcategory", "typelem", "typarray", "typinput", "typoutput",
    "typreceive", "typsend", "typalign", "typstorage", "typdelim", "typisdefined",
)  # fmt: skip
_NUMBERS: Final = frozenset({"oid", "typlen", "typelem", "typarray"})
_FLAGS: Final = frozenset({"typbyval", "typisdefined"})
_PROCEDURES: Final = ("typinput", "typoutput", "typreceive", "typsend")


@cache
def pg_type_facts() -> tuple[dict[str, Any], ...]:
    """Return the rows of pg_type, as dicts by column name.

    A procedure is given by its name, or None if there is none.
    """
    text = resources.files("cratepy.types").joinpath("pg_types.txt").read_text(encoding="ascii")
    rows: list[dict[str, Any]] = []
    for line in text.splitlines():
        row: dict[str, Any] = {}
        for name, value in zip(_FIELDS, line.split(" "), strict=True):
            if name in _NUMBERS:
                row[name] = int(value)
            elif name in _FLAGS:
                row[name] = value == "t"
            else:
                row[name] = None if name in _PROCEDURES and value == "-" else value
        rows.append(row)
    return tuple(rows)


def procedure_oid(name: str) -> int:
    """Return the oid of a function, as given by ``'name'::regproc`` and shown in pg_proc.

    It is a hash of the name, so the function need not exist; see :func:`is_procedure`.
    """
    return zlib.crc32(name.encode()) & 0x7FFF_FFFF


@cache
def _procedure_names() -> dict[int, str]:
    """Return function names by oid, for the types' I/O functions and the callable functions in ``procedures.txt``.

    The latter are those that ``functions`` declares.
    """
    names = {row[field] for row in pg_type_facts() for field in _PROCEDURES if row[field] is not None}
    names.update(("heap_tableam_handler", "bthandler"))  # pg_am names these.
    names.update(resources.files("cratepy.types").joinpath("procedures.txt").read_text(encoding="ascii").split())
    return {procedure_oid(name): name for name in names}


def is_procedure(oid: int) -> bool:
    """Return True if the oid belongs to a built-in function."""
    return oid in _procedure_names()


def procedure_text(oid: int) -> str:
    """Format a ``regproc`` value: the function's name, the number itself if it is unknown, or ``-`` for 0."""
    return _procedure_names().get(oid) or (str(oid) if oid else "-")
