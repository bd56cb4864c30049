"""Splits the object columns of a head's series into labels, once for each series and only if a query asks.

A series has a range of *pairs*, each the code of a label's name and the index of its value. Series whose objects are
equal and arrived together share their pairs:

    series    0        1        2             names    0 "host"   1 "job"
    pairs     0 to 2   2 to 4   0 to 2        pairs    (0, "a") (1, "db") (0, "b") (1, "db")

The labels of any series are therefore found in a time that does not depend on how many others there are.
"""

from __future__ import annotations

import threading
from typing import Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.resources.work_budget import spend_bytes
from cratepy.storage.head.growing_columns import ArrowPieces, GrowingTable, with_room
from cratepy.storage.segment.label_sets import split_labels
from cratepy.storage.segment.series_directory import expand_ranges
from cratepy.types.fixed_width import from_numpy, view_numbers

#: The series whose objects are split at once, which bounds the memory and the holds of the interpreter's lock.
_SPLIT_SERIES_MAX: Final = 4_096
#: Rough times in nanoseconds for splitting any objects, for each of them, and for listing the pairs of a series.
_SPLIT_NS: Final = 500_000
_OBJECT_NS: Final = 3_000
_SERIES_NS: Final = 100


class LabelPairs(msgspec.Struct, frozen=True):
    """The labels of a list of series."""

    series_count: int
    #: For each pair, the index of its series in that list, the code of its name and the index of its value.
    owners: np.ndarray
    name_codes: np.ndarray
    value_indexes: np.ndarray

    @property
    def held_bytes(self) -> int:
        return self.owners.nbytes + self.name_codes.nbytes + self.value_indexes.nbytes


class ObjectLabels:
    """The labels of one object column, for the first ``series_count`` series."""

    def __init__(self) -> None:
        self.series_count = 0
        #: False once an object could not be split, or there were too many names. Nothing is added from then on.
        self.is_complete = True
        self.names: list[str] = []
        #: The labels whose value is not a string in some object.
        self.json_names: set[str] = set()
        self._codes: dict[str, int] = {}
        self._starts: np.ndarray = np.zeros(0, np.int32)
        self._lengths: np.ndarray = np.zeros(0, np.int32)
        self._name_codes: np.ndarray = np.zeros(0, np.uint16)
        self._value_indexes: np.ndarray = np.zeros(0, np.int32)
        self._pair_count = 0
        self._values = ArrowPieces(pa.concat_arrays)

    @property
    def held_bytes(self) -> int:
        return 8 * self.series_count + 6 * self._pair_count + self._values.held_bytes

    def add(self, objects: pa.Array) -> None:
        """Add the objects of the next series, as JSON texts."""
        encoded = objects.dictionary_encode(null_encoding="encode")
        try:
            labels = split_labels(encoded.dictionary)
        except msgspec.DecodeError, RecursionError:
            self.is_complete = False
            return
        if len(self._codes.keys() | labels.keys()) > limits.DIRECTORY_LABELS_MAX:
            self.is_complete = False
            return
        for name, label in labels.items():
            if name not in self._codes:
                self.names.append(name)
                self._codes[name] = len(self._codes)
            if not label.is_text:
                self.json_names.add(name)
        first_pair = self._pair_count
        lengths: np.ndarray = np.zeros(len(encoded.dictionary), np.int64)
        if labels:
            owners = np.concatenate([label.rows for label in labels.values()])
            codes: np.ndarray = np.repeat(
                [self._codes[name] for name in labels], [len(label.rows) for label in labels.values()]
            )
            values = pa.concat_arrays([label.values for label in labels.values()]).dictionary_encode()
            order = owners.argsort(kind="stable")
            self._add_pairs(codes[order], view_numbers(values.indices)[order], values.dictionary)
            lengths = np.bincount(owners, minlength=len(lengths))
        first = self.series_count
        end = first + len(objects)
        texts = view_numbers(encoded.indices)
        self._starts = with_room(self._starts, end)
        self._lengths = with_room(self._lengths, end)
        self._starts[first:end] = (first_pair + lengths.cumsum() - lengths)[texts]
        self._lengths[first:end] = lengths[texts]
        self.series_count = end

    def _add_pairs(self, name_codes: np.ndarray, value_indexes: np.ndarray, values: pa.Array) -> None:
        first = self._pair_count
        end = self._pair_count = first + len(name_codes)
        self._name_codes = with_room(self._name_codes, end)
        self._value_indexes = with_room(self._value_indexes, end)
        self._name_codes[first:end] = name_codes
        self._value_indexes[first:end] = value_indexes + self._values.count
        self._values.append(pa.concat_arrays([values]))

    def list_pairs(self, numbers: np.ndarray) -> LabelPairs:
        """Return all labels of the series with these numbers."""
        spend_bytes(_SERIES_NS * len(numbers))
        lengths = self._lengths[numbers]
        pairs = expand_ranges(self._starts[numbers], lengths) if len(numbers) else numbers
        owners: np.ndarray = np.arange(len(numbers), dtype=np.int32).repeat(lengths)
        return LabelPairs(len(numbers), owners, self._name_codes[pairs], self._value_indexes[pairs])

    def read_label(self, name: str, pairs: LabelPairs) -> pa.Array:
        """Return the text of a label for each of the listed series, or NULL where a series lacks it."""
        chosen = (pairs.name_codes == self._codes.get(name, len(self.names))).nonzero()[0]
        if not len(chosen):
            return pa.nulls(pairs.series_count, pa.string())
        values = self._values.take(pairs.value_indexes[chosen])
        if len(chosen) == pairs.series_count:
            return values
        is_valid: np.ndarray = np.zeros(pairs.series_count, bool)
        is_valid[pairs.owners[chosen]] = True
        return values.take(from_numpy(is_valid.cumsum() - 1, pa.int64(), is_valid))


class LabelIndex:
    """The labels of the object columns of a head's series. It is extended as series appear. Thread-safe."""

    __slots__ = ("_lock", "_objects", "_series")

    def __init__(self, series: GrowingTable) -> None:
        self._series = series
        self._objects: dict[str, ObjectLabels] = {}
        self._lock = threading.Lock()

    @property
    def sources(self) -> tuple[str, ...]:
        """Return the object columns whose labels were asked for."""
        return tuple(self._objects)

    @property
    def held_bytes(self) -> int:
        return sum(labels.held_bytes for labels in tuple(self._objects.values()))

    def find_labels(self, source: str, series_count: int) -> ObjectLabels | None:
        """Return the labels of an object column of at least the first ``series_count`` series.

        Return None if the series lack the column, or one of its objects cannot be split.
        """
        if source not in self._series.columns:
            return None
        labels = self._objects.get(source) or self._objects.setdefault(source, ObjectLabels())
        while labels.series_count < series_count and labels.is_complete:
            # The event loop must leave before it waits for a thread that is doing the same work.
            spend_bytes(_SPLIT_NS + _OBJECT_NS * (series_count - labels.series_count))
            with self._lock:
                numbers = np.arange(labels.series_count, min(labels.series_count + _SPLIT_SERIES_MAX, series_count))
                if len(numbers) and labels.is_complete:
                    labels.add(self._series.take_column(source, numbers))
        return labels if labels.series_count >= series_count else None

    def read_label(self, source: str, name: str, numbers: np.ndarray) -> pa.Array | None:
        """Return the text of a label for the series with these numbers, or None where :meth:`find_labels` does."""
        labels = self.find_labels(source, int(numbers.max(initial=-1)) + 1)
        return None if labels is None else labels.read_label(name, labels.list_pairs(numbers))
