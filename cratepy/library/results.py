"""Decodes the reply to a statement, and converts its rows for pandas, Polars, Python and notebooks."""

from __future__ import annotations

import contextlib
import html
import http.client
import json
from collections.abc import Callable, Iterator, Sequence
from decimal import Decimal
from typing import TYPE_CHECKING, Any, Final

import pyarrow as pa

from cratepy.library.connection import ARROW, Reply
from cratepy.library.exceptions import ConnectionFailed, Error, SqlError

if TYPE_CHECKING:
    import pandas
    import polars

#: The rows of a result that a notebook or a prompt shows, and the characters of each value.
LIBRARY_SHOWN_ROWS: Final = 20
LIBRARY_SHOWN_CHARS: Final = 100
#: The rows that a loop over a result converts to Python values at a time.
LIBRARY_ITERATED_ROWS: Final = 4_096


class Result:
    """The outcome of a statement, with all of its rows in memory.

    ``rowcount`` is the number of rows that were returned or changed, or -1 if there is no such number. ``warnings``
    tell that the statement succeeded but may not have done what was meant.
    """

    def __init__(self, table: pa.Table, rowcount: int, warnings: Sequence[str]) -> None:
        self._table = table
        self.rowcount = rowcount
        self.warnings = list(warnings)

    @property
    def columns(self) -> list[str]:
        """The names of the columns. A statement without a result set has none."""
        return self._table.column_names

    def rows(self) -> list[tuple[Any, ...]]:
        """Return the rows as tuples of Python values. Objects and JSON are decoded, and numerics are Decimals."""
        return list(zip(*map(_to_values, self._table.schema, self._table.columns), strict=True))

    def __iter__(self) -> Iterator[tuple[Any, ...]]:
        """Yield the tuples of :meth:`rows`, without holding all of them as Python values."""
        fields, columns = self._table.schema, list(map(_convert_intervals, self._table.columns))
        for start in range(0, self._table.num_rows, LIBRARY_ITERATED_ROWS):
            parts = (column.slice(start, LIBRARY_ITERATED_ROWS) for column in columns)
            yield from zip(*map(_decode_values, fields, parts), strict=True)

    def to_arrow(self) -> pa.Table:
        """Return the rows as the node has sent them, without a copy."""
        return self._table

    def to_pandas(self) -> pandas.DataFrame:
        """Return the rows as a data frame of pandas. Integers and booleans with NULLs get its nullable types."""
        import pandas

        return pandas.DataFrame(
            {field.name: _to_series(field, self._table[field.name]) for field in self._table.schema}
        )

    def to_polars(self) -> polars.DataFrame:
        """Return the rows as a data frame of Polars. Raises Error for a value that Polars has no type for."""
        import polars

        columns = {field.name: _adapt_to_polars(field, self._table[field.name]) for field in self._table.schema}
        return polars.DataFrame(pa.table(columns))

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        """Let any library that follows Arrow's PyCapsule interface read the rows."""
        return self._table.__arrow_c_stream__(requested_schema)

    def __repr__(self) -> str:
        rows = self._format_cells()
        widths = [max(map(len, cells)) for cells in zip(*rows, strict=True)]
        lines = [" | ".join(map(str.ljust, row, widths)).rstrip() for row in rows]
        if lines:
            lines.insert(1, "-+-".join("-" * width for width in widths))
        return "\n".join([*lines, *self._format_footer()])

    def _repr_html_(self) -> str:
        """Return the first rows as a table for notebooks. The classes keep dollar signs from becoming formulas."""
        rows = "".join(
            "<tr>" + "".join(f"<{tag}>{html.escape(cell)}</{tag}>" for cell in row) + "</tr>"
            for number, row in enumerate(self._format_cells())
            for tag in ["td" if number else "th"]
        )
        footer = "".join(f"<p>{html.escape(line)}</p>" for line in self._format_footer())
        return f'<div class="tex2jax_ignore mathjax_ignore"><table>{rows}</table>{footer}</div>'

    def _format_cells(self) -> list[list[str]]:
        """Return the header and the first rows as short, printable strings, or nothing if there are no columns."""
        shown = self._table[:LIBRARY_SHOWN_ROWS]
        columns = [
            # Arrow formats the times, because Python's classes end with the year 9999.
            column.cast(pa.string()).to_pylist() if _is_datetime(field.type) else _to_values(field, column)
            for field, column in zip(shown.schema, shown.columns, strict=True)
        ]
        return [list(map(_format_cell, row)) for row in (self.columns, *zip(*columns, strict=True)) if row]

    def _format_footer(self) -> list[str]:
        count = "OK" if self.rowcount < 0 else f"{self.rowcount:,} row{'s' * (self.rowcount != 1)}"
        if self._table.num_rows > LIBRARY_SHOWN_ROWS:
            count = f"first {LIBRARY_SHOWN_ROWS} of {count}"
        return [f"({count})", *(f"Warning: {_escape_unprintable(warning)}" for warning in self.warnings)]


