"""Builds the directory of series (:mod:`cratepy.storage.segment.series_directory`) from a sorted segment's blocks.

The sort key's columns before its time divide the rows into stretches. Any other column of strings, integers or objects
is listed too if it seldom changes within those, and its few changes then end stretches as well. The columns are read
one at a time, and only one value for each change is held.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import accumulate
from typing import Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.model.catalog.subcolumns import Subcolumn
from cratepy.runtime.loop_priority import give_way
from cratepy.storage.chunks.dictionary_arrays import expand
from cratepy.storage.chunks.encoding import Encoding
from cratepy.storage.segment.blocks import Layout
from cratepy.storage.segment.directory_pages import PageWriter
from cratepy.storage.segment.label_sets import split_labels
from cratepy.storage.segment.object_shapes import SHAPES_SUFFIX, stored_subcolumns
from cratepy.storage.segment.object_storage import find_changes
from cratepy.storage.segment.row_order import find_order
from cratepy.storage.segment.runs import Run
from cratepy.storage.segment.series_directory import JSON_TEXT, STRING, ColumnEntry, Contents, SeriesEntry, TimeEntry
from cratepy.storage.segment.series_keys import choose_time, drop_partitioning
from cratepy.storage.segment.shredding import shred
from cratepy.storage.segment.stored_blocks import StoredBlock
from cratepy.storage.segment.stretch_summaries import write_regular_rows, write_summaries
from cratepy.support.records import dataclass
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import stored_type
from cratepy.types.data_types import TEXT, TypeKind
from cratepy.types.fixed_width import from_numpy, view_numbers

#: A directory leaves out a column whose distinct values are larger.
DIRECTORY_VALUE_BYTES_MAX: Final = 256 * limits.MIB
#: A segment gets a directory if its stretches have this many rows on average, or the second number if it has labels.
DIRECTORY_ROWS_MIN: Final = 16
DIRECTORY_LABELED_ROWS_MIN: Final = 2
#: A segment with more stretches gets no directory. Building one takes 200 to 400 bytes of memory for each.
DIRECTORY_STRETCHES_MAX: Final = 2_500_000
#: The columns outside the key may add one stretch for this many.
_STRETCHES_PER_CHANGE: Final = 8
#: The series are numbered in the order of at most this many columns.
_ORDERING_COLUMNS_MAX: Final = 8
#: Collected values are looked up in their dictionary once they have this size, or that of the dictionary.
_FOLDED_BYTES_MIN: Final = limits.MIB


def build_directory(blocks: Sequence[StoredBlock], runs: Sequence[Run], layout: Layout) -> list[bytes] | None:
    """Return the parts of the ``directory`` file of a segment, or None if its rows do not form series."""
    if len(keys := {run.sorted_by for run in runs}) > 1:
        return None
    schema = blocks[0].schema
    stored = set(schema.names)
    key, time = _split_key([source for source in keys.pop() if source in stored], schema, layout)
    others = [source for _, source in layout.columns if source in stored and source not in (*key, time)]
    objects = [source for source in others if layout.types[source].kind is TypeKind.OBJECT]
    builder = _Builder(blocks, layout)
    if not key or not builder.add_key(key, DIRECTORY_LABELED_ROWS_MIN if objects else DIRECTORY_ROWS_MIN):
        return None
    for source in objects:
        # An object that no parser takes, such as one that is nested too deeply, must not fail the merge.
        with suppress(msgspec.DecodeError, RecursionError):
            builder.add_labels(source)
    if not builder.labels and builder.stretch_count * DIRECTORY_ROWS_MIN > builder.row_count:
        return None
    for source in others:
        if source not in objects and is_listed(kind := schema.field(source).type) and not pa.types.is_timestamp(kind):
            builder.add_column(source)
    return builder.write(key, time, others)


def _split_key(key: Sequence[str], schema: pa.Schema, layout: Layout) -> tuple[Sequence[str], str | None]:
    """Return the columns of a sort key that name a series, and the time or counter that follows them."""
    key = drop_partitioning(key, layout)
    if time := choose_time(key, lambda source: schema.field(source).type):
        return key[: key.index(time)], time if pa.types.is_timestamp(schema.field(time).type) else None
    if len(key) > 1 and pa.types.is_integer(schema.field(key[-1]).type):
        return key[:-1], key[-1]
    return key, None


def is_listed(kind: pa.DataType) -> bool:
    return bool(kind == pa.string() or pa.types.is_signed_integer(kind) or pa.types.is_timestamp(kind))


class _Values:
    """Collects the values that a column or label has at some of its changes, and gives them codes."""

    def __init__(self, kind: str) -> None:
        self.type = kind
        self._changes: list[np.ndarray] = []
        self._codes: list[np.ndarray] = []
        self._dictionary: list[pa.Array] = []
        self._added: list[pa.Array] = []
        self._added_bytes = self.distinct_bytes = 0

    def add(self, changes: np.ndarray, values: pa.Array) -> None:
        """Add strings or numbers, each with the index of its change. NULLs are left out."""
        if values.null_count:
            changes, values = changes[values.is_valid().to_numpy(zero_copy_only=False)], values.drop_null()
        self._changes.append(changes.astype(np.int32))
        self._added.append(values if values.type == pa.string() else pa.array(view_numbers(values), pa.int64()))
        self._added_bytes += values.nbytes
        if self._added_bytes > max(_FOLDED_BYTES_MIN, self.distinct_bytes):
            self._fold()

    def _fold(self) -> None:
        # Values are numbered as they first occur, so the known ones keep their codes.
        encoded = pa.concat_arrays([*self._dictionary, *self._added]).dictionary_encode()
        added = view_numbers(encoded.indices)[sum(map(len, self._dictionary)) :]
        self._codes.append(added.astype(np.min_scalar_type(len(encoded.dictionary))))
        self._dictionary, self._added = [encoded.dictionary], []
        self._added_bytes, self.distinct_bytes = 0, encoded.dictionary.nbytes

    def finish(self, change_rows: np.ndarray) -> _Column:
        """Return the column, given the row of each change."""
        self._fold()
        order: np.ndarray = view_numbers(pc.array_sort_indices(self._dictionary[0])).astype(np.int64)
        ranks: np.ndarray = np.empty(len(order), np.min_scalar_type(len(order)))
        ranks[order] = np.arange(len(order))
        values = self._dictionary.pop().take(from_numpy(order, pa.int64()))
        return _Column(
            self.type, values, change_rows, np.concatenate(self._changes), ranks[np.concatenate(self._codes)]
        )


@dataclass(frozen=True, slots=True)
class _Column:
    """A column or label: its ascending values, the rows where it may change, and the codes after some of those."""

    type: str
    values: pa.Array
    change_rows: np.ndarray
    changes: np.ndarray
    codes: np.ndarray

    def find_codes(self, rows: np.ndarray, located: dict[int, np.ndarray]) -> np.ndarray:
        """Return the index of each row's value, or -1. ``located`` keeps what the labels of one object share."""
        give_way()
        if id(self.change_rows) not in located:
            located[id(self.change_rows)] = self.change_rows.searchsorted(rows, side="right") - 1
        codes: np.ndarray = np.full(len(self.change_rows), -1, np.int32)
        codes[self.changes] = self.codes
        found: np.ndarray = codes[located[id(self.change_rows)]]
        return found


