"""Computes digests of the series in a shard copy. Copies with equal digests give equal lists of names and labels.

A list depends on neither the times nor the values of samples. Each row is therefore reduced to its *shape*: the texts
that are constant in its series, the keys of its labels, and which of its columns are NULL or false::

    metric   labels                  value      shape
    up       {job="api", pod="a"}    1          up, has job and pod, has a value
    up       {job="api", pod="b"}    0          the same

One digest covers the set of shapes, one for each label covers them with that label's value, and one with all values.
So two days on which only the pods differ still have the same digests for the names of metrics and for the jobs.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import Final

import msgspec
import numpy as np
import pyarrow as pa
import xxhash

from cratepy.runtime.loop_priority import give_way
from cratepy.storage.chunks.column_cache import live_rows
from cratepy.storage.io.hashing import hash_array, hash_id, splitmix64
from cratepy.storage.segment.blocks import Layout
from cratepy.storage.segment.segment import LiveSegment
from cratepy.storage.segment.series_directory import STRING, ColumnEntry, SeriesDirectory
from cratepy.storage.segment.word_filter_writing import sort_distinct

#: A copy with more distinct keys of labels, or with more stretches in all its segments, gets no digests. The first
#: bounds the memory of an idle copy, and the second that of computing them.
SUMMARY_LABEL_KEYS_MAX: Final = 1_024
SUMMARY_STRETCHES_MAX: Final = 4_000_000
#: The values of a text column are kept if there are at most this many, as there are of the kinds of metrics.
_FEW_VALUES_MAX: Final = 8
_FEW_VALUES_BYTES_MAX: Final = 256
#: The states of a row in a column. NULL adds nothing to a hash, so a new column changes no digest until it is used.
#: The last is for a row that is older than its column, and has the default with which that was added.
_NULL, _VALUE, _FALSE, _DEFAULT = range(4)


class SeriesDigests(msgspec.Struct, frozen=True, kw_only=True):
    """The digests of the live rows of a shard copy. Columns are named by their sources."""

    time_source: str
    #: Arrow's name for the type in which ``first_time`` and ``last_time`` are stored.
    time_type: str
    first_time: int
    last_time: int
    #: The text columns whose values are part of a shape, each with its values if those are few.
    texts: dict[str, list[str] | None]
    of_shapes: bytes
    #: For each object column and each of its keys, the digest of the shapes with the value of that label.
    of_labels: dict[str, dict[str, bytes]]
    #: The digest of the shapes with the values of all labels.
    of_series: bytes

    def choose(self, labels: Collection[tuple[str, str]]) -> bytes:
        """Return a digest that covers the values of some labels, each given as an object column and a key."""
        present = [self.of_labels[source][key] for source, key in labels if key in self.of_labels[source]]
        if len(present) > 1:
            return self.of_series
        return present[0] if present else self.of_shapes


def compute_series_digests(segments: Sequence[LiveSegment], layout: Layout) -> SeriesDigests | None:
    """Return the digests of some segments, or None unless each has a directory of series. Raises SegmentDamaged."""
    directories = [directory for live in segments if (directory := live.segment.directory) is not None]
    times = [time for directory in directories if (time := directory.find_time(layout)) is not None]
    if len(times) < len(segments) or len({time.source for time in times}) != 1:
        return None
    keys = _list_label_keys(directories, layout)
    if not keys or sum(map(len, keys.values())) > SUMMARY_LABEL_KEYS_MAX:
        return None
    # The id of a series stands for all its labels, so with it no two shapes would be equal.
    sources = [f"c{column.oid}" for column in layout.definition.columns if column.name != "series_id"]
    texts = [source for source in sources if all(_find_text(directory, source) for directory in directories)]

    parts: list[_SegmentShapes] = []
    for live, directory in zip(segments, directories, strict=True):
        found = _find_states(live, directory, layout, SUMMARY_STRETCHES_MAX - sum(len(part.shapes) for part in parts))
        if found is None:
            return None
        parts.append(_SegmentShapes(directory, *found, texts=texts, objects=keys))
    of_labels = {
        source: {key: _digest(part.add_label(source, key) for part in parts) for key in keys_of_source}
        for source, keys_of_source in keys.items()
    }
    return SeriesDigests(
        time_source=times[0].source,
        time_type=times[0].type,
        first_time=min(time.minimum for time in times),
        last_time=max(time.maximum for time in times),
        texts={source: _list_few_values(directories, source) for source in texts},
        of_shapes=_digest(part.shapes for part in parts),
        of_labels=of_labels,
        of_series=_digest(part.with_added_labels for part in parts),
    )


class _SegmentShapes:
    """The hashes of the shapes in one segment. A hash is the sum of those of its parts, each salted with its name."""

    def __init__(
        self,
        directory: SeriesDirectory,
        series: np.ndarray,
        states: np.ndarray,
        *,
        texts: Iterable[str],
        objects: Iterable[str],
    ) -> None:
        self._directory = directory
        self._series = series
        self.shapes = states
        for source in texts:
            self.shapes += self._hash_values(_find_text(directory, source), source) + np.uint64(
                hash_id(f"text {source}")
            )
        for source in objects:
            self.shapes += np.uint64(hash_id(f"labels {source}"))
            for key, entry in (directory.list_labels(source) or {}).items():
                give_way()
                column = directory.open_column(entry)
                codes = column.read_codes()[series]
                # This is 0 for a missing label, 1 for an empty one, and 2 for any other.
                presence = (codes >= 0).astype(np.uint64) + (codes >= column.has_empty_value)
                self.shapes += presence * np.uint64(hash_id(f"key {source} {key}"))
        self.with_added_labels = self.shapes.copy()

    def add_label(self, source: str, key: str) -> np.ndarray:
        """Add the values of a label to ``with_added_labels``, and return the shapes with the values of it alone."""
        labels = self._directory.list_labels(source) or {}
        values = self._hash_values(labels.get(key), f"{source} {key}")
        self.with_added_labels += values
        hashes: np.ndarray = self.shapes + values
        return hashes

    def _hash_values(self, entry: ColumnEntry | None, name: str) -> np.ndarray:
        """Return for each shape the hash of its value in a column or label, which is 0 for NULL."""
        give_way()
        column = self._directory.open_column(entry)
        if entry is None or not column.count:
            return np.zeros(len(self._series), np.uint64)
        salt = np.uint64(hash_id(f"value {entry.type} {name}"))
        of_values = splitmix64(hash_array(column.read_values(0, column.count)) ^ salt)
        # The code of NULL is -1, which takes the last item.
        hashes: np.ndarray = np.append(of_values, np.uint64(0))[column.read_codes()[self._series]]
        return hashes


def _list_label_keys(directories: Sequence[SeriesDirectory], layout: Layout) -> dict[str, list[str]]:
    """Return the keys of each object column whose labels all directories have."""
    keys = {}
    for _, source in layout.columns:
        labels = [directory.list_labels(source) for directory in directories]
        if None not in labels:
            keys[source] = sorted({key for of_segment in labels for key in of_segment or ()})
    return keys


def _find_text(directory: SeriesDirectory, source: str) -> ColumnEntry | None:
    assert directory.entry is not None
    entry = directory.entry.columns.get(source)
    return entry if entry is not None and entry.type == STRING else None


def _list_few_values(directories: Sequence[SeriesDirectory], source: str) -> list[str] | None:
    values: set[str] = set()
    for directory in directories:
        column = directory.open_column(_find_text(directory, source))
        if column.count > _FEW_VALUES_MAX:
            return None
        if column.count:
            values.update(column.read_values(0, column.count).to_pylist())
    return sorted(values) if sum(map(len, values)) <= _FEW_VALUES_BYTES_MAX else None


def _find_states(
    live: LiveSegment, directory: SeriesDirectory, layout: Layout, count_max: int
) -> tuple[np.ndarray, np.ndarray] | None:
    """Return the series of a segment's live rows, and beside each the hash of states that one of its rows has.

    A series comes once for each combination of states in each block. Return None if that exceeds ``count_max``.
    """
    segment = live.segment
    stretches = directory.list_stretches(None)
    stretches = stretches.take(stretches.first_rows.argsort())
    bounds = np.asarray(stretches.first_rows.searchsorted(segment.starts))
    all_series = []
    all_states: list[np.ndarray] = []
    count = 0
    for index in range(len(segment.blocks)):
        give_way()
        in_block = slice(bounds[index], bounds[index + 1])
        series = stretches.series[in_block]
        states = _hash_states(live, index, layout)
        alive = None if live.deletes is None else live_rows(segment, index, live.deletes)
        if len(states) > 1 or alive is not None:
            # For example, a field first appears in the middle of a stretch.
            series = series.repeat(stretches.lengths[in_block])
            states = np.broadcast_to(states, len(series))
            rows = np.arange(len(series)) if alive is None else alive
            _, distinct = np.unique(states[rows] + series[rows].astype(np.uint64), return_index=True)
            series = series[rows[distinct]]
            states = states[rows[distinct]]
        all_series.append(series)
        all_states.append(np.broadcast_to(states, len(series)))
        count += len(series)
        if count > count_max:
            return None
    return np.concatenate(all_series), np.concatenate(all_states)


def _hash_states(live: LiveSegment, index: int, layout: Layout) -> np.ndarray:
    """Return a hash of the states of each row of a block, or a single one if the statistics show that all agree."""
    block = live.segment.blocks[index]
    # An earlier summary knows nothing of a column that was added with a default, although its rows now have that value.
    # It must not equal the summary of rows in which the column is NULL.
    of_all_rows = sum(hash_id(f"default {source}") for source in layout.missing)
    of_each_row: np.ndarray = np.zeros(1, np.uint64)
    for _, source in layout.columns:
        chunk = block.chunk_metadata(source)
        salt = hash_id(f"state {source}")
        if chunk is None:
            of_all_rows += salt * (_DEFAULT if source in layout.missing else _NULL)
            continue
        is_boolean = pa.types.is_boolean(block.schema.field(source).type)
        if chunk.null_count == block.row_count:
            of_all_rows += salt * _NULL
        elif not chunk.null_count and not is_boolean:
            of_all_rows += salt * _VALUE
        else:
            values = block.values(source, None)
            states = np.where(values.is_valid().to_numpy(zero_copy_only=False), _VALUE, _NULL)
            if is_boolean:
                states[~values.fill_null(True).to_numpy(zero_copy_only=False)] = _FALSE
            if states.min() == states.max():
                states = states[:1]
            of_each_row = of_each_row + states.astype(np.uint64) * np.uint64(salt)
    hashes: np.ndarray = of_each_row + np.uint64(of_all_rows % 2**64)
    return hashes


def _digest(parts: Iterable[np.ndarray]) -> bytes:
    """Return the digest of the set of hashes in some arrays."""
    return xxhash.xxh3_128_digest(sort_distinct(np.concatenate(list(parts))).astype("<u8").tobytes())