def decode_reply(reply: Reply) -> Result:
    """Decode the rows or the row count in a reply.

    Raises SqlError if the statement failed after its first rows, and ConnectionFailed if the reply broke off.
    """
    if reply.headers.get_content_type() == ARROW:
        return _decode_stream(reply)
    if not reply.is_complete:
        raise ConnectionFailed("The reply of the node broke off")
    answer = json.loads(reply.body)
    if answer.get("cols"):
        raise Error("The node has run the statement, but its version cannot send rows as Arrow. Upgrade it")
    return Result(pa.table({}), answer["rowcount"], answer.get("warnings", ()))


def decode_batches(response: http.client.HTTPResponse, rows: int) -> Iterator[Result]:
    """Yield the rows of an Arrow response as they arrive, ``rows`` at a time. The last result has the warnings.

    That one may have fewer rows, or none if there are none at all. Raises like :func:`decode_reply`.
    """
    warnings: list[str] = []
    with (
        contextlib.suppress(pa.ArrowInvalid, OSError, http.client.HTTPException),
        pa.ipc.open_stream(response) as reader,
    ):
        kept, count = [], 0
        for batch in _read_batches(reader, warnings):
            kept.append(batch)
            count += batch.num_rows
            while count > rows:
                table = pa.Table.from_batches(kept, reader.schema)
                kept, count = table[rows:].to_batches(), count - rows
                yield Result(table[:rows], rows, ())
        if not response.read():
            yield Result(pa.Table.from_batches(kept, reader.schema), count, warnings)
            return
    raise ConnectionFailed("The result broke off before its last row")


def _decode_stream(reply: Reply) -> Result:
    """Decode a whole Arrow stream."""
    warnings: list[str] = []
    with contextlib.suppress(pa.ArrowInvalid, OSError), pa.ipc.open_stream(reply.body) as reader:
        table = pa.Table.from_batches(list(_read_batches(reader, warnings)), reader.schema)
        if reply.is_complete:
            return Result(table, table.num_rows, warnings)
    raise ConnectionFailed("The result broke off before its last row")


def _read_batches(reader: pa.RecordBatchStreamReader, warnings: list[str]) -> Iterator[pa.RecordBatch]:
    """Yield the batches of a stream. A last, empty one may have an error to raise, or warnings to append."""
    for batch, metadata in reader.iter_batches_with_custom_metadata():
        if metadata is None:
            yield batch
        elif b"cratepy.error" in metadata:
            raise SqlError(**json.loads(metadata[b"cratepy.error"]))
        else:
            warnings += json.loads(metadata[b"cratepy.warnings"])


# --- conversions -----------------------------------------------------------------------------------------------------


def _to_values(field: pa.Field, column: pa.ChunkedArray) -> list[Any]:
    """Convert a column to Python values."""
    return _decode_values(field, _convert_intervals(column))


def _decode_values(field: pa.Field, column: pa.ChunkedArray) -> list[Any]:
    """Convert a column whose intervals already have their final type to Python values."""
    values: list[Any] = column.to_pylist()
    decode = _choose_decoder(field)
    return values if decode is None else _decode_nested(values, decode)


