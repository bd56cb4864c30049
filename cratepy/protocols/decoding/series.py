"""Describes the series that a decoder has found in a request: their ids, their metrics and their labels.

A decoder that identifies its series one by one makes a `SeriesIdentity` of each. A `SeriesBatch` holds many in arrays.
It has everything that is needed to route and check their rows, and reads the labels themselves only on demand.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from itertools import repeat
from typing import NamedTuple
from zlib import crc32

import msgspec
import numpy as np
import pyarrow as pa
import xxhash

from cratepy.errors import BodyTooLarge
from cratepy.support.records import dataclass
from cratepy.types import lazy_compute as pc
from cratepy.types.fixed_width import from_numpy


class SeriesIdentity(msgspec.Struct, frozen=True, gc=False):
    """One series. For ``up{job="node"}``, the metric is "up", and the labels are ``b'{"job":"node"}'``."""

    id: int
    #: A second hash, of all values that describe the series. Two series count as equal if both hashes agree.
    fingerprint: int
    metric: str | None
    label_names: frozenset[str]
    #: A JSON object with sorted keys.
    labels: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class SeriesBatch:
    """The fields of `SeriesIdentity` for many series. Each array has an item for each series."""

    ids: np.ndarray
    fingerprints: np.ndarray
    #: These two hold Python objects, which series with equal values usually share.
    metrics: np.ndarray
    label_names: np.ndarray
    #: The bytes of the metric and the labels together.
    text_bytes: np.ndarray
    #: Returns the labels of the series at some indexes (int64). Any thread may call it.
    read_labels: Callable[[np.ndarray], pa.StringArray]

    def __len__(self) -> int:
        return len(self.ids)

    def take(self, indexes: np.ndarray) -> SeriesBatch:
        """Return the series at the indexes (int64), without reading their labels."""
        return SeriesBatch(
            ids=self.ids[indexes],
            fingerprints=self.fingerprints[indexes],
            metrics=self.metrics[indexes],
            label_names=self.label_names[indexes],
            text_bytes=self.text_bytes[indexes],
            read_labels=lambda wanted: self.read_labels(indexes[wanted]),
        )

    def collect_names(self) -> frozenset[str]:
        """Return the names that occur in the labels of any of the series."""
        return frozenset[str]().union(*set(self.label_names.tolist()))


class IdentifiedKeys(NamedTuple):
    """The series for some keys. A key is the bytes in which a sender has spelled the metric and the labels."""

    #: A mask of the keys that have a series.
    is_identified: np.ndarray
    #: The series of those keys, in their order.
    series: SeriesBatch


@dataclass(frozen=True, slots=True)
class KeyByKey:
    """Identifies many keys with a function that takes one key, and returns None if that is malformed."""

    identify_key: Callable[[bytes], SeriesIdentity | None]

    def __call__(self, keys: Sequence[bytes]) -> IdentifiedKeys:
        identities = list(map(self.identify_key, keys))
        is_identified = np.array([identity is not None for identity in identities], bool)
        return IdentifiedKeys(is_identified, collect_series(list(filter(None, identities))))


def collect_series(identities: Sequence[SeriesIdentity]) -> SeriesBatch:
    """Return identities as a batch. Raises BodyTooLarge."""
    sizes = [len(identity.labels) + len((identity.metric or "").encode()) for identity in identities]
    _check_size(sum(sizes))
    labels = pa.array([identity.labels for identity in identities], pa.binary()).view(pa.string())
    return SeriesBatch(
        ids=np.array([identity.id for identity in identities], np.int64),
        fingerprints=np.array([identity.fingerprint for identity in identities], np.uint64).view(np.int64),
        metrics=to_object_array([identity.metric for identity in identities]),
        label_names=to_object_array([identity.label_names for identity in identities]),
        text_bytes=np.array(sizes, np.int64),
        read_labels=lambda indexes: take_items(labels, indexes),
    )


def concatenate_series(batches: Sequence[SeriesBatch]) -> SeriesBatch:
    """Join batches, without reading their labels. Raises BodyTooLarge."""
    batches = [batch for batch in batches if len(batch)]
    if len(batches) <= 1:
        return batches[0] if batches else collect_series([])
    text_bytes = np.concatenate([batch.text_bytes for batch in batches])
    _check_size(int(text_bytes.sum()))
    starts = np.cumsum([0, *map(len, batches)])

    def read_labels(indexes: np.ndarray) -> pa.StringArray:
        # In ascending order, the indexes of each batch are adjacent.
        order = indexes.argsort()
        ascending = indexes[order]
        cuts = ascending.searchsorted(starts)
        pieces = [
            batch.read_labels(ascending[cuts[number] : cuts[number + 1]] - starts[number])
            for number, batch in enumerate(batches)
        ]
        return take_items(pa.concat_arrays(pieces), order.argsort())

    return SeriesBatch(
        ids=np.concatenate([batch.ids for batch in batches]),
        fingerprints=np.concatenate([batch.fingerprints for batch in batches]),
        metrics=np.concatenate([batch.metrics for batch in batches]),
        label_names=np.concatenate([batch.label_names for batch in batches]),
        text_bytes=text_bytes,
        read_labels=read_labels,
    )


def _check_size(text_bytes: int) -> None:
    if text_bytes >= 2**31:
        raise BodyTooLarge("The labels take more than 2 GiB. Send smaller batches.")


# --- hashes ----------------------------------------------------------------------------------------------------------


def series_id(labels: bytes) -> int:
    """Return the 64-bit id of a series from the canonical text of its labels. Ids are stored, so this never changes."""
    return int.from_bytes(xxhash.xxh3_64_digest(labels), "big", signed=True)


def hash_series(texts: Iterable[bytes]) -> np.ndarray:
    """Return the :func:`series_id` of each text (int64)."""
    return np.frombuffer(b"".join(map(xxhash.xxh3_64_digest, texts)), ">i8").astype(np.int64)


def fingerprint_text(column: str, text: bytes) -> int:
    """Return what one value adds to the fingerprint of its series (see `SeriesRows`), as an unsigned number.

    A fingerprint is the XOR of these numbers for all series columns that are not NULL, apart from the id.
    """
    return xxhash.xxh3_64_intdigest(text, crc32(column.encode()))


def fingerprint_texts(column: str, texts: Iterable[bytes]) -> np.ndarray:
    """Return the :func:`fingerprint_text` of each text (int64)."""
    digests = map(xxhash.xxh3_64_digest, texts, repeat(crc32(column.encode())))
    return np.frombuffer(b"".join(digests), ">i8").astype(np.int64)


def fingerprint_column(column: str, values: pa.Array) -> np.ndarray:
    """Return what a column of strings, JSON texts, integers or booleans adds to each row's fingerprint (int64)."""
    if isinstance(values, pa.ExtensionArray):
        values = values.storage
    if not pa.types.is_dictionary(values.type):
        values = values.dictionary_encode()
    distinct = values.dictionary
    if isinstance(distinct, pa.ExtensionArray):
        distinct = distinct.storage
    hashes = fingerprint_texts(column, distinct.cast(pa.string()).fill_null("").view(pa.binary()).to_pylist())
    # The code -1 chooses the zero at the end, so a NULL adds nothing.
    fingerprints: np.ndarray = np.append(hashes, 0)[values.indices.fill_null(-1).to_numpy()]
    return fingerprints


# --- arrays ----------------------------------------------------------------------------------------------------------


def number_distinct(indexes: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return the distinct indexes in ascending order, and the position of each given one among them (int32)."""
    if (indexes[1:] > indexes[:-1]).all():
        return indexes, np.arange(len(indexes), dtype=np.int32)
    distinct, codes = np.unique(indexes, return_inverse=True)
    return distinct, codes.astype(np.int32)


def to_object_array(items: Sequence[object]) -> np.ndarray:
    """Return the items in a NumPy array, even if they are collections themselves."""
    return np.fromiter(items, object, len(items))


def take_items(items: pa.Array, indexes: np.ndarray) -> pa.Array:
    """Return the items at the indexes (int64), which must exist."""
    return pc.take(items, from_numpy(np.ascontiguousarray(indexes), pa.int64()), boundscheck=False)
