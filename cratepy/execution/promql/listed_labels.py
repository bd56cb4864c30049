"""Lists series, the names of their labels or the values of one label, without reading samples.

A directory of series answers for the stretches that are certain to have a live row within the times. Its other
stretches, in which deletes or a gap may leave no such row, are read like the rows of a segment without a directory.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Mapping, Sequence
from functools import partial
from itertools import compress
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
from cratepy.storage.segment.label_sets import list_label_names
from cratepy.storage.segment.series_directory import NO_STRETCHES, ColumnEntry, DirectoryColumn, Stretches
from cratepy.types.data_types import TEXT
from cratepy.types.fixed_width import unpack_booleans
from cratepy.types.memory_checks import reserve
from cratepy.types.string_arrays import string_offsets
from cratepy.work_budget import spend_bytes, spend_work

_NO_STRINGS: Final = pa.array([], pa.string())
#: The texts that are split at once, which bounds the intermediate arrays.
_SLICE_TEXTS: Final = 8_192
#: The memory of a cache entry or of a name, and that of a listed label while label sets are compared.
_ENTRY_BYTES: Final = 512
_LABEL_BYTES: Final = 100
#: The memory of a probed series with its part of the entry's name, and the time in nanoseconds of any probe.
_PROBE_BYTES: Final = 24
_PROBE_NS: Final = 50_000
#: The series of a segment that are probed for a list, and the most for one item. Each item gets at least one.
_PROBES: Final = 1_024
_PROBES_EACH_MAX: Final = 16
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
    """Return True if one of some strings, none of which is NULL, is not empty."""
    if not len(strings):
        return False
    offsets = string_offsets(strings if strings.type == _NO_STRINGS.type else strings.cast(pa.string()))
    return bool(offsets[0] != offsets[-1])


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
            elif self._operator.lists_names:
                self._list_names(one, labels, metrics)
            else:
                self._list_series(one, _open_columns(one, labels, metrics, [*labels, NAME]))

    def _list_values(self, one: SegmentSeries, column: DirectoryColumn) -> None:
        series = one.series
        if series is None and column.count and not _is_certain(one):
            values, known = column.read_values(0, column.count), self._join_values()
            missing = (~unpack_booleans(pc.is_in(values, known))).nonzero()[0] if len(known) else np.arange(len(values))
            series = rest = missing
            if len(missing):
                sample = partial(column.sample_postings, missing, _count_probes(len(missing)))
                is_found = _probe(one, (column.name, missing.tobytes()), sample)
                rest = missing[~is_found]
                self._add_values(values if len(missing) - len(rest) == len(values) else values.take(missing[is_found]))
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

    def _list_names(self, one: SegmentSeries, labels: Mapping[str, ColumnEntry], metrics: DirectoryColumn) -> None:
        names = [name for name in dict.fromkeys([*labels, NAME]) if name not in self._names]
        if names and one.series is None:

            def sample() -> np.ndarray:
                columns = _open_columns(one, labels, metrics, names).values()
                return np.array([_sample_label(column, _count_probes(len(names))) for column in columns])

            self._names.update(compress(names, _probe(one, (self._labels, self._name, *names), sample).tolist()))
        columns = _open_columns(one, labels, metrics, [name for name in names if name not in self._names])
        firsts = {name: _find_first_value(column) for name, column in columns.items()}
        unsettled = {name: (column, firsts[name]) for name, column in columns.items() if firsts[name] < column.count}
        if not unsettled:
            one.reduce_to(NO_STRETCHES)
            return
        stretches = one.stretches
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
                names.update(list_label_names(own))
            return frozenset(names - {NAME}), _ENTRY_BYTES * (len(names) + 1)

        if rows.row_count > _SLICE_TEXTS or rows.positions is None or block.find_cached(source, "names") is not None:
            names = block.compute_cached(source, "names", lambda: read(None))
            if rows.positions is None or names <= self._names:
                return names
        return read(rows.positions)[0]


def _is_certain(one: SegmentSeries) -> bool:
    """Return True if every selected series of a segment has a selected row."""
    return one.has_all_times and one.live.deletes is None


def _open_columns(
    one: SegmentSeries, labels: Mapping[str, ColumnEntry], metrics: DirectoryColumn, names: Sequence[str]
) -> dict[str, DirectoryColumn]:
    return {name: metrics if name == NAME else one.directory.open_column(labels[name]) for name in names}


def _find_first_value(column: DirectoryColumn) -> int:
    """Return the index of the first value that is not empty. A label with an empty value is a missing one."""
    return int(column.bisect("")[1])


def _count_probes(items: int) -> int:
    """Return how many series are probed for each of so many values or labels."""
    return min(max(_PROBES // items, 1), _PROBES_EACH_MAX)


def _sample_label(column: DirectoryColumn, count: int) -> np.ndarray:
    """Return so many series whose value is not empty, from as many values as possible. All are -1 if there is none."""
    indexes: np.ndarray = np.arange(max(_find_first_value(column), column.count - count), column.count)
    if not len(indexes):
        return np.full(count, -1)
    return np.resize(column.sample_postings(indexes, count // len(indexes)), count)


def _probe(one: SegmentSeries, name: Hashable, sample: Callable[[], np.ndarray]) -> np.ndarray:
    """Return which of the rows that ``sample`` returns have a series that is certain to have a selected row.

    A few series usually settle a value or a label. Their stretches are cached under ``name``, because a list is
    repeated with other times.
    """

    def make() -> tuple[tuple[Stretches, np.ndarray, np.ndarray], int]:
        series = np.unique(sampled := sample())
        stretches = one.directory.list_stretches(series[series >= 0])
        owners, places = series.searchsorted(stretches.series), series.searchsorted(sampled)
        return (stretches, owners, places), stretches.table.nbytes + owners.nbytes + _PROBE_BYTES * places.size

    stretches, owners, places = one.directory.file.cached(("probe", name), make)
    spend_work(_PROBE_NS + _VALUE_NS * len(stretches) // 4)
    has_row: np.ndarray = np.zeros(places.size, bool)
    has_row[owners[one.may_have_selected_times(stretches) & one.have_selected_rows(stretches)]] = True
    found: np.ndarray = np.logical_or.reduce(has_row[places], axis=1)
    return found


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