def _choose_decoder(field: pa.Field) -> Callable[[str], Any] | None:
    """Return the function that decodes the strings of a column, or None if it has no strings that stand for values."""
    kind = _get_innermost(field.type)
    if isinstance(kind, pa.JsonType):
        return json.loads
    is_numeric = field.metadata[b"cratepy.type"].replace(b"_array", b"") == b"numeric"
    return Decimal if is_numeric and pa.types.is_string(kind) else None


def _decode_nested(value: Any, decode: Callable[[str], Any]) -> Any:
    if isinstance(value, list):
        return [_decode_nested(item, decode) for item in value]
    return None if value is None else decode(value)


def _get_innermost(kind: pa.DataType) -> pa.DataType:
    return _get_innermost(kind.value_type) if pa.types.is_list(kind) else kind


def _convert_intervals(column: pa.ChunkedArray) -> pa.ChunkedArray:
    """Convert a column of intervals to durations, unless one has months. Return any other column unchanged."""
    if not pa.types.is_interval(column.type):
        return column
    intervals = column.to_pylist()
    if any(interval is not None and interval.months for interval in intervals):
        return column
    micros = [
        None if interval is None else interval.days * 86_400_000_000 + interval.nanoseconds // 1000
        for interval in intervals
    ]
    return pa.chunked_array([micros], pa.duration("us"))


def _to_series(field: pa.Field, column: pa.ChunkedArray) -> pandas.Series:
    """Convert a column for pandas. pyarrow alone would turn integers beside a NULL into floats, which rounds them."""
    import pandas

    kind = field.type
    if _choose_decoder(field) or (pa.types.is_list(kind) and not pa.types.is_floating(kind.value_type)):
        return pandas.Series(_to_values(field, column), dtype=object)
    if column.null_count and (pa.types.is_integer(kind) or pa.types.is_boolean(kind)):
        nullable = pandas.api.types.pandas_dtype("boolean" if pa.types.is_boolean(kind) else f"Int{kind.bit_width}")
        return column.to_pandas(types_mapper={kind: nullable}.get)
    return _convert_intervals(column).to_pandas()


def _adapt_to_polars(field: pa.Field, column: pa.ChunkedArray) -> pa.ChunkedArray:
    """Convert a column to an Arrow type that Polars reads. Raises Error if that would change a value."""
    with contextlib.suppress(pa.ArrowInvalid):
        if _choose_decoder(field) is Decimal and column.null_count < len(column):
            column = pa.chunked_array([_to_values(field, column)])
        column = _convert_intervals(column)
        kind = _get_innermost(column.type)
        if isinstance(kind, pa.JsonType):
            return column.cast(_replace_innermost(column.type, pa.string()))
        if pa.types.is_decimal256(kind):
            return column.cast(_replace_innermost(column.type, pa.decimal128(38, kind.scale)))
        if not pa.types.is_interval(kind):
            return column
    raise Error(f"Polars has no type for the values of the column {field.name}. Cast the column to text")


def _replace_innermost(kind: pa.DataType, innermost: pa.DataType) -> pa.DataType:
    return pa.list_(_replace_innermost(kind.value_type, innermost)) if pa.types.is_list(kind) else innermost


# --- display ---------------------------------------------------------------------------------------------------------


def _is_datetime(kind: pa.DataType) -> bool:
    return pa.types.is_timestamp(kind) or pa.types.is_date(kind)


def _format_cell(value: Any) -> str:
    text = "NULL" if value is None else str(value)
    is_long = len(text) > LIBRARY_SHOWN_CHARS
    return _escape_unprintable(text[:LIBRARY_SHOWN_CHARS]) + "…" * is_long


def _escape_unprintable(text: str) -> str:
    """Escape the characters that would act on a terminal instead of being shown."""
    return "".join(
        character if character.isprintable() else character.encode("unicode_escape").decode() for character in text
    )