class _Builder:
    """Finds the stretches and the columns of one segment."""

    def __init__(self, blocks: Sequence[StoredBlock], layout: Layout) -> None:
        self._blocks, self._layout = blocks, layout
        *self._starts, self.row_count = accumulate((block.row_count for block in blocks), initial=0)
        #: For each block, the positions at which stretches start.
        self._bounds: list[np.ndarray] = [np.zeros(1, np.int64) for _ in blocks]
        #: For each block, the stretches whose times are at least a millisecond apart, and those with one interval.
        self._has_distinct_times: list[np.ndarray] = []
        self._is_regular: list[np.ndarray] = []
        self._stretches_max = 0
        self.columns: dict[str, _Column] = {}
        self.labels: dict[str, dict[str, _Column]] = {}

    @property
    def stretch_count(self) -> int:
        return sum(map(len, self._bounds))

    def add_key(self, key: Sequence[str], stretch_rows_min: int) -> bool:
        """Divide the rows by the columns that name a series. Return False if stretches are too short or too many."""
        self._stretches_max = min(self.row_count // stretch_rows_min, DIRECTORY_STRETCHES_MAX)
        if not all(map(self.add_column, key)):
            return False
        self._stretches_max = self.stretch_count + -(-self.stretch_count // _STRETCHES_PER_CHANGE)
        return True

    def add_column(self, source: str) -> bool:
        """Divide the rows by a column, and list it if its type allows. Return False if it changes too often."""
        kind = self._blocks[0].schema.field(source).type
        values, changes, count = _Values(str(kind)), list[np.ndarray](), 0
        for positions, changed in self._read_changes(source):
            if is_listed(kind):
                values.add(np.arange(count, count + len(changed)), changed)
            if values.distinct_bytes > DIRECTORY_VALUE_BYTES_MAX:
                return False
            changes.append(positions)
            count += len(changed)
        if (rows := self._accept(changes)) is not None and is_listed(kind):
            self.columns[source] = values.finish(rows)
        return rows is not None

    def add_labels(self, source: str) -> None:
        """List the labels of an object column, and its sub-columns that are none, unless it changes too often."""
        leaves = [leaf for leaf in self._layout.object_subcolumns.get(source, ()) if needs_own_column(leaf)]
        subcolumns = {leaf.source: _Values(str(stored_type(leaf.type))) for leaf in leaves}
        labels, changes, count = dict[str, _Values](), list[np.ndarray](), 0
        for positions, texts in self._read_changes(source):
            for name, label in split_labels(texts).items():
                give_way()
                values = labels.get(name) or labels.setdefault(name, _Values(STRING))
                values.add(label.rows + count, label.values)
                values.type = values.type if label.is_text else JSON_TEXT
            for values, changed in zip(subcolumns.values(), shred(texts, leaves, are_distinct=True), strict=True):
                values.add(np.arange(count, count + len(changed)), changed)
            size = sum(values.distinct_bytes for values in (*labels.values(), *subcolumns.values()))
            if len(labels) > limits.DIRECTORY_LABELS_MAX or size > DIRECTORY_VALUE_BYTES_MAX:
                return
            changes.append(positions)
            count += len(texts)
        if (rows := self._accept(changes)) is not None:
            self.labels[source] = {name: labels.pop(name).finish(rows) for name in sorted(labels)}
            self.columns |= {name: values.finish(rows) for name, values in subcolumns.items()}

    def _read_changes(self, source: str) -> Iterator[tuple[np.ndarray, pa.Array]]:
        """Yield for each block where a column gets another value, and those values. Stop at too many stretches."""
        spare = self._stretches_max - self.stretch_count
        for block, bounds in zip(self._blocks, self._bounds, strict=True):
            chunk = block.chunk_metadata(source)
            is_split = chunk is not None and chunk.encoding is Encoding.OBJECT
            is_first: np.ndarray = np.zeros(block.row_count, bool)
            is_first[0] = True
            for part in [*stored_subcolumns(block, source), source + SHAPES_SUFFIX] if is_split else [source]:
                give_way()
                array = block.batch_with_dictionaries([part]).column(0)
                is_first[1:] |= find_changes(array)
                if (added := np.count_nonzero(is_first) - np.count_nonzero(is_first[bounds])) > spare:
                    return
            spare, positions = spare - int(added), np.flatnonzero(is_first)
            yield positions, block.values(source, positions) if is_split else expand(array.take(positions))

    def _accept(self, changes: Sequence[np.ndarray]) -> np.ndarray | None:
        """End stretches at the changes of a column and return their rows, or None unless all blocks have theirs."""
        if len(changes) < len(self._blocks):
            return None
        self._bounds = [np.bincount(np.append(*pair)).nonzero()[0] for pair in zip(self._bounds, changes, strict=True)]
        return self._to_rows(changes)

    def _to_rows(self, positions: Sequence[np.ndarray]) -> np.ndarray:
        return np.concatenate(
            [block_positions + start for block_positions, start in zip(positions, self._starts, strict=True)]
        )

    def write(self, key: Sequence[str], time: str | None, other_sources: Sequence[str]) -> list[bytes]:
        """Return the parts of the file. ``other_sources`` are the columns outside the key and the time."""
        rows, writer = self._to_rows(self._bounds), PageWriter()
        leading = [self.columns[source] for source in key if source in self.columns]
        others = [column for source, column in self.columns.items() if source not in key]
        others += [label for labels in self.labels.values() for label in labels.values()]
        series, firsts = _number_series(rows, leading, others)
        order, (timed, times) = series.argsort(kind="stable"), self._read_times(time)
        starts: np.ndarray = np.append(0, np.bincount(series).cumsum())
        lengths = np.diff(rows, append=self.row_count)
        page = writer.add(
            [writer.add_numbers(starts), writer.add_numbers(*(array[order] for array in (rows, lengths, *times)))]
        )
        series_rows, located = rows[firsts], dict[int, np.ndarray]()

        def write_all(columns: dict[str, _Column]) -> dict[str, ColumnEntry]:
            return {
                name: _write_column(writer, column, column.find_codes(series_rows, located))
                for name, column in columns.items()
            }

        labels = {source: write_all(columns) for source, columns in self.labels.items()}
        summaries = {}
        regular = None
        if timed is not None and labels:
            # Only PromQL reads summaries, and only from tables with labels.
            summaries = write_summaries(
                writer,
                self._blocks,
                other_sources,
                time_source=timed.source,
                bounds=self._bounds,
                has_distinct_times=self._has_distinct_times,
            )
            regular = write_regular_rows(writer, self._blocks, rows, self._is_regular)
        entry = SeriesEntry(len(firsts), page, timed, write_all(self.columns), labels, summaries, regular)
        return writer.finish(Contents(entry))

    def _read_times(self, source: str | None) -> tuple[TimeEntry | None, np.ndarray]:
        """Return the entry of the time, and three rows: the first time of each stretch, its span and its gap bits."""
        chunks = [None if source is None else block.chunk_metadata(source) for block in self._blocks]
        if source is None or any(chunk is None or chunk.null_count for chunk in chunks):
            return None, np.zeros((3, self.stretch_count), np.int64)
        parts, is_unique = [], True
        ticks_per_ms = 1000 if self._layout.type_of(source).has_micros else 1
        for block, bounds in zip(self._blocks, self._bounds, strict=True):
            give_way()
            stored = block.read_ranges(source, [range(block.row_count)])
            times: np.ndarray = view_numbers(stored).astype(np.int64, copy=False)
            steps = np.diff(times, prepend=times[:1]).view(np.uint64)
            # The first row of a stretch has no step, so it must be neither the least nor the greatest.
            steps[bounds] = np.iinfo(np.uint64).max
            least_steps = np.minimum.reduceat(steps, bounds)
            self._has_distinct_times.append(least_steps >= ticks_per_ms)
            is_unique = is_unique and bool(least_steps.all())
            steps[bounds] = 1
            greatest_steps = np.maximum.reduceat(steps, bounds)
            self._is_regular.append(least_steps >= greatest_steps)
            gap_bits = np.frexp(greatest_steps.astype(np.float64))[1]
            parts.append(
                np.stack([times[bounds], times[np.append(bounds[1:], len(times)) - 1] - times[bounds], gap_bits])
            )
        table, kind = np.hstack(parts), str(self._blocks[0].schema.field(source).type)
        return TimeEntry(source, kind, int(table[0].min()), int((table[0] + table[1]).max()), is_unique), table


def needs_own_column(leaf: Subcolumn) -> bool:
    """Return True for a sub-column that can be listed, and is not the text of a label."""
    return is_listed(stored_type(leaf.type)) and (leaf.type != TEXT or len(leaf.path) > 1)


def _number_series(
    rows: np.ndarray, leading: Sequence[_Column], others: Sequence[_Column]
) -> tuple[np.ndarray, np.ndarray]:
    """Return the series of the stretches that start at ``rows``, and a stretch of each series.

    Any numbering is right. This one follows the key, and then the columns with the fewest values, so that the posting
    lists of related labels are made of consecutive numbers.
    """
    series: np.ndarray = np.zeros(len(rows), np.int64)
    firsts: np.ndarray = np.zeros(1, np.int64)
    located: dict[int, np.ndarray] = {}
    for column in (*leading, *others):
        codes = column.find_codes(rows, located)
        if (codes[firsts][series] != codes).any():
            pairs = series * (len(column.values) + 1) + codes + 1
            _, firsts, series = np.unique(pairs, return_index=True, return_inverse=True)
    frequent = sorted(
        (candidate for candidate in others if len(candidate.values) > 1), key=lambda candidate: -len(candidate.codes)
    )
    ordering = [candidate for candidate in leading if 2 * len(candidate.values) <= len(firsts)]
    ordering += sorted(frequent[:_ORDERING_COLUMNS_MAX], key=lambda candidate: len(candidate.values))
    keys = [from_numpy(candidate.find_codes(rows, located)[firsts], pa.int32()) for candidate in ordering]
    if not keys or (order := find_order(keys)) is None:
        return series, firsts
    numbers: np.ndarray = np.empty(len(order), np.int64)
    numbers[order] = np.arange(len(order))
    return numbers[series], firsts[order]


def _write_column(writer: PageWriter, column: _Column, codes: np.ndarray) -> ColumnEntry:
    """Write the lists of a column, given the code of each series."""
    (present,) = (codes >= 0).nonzero()
    codes = codes[present].astype(column.codes.dtype)
    is_text = column.values.type == pa.string()
    values = writer.add_strings(column.values) if is_text else writer.add_numbers(view_numbers(column.values))
    starts = writer.add_numbers(np.append(0, np.bincount(codes, minlength=len(column.values)).cumsum()))
    return ColumnEntry(
        column.type, writer.add([values, starts, writer.add_numbers(present[codes.argsort(kind="stable")])])
    )
