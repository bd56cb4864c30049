"""Defines the keys by which a directory groups its series, for a list of labels that the caller computes from rows.

For example, if a list depends only on ``PresentKeys`` of the tags, one row stands for all series with the same tags'
names. :meth:`SeriesReader.select_examples` returns such rows.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy.resources.work_budget import spend_bytes, spend_work
from cratepy.storage.segment.series_directory import ColumnEntry, Stretches
from cratepy.storage.segment.stored_blocks import StoredBlock
from cratepy.storage.series.group_keys import NO_GROUP, ColumnValue, KeyCodes, KeyPart, combine_codes, encode_column
from cratepy.storage.series.series_selection import SegmentSeries
from cratepy.types.memory_checks import reserve

#: The states of a row in a column. A boolean that is false has a state of its own.
_NULL, _VALUE, _FALSE, _NOT_STORED = range(4)
#: Rough times in nanoseconds for a column of a block, and for naming a key of an object.
_BLOCK_NS: Final = 3_000
_KEY_NS: Final = 100
#: The memory of a cached description of states, apart from its characters.
_DESCRIPTION_BYTES: Final = 400

ListKey = tuple[KeyPart, ...]


# --- what is constant in a series ------------------------------------------------------------------------------------


class SeriesValue(msgspec.Struct, frozen=True):
    """The value of a column. A series with one of the ``ungrouped`` values is in no group, so all its rows are read."""

    source: str
    ungrouped: frozenset[str] = frozenset()

    def can_encode(self, segment: SegmentSeries) -> bool:
        return ColumnValue(self.source).can_encode(segment)

    def encode(self, segment: SegmentSeries, stretches: Stretches) -> Iterator[KeyCodes]:
        column = ColumnValue(self.source).open(segment)
        values = encode_column(column, stretches)
        for index in column.find(self.ungrouped):
            values.codes[values.codes == index + 1] = NO_GROUP
        yield values


class LabelValues(msgspec.Struct, frozen=True):
    """The values of those keys of an object from which some labels are made."""

    source: str
    labels: frozenset[str]
    #: Returns the labels that depend on a key, such as ``job`` for ``service.name``. Without it, a key is its label.
    list_labels_of: Callable[[str], Sequence[str]] | None = None

    def can_encode(self, segment: SegmentSeries) -> bool:
        return segment.directory.list_labels(self.source) is not None

    def encode(self, segment: SegmentSeries, stretches: Stretches) -> Iterator[KeyCodes]:
        if not self.labels:
            return
        for key, entry in _list_keys(segment, self.source).items():
            if not self.labels.isdisjoint([key] if self.list_labels_of is None else self.list_labels_of(key)):
                yield encode_column(segment.directory.open_column(entry), stretches, f"{self.source}.{key}")


class PresentKeys(msgspec.Struct, frozen=True):
    """Which keys an object has, and which of those are empty. ``{a='x', b=''}`` equals ``{a='y', b=''}`` in that."""

    source: str

    def can_encode(self, segment: SegmentSeries) -> bool:
        return segment.directory.list_labels(self.source) is not None

    def encode(self, segment: SegmentSeries, stretches: Stretches) -> Iterator[KeyCodes]:
        entries = _list_keys(segment, self.source)
        reserve("a PromQL query", 0, work_bytes=len(entries) * len(stretches))
        # For each key and stretch: 0 if the key is missing, 1 if it is empty, and 2 otherwise.
        states: np.ndarray = np.zeros((len(entries), len(stretches)), np.uint8)
        for row, entry in zip(states, entries.values(), strict=True):
            column = segment.directory.open_column(entry)
            codes = column.read_codes()[stretches.series]
            row += codes >= 0
            row += codes >= column.has_empty_value
        patterns = combine_codes(list(states)) if entries else np.zeros(len(stretches), np.int64)
        stretch_of_pattern: np.ndarray = np.zeros(int(patterns.max()) + 1, np.int64)
        stretch_of_pattern[patterns] = np.arange(len(patterns))

        def decode(codes: np.ndarray) -> pa.Array:
            codes_of_groups = codes.tolist()
            used = list(set(codes_of_groups))
            spend_bytes(_KEY_NS * (len(codes) + len(used) * len(entries)))
            descriptions = {
                code: msgspec.json.encode([pair for pair in zip(entries, pattern, strict=True) if pair[1]])
                for code, pattern in zip(used, states[:, stretch_of_pattern[used]].T.tolist(), strict=True)
            }
            return pa.array(list(map(descriptions.__getitem__, codes_of_groups)), pa.string())

        yield KeyCodes(patterns, decode)


def _list_keys(segment: SegmentSeries, source: str) -> Mapping[str, ColumnEntry]:
    entries = segment.directory.list_labels(source)
    assert entries is not None
    return entries


# --- what may differ between the rows of a series --------------------------------------------------------------------


class _BlockStates(msgspec.Struct, frozen=True):
    """A block, divided into ranges of rows in which no column changes its state."""

    #: The first row of each range.
    starts: np.ndarray
    #: For each range, an index of ``states``.
    codes: np.ndarray
    #: The distinct combinations of states, each with a byte for each column.
    states: list[bytes]


class NullStates(msgspec.Struct, frozen=True):
    """Which of some columns are NULL or false. A stretch whose rows differ in that is in no group."""

    sources: tuple[str, ...]

    def can_encode(self, segment: SegmentSeries) -> bool:
        return True

    def encode(self, segment: SegmentSeries, stretches: Stretches) -> Iterator[KeyCodes]:
        stored = segment.live.segment
        by_row = stretches.first_rows.argsort()
        first_rows = stretches.first_rows[by_row]
        lengths = stretches.lengths[by_row]
        bounds = np.asarray(first_rows.searchsorted(stored.starts))
        code_of_states: dict[bytes, int] = {}
        codes: np.ndarray = np.empty(len(stretches), np.int64)
        for index in (bounds[1:] > bounds[:-1]).nonzero()[0].tolist():
            spend_work(4 * _BLOCK_NS)
            divide = partial(_divide_block, stored.blocks[index], self.sources)
            block = segment.directory.file.cached(("states", index, self.sources), divide)
            in_block = slice(bounds[index], bounds[index + 1])
            starts = first_rows[in_block] - stored.starts[index]
            first_ranges = block.starts.searchsorted(starts, side="right") - 1
            last_ranges = block.starts.searchsorted(starts + lengths[in_block]) - 1
            block_codes = np.array([code_of_states.setdefault(states, len(code_of_states)) for states in block.states])
            # For example, a stretch spans two ranges if a field first appears in the middle of it.
            is_uniform = first_ranges == last_ranges
            codes[by_row[in_block]] = np.where(is_uniform, block_codes[block.codes[first_ranges]], NO_GROUP)
        meanings = list(code_of_states)
        yield KeyCodes(codes, lambda used: pa.array(list(map(meanings.__getitem__, used.tolist())), pa.string()))


def _divide_block(block: StoredBlock, sources: Sequence[str]) -> tuple[_BlockStates, int]:
    """Divide a block wherever the state of a column changes. Return the ranges, and their size in bytes."""
    spend_bytes(_BLOCK_NS * len(sources))
    columns = [_read_states(block, source) for source in sources] or [np.zeros(1, np.uint8)]
    is_start: np.ndarray = np.zeros(block.row_count, bool)
    is_start[0] = True
    for row_states in columns:
        if len(row_states) > 1:
            is_start[1:] |= row_states[1:] != row_states[:-1]
    starts = is_start.nonzero()[0]
    # Clipping repeats the only state of a column in which all rows agree.
    range_states = np.stack([row_states.take(starts, mode="clip") for row_states in columns])
    _, examples, codes = np.unique(combine_codes(list(range_states)), return_index=True, return_inverse=True)
    states = [combination.tobytes() for combination in range_states[:, examples].T]
    size = starts.nbytes + codes.nbytes + len(states) * (len(sources) + _DESCRIPTION_BYTES)
    return _BlockStates(starts, codes, states), size


def _read_states(block: StoredBlock, source: str) -> np.ndarray:
    """Return the state of each row in a column, or a single state if the statistics show that all rows have it."""
    chunk = block.chunk_metadata(source)
    if chunk is None:
        # For example, the field was added to the table after this block was written.
        return np.array([_NOT_STORED], np.uint8)
    if chunk.null_count == block.row_count:
        return np.array([_NULL], np.uint8)
    is_boolean = block.schema.field(source).type == pa.bool_()
    if not chunk.null_count and not is_boolean:
        return np.array([_VALUE], np.uint8)
    values = block.values(source, None)
    states: np.ndarray = values.is_valid().to_numpy(zero_copy_only=False).astype(np.uint8)  # _NULL or _VALUE
    if is_boolean:
        states[~values.fill_null(True).to_numpy(zero_copy_only=False)] = _FALSE
    return states
