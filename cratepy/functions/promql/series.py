"""Defines the values of PromQL as arrays: the samples of series, and the value of each series at each step."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import field
from typing import Final

import numpy as np

from cratepy.errors import PromqlEvaluationError
from cratepy.functions.promql import histograms
from cratepy.functions.promql import labels as label_sets
from cratepy.functions.promql.arrays import Floats, Indexes, Mask, expand_runs, to_offsets
from cratepy.functions.promql.histograms import HistogramCells
from cratepy.functions.promql.labels import METRIC_LABELS, NAME, Labels
from cratepy.support.records import dataclass

#: A number for each step.
type Scalar = Floats

#: The NaN that marks the end of a series.
STALE_BITS: Final = 0x7FF0000000000002
#: The message with which Prometheus refuses two values of one series at one step.
DUPLICATE_LABELS: Final = "vector cannot contain metrics with the same labelset"
STALE: Final = np.array(STALE_BITS, np.int64).view(np.float64)
#: The memory of a vector for one series at one step.
CELL_BYTES: Final = 9


@dataclass(frozen=True, slots=True)
class Steps:
    """The times at which an expression is evaluated. Under ``@`` they are all the same, and ``step_ms`` is 0."""

    start_ms: int
    step_ms: int
    count: int

    @property
    def times(self) -> Indexes:
        if not self.step_ms:
            return np.full(self.count, self.start_ms, np.int64)
        return np.arange(self.start_ms, self.start_ms + self.step_ms * self.count, self.step_ms, dtype=np.int64)


@dataclass(frozen=True, slots=True)
class Samples:
    """The samples of series. Series ``i`` has those at ``offsets[i]:offsets[i + 1]``, with ascending, distinct times.

    The value of a staleness marker is ``STALE``, and that of a histogram is 0.
    """

    labels: Labels
    offsets: Indexes
    times: Indexes
    values: Floats
    histograms: HistogramCells | None = None
    #: How many samples each one stands for, if they were thinned (:mod:`cratepy.functions.promql.thinning`).
    weights: Indexes | None = None

    @property
    def all_weights(self) -> Indexes:
        """The weights, even if all are 1."""
        return np.ones(len(self.times), np.int64) if self.weights is None else self.weights


@dataclass(frozen=True, slots=True)
class Vector:
    """An instant vector at every step, with a row for each series and a column for each step.

    A cell has a float if ``present`` says so, or a histogram, or nothing. The other values are arbitrary.
    """

    labels: Labels
    values: Floats
    present: Mask
    histograms: HistogramCells | None = None

    @property
    def step_count(self) -> int:
        return int(self.values.shape[1])

    @property
    def occupied(self) -> Mask:
        """Return which cells have a float or a histogram."""
        return self.present if self.histograms is None else self.present | (self.histograms.slots >= 0)

    @property
    def nbytes(self) -> int:
        size = self.values.size * CELL_BYTES + sum(int(column.nbytes) for column in self.labels.columns.values())
        return size if self.histograms is None else size + self.histograms.slots.nbytes + self.histograms.table.nbytes


@dataclass(slots=True)
class Context:
    """Connects an evaluation to its job, and collects its annotations.

    ``check`` is called between chunks of work, and ``reserve`` with the bytes of a result that can be larger than its
    input. Either stops the evaluation by raising.
    """

    check: Callable[[], object] = lambda: None
    reserve: Callable[[int], object] = lambda _: None
    #: The memory of the operands that wait for the other side of their operator.
    held_bytes: int = 0
    warnings: set[str] = field(default_factory=set)
    infos: set[str] = field(default_factory=set)

    def warn(self, text: str) -> None:
        self.warnings.add(f"PromQL warning: {text}")

    def inform(self, text: str) -> None:
        self.infos.add(f"PromQL info: {text}")

    def check_quantiles(self, fractions: Scalar) -> None:
        """Warn if a quantile is not between 0 and 1."""
        invalid = fractions[~((fractions >= 0) & (fractions <= 1))]
        if len(invalid):
            shown = f"{invalid[0]:g}".replace("nan", "NaN").replace("-inf", "-Inf").replace("inf", "+Inf")
            self.warn(f"quantile value should be between 0 and 1, got {shown}")


def metric_name(labels: Labels, row: int) -> str:
    """Return the quoted name of a series' metric for an annotation."""
    return label_sets.quote(labels.column(NAME)[int(row)].as_py())


# --- samples ---------------------------------------------------------------------------------------------------------


