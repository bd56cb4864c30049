"""Examines the values of Parquet columns whose declared type does not determine a SQL type.

Older writers do not mark their strings, so a binary column may hold text or bytes. A decimal may be declared with 76
digits, as BigQuery does, while a table stores at most 38.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Final

import pyarrow as pa

from cratepy.support.records import dataclass
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import DECIMAL128_DIGITS_MAX
from cratepy.types.data_types import TEXT, DataType, numeric

#: Control characters that indicate binary data rather than text.
CONTROL_CHARACTER: Final = r"[\x00-\x08\x0b\x0c\x0e-\x1a\x1c-\x1f]"
#: The integer digits that a narrowed decimal reserves for later rows, if its fraction digits leave room.
_WHOLE_DIGITS_WANTED: Final = 20


@dataclass(slots=True)
class ParquetValueStats:
    """Statistics about the values of one Parquet column, at any depth, that are needed to choose its SQL type."""

    #: True if some binary value is not UTF-8 text.
    has_bytes: bool = False
    #: The maximum digits of a wide decimal before the point, and after it excluding trailing zeros.
    whole_digits: int = 0
    fraction_digits: int = 0
    #: Whether wide decimals are narrowed to what a table can store.
    narrows_decimals: bool = False

    def depends_on_values(self, arrow_type: pa.DataType) -> bool:
        """Return True if more values of such a column may change its type."""
        if pa.types.is_dictionary(arrow_type):
            return self.depends_on_values(arrow_type.value_type)
        if is_binary(arrow_type):
            return not self.has_bytes
        if is_wide_decimal(arrow_type):
            return self.narrows_decimals
        parts = () if pa.types.is_map(arrow_type) else range(arrow_type.num_fields)
        return any(self.depends_on_values(arrow_type.field(part).type) for part in parts)

    def observe(self, array: pa.Array) -> None:
        """Update the statistics with the binary and wide decimal values in an array."""
        for leaf in self._find_leaves(array):
            if is_binary(leaf.type):
                self.has_bytes = self.has_bytes or not _is_text(leaf)
                continue
            # Arrow formats small decimals with an exponent, so format the distinct values in Python.
            for value in leaf.drop_null().unique().to_pylist():
                whole, _, fraction = f"{value:f}".partition(".")
                self.whole_digits = max(self.whole_digits, len(whole.lstrip("-0")))
                self.fraction_digits = max(self.fraction_digits, len(fraction.rstrip("0")))

    def choose_decimal_type(self, precision: int, scale: int) -> DataType:
        """Return a type that holds the column's decimals unchanged: a NUMERIC, or text if none is wide enough.

        Precision and scale are kept unless they exceed decimal128 and ``narrows_decimals`` is set. Then the type is
        chosen to fit the values observed.
        """
        if precision <= DECIMAL128_DIGITS_MAX or not self.narrows_decimals:
            return numeric(precision, scale)
        room = DECIMAL128_DIGITS_MAX - self.whole_digits
        if room < self.fraction_digits:
            return TEXT
        if scale > room or scale == DECIMAL128_DIGITS_MAX:
            scale = max(self.fraction_digits, min(room, DECIMAL128_DIGITS_MAX - _WHOLE_DIGITS_WANTED))
        return numeric(DECIMAL128_DIGITS_MAX, scale)

    def _find_leaves(self, array: pa.Array) -> Iterator[pa.Array]:
        """Yield the nested scalar arrays whose SQL type depends on their values."""
        if not self.depends_on_values(array.type):
            return
        if pa.types.is_dictionary(array.type):
            yield from self._find_leaves(array.dictionary)
        elif pa.types.is_nested(array.type):
            for part in array.flatten() if pa.types.is_struct(array.type) else [array.flatten()]:
                yield from self._find_leaves(part)
        else:
            yield array


def warn_of_nanoseconds(batch: pa.RecordBatch, names: Collection[str]) -> list[str]:
    """Return a warning for each of the named columns that has a time which microseconds cannot hold."""
    columns = zip(batch.schema.names, batch.columns, strict=True)
    cut = (name for name, array in columns if name in names and _has_nanoseconds(array))
    return [f"the nanoseconds of column {name} are cut off" for name in cut]


def counts_nanoseconds(arrow_type: pa.DataType) -> bool:
    """Return True for a timestamp, time or duration in nanoseconds, and for lists and structs that have one."""
    parts = () if pa.types.is_map(arrow_type) else range(arrow_type.num_fields)
    is_own = getattr(arrow_type, "unit", None) == "ns"
    return is_own or any(counts_nanoseconds(arrow_type.field(part).type) for part in parts)


def _has_nanoseconds(array: pa.Array) -> bool:
    if not counts_nanoseconds(array.type):
        return False
    if pa.types.is_nested(array.type):
        return any(map(_has_nanoseconds, array.flatten() if pa.types.is_struct(array.type) else [array.flatten()]))
    return bool((array.view(pa.int64()).drop_null().to_numpy() % 1000).any())


def is_binary(arrow_type: pa.DataType) -> bool:
    return arrow_type in (pa.binary(), pa.large_binary(), pa.binary_view()) or pa.types.is_fixed_size_binary(arrow_type)


def is_wide_decimal(arrow_type: pa.DataType) -> bool:
    """Return True if the type is a decimal with more digits than decimal128 holds."""
    return bool(pa.types.is_decimal(arrow_type) and arrow_type.precision > DECIMAL128_DIGITS_MAX)


def _is_text(array: pa.Array) -> bool:
    """Return True if all binary values are valid UTF-8 without control characters."""
    try:
        texts = array.cast(pa.large_binary()).cast(pa.large_string())
    except pa.ArrowInvalid:
        return False
    return pc.any(pc.match_substring_regex(texts, CONTROL_CHARACTER)).as_py() is not True
