"""Says what a list of label names or values depends on, for the tables of OTLP and of line protocol.

Their names and labels are computed from rows, so a directory of series cannot list them. It can tell which series agree
in all that a list depends on, and :mod:`cratepy.execution.scan.series_groups` then keeps one row for each such group.
For example, the metrics of a table ``net`` depend only on which fields are NULL::

    host   bytes   errors    metrics
    a      10      NULL      net_bytes                this row is read
    b      25      NULL      net_bytes                this one is not
    c      17      1         net_bytes, net_errors    this one is read
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy.execution.promql.otlp_selection import Sources, list_label_objects
from cratepy.execution.scan.group_keys import NO_GROUP, ColumnValue, KeyCodes, KeyPart, combine_codes, encode_column
from cratepy.execution.scan.series_groups import RowPerGroup
from cratepy.functions.promql import otlp_names
from cratepy.model.plan.promql import NAME_LABEL, LabelMatcher
from cratepy.model.plan.relations import SeriesEvaluation
from cratepy.resources.work_budget import spend_bytes, spend_work
from cratepy.storage.read.series_selection import SegmentSeries
from cratepy.storage.segment.series_directory import ColumnEntry, Stretches
from cratepy.storage.segment.stored_blocks import StoredBlock
from cratepy.types.memory_checks import reserve

#: The states of a row in a column. A boolean that is false has a state of its own.
_NULL, _VALUE, _FALSE, _NOT_STORED = range(4)
#: Rough times in nanoseconds for a column of a block, and for naming a key of an object.
_BLOCK_NS: Final = 3_000
_KEY_NS: Final = 100
#: The memory of a cached description of states, apart from its characters.
_DESCRIPTION_BYTES: Final = 400


def describe_field_list(operator: SeriesEvaluation, tags: str, fields: Sequence[str | None]) -> RowPerGroup | None:
    """Return the rows that a list needs of a table of line protocol, or None if one of its fields is computed.

    ``tags`` and ``fields`` are the sources of the columns. The directory has already decided the matchers of the tags.
    """
    if None in fields:
        return None
    # A series has a metric for each field that is not NULL, and a series without any field has no labels either.
    key: list[KeyPart] = [_NullStates(tuple(filter(None, fields)))]
    if operator.lists_names:
        key.append(_PresentKeys(tags))
    elif operator.listed_label is not None:
        key.append(_LabelValues(tags, frozenset([operator.listed_label])))
    return RowPerGroup(tuple(key))


def describe_otlp_list(
    operator: SeriesEvaluation, sources: Sources, matchers: Sequence[LabelMatcher]
) -> RowPerGroup | None:
    """Return the rows that a list needs of a table of OTLP, or None if a column that it depends on is computed."""
    # The matchers are tested again on the computed labels, so the series of a group have to agree in those too.
    labels = {matcher.name for matcher in matchers} | {operator.listed_label or NAME_LABEL}
    # The kind decides whether a series has ``le`` or ``quantile``, and the resource whether it has a ``target_info``.
    by_value = ["kind"]
    by_state = []
    by_keys = ["resource"]
    if NAME_LABEL in labels or operator.precedences:
        # For example, a monotonic sum "cpu" in "s" is cpu_seconds_total. A histogram whose sum is NULL has no _sum.
        by_value += ["metric", "unit"]
        by_state += ["sum", "is_monotonic"]
    if operator.lists_names:
        by_keys.append("attributes")
    if any(sources.get(field, "") is None for field in (*by_value, *by_state, "attributes", "resource")):
        return None

    # The quantiles and buckets can differ from row to row. But a histogram's count is its bucket le="+Inf", so with a
    # count it has the name _bucket and the label le in any case.
    kinds_with_lists = {"summary"}
    if "count" not in sources or "le" in labels:
        kinds_with_lists.add("histogram")

    def list_sources(fields: Sequence[str]) -> list[str]:
        return [source for field in fields if (source := sources.get(field))]

    kind, *other_columns = list_sources(by_value)
    key: list[KeyPart] = [_ValueExcept(kind, frozenset(kinds_with_lists)), *map(ColumnValue, other_columns)]
    key += map(_PresentKeys, list_sources(by_keys))
    for source in list_label_objects(sources):
        key.append(_LabelValues(source, frozenset(labels - {NAME_LABEL}), otlp_names.list_labels_of))
    if nullable := list_sources(by_state):
        key.append(_NullStates(tuple(nullable)))
    return RowPerGroup(tuple(key))


# --- what is constant in a series ------------------------------------------------------------------------------------


class _ValueExcept(msgspec.Struct, frozen=True):
    """The value of a column. A series with one of the ``ungrouped`` values is in no group, so all its rows are read."""

    source: str
    ungrouped: frozenset[str]

    def can_encode(self, segment: SegmentSeries) -> bool:
        return ColumnValue(self.source).can_encode(segment)

    def encode(self, segment: SegmentSeries, stretches: Stretches) -> Iterator[KeyCodes]:
        column = ColumnValue(self.source).open(segment)
        values = encode_column(column, stretches)
        for index in column.find(self.ungrouped):
            values.codes[values.codes == index + 1] = NO_GROUP
        yield values


class _LabelValues(msgspec.Struct, frozen=True):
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


class _PresentKeys(msgspec.Struct, frozen=True):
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


class _NullStates(msgspec.Struct, frozen=True):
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