def samples_from_rows(
    labels: Labels,
    series: Indexes,
    times: Indexes,
    values: Floats,
    is_stale: Mask | None = None,
    cells: HistogramCells | None = None,
    weights: Indexes | None = None,
) -> Samples:
    """Arrange samples in any order by series and time. ``series`` has the row of ``labels`` for each.

    Of several samples of one series at one time, the first is kept.
    """
    if is_stale is not None and is_stale.any():
        values = np.where(is_stale, STALE, values)
    if not _are_ordered(series, times):
        # Runs of samples usually arrive in the order of time, and a stable sort is quick on runs.
        rows = np.argsort(series, kind="stable")
        if not _are_ordered(series[rows], times[rows]):
            rows = order_by_series_and_time(series, times)
            rows = rows[np.append(True, (np.diff(series[rows]) != 0) | (np.diff(times[rows]) != 0))]
        series, times, values = series[rows], times[rows], values[rows]
        cells = cells and HistogramCells(cells.slots[rows], cells.table)
        weights = None if weights is None else weights[rows]
    offsets = np.searchsorted(series, np.arange(labels.count + 1, dtype=series.dtype))
    return Samples(labels, offsets, times, values, cells, weights)


def order_by_series_and_time(series: Indexes, times: Indexes) -> Indexes:
    """Return the stable order of some samples, of which there is at least one."""
    first_time = int(times.min())
    span = int(times.max()) - first_time + 1
    if span * (int(series.max()) + 1) >= 2**63:
        return np.lexsort((times, series))
    # One key with the series laid end to end is nearly sorted already if, for example, a few samples have come late.
    return np.argsort(series.astype(np.int64) * span + (times - first_time), kind="stable")


def _are_ordered(series: Indexes, times: Indexes) -> bool:
    if (series[1:] < series[:-1]).any():
        return False
    return not ((times[1:] <= times[:-1]) & (series[1:] == series[:-1])).any()


def merge_samples(parts: Sequence[Samples]) -> Samples:
    """Join the samples of one or more parts, so that each label set is one series."""
    labels = label_sets.concat([part.labels for part in parts])
    ids, firsts = label_sets.group(labels)
    if len(parts) == 1 and len(firsts) == labels.count:
        return parts[0]
    lengths = np.concatenate([np.diff(part.offsets) for part in parts])
    pieces = np.argsort(ids, kind="stable")
    rows = expand_runs(to_offsets(lengths)[pieces], lengths[pieces])
    cells = histograms.concat_cells([part.histograms for part in parts], [part.times.shape for part in parts])
    has_weights = any(part.weights is not None for part in parts)
    return samples_from_rows(
        label_sets.take(labels, firsts),
        np.repeat(ids[pieces], lengths[pieces]),
        np.concatenate([part.times for part in parts])[rows],
        np.concatenate([part.values for part in parts])[rows],
        cells=cells and HistogramCells(cells.slots[rows], cells.table),
        weights=np.concatenate([part.all_weights for part in parts])[rows] if has_weights else None,
    )


def filter_samples(samples: Samples, is_kept: Mask) -> Samples:
    """Keep the samples that a mask selects, and all series."""
    cells = samples.histograms and HistogramCells(samples.histograms.slots[is_kept], samples.histograms.table)
    offsets = samples.offsets - np.searchsorted((~is_kept).nonzero()[0], samples.offsets)
    weights = None if samples.weights is None else samples.weights[is_kept]
    return Samples(samples.labels, offsets, samples.times[is_kept], samples.values[is_kept], cells, weights)


def without_markers(samples: Samples) -> Samples:
    """Drop the staleness markers, which no range contains."""
    is_marker = samples.values.view(np.int64) == STALE_BITS
    return filter_samples(samples, ~is_marker) if np.count_nonzero(is_marker) else samples


def to_samples(vector: Vector, steps: Steps) -> Samples:
    """Turn the result of a subquery into samples at the times of its steps."""
    occupied = vector.occupied
    times = steps.times[np.newaxis].repeat(len(occupied), axis=0)
    if vector.histograms is None and 0 < np.count_nonzero(occupied) == occupied.size:
        # Every series has a value at every step, so the matrix is the samples.
        return Samples(vector.labels, np.arange(0, times.size + 1, steps.count), times.ravel(), vector.values.flatten())
    times = times[occupied]
    offsets = to_offsets(occupied.sum(axis=1))
    if vector.histograms is None:
        return Samples(vector.labels, offsets, times, vector.values[occupied])
    cells = HistogramCells(vector.histograms.slots[occupied], vector.histograms.table)
    return Samples(vector.labels, offsets, times, np.where(cells.slots < 0, vector.values[occupied], 0), cells)


