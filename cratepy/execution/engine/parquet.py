"""Registers local Parquet files as an input that the engine decodes on its own threads.

The engine also skips row groups and pages by their statistics. Two kinds of column are hidden from that pruning:
floats, whose statistics ignore NaN, and timestamps finer than microseconds, for which the scan's own ranges are used
instead.

This is used only if the selected columns are no larger than the memory pool, because the engine keeps half of what it
reads until the query ends, outside the pool. If the engine fails on a file, the reader of COPY FROM reads it again and
reports where it is corrupt.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import pyarrow as pa

from cratepy.execution.engine.inputs import ParquetFiles
from cratepy.execution.engine.rendering.context import opaque
from cratepy.model.plan.relations import OutputColumn

_SQL_TYPES: Final = {
    pa.bool_(): "BOOLEAN", pa.int8(): "TINYINT", pa.int16(): "SMALLINT", pa.int32(): "INT", pa.int64(): "BIGINT",
    pa.float32(): "REAL", pa.float64(): "DOUBLE", pa.date32(): "DATE", pa.string(): "TEXT",
    pa.timestamp("ms"): "TIMESTAMP(3)", pa.timestamp("us"): "TIMESTAMP(6)", pa.timestamp("ns"): "TIMESTAMP(9)",
}  # fmt: skip
_NANOSECONDS: Final = pa.timestamp("ns")


def decoded_type(stored: pa.DataType) -> pa.DataType | None:
    """Return the type that the engine should decode a Parquet column as, or None if we have to convert its values
    ourselves.
    """
    plain = stored.value_type if pa.types.is_dictionary(stored) else stored
    if pa.types.is_timestamp(plain):
        plain = pa.timestamp(plain.unit)
    elif pa.types.is_large_string(plain) or pa.types.is_string_view(plain):
        plain = pa.string()
    return plain if plain in _SQL_TYPES or pa.types.is_decimal128(plain) else None


def register_parquet(session: Any, name: str, columns: tuple[OutputColumn, ...], files: ParquetFiles) -> None:
    """Create the view ``name`` over the Parquet files, with the columns ``c<id>``."""
    declared = ", ".join(f"{_quote(field.name)} {_sql_type(field.type)}" for field in files.schema)
    # In a URI no character is a wildcard or a quote.
    locations = ", ".join(f"'{Path(path).as_uri()}'" for path in files.paths)
    session.sql(f"CREATE EXTERNAL TABLE {name}_files ({declared}) STORED AS PARQUET LOCATION ({locations})")
    select_list = ", ".join(
        f"{_render_column(field)} AS c{c.id}" for c, field in zip(columns, files.schema, strict=True)
    )
    where = " AND ".join(_time_bounds(files))
    session.sql(f"CREATE VIEW {name} AS SELECT {select_list} FROM {name}_files {where and f'WHERE {where}'}")


def _sql_type(kind: pa.DataType) -> str:
    """Return the engine's SQL name for an Arrow type."""
    return _SQL_TYPES.get(kind) or f"DECIMAL({kind.precision}, {kind.scale})"


def _render_column(field: pa.Field) -> str:
    """Render a Parquet column for the view, casting nanoseconds to microseconds and hiding them and floats from
    pruning.
    """
    column = _quote(field.name)
    if field.type == _NANOSECONDS:
        return opaque(f"CAST({column} AS TIMESTAMP(6))")
    return opaque(column) if pa.types.is_floating(field.type) else column


def _time_bounds(files: ParquetFiles) -> Iterator[str]:
    """Yield SQL conditions that apply the scan's ranges to the columns that count nanoseconds.

    They are one microsecond wider than the ranges, so that the direction of rounding does not matter.
    """
    for wanted in files.ranges:
        kind = files.schema.field(wanted.source).type
        for symbol, bound, margin in ((">", wanted.minimum, -1), ("<", wanted.maximum, 1)):
            if kind == _NANOSECONDS and isinstance(bound, int) and abs(nanos := (bound + margin) * 1000) < 2**63:
                yield f"{_quote(wanted.source)} {symbol} arrow_cast({nanos}, 'Timestamp(Nanosecond, None)')"


def _quote(name: str) -> str:
    """Quote a name as a SQL identifier."""
    return '"' + name.replace('"', '""') + '"'
