"""Reconciles the column types of a remote database with the types that a foreign table declares.

The planner pushes down conditions, grouping and ordering without knowing the remote types. Before each scan the server
describes its columns. A column whose values would change when converted locally is instead converted on the server, in
a subquery below the rest of the query. Other columns are left untouched, so that their indexes are used.
"""

from __future__ import annotations

import functools
import struct
from collections.abc import Sequence
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.errors import CrateError
from cratepy.execution.column_values import column_of_raw_values
from cratepy.model.catalog.names import quoted_name
from cratepy.model.plan.external import ForeignQuery
from cratepy.protocols.postgres.changed_values import CUT_DIGITS, MOVED_BOUNDS, describe_changed_texts
from cratepy.protocols.postgres.infinite_times import REPLACED_INFINITY, replace_infinities
from cratepy.protocols.postgres.oids import CHAR_OID, OID_OID, PARAMETER_TYPES
from cratepy.protocols.postgres.parameters import ARRAY_DIMENSIONS_MAX, Decoder, column_decoder, parameter_decoder
from cratepy.types.arrow import arrow_type
from cratepy.types.casts import convert
from cratepy.types.data_types import (
    DATETIME_KINDS,
    INET,
    JSON_TEXT_KINDS,
    NUMERIC_KINDS,
    TEXT,
    DataType,
    Field,
    TypeKind,
    array_of,
    innermost,
    with_micros,
)
from cratepy.types.temporal import TICKS_PER_DAY, YEAR_1, YEAR_10000

#: The array types of foreign tables whose decoders are kept.
FOREIGN_ARRAY_DECODERS_CACHED_MAX: Final = 256
#: Read in binary, because CrateDB's text of an array or an interval is ambiguous. Other types are read as text.
_BINARY_KINDS: Final = (
    NUMERIC_KINDS
    | DATETIME_KINDS
    | {
        TypeKind.BOOLEAN,
        TypeKind.TEXT,
        TypeKind.BYTEA,
        TypeKind.ARRAY,
        TypeKind.INTERVAL,
        TypeKind.GEO_POINT,
        TypeKind.TIMETZ,
    }
)
#: PostgreSQL's ``infinity`` is read as a moment of this day.
_LAST_DAY: Final = YEAR_10000 - TICKS_PER_DAY
_OID_ARRAY_OID: Final = 1028
_MONEY_OID: Final = 790
#: Where a binary array has its number of dimensions and its first index.
_DIMENSIONS: Final = slice(0, 4)
_FIRST_INDEX: Final = slice(16, 20)


def build_describe_sql(query: ForeignQuery) -> str:
    """Return a SELECT of ``query.columns`` that can be prepared to learn their remote types."""
    names = ", ".join(quoted_name(column.name) for column in query.columns)
    return f"SELECT {names} FROM {quoted_name(query.schema, query.table)}"


def adapt_sql(query: ForeignQuery, remote: Sequence[int], values: Sequence[Any], *, is_crate: bool) -> str:
    """Return the query's SQL, with remote columns cast to their declared types where that affects the result.

    ``remote`` has the remote type oid of each column, and ``values`` the parameters. Unless the server ``is_crate``,
    infinite dates and timestamps are also replaced by the years 1 and 9999 where that matters.
    """
    reaches_infinity = any(
        parameter.type.kind in DATETIME_KINDS
        and value is not None
        and not YEAR_1 + 1 < value // parameter.type.unit.per_millisecond < _LAST_DAY
        for parameter, value in zip(query.parameters, values, strict=True)
    )
    items = {}
    for column, oid in zip(query.columns, remote, strict=True):
        is_compared = column.name in query.compared
        sql = _convert_remotely(column, oid, is_compared=is_compared)
        if not is_crate:
            sql = _keep_postgres_value(column, oid) or sql
        is_affected = column.name in query.keys or (is_compared and reaches_infinity)
        if column.type.kind in DATETIME_KINDS and is_affected and not is_crate:
            last = "9999-12-31" if column.type.kind == TypeKind.DATE else "9999-12-31 23:59:59.999"
            sql = f"CASE {sql} WHEN 'infinity' THEN '{last}' WHEN '-infinity' THEN '0001-01-01' ELSE {sql} END"
        items[quoted_name(column.name)] = sql
    if all(name == sql for name, sql in items.items()):
        return query.sql
    table = f"FROM {quoted_name(query.schema, query.table)}"
    listed = ", ".join(f"{sql} AS {name}" for name, sql in items.items())
    return query.sql.replace(table, f"FROM (SELECT {listed} {table}) AS {quoted_name(query.table)}", 1)


def _convert_remotely(column: Field, oid: int, *, is_compared: bool) -> str:
    """Return the SQL for a remote column: its name, or a cast to the declared type if the server has to convert it."""
    name, declared, remote = quoted_name(column.name), column.type, PARAMETER_TYPES.get(oid, TEXT)
    if declared.kind == TypeKind.TEXT or declared.named or _is_exact(declared, remote):
        return name  # The planner casts text itself.
    # These conversions may round, so the server applies them in every query, not only in those that compare the column.
    is_rounded = any({declared.kind, remote.kind} <= kinds for kinds in (NUMERIC_KINDS - {"byte"}, DATETIME_KINDS))
    if not (is_rounded or is_compared):
        return name
    if declared.is_integer and remote.is_numeric:
        name = f"trunc({name})"
    if declared.kind == TypeKind.NUMERIC and declared.precision is not None:
        return f"CAST({name} AS numeric({declared.precision}, {declared.scale or 0}))"
    return f"CAST({name} AS {declared.name if declared.has_micros else declared.kind})"


