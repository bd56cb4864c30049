"""Arranges selected rows in *runs*, each of which has rows of one series.

A head and a directory know their runs. Other rows are arranged by their keys: ``7 7 7 9 9`` are two runs, and only the
labels of the rows 0 and 3 have to be read.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

import msgspec
import numpy as np

from cratepy.functions.promql.arrays import expand_runs
from cratepy.model.plan.expressions import Column
from cratepy.resources.work_budget import spend_work
from cratepy.storage.segment.series_directory import Stretches, expand_ranges
from cratepy.storage.series.sample_rows import Positions, SampleRows, StoredRows
from cratepy.storage.series.streamed_rows import StreamedRows
from cratepy.types.data_types import DataType

#: Rows whose series changes more often than once in this many are sorted by series.
_RUN_ROWS_MIN: Final = 8
#: The memory of a run while its series is found, and the time in nanoseconds for comparing the key of a row.
_RUN_BYTES: Final = 40
_KEY_NS: Final = 4


class KnownSeries(msgspec.Struct, frozen=True):
    """The series of some runs, which a head or a directory has found to pass all tests of the selector."""

    #: The number of each run's series. Within the ``origin`` of the rows, a number always has the same labels.
    numbers: np.ndarray
    #: The types of the table's columns, by which the labels are read.
    types: Mapping[str, DataType]

    def take(self, chosen: np.ndarray) -> KnownSeries:
        """Return the series at some indexes, or those of a mask."""
        return KnownSeries(self.numbers[chosen], self.types)


class Runs(msgspec.Struct, frozen=True):
    """Selected rows, arranged in runs that each belong to one series. The rows of a series keep their order."""

    rows: SampleRows
    #: The positions of the rows. None stands for those of ``stretches`` if there are any, and otherwise for all.
    listed_positions: Positions
    #: Where each run starts in ``positions``, and how long it is.
    starts: np.ndarray
    lengths: np.ndarray
    known: KnownSeries | None = None
    #: Set if each run is a stretch of a directory or a part of one, in ``StoredRows`` of which none is deleted.
    stretches: Stretches | None = None

    @property
    def row_count(self) -> int:
        return int(self.starts.item(-1) + self.lengths.item(-1)) if len(self.starts) else 0

    @property
    def is_streamed(self) -> bool:
        """True for the rows of a long range, whose blocks are not cached."""
        return isinstance(self.rows, StreamedRows)

    @property
    def held_bytes(self) -> int:
        return _RUN_BYTES * len(self.starts) + (0 if self.listed_positions is None else self.listed_positions.nbytes)

    @property
    def positions(self) -> Positions:
        """The positions of the rows, run by run. Those of stretches are not kept, because a month has millions."""
        if self.stretches is None:
            return self.listed_positions
        assert isinstance(self.rows, StoredRows)
        if self.row_count == self.rows.block.row_count:
            return None
        return expand_ranges(self.first_positions, self.lengths) if len(self.starts) else self.starts

    @property
    def first_positions(self) -> np.ndarray:
        """The position of the first row of each run."""
        if self.stretches is None:
            return self.starts if self.listed_positions is None else self.listed_positions[self.starts]
        assert isinstance(self.rows, StoredRows)
        return self.stretches.first_rows - self.rows.first_row

    @property
    def all_positions(self) -> np.ndarray:
        """The positions of all rows, even if none is left out."""
        positions = self.positions
        return np.arange(self.row_count) if positions is None else positions

    def take(self, indexes: np.ndarray) -> Runs:
        """Return the runs with these ascending indexes."""
        if len(indexes) == len(self.starts):
            return self
        lengths = self.lengths[indexes]
        starts = lengths.cumsum() - lengths
        known = None if self.known is None else self.known.take(indexes)
        if self.stretches is not None:
            return Runs(self.rows, None, starts, lengths, known, self.stretches.take(indexes))
        rows = expand_runs(self.starts[indexes], lengths)
        positions = rows if self.listed_positions is None else self.listed_positions[rows]
        return Runs(self.rows, positions, starts, lengths, known)

    def with_listed_positions(self) -> Runs:
        """Return the same runs with an array of their positions, which takes little memory for a block."""
        kind = np.uint16 if isinstance(self.rows, StoredRows) else np.int64
        return Runs(self.rows, self.all_positions.astype(kind, copy=False), self.starts, self.lengths, self.known)


def make_known_runs(rows: SampleRows, positions: Positions, lengths: np.ndarray, known: KnownSeries) -> Runs:
    """Return consecutive runs with these lengths and series, without those that are empty."""
    if np.count_nonzero(lengths) < len(lengths):
        known = known.take(lengths > 0)
        lengths = lengths[lengths > 0]
    return Runs(rows, positions, np.add.accumulate(lengths) - lengths, lengths, known)


def count_kept_rows(kept: np.ndarray, lengths: np.ndarray) -> np.ndarray:
    """Return the lengths that consecutive runs have once only the rows with these ascending indexes are left."""
    if len(lengths) == 1:
        return np.array([len(kept)])
    kept_lengths = np.asarray(kept.searchsorted(lengths.cumsum()))
    kept_lengths[1:] -= kept_lengths[:-1].copy()
    return kept_lengths


def keep_runs_with_values(runs: Runs, column: Column) -> tuple[Runs, np.ndarray]:
    """Return the runs in which a column of numbers is not always NULL, and their indexes."""
    is_valid = runs.rows.numbers(column, runs.positions)[1] if runs.rows.may_be_null(column) else None
    if is_valid is None:
        return runs, np.arange(len(runs.starts))
    indexes = np.logical_or.reduceat(is_valid, runs.starts).nonzero()[0]
    return runs.take(indexes), indexes


def find_runs(rows: SampleRows, positions: Positions, count: int, keys: Sequence[Column]) -> Runs:
    """Arrange ``count`` rows by their keys. Rows that are sorted by series, as after a merge, stay as they are."""
    spend_work(_KEY_NS * count)
    codes = [rows.codes(key, positions) for key in keys]
    bounds = _find_bounds(codes, count)
    if len(bounds) > 2 + count // _RUN_ROWS_MIN:
        order = np.argsort(codes[0], kind="stable") if len(codes) == 1 else np.lexsort(codes)
        bounds = _find_bounds([key_codes[order] for key_codes in codes], count)
        positions = order if positions is None else positions[order]
    if positions is not None:
        positions = positions.astype(np.uint16 if isinstance(rows, StoredRows) else np.int64, copy=False)
    return Runs(rows, positions, bounds[:-1], bounds[1:] - bounds[:-1])


def _find_bounds(codes: Sequence[np.ndarray], count: int) -> np.ndarray:
    """Return the indexes at which any of the codes changes, with 0 and ``count``."""
    changes: np.ndarray = np.zeros(count + 1, np.bool_)
    changes[0] = changes[-1] = True
    for key_codes in codes:
        changes[1:-1] |= key_codes[1:] != key_codes[:-1]
    return changes.nonzero()[0]
