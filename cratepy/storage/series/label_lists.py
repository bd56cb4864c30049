"""Collects the answer to a list of series, of label names or of one label's values, without reading samples.

A table of remote write stores its labels as they are listed. Each item of the list is a group of series, and
:mod:`cratepy.storage.series.series_groups` finds the groups that are certain to have a row. Their labels come from the
directory, so that row is not even read. The uncertain stretches are read like the blocks without a directory.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from typing import Final

import msgspec
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from cratepy.functions.promql import labels as label_sets
from cratepy.functions.promql.labels import NAME, Labels
from cratepy.functions.promql.listed_labels import from_names, from_values, has_values, reduce_to_listed
from cratepy.model.catalog.full_text import subcolumn_path
from cratepy.resources.memory import Promise
from cratepy.resources.work_budget import spend_bytes, spend_work
from cratepy.storage.read.scanning import LiveBlock
from cratepy.storage.segment.label_sets import list_label_names
from cratepy.storage.segment.series_directory import (
    NO_STRETCHES,
    ColumnEntry,
    DirectoryColumn,
    SeriesDirectory,
    Stretches,
)
from cratepy.storage.series.group_keys import Members, ValueGroups
from cratepy.storage.series.sample_rows import Positions
from cratepy.storage.series.selectors import SeriesColumns
from cratepy.storage.series.series_groups import choose_stretches, choose_with_sample
from cratepy.storage.series.series_selection import SegmentSeries
from cratepy.types.data_types import TEXT
from cratepy.types.fixed_width import from_numpy, unpack_booleans
from cratepy.types.memory_checks import reserve

_NO_STRINGS: Final = pa.array([], pa.string())
#: The JSON texts that are split at once, which bounds the intermediate arrays.
_SLICE_TEXTS: Final = 8_192
#: The members of several labels are handled together until they are this many, which bounds their memory.
_BATCH_MEMBERS: Final = 65_536
#: The memory of a cache entry or of a name, and that of a listed label while label sets are compared.
_ENTRY_BYTES: Final = 512
_LABEL_BYTES: Final = 100
#: The copies of labels that exist at once while they are read or compared.
_COPIES: Final = 3
#: The values of a label from which the size of all is estimated.
_SAMPLE_VALUES: Final = 16
#: Rough times in nanoseconds for comparing a value, for splitting a byte of JSON, and for counting a dictionary code.
_VALUE_NS: Final = 100
_BYTE_NS: Final = 10
_CODE_NS: Final = 4


class _StoredLabels(msgspec.Struct, frozen=True):
    """The labels in one directory. The name of the metric has a column of its own, but counts as one of them."""

    directory: SeriesDirectory
    entries: Mapping[str, ColumnEntry]
    metrics: DirectoryColumn

    @property
    def names(self) -> list[str]:
        return list(dict.fromkeys([*self.entries, NAME]))

    def open(self, name: str) -> DirectoryColumn:
        """Return the column of a label, which has no values if no series has the label."""
        return self.metrics if name == NAME else self.directory.open_column(self.entries.get(name))


class LabelLister:
    """Collects from one table the values of a label, the names of all labels, or else the label sets of the series."""

    def __init__(
        self,
        columns: SeriesColumns,
        check: Callable[[], None],
        *,
        listed_label: str | None = None,
        lists_names: bool = False,
    ) -> None:
        assert columns.name_source is not None
        assert columns.labels_source is not None
        self._listed_label = listed_label
        self._lists_names = lists_names
        self._name_source = columns.name_source
        self._labels_source = columns.labels_source
        self._check = check
        #: What has been found so far. Only the one that is listed is used.
        self._names: set[str] = set()
        self._values: list[pa.Array] = [_NO_STRINGS]
        self._series = Labels(0, {})

    def finish(self) -> Labels:
        """Return all that was found."""
        if self._listed_label is not None:
            return from_values(self._listed_label, self._join_values())
        if self._lists_names:
            return from_names(sorted(self._names))
        return self._series

    def _add_values(self, values: pa.Array) -> None:
        spend_work(_VALUE_NS * len(values))
        reserve("a PromQL query", 0, work_bytes=3 * values.nbytes)
        self._values.append(values)
        # Duplicates are removed whenever the values have doubled, which bounds both the memory and the repeated work.
        if sum(map(len, self._values)) > 2 * len(self._values[0]) + _SLICE_TEXTS:
            self._join_values()

    def _join_values(self) -> pa.Array:
        if len(self._values) > 1:
            self._values = [pa.concat_arrays(self._values).unique()]
        return self._values[0]

    # --- directories -------------------------------------------------------------------------------------------------

    def list_directories(self, segments: Sequence[SegmentSeries]) -> None:
        """List what the directories know of their selected series, and leave them only the uncertain stretches."""
        # What the whole segments give cheaply need not be searched for in the others.
        for segment in sorted(segments, key=_has_only_selected_rows, reverse=True):
            self._check()
            entries = segment.directory.list_labels(self._labels_source)
            metrics = segment.directory.find_column(self._name_source, segment.layout)
            if entries is None or metrics is None:
                continue
            labels = _StoredLabels(segment.directory, entries, metrics)
            if self._listed_label is not None:
                uncertain = self._list_values(segment, labels.open(self._listed_label))
            elif self._lists_names:
                uncertain = self._list_names(segment, labels)
            else:
                uncertain = self._list_series(segment, labels)
            segment.reduce_to(uncertain)

    def _list_values(self, segment: SegmentSeries, column: DirectoryColumn) -> Stretches:
        """Add the values of a label that are certain to have a row, and return the stretches that may have others."""
        if not column.count:
            return NO_STRETCHES
        if segment.series is not None:
            # With ``match[]=up``, only the values of the selected series are read, which may be few among very many.
            choice = choose_with_sample(segment, ValueGroups(column))
            self._add_values(column.take_values(choice.represented))
            return choice.uncertain_stretches
        values = column.read_values(0, column.count)
        if _has_only_selected_rows(segment):
            # For example, the list is for the last day, and the segment has an hour of it.
            self._add_values(values)
            return NO_STRETCHES
        # The period begins or ends within the segment, or it has deleted rows.
        known = self._join_values()
        unknown = (~unpack_booleans(pc.is_in(values, known))).nonzero()[0] if len(known) else None
        choice = choose_with_sample(segment, ValueGroups(column, unknown))
        if len(choice.represented) == len(values):
            self._add_values(values)
        elif len(choice.represented):
            self._add_values(values.take(from_numpy(choice.represented, pa.int64())))
        return choice.uncertain_stretches

    def _list_names(self, segment: SegmentSeries, labels: _StoredLabels) -> Stretches:
        """Add the names that are certain to have a row, and return the stretches that may have others."""
        unknown = tuple(name for name in labels.names if name not in self._names)
        if not unknown:
            return NO_STRETCHES
        name = (self._labels_source, self._name_source, unknown)
        choice = choose_with_sample(segment, _NameGroups(labels, unknown, np.arange(len(unknown)), name, self._check))
        self._names.update([unknown[number] for number in choice.represented.tolist()])
        return choice.uncertain_stretches

    def _list_series(self, segment: SegmentSeries, labels: _StoredLabels) -> Stretches:
        """Add the series that are certain to have a row, and return the stretches of the others."""
        stretches = segment.stretches
        # Each series is a group. The stretches are ordered by series, so a group's number can be its first stretch's.
        groups = np.asarray(stretches.series.searchsorted(stretches.series))
        choice = choose_stretches(segment, stretches, [Members(slice(None), groups)])
        series = stretches.series[choice.represented]
        if len(series):
            columns = {}
            for name in labels.names:
                self._check()
                column = labels.open(name)
                codes = column.read_codes()[series]
                if codes.max() >= 0:
                    spend_work(3 * _VALUE_NS * (len(series) + self._series.count))
                    reserve("a PromQL query", 0, work_bytes=_LABEL_BYTES * (len(series) + self._series.count))
                    with Promise("a PromQL query", _COPIES * _estimate_bytes(column, codes)):
                        columns[name] = column.take_values(codes)
            parts = [part for part in (self._series, label_sets.from_columns(len(series), columns)) if part.count]
            work_bytes = _COPIES * sum(values.nbytes for part in parts for values in part.columns.values())
            reserve("a PromQL query", 0, work_bytes=work_bytes)  # This also adds up copies too small for a promise.
            with Promise("a PromQL query", work_bytes):
                self._series = reduce_to_listed(label_sets.concat(parts))
        return choice.uncertain_stretches

    # --- blocks ------------------------------------------------------------------------------------------------------

    def list_block(self, block: LiveBlock, positions: Positions) -> bool:
        """List the names or the values in some rows, and return True. Return False if their series have to be found."""
        self._check()
        label = self._listed_label
        if label is not None:
            source = self._name_source if label == NAME else subcolumn_path(self._labels_source, label)
            if block.layout.types.get(source) != TEXT:
                # For example, the label is not declared, or is declared as a number and has to be printed.
                return False
            self._add_values(_read_distinct(block, source, positions))
            return True
        if self._lists_names:
            if NAME not in self._names and has_values(_read_distinct(block, self._name_source, positions)):
                self._names.add(NAME)
            self._names |= self._read_names(block, positions)
            return True
        return False

    def _read_names(self, block: LiveBlock, positions: Positions) -> frozenset[str]:
        """Return the label names in some rows. The result may have other names too, if those are known already."""
        source = self._labels_source

        def read(positions: np.ndarray | None) -> tuple[frozenset[str], int]:
            texts = _read_texts(block, source, positions)
            announce = spend_bytes if positions is None else spend_work  # Only the whole block fills a cache.
            names: set[str] = set()
            for start in range(0, len(texts), _SLICE_TEXTS):
                self._check()
                some_texts = texts.slice(start, _SLICE_TEXTS).cast(pa.string())
                announce(_BYTE_NS * some_texts.nbytes)
                names.update(list_label_names(some_texts))
            return frozenset(names - {NAME}), _ENTRY_BYTES * (len(names) + 1)

        if positions is None or len(positions) > _SLICE_TEXTS or block.find_cached(source, "names") is not None:
            names_of_block = block.compute_cached(source, "names", lambda: read(None))
            # If the whole block has no new name, its selected rows have none either.
            if positions is None or names_of_block <= self._names:
                return names_of_block
        names_of_rows, _ = read(positions)
        return names_of_rows


def _estimate_bytes(column: DirectoryColumn, codes: np.ndarray) -> int:
    """Return about how large the values with these indexes are together, or 0 if they are too few to sample."""
    step = len(codes) // _SAMPLE_VALUES
    return step * column.take_values(codes[::step]).nbytes if step > 1 else 0


def _has_only_selected_rows(segment: SegmentSeries) -> bool:
    """Return True if no row of a segment is deleted or outside the period."""
    return segment.has_all_times and segment.live.deletes is None


class _NameGroups(msgspec.Struct, frozen=True):
    """PostingGroups for label names, each with the series whose value is not empty.

    A series is in the groups of all its labels. The number of a group is an index of ``names``.
    """

    labels: _StoredLabels
    names: Sequence[str]
    numbers: np.ndarray
    name: Hashable
    check: Callable[[], None]

    def sample_series(self, count: int) -> np.ndarray:
        rows: np.ndarray = np.full((len(self.numbers), count), -1)
        for row, number in zip(rows, self.numbers.tolist(), strict=True):
            column = self.labels.open(self.names[number])
            # The series of one pod end together, so the sample is taken from as many values as possible.
            values: np.ndarray = np.arange(max(_find_first_value(column), column.count - count), column.count)
            if len(values):
                row[:] = np.resize(column.sample_postings(values, count // len(values)), count)
        return rows

    def narrow(self, numbers: np.ndarray) -> _NameGroups:
        # A label that is empty in all series is never represented, and is no reason to list all stretches.
        columns = {number: self.labels.open(self.names[number]) for number in numbers.tolist()}
        kept = [number for number, column in columns.items() if _find_first_value(column) < column.count]
        return _NameGroups(self.labels, self.names, np.array(kept, np.int64), (self.name, *kept), self.check)

    def list_stretches(self, segment: SegmentSeries) -> Stretches:
        return segment.stretches if len(self.numbers) else NO_STRETCHES

    def list_members(self, stretches: Stretches) -> Iterator[Members]:
        series = stretches.series
        members: dict[int, np.ndarray] = {}
        member_count = 0
        for number in self.numbers.tolist():
            self.check()
            column = self.labels.open(self.names[number])
            has_label = column.read_codes()[series] >= _find_first_value(column)
            members[number] = has_label.nonzero()[0]
            member_count += len(members[number])
            if member_count >= _BATCH_MEMBERS or number == self.numbers[-1]:
                groups = np.array(list(members)).repeat(list(map(len, members.values())))
                yield Members(np.concatenate(list(members.values())), groups)
                members = {}
                member_count = 0


def _find_first_value(column: DirectoryColumn) -> int:
    """Return the index of the first value that is not empty. A label with an empty value is a missing one."""
    return int(column.has_empty_value)


def _read_texts(block: LiveBlock, source: str, positions: np.ndarray | None) -> pa.Array:
    """Return the strings of some rows, or of all if None. Each comes only once if the block has a dictionary."""
    codes = block.codes(source)
    if codes is None or codes.dictionary is None:
        return block.column_once(source) if positions is None else block.column(source, positions)
    numbers = codes.numbers if positions is None else codes.numbers[positions]
    spend_work(_CODE_NS * len(numbers))
    return codes.with_numbers(np.bincount(numbers).nonzero()[0]).decode()


def _read_distinct(block: LiveBlock, source: str, positions: np.ndarray | None) -> pa.Array:
    """Return the distinct strings of some rows, without NULL. Those of a whole block are cached."""

    def read() -> tuple[pa.Array, int]:
        if positions is not None and block.should_extract(source, positions):
            # The label has no column in this block, and is cheaper to extract from these few objects than from all.
            texts = block.extract(source, positions)
        else:
            texts = _read_texts(block, source, positions)
        spend_work(_VALUE_NS * len(texts))
        values = texts.cast(pa.string()).drop_null().unique()
        return values, values.nbytes + _ENTRY_BYTES

    if positions is None:
        return block.compute_cached(source, "distinct", read)
    values, _ = read()
    return values