def _keep_postgres_value(column: Field, oid: int) -> str | None:
    """Return the SQL for a column of PostgreSQL whose values the usual conversion would change, or else None."""
    name = quoted_name(column.name)
    remote = PARAMETER_TYPES.get(oid)
    if column.type.kind == TypeKind.TEXT and remote == INET:
        return f"abbrev({name})"  # A cast to text appends /32.
    if column.type.kind == TypeKind.NUMERIC and oid == _MONEY_OID:
        return _convert_remotely(column, oid, is_compared=True)  # Its text has a currency sign.
    element = column.type.element
    if element is None or remote is None or remote.element is None:
        return None
    if oid == _OID_ARRAY_OID:
        return f"CAST({name} AS bigint[])"
    if element.kind == TypeKind.TEXT and remote.element != TEXT and remote.element.kind != TypeKind.BOOLEAN:
        # The elements get PostgreSQL's text, and not that of our own type, which may not even hold them.
        return f"CAST(CAST({name} AS text) AS text[])"
    return None


def _is_exact(declared: DataType, remote: DataType) -> bool:
    """Return True if the remote type compares and sums values exactly as the declared type would.

    The connection's time zone is UTC.
    """
    if declared.kind == TypeKind.NUMERIC == remote.kind:
        return declared.precision is None  # The remote scale is unknown. PostgreSQL drops a no-op cast.
    if declared.has_micros and declared != with_micros(declared):
        return False
    return (
        declared.kind == remote.kind
        or (declared.is_integer and remote.is_integer)
        or (declared.is_timestamp and remote.is_timestamp)
    )


def is_read_in_binary(oid: int) -> bool:
    """Return True if values of the remote type are transferred in PostgreSQL's binary format."""
    remote = PARAMETER_TYPES.get(oid)
    return remote is not None and remote.kind in _BINARY_KINDS and oid not in (CHAR_OID, OID_OID)


def decode_column(cells: list[bytes | None], oid: int, declared: DataType) -> pa.Array:
    """Decode the cells of a result column of the remote type ``oid`` into an array of the declared type.

    Infinite dates and timestamps in binary format become finite extremes. Raises CrateError.
    """
    values: Any
    remote = PARAMETER_TYPES.get(oid, TEXT)
    if innermost(declared).has_micros:
        remote = with_micros(remote)
    if innermost(remote).kind in DATETIME_KINDS:
        cells = replace_infinities(cells, remote)
    if not is_read_in_binary(oid):
        is_list = declared.kind in (TypeKind.ARRAY, TypeKind.FLOAT_VECTOR)
        values = column_decoder(declared if is_list else TEXT, 0, is_binary=False)(cells)
    elif remote.element is not None:
        is_json = declared.element is not None and declared.element.kind in JSON_TEXT_KINDS
        element = declared.element if is_json and remote.element.kind == TypeKind.OBJECT else remote.element
        values = [None if cell is None else _array_decoder(element, oid, cell[3])(cell) for cell in cells]
    else:
        values = column_decoder(remote, oid, is_binary=True)(cells)
    if innermost(declared).has_micros and is_read_in_binary(oid) and remote != declared:
        values = [convert(value, remote, declared) for value in values]
    errors: dict[int, CrateError] = {}
    array = column_of_raw_values(values, declared, errors)
    if errors:
        raise errors[min(errors)]
    return array.cast(arrow_type(declared))


def describe_change(cells: Sequence[bytes | None], oid: int, declared: DataType, *, is_crate: bool) -> str | None:
    """Say what :func:`decode_column` changes in these cells, or return None if it keeps their values."""
    if not is_read_in_binary(oid) or PARAMETER_TYPES[oid] == TEXT:
        return describe_changed_texts(cells, declared)
    remote = PARAMETER_TYPES[oid]
    values = list(filter(None, cells))
    if innermost(remote).kind in DATETIME_KINDS:
        if replace_infinities(list(values), remote) != values:
            return f"{REPLACED_INFINITY}. Declare it as text to keep them"
        if remote.is_timestamp and declared.is_timestamp and not declared.has_micros:
            return CUT_DIGITS if (np.frombuffer(b"".join(values), ">i8") % 1000).any() else None
    if remote.element is not None and not is_crate:
        packed_1 = struct.pack(">i", 1)
        if any(value[_FIRST_INDEX] not in (packed_1, b"") for value in values):
            return MOVED_BOUNDS
        if declared.element == TEXT and any(value[_DIMENSIONS] > packed_1 for value in values):
            return "the inner arrays became strings. Declare it as text[][] to keep them"
    return None


@functools.lru_cache(FOREIGN_ARRAY_DECODERS_CACHED_MAX)
def _array_decoder(element: DataType, oid: int, dimensions: int) -> Decoder:
    """Return a decoder for binary arrays with the given number of dimensions.

    In PostgreSQL that number varies per value.
    """
    for _ in range(min(max(dimensions, 1), ARRAY_DIMENSIONS_MAX)):
        element = array_of(element)
    return parameter_decoder(element, oid, is_binary=True)
