"""Lists series, the names of their labels or the values of one label, without reading samples.

A directory of series answers for the stretches that are certain to have a live row within the times. Its other
stretches, in which deletes or a gap may leave no such row, are read like the rows of a segment without a directory.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from cratepy.execution.scan.block_rows import BlockRows
from cratepy.functions.promql import labels as label_sets
from cratepy.functions.promql.labels import EMPTY, NAME, Labels
from cratepy.model.catalog.full_text import subcolumn_path
from cratepy.model.plan.relations import SeriesEvaluation
from cratepy.storage.read.scanning import LiveBlock
from cratepy.storage.read.series_selection import SegmentSeries
from cratepy.storage.segment.label_sets import split_labels
from cratepy.storage.segment.series_directory import NO_STRETCHES, DirectoryColumn
from cratepy.types.data_types import TEXT
from cratepy.types.fixed_width import unpack_booleans
from cratepy.types.memory_checks import reserve
from cratepy.work_budget import spend_bytes, spend_work

_NO_STRINGS: Final = pa.array([], pa.string())
#: The texts that are split at once, which bounds the intermediate arrays.
_SLICE_TEXTS: Final = 8_192
#: The memory of a cache entry or of a name, and that of a listed label while label sets are compared.
_ENTRY_BYTES: Final = 512
_LABEL_BYTES: Final = 100
#: Rough times in nanoseconds for comparing a value, and for splitting a byte of JSON.
_VALUE_NS: Final = 100
_BYTE_NS: Final = 10


def reduce_to_listed(labels: Labels, operator: SeriesEvaluation) -> Labels:
    """Return the distinct label sets, or what the operator lists of them: one label, or one set with all names."""
    if operator.lists_names:
        return _from_names([name for name, column in labels.columns.items() if _has_values(column)])
    if (name := operator.listed_label) is not None:
        return _from_values(name, labels.column(name).unique())
    firsts = label_sets.group(labels)[1]
    return labels if len(firsts) == labels.count else label_sets.take(labels, firsts)


def _has_values(strings: pa.Array) -> bool:
    return bool(pc.max(pc.binary_length(strings)).as_py())


def _from_names(names: Sequence[str]) -> Labels:
    return Labels(min(len(names), 1), dict.fromkeys(sorted(names), pa.array(["1"], pa.string())))


def _from_values(name: str, values: pa.Array) -> Labels:
    values = values.filter(pc.not_equal(values, EMPTY))
    return Labels(len(values), {name: values})


class LabelLister:
    """Collects what an operator lists from one table, whose columns ``name`` and ``labels`` are given by source."""

    def __init__(self, operator: SeriesEvaluation, *, name: str, labels: str, check: Callable[[], None]) -> None:
        self._operator, self._name, self._labels, self._check = operator, name, labels, check
        self._names: set[str] = set()
        self._values: list[pa.Array] = [_NO_STRINGS]
        self._series = Labels(0, {})

    def finish(self) -> Labels:
        """Return all that was found."""
        if (name := self._operator.listed_label) is not None:
            return _from_values(name, self._join_values())
        return _from_names(sorted(self._names)) if self._operator.lists_names else self._series

    def _add_values(self, values: pa.Array) -> None:
        spend_work(_VALUE_NS * len(values))
        reserve("a PromQL query", 0, work_bytes=3 * values.nbytes)
        self._values.append(values)
        if sum(map(len, self._values)) > 2 * len(self._values[0]) + _SLICE_TEXTS:
            self._join_values()

    def _join_values(self) -> pa.Array:
        if len(self._values) > 1:
            self._values = [pa.concat_arrays(self._values).unique()]
        return self._values[0]

    # --- directories -------------------------------------------------------------------------------------------------

    def list_directories(self, selected: Sequence[SegmentSeries]) -> None:
        """List what the directories know of their selected series, and leave them only the uncertain stretches."""
        # What the certain segments give need not be searched for in the others.
        for one in sorted(selected, key=lambda one: not _is_certain(one)):
            self._check()
            directory, wanted = one.directory, self._operator.listed_label
            labels, metrics = directory.list_labels(self._labels), directory.find_column(self._name, one.layout)
            if labels is None or metrics is None:
                continue
            if wanted is not None:
                self._list_values(one, metrics if wanted == NAME else directory.open_column(labels.get(wanted)))
                continue
            missing = (name for name in labels if name not in self._names)
            columns = {name: directory.open_column(labels[name]) for name in missing} | {NAME: metrics}
            (self._list_names if self._operator.lists_names else self._list_series)(one, columns)

    def _list_values(self, one: SegmentSeries, column: DirectoryColumn) -> None:
        series = one.series
        if series is None and column.count and not _is_certain(one):
            # The first series of a value usually settles it.
            values = column.read_values(0, column.count)
            missing = (~unpack_booleans(pc.is_in(values, self._join_values()))).nonzero()[0]
            is_found = _probe(one, column, missing)
            self._add_values(values.take(missing[is_found]))
            rest = missing[~is_found]
            series = np.sort(column.read_postings(*column.locate_postings(rest))) if len(rest) else rest
        elif series is None and column.count:
            self._add_values(column.read_values(0, column.count))
        if series is None or not len(stretches := one.list_stretches(series)):
            one.reduce_to(NO_STRETCHES)
            return
        codes = column.read_codes()[stretches.series]
        found = np.unique(codes[one.have_selected_rows(stretches) & (codes >= 0)])
        self._add_values(column.take_values(found))
        one.reduce_to(stretches.take((codes >= 0) & ~np.isin(codes, found)))

    def _list_names(self, one: SegmentSeries, columns: Mapping[str, DirectoryColumn]) -> None:
        unsettled = {}
        for name, column in columns.items():
            # A label with an empty value is a missing one, and that value is the first.
            if name not in self._names and (first := int(column.bisect("")[1])) < column.count:
                if one.series is None and (_is_certain(one) or _probe(one, column, np.array([column.count - 1]))[0]):
                    self._names.add(name)
                else:
                    unsettled[name] = column, first
        stretches = one.stretches if unsettled else NO_STRETCHES
        is_certain = one.have_selected_rows(stretches)
        is_needed: np.ndarray = np.zeros(len(stretches), bool)
        for name, (column, first) in unsettled.items() if len(stretches) else ():
            self._check()
            has_label = column.read_codes()[stretches.series] >= first
            if (has_label & is_certain).any():
                self._names.add(name)
            else:
                is_needed |= has_label
        one.reduce_to(stretches.take(is_needed))

    def _list_series(self, one: SegmentSeries, columns: Mapping[str, DirectoryColumn]) -> None:
        stretches = one.stretches
        series = np.unique(stretches.series[one.have_selected_rows(stretches)])
        found = {}
        for name, column in columns.items() if len(series) else ():
            self._check()
            if (codes := column.read_codes()[series]).max() >= 0:
                spend_work(3 * _VALUE_NS * (len(series) + self._series.count))
                reserve("a PromQL query", 0, work_bytes=_LABEL_BYTES * (len(series) + self._series.count))
                found[name] = column.take_values(codes)
        if len(series):
            both = label_sets.concat([self._series, label_sets.from_columns(len(series), found)])
            reserve("a PromQL query", 0, work_bytes=3 * sum(column.nbytes for column in both.columns.values()))
            self._series = reduce_to_listed(both, self._operator)
        one.reduce_to(stretches.take(~np.isin(stretches.series, series)))

    # --- blocks ------------------------------------------------------------------------------------------------------

    def list_block(self, rows: BlockRows) -> bool:
        """List the names or the values in some rows, and return True. Return False if their series have to be found."""
        self._check()
        block, wanted = rows.block, self._operator.listed_label
        if wanted is not None:
            source = self._name if wanted == NAME else subcolumn_path(self._labels, wanted)
            if block.layout.types.get(source) != TEXT:
                return False
            self._add_values(_read_distinct(block, source, rows.positions))
        elif self._operator.lists_names:
            if NAME not in self._names and _has_values(_read_distinct(block, self._name, rows.positions)):
                self._names.add(NAME)
            self._names |= self._read_names(rows)
        return wanted is not None or self._operator.lists_names

    def _read_names(self, rows: BlockRows) -> frozenset[str]:
        """Return the names in some rows, or fewer if the others are known. Those of a whole block are cached."""
        block, source = rows.block, self._labels

        def read(positions: np.ndarray | None) -> tuple[frozenset[str], int]:
            texts, names = _read_texts(block, source, positions), set[str]()
            for start in range(0, len(texts), _SLICE_TEXTS):
                self._check()
                own = texts.slice(start, _SLICE_TEXTS).cast(pa.string())
                (spend_bytes if positions is None else spend_work)(_BYTE_NS * own.nbytes)
                names.update(name for name, label in split_labels(own).items() if _has_values(label.values))
            return frozenset(names - {NAME}), _ENTRY_BYTES * (len(names) + 1)

        if rows.row_count > _SLICE_TEXTS or rows.positions is None:
            names = block.compute_cached(source, "names", lambda: read(None))
            if rows.positions is None or names <= self._names:
                return names
        return read(rows.positions)[0]


def _is_certain(one: SegmentSeries) -> bool:
    """Return True if every selected series of a segment has a selected row."""
    return one.has_all_times and one.live.deletes is None


def _probe(one: SegmentSeries, column: DirectoryColumn, indexes: np.ndarray) -> np.ndarray:
    """Return which of the values with these ascending indexes have a first series with a selected row."""
    if not len(indexes):
        return np.zeros(0, bool)
    starts = column.locate_postings(indexes)[0]
    series = column.read_postings(starts, starts + 1)
    stretches = one.list_stretches(np.sort(series))
    return np.isin(series, stretches.series[one.have_selected_rows(stretches)])


def _read_texts(block: LiveBlock, source: str, positions: np.ndarray | None) -> pa.Array:
    """Return the strings of some rows, each of them once if the block has a dictionary."""
    codes = block.codes(source)
    if codes is None or codes.dictionary is None:
        return block.column_once(source) if positions is None else block.column(source, positions)
    spend_work(4 * (block.row_count if positions is None else len(positions)))
    used = np.bincount(codes.numbers if positions is None else codes.numbers[positions]).nonzero()[0]
    return codes.with_numbers(used).decode()


def _read_distinct(block: LiveBlock, source: str, positions: np.ndarray | None) -> pa.Array:
    """Return the distinct strings of some rows, without NULL. Those of a whole block are cached."""

    def read() -> tuple[pa.Array, int]:
        is_few = positions is not None and block.should_extract(source, positions)
        texts = (
            block.extract(source, positions)
            if is_few and positions is not None
            else _read_texts(block, source, positions)
        )
        spend_work(_VALUE_NS * len(texts))
        values = texts.cast(pa.string()).drop_null().unique()
        return values, values.nbytes + _ENTRY_BYTES

    return read()[0] if positions is not None else block.compute_cached(source, "distinct", read)
