"""Chooses how many rows of a Parquet file are decoded at once, so that a small file cannot fill the memory.

A few kilobytes can hold gigabytes: compressed pages, long runs of equal elements in a list, or a long text that all
rows take from a dictionary. The footer gives the first two. For the third the dictionaries have to be read.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Any, Final

import pyarrow as pa

from cratepy.resources import bulk
from cratepy.types import lazy_compute as pc
from cratepy.types.memory_checks import check_result

_VALUE_BYTES: Final = 8


def dictionary_columns(metadata: Any) -> list[str]:
    """Return the paths of a Parquet file's string and binary columns."""
    columns = map(metadata.schema.column, range(metadata.num_columns))
    return [column.path for column in columns if column.physical_type == "BYTE_ARRAY"]


def choose_batch_rows(
    parquet: Any, groups: Sequence[int], columns: Collection[str] | None, *, rows_max: int, dictionaries: Any | None
) -> int:
    """Return how many rows to decode per batch from these row groups, judging by their average row size.

    Raises CircuitBreaking if that size is too large for a single row. ``columns`` are those read, or None for all.
    ``dictionaries``, if given, is a second reader of the file that reads the `dictionary_columns` as dictionaries.
    """
    # The estimate counts a number twice, in its page and in its array.
    batch_bytes, widest = 2 * bulk.batch_bytes(), 1
    for number in groups:
        group, size = parquet.metadata.row_group(number), 0
        for chunk in map(group.column, range(group.num_columns)):
            path = chunk.path_in_schema
            if columns is not None and path not in columns and path.partition(".")[0] not in columns:
                continue
            size += chunk.total_uncompressed_size + _VALUE_BYTES * chunk.num_values
            is_coded_text = chunk.physical_type == "BYTE_ARRAY" and chunk.has_dictionary_page
            may_be_large = chunk.total_uncompressed_size * chunk.num_values > batch_bytes
            if dictionaries is not None and is_coded_text and may_be_large:
                check_result("a column of a Parquet file", 0, work_bytes=chunk.total_uncompressed_size)
                for first_row in dictionaries.iter_batches(1, [number], [path], use_threads=False):
                    size += chunk.num_values * max(map(_longest_entry, first_row.columns), default=0)
                    break
        widest = max(widest, size // max(group.num_rows, 1))
    check_result("a row of a Parquet file", widest)
    return max(1, min(rows_max, batch_bytes // widest))


def _longest_entry(array: pa.Array) -> int:
    """Return the length in bytes of the longest dictionary value in an array, at any depth."""
    if pa.types.is_dictionary(array.type):
        return int(pc.max(pc.binary_length(array.dictionary)).as_py() or 0)
    if pa.types.is_struct(array.type):
        return max(map(_longest_entry, array.flatten()), default=0)
    return _longest_entry(array.values) if pa.types.is_nested(array.type) else 0