# --- vectors ---------------------------------------------------------------------------------------------------------


def empty_vector(step_count: int) -> Vector:
    """Return a vector without series."""
    return Vector(Labels(0, {}), np.empty((0, step_count)), np.empty((0, step_count), np.bool_))


def take(vector: Vector, rows: Indexes) -> Vector:
    """Return the given rows of a vector."""
    cells = vector.histograms and HistogramCells(vector.histograms.slots[rows], vector.histograms.table)
    return Vector(label_sets.take(vector.labels, rows), vector.values[rows], vector.present[rows], cells)


def restrict(vector: Vector, is_kept: Mask) -> Vector:
    """Empty the cells that a mask does not select."""
    cells = vector.histograms
    cells = cells and HistogramCells(np.where(is_kept, cells.slots, -1), cells.table)
    return Vector(vector.labels, vector.values, vector.present & is_kept, cells)


def relabel(vector: Vector, labels: Labels) -> Vector:
    """Give the rows of a vector other labels, without looking for duplicates."""
    return Vector(labels, vector.values, vector.present, vector.histograms)


def compact(vector: Vector) -> Vector:
    """Drop the series that have nothing at any step."""
    occupied = vector.occupied
    if np.count_nonzero(occupied[:, -1:]) == len(occupied):
        return vector  # All series have a value at the last step.
    is_used = occupied.any(axis=1)
    return vector if is_used.all() else take(vector, is_used.nonzero()[0])


def concat(vectors: Sequence[Vector], step_count: int) -> Vector:
    """Return the rows of all vectors, one vector after the other."""
    vectors = [vector for vector in vectors if vector.labels.count]
    if len(vectors) <= 1:
        return vectors[0] if vectors else empty_vector(step_count)
    return Vector(
        label_sets.concat([vector.labels for vector in vectors]),
        np.concatenate([vector.values for vector in vectors]),
        np.concatenate([vector.present for vector in vectors]),
        histograms.concat_cells([vector.histograms for vector in vectors], [vector.values.shape for vector in vectors]),
    )


def drop_name(vector: Vector) -> Vector:
    """Remove the metric's name from a vector with distinct label sets. Raises PromqlEvaluationError if two collide."""
    if METRIC_LABELS.isdisjoint(vector.labels.columns):
        return vector
    labels = label_sets.drop(vector.labels, METRIC_LABELS)
    result = relabel(vector, labels)
    if label_sets.agree_in(vector.labels, METRIC_LABELS):
        return result  # All series are of one metric.
    return merge_duplicates(result)


def merge_duplicates(vector: Vector) -> Vector:
    """Join the rows that have the same labels. Raises PromqlEvaluationError if two of them have a value at one step."""
    ids, firsts = label_sets.group(vector.labels)
    if len(firsts) == vector.labels.count:
        return vector
    if find_collision(vector.occupied, ids) is not None:
        raise PromqlEvaluationError(DUPLICATE_LABELS)
    return merge_rows(vector, ids, firsts)


def find_collision(occupied: Mask, ids: Indexes) -> tuple[int, int] | None:
    """Return two rows with the same id that are occupied at the same step, if there are any."""
    shared = (np.bincount(ids)[ids] > 1).nonzero()[0]
    if not len(shared):
        return None
    shared = shared[np.argsort(ids[shared], kind="stable")]
    starts = np.append(True, np.diff(ids[shared]) != 0).nonzero()[0]
    collides = np.add.reduceat(occupied[shared], starts, axis=0, dtype=np.int32) > 1
    if not collides.any():
        return None
    group, step = divmod(int(collides.argmax()), occupied.shape[1])
    rows = ((ids == ids[shared[starts[group]]]) & occupied[:, step]).nonzero()[0]
    return int(rows[0]), int(rows[1])


def merge_rows(vector: Vector, ids: Indexes, firsts: Indexes) -> Vector:
    """Join the rows with the same id, of which at most one is occupied at each step, into the first of them."""
    if len(firsts) == len(ids):
        return vector
    merged = take(vector, firsts)
    later = (firsts[ids] != np.arange(len(ids))).nonzero()[0]
    rows, steps = vector.occupied[later].nonzero()
    source, target = (later[rows], steps), (ids[later[rows]], steps)
    merged.values[target], merged.present[target] = vector.values[source], vector.present[source]
    if merged.histograms is not None and vector.histograms is not None:
        merged.histograms.slots[target] = vector.histograms.slots[source]
    return merged
