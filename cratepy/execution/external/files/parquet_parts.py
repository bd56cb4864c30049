"""Divides the row groups of a Parquet file into parts that give the same table in whatever order they are written.

The node that runs the COPY is the *reader*, and gives each further part to a *helper* node. With a primary key, the
file is cut only where the statistics of a key column prove that no value is on both sides. Row groups with the ids
1 to 10, 5 to 20 and 21 to 30 can thus be cut only before the third.

A helper first compares the file's size, its footer, and its time of change or ETag. If they differ, or if it cannot
open the file, the reader imports that range. ``sys.jobs`` counts the helpers' rows only at the end of the file.

If a file cannot be divided and has nested columns, the reader decodes it and sends batches to the helpers, as it sends
chunks of a text file. Flat batches cost as much to send as to convert, so the reader imports those alone.
"""

from __future__ import annotations

import zlib
from collections.abc import Collection, Iterator
from itertools import accumulate, islice, pairwise
from typing import IO, Any

import msgspec
import pyarrow as pa

from cratepy.errors import BadCopyFileFormat
from cratepy.execution.external.files.chunks import open_parquet, open_source_file, read_chunks
from cratepy.execution.external.files.formats.parsed_block import Chunk
from cratepy.execution.external.files.options import CopyOptions
from cratepy.execution.external.files.sources import SourceFile, has_changed


class ParquetPart(msgspec.Struct, frozen=True, kw_only=True):
    """The row groups from ``start`` to before ``end`` in one version of a file."""

    #: Empty for a file in a bucket.
    path: str
    version: str
    start: int
    end: int


def divide_file(
    file: SourceFile, *, parts_max: int, rows_min: int, keys: Collection[str] | None
) -> tuple[pa.Schema, list[ParquetPart]]:
    """Return the file's schema, and parts of about equal size that cover it. Call this on a thread.

    Unless ``keys`` is None, the statistics prove for any two parts that they share no value in one of these columns.
    """
    with open_source_file(file) as raw, open_parquet(file, raw) as parquet:
        schema, version = parquet.schema_arrow, _read_version(file, raw)
        groups = list(map(parquet.metadata.row_group, range(parquet.num_row_groups)))
        # A cut is the number of the row group with which a part begins.
        allowed = set(range(1, len(groups))) if keys is None else set()
        # Only the statistics of key columns with signed integers are used.
        integers = {field.name for field in schema if pa.types.is_signed_integer(field.type)}.intersection(keys or ())
        for index in range(parquet.metadata.num_columns):
            if parquet.schema.column(index).path in integers:
                allowed.update(_find_gaps([group.column(index).statistics for group in groups]))
        # The number of rows before each row group, and finally that of all rows.
        starts = [0, *accumulate(group.num_rows for group in groups)]
    count = min(parts_max, starts[-1] // rows_min) if allowed else 1
    cuts = set()
    # Take the allowed cut that is nearest to each of the evenly spaced ones.
    for number in range(1, count):
        ideal_start = starts[-1] * number / count
        _, nearest = min((abs(starts[cut] - ideal_start), cut) for cut in allowed)
        cuts.add(nearest)
    bounds = pairwise([0, *sorted(cuts), len(groups)])
    return schema, [ParquetPart(path=file.path, version=version, start=start, end=end) for start, end in bounds]


def _find_gaps(statistics: list[Any]) -> list[int]:
    """Return the row groups from which on all values are greater than all earlier ones."""
    if not all(known is not None and known.has_min_max for known in statistics):
        return []
    # For each row group, the greatest value up to it, and the least value from it on.
    highest = list(accumulate((known.max_raw for known in statistics), max))
    lowest = list(accumulate((known.min_raw for known in reversed(statistics)), min))[::-1]
    return [cut for cut in range(1, len(statistics)) if highest[cut - 1] < lowest[cut]]


def is_same_file(file: SourceFile, part: ParquetPart) -> bool:
    """Return True if a file is the one that was divided. Call this on a thread."""
    with open_source_file(file) as raw:
        return _read_version(file, raw) == part.version


def _read_version(file: SourceFile, raw: IO[bytes]) -> str:
    """Return a text that changes with the file's time of change or ETag, its size and its footer."""
    # A Parquet file ends with its footer, four bytes with the footer's length, and the four bytes "PAR1".
    raw.seek(-8, 2)
    footer_bytes = int.from_bytes(raw.read(4), "little")
    raw.seek(-8 - footer_bytes, 2)
    return f"{file.version} {file.size_bytes} {zlib.crc32(raw.read(footer_bytes))}"


def read_part(file: SourceFile, options: CopyOptions, part: ParquetPart) -> Iterator[Chunk]:
    """Yield the chunks of a part. Raises BadCopyFileFormat if the file was replaced before it was opened."""
    chunks = read_chunks(file, options, row_groups=range(part.start, part.end))
    # Reading the first chunk opens the file. Checking after that proves that the opened file is the divided one.
    first = list(islice(chunks, 1))
    if has_changed(file):
        raise BadCopyFileFormat("the file has changed while it was read")
    yield from first
    yield from chunks
