"""Decodes the plain series of a remote write with NumPy, and finds their labels in the node's cache.

A series is *plain* if it has valid labels, valid samples and nothing else but metadata. Nearly all are. This module
reports no errors: every other series is left to the protobuf library and ``remote_write``, which would give a plain
series the same rows.

The key in the cache is the labels as they are encoded in version 1.0. The references of version 2.0 differ from request
to request, so its key is the encoded symbols to which they refer, one after the other.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.protocols.ingest.allowances import Allowance
from cratepy.protocols.ingest.prometheus.messages import TIME_MS_MAX, WriteRequest, WriteRequestV2
from cratepy.protocols.ingest.prometheus.series_batches import SeriesBatch, concatenate_series
from cratepy.protocols.ingest.prometheus.series_cache import SeriesCache
from cratepy.protocols.ingest.prometheus.series_identities import LABELS_TAG, identify_labels, identify_symbols
from cratepy.protocols.ingest.protobuf.arrays import Fields, WireBytes, take_items
from cratepy.protocols.ingest.protobuf.message_reader import Unparsed
from cratepy.records import dataclass

#: The tags of the fields of a request, of a series, of a sample and of the metadata of version 2.0.
_SERIES_1, _METADATA_1, _SYMBOL, _SERIES_2 = 0x0A, 0x1A, 0x22, 0x2A
_SAMPLE, _METADATA_2, _CREATED = 0x12, 0x2A, 0x30
_SAMPLE_TAGS: Final = (0x09, 0x10, 0x18)
_METADATA_TAGS: Final = (0x08, 0x18, 0x20)
#: The most memory that a byte of a chunk, or of the keys that it refers to, takes while it is decoded.
_CHUNK_FACTOR: Final = 64
#: A chunk takes at most the request's memory divided by this.
_CHUNK_MEMORY_FRACTION: Final = 8


@dataclass(frozen=True, slots=True, kw_only=True)
class PlainSeries:
    """The plain series among some consecutive parts of a request."""

    #: The number of samples of each part, which is 0 if it is not a plain series.
    counts: np.ndarray
    #: The other parts, each with its index among all parts.
    others: Iterator[tuple[int, Unparsed]]
    #: The plain series, or None if there are none.
    series: SeriesBatch | None
    #: Three rows with an item for each sample: the bits of its value, its time, and its start or 0, in milliseconds.
    samples: np.ndarray
    #: Three rows with an item for each plain series: its type, and the references to its help and its unit.
    metadata: np.ndarray


class PlainReader:
    """Splits one request into its symbols and its other parts, and decodes the plain series among them."""

    def __init__(self, wire: WireBytes, fields: Fields, *, version: int, allowance: Allowance) -> None:
        self._wire, self._version, self._allowance = wire, version, allowance
        is_symbol = fields.tags == (_SYMBOL if version == 2 else -1)
        is_part = (
            (fields.tags == _SERIES_1) | (fields.tags == _METADATA_1) if version == 1 else fields.tags == _SERIES_2
        )
        self._tags, self._ends = fields.tags[is_part], fields.ends[is_part]
        self._starts = wire.find_contents(fields.starts[is_part])
        self._chunk_bytes = min(
            limits.INGEST_PLAIN_CHUNK_BYTES, allowance.bytes_max // _CHUNK_MEMORY_FRACTION // _CHUNK_FACTOR
        )
        self._symbol_starts, self._symbol_ends = fields.starts[is_symbol], fields.ends[is_symbol]
        self._symbol_fields = wire.slice(self._symbol_starts, self._symbol_ends) if version == 2 else None
        self._descriptors = {
            field.number << 3 | 2: field.message_type
            for field in (WriteRequest if version == 1 else WriteRequestV2).DESCRIPTOR.fields
        }

    def list_symbols(self) -> list[bytes]:
        """Return the symbols of a request of version 2.0."""
        starts = self._wire.find_contents(self._symbol_starts)
        symbols: list[bytes] = self._wire.slice(starts, self._symbol_ends).to_pylist()
        return symbols

    def read(self, cache: SeriesCache, count_expanded: Callable[[int], None]) -> Iterator[PlainSeries]:
        """Yield all parts in chunks. ``count_expanded`` is told the bytes of the labels that symbols stand for."""
        first, chunk_bytes = 0, self._chunk_bytes
        while first < len(self._starts):
            last = max(int(np.searchsorted(self._ends, self._starts[first] + chunk_bytes, side="right")), first + 1)
            starts, ends, tags = self._starts[first:last], self._ends[first:last], self._tags[first:last]
            # A part that is no series, or is too large, is read as if it were empty.
            read_ends = np.where((tags == _METADATA_1) | (ends - starts > chunk_bytes), starts, ends)
            with self._allowance.borrow(_CHUNK_FACTOR * int(read_ends[-1] - starts[0])):
                counts, series, samples, metadata = self._decode(starts, read_ends, cache, count_expanded)
            others = self._list_others(first, np.flatnonzero(counts == 0))
            yield PlainSeries(counts=counts, others=others, series=series, samples=samples, metadata=metadata)
            first = last

    def _list_others(self, first: int, indexes: np.ndarray) -> Iterator[tuple[int, Unparsed]]:
        body = memoryview(self._wire.body)
        for index in map(int, indexes):
            at = first + index
            yield index, Unparsed(self._descriptors[int(self._tags[at])], body[self._starts[at] : self._ends[at]])

    def _decode(
        self, starts: np.ndarray, ends: np.ndarray, cache: SeriesCache, count_expanded: Callable[[int], None]
    ) -> tuple[np.ndarray, SeriesBatch | None, np.ndarray, np.ndarray]:
        """Return the counts, the series, the samples and the metadata for a `PlainSeries`."""
        wire, count = self._wire, len(starts)
        rests = wire.skip_repeated(starts, ends, LABELS_TAG) if self._version == 1 else starts
        fields, is_plain = wire.split_messages(rests, ends)
        is_label, is_sample = fields.tags == LABELS_TAG, fields.tags == _SAMPLE
        own = np.flatnonzero(is_sample)
        owners = fields.owners[own]
        samples, is_valid = wire.read_scalars(wire.find_contents(fields.starts[own]), fields.ends[own], _SAMPLE_TAGS)
        metadata: np.ndarray = np.zeros((len(_METADATA_TAGS), count), np.int64)
        is_known = is_label | is_sample
        if self._version == 2:
            is_known |= self._read_metadata(fields, metadata, is_plain)
            is_known |= self._read_created(fields, samples[2], owners, is_plain)
        is_plain[fields.owners[~is_known]] = False
        is_plain[owners[~is_valid | (np.maximum(samples[1], samples[2]) > TIME_MS_MAX)]] = False
        counts = np.bincount(owners, minlength=count)
        is_plain &= counts > 0
        if self._version == 1:
            series, is_valid = cache.identify(self._cut_labels(starts, rests, fields, is_plain), identify_labels)
            is_plain[is_plain] = is_valid
        else:
            series = self._identify_references(fields, is_label, is_plain, cache, count_expanded)
        if is_plain.all():
            return counts, series, samples, metadata
        return counts * is_plain, series, samples[:, is_plain[owners]], metadata[:, is_plain]

    def _cut_labels(
        self, starts: np.ndarray, rests: np.ndarray, fields: Fields, is_plain: np.ndarray
    ) -> pa.BinaryArray:
        """Return the keys of the plain series of version 1.0, after clearing those without labels or with long ones.

        A series has labels up to ``rests``, and then ``fields``. Its key reaches from its first label to its last.
        """
        firsts, ends = np.where(rests > starts, starts, len(self._wire.body)), rests.copy()
        if len(later := np.flatnonzero(fields.tags == LABELS_TAG)):
            np.minimum.at(firsts, fields.owners[later], fields.starts[later])
            np.maximum.at(ends, fields.owners[later], fields.ends[later])
        is_plain &= (firsts < ends) & (ends - firsts <= limits.INGEST_SERIES_KEY_BYTES_MAX)
        return self._wire.slice(firsts[is_plain], ends[is_plain])

    def _identify_references(
        self,
        fields: Fields,
        is_label: np.ndarray,
        is_plain: np.ndarray,
        cache: SeriesCache,
        count_expanded: Callable[[int], None],
    ) -> SeriesBatch | None:
        """Return the plain series of version 2.0, after clearing those with unusual references or labels."""
        is_plain &= np.bincount(fields.owners[is_label], minlength=len(is_plain)) == 1
        own = np.flatnonzero(is_label & is_plain[fields.owners])
        references, counts = self._wire.read_packed(self._wire.find_contents(fields.starts[own]), fields.ends[own])
        # A reference to no symbol counts as one that is too long.
        sizes: np.ndarray = np.append(self._symbol_ends - self._symbol_starts, limits.INGEST_SERIES_KEY_BYTES_MAX + 1)
        totals = np.concatenate(([0], np.cumsum(sizes[np.minimum(references, len(sizes) - 1)])))
        key_bytes = np.diff(totals[np.cumsum(counts)], prepend=0)
        is_kept = (key_bytes > 0) & (key_bytes <= limits.INGEST_SERIES_KEY_BYTES_MAX) & (counts % 2 == 0)
        is_plain[fields.owners[own[~is_kept]]] = False
        if not is_kept.any():
            return None
        count_expanded(int(key_bytes[is_kept].sum()))
        kept = references[np.repeat(is_kept, counts)]
        found, masks = zip(*self._identify_keys(kept, counts[is_kept], key_bytes[is_kept], cache), strict=True)
        is_plain[is_plain] = np.concatenate(masks)
        return concatenate_series(list(filter(None, found))) if any(found) else None

    def _identify_keys(
        self, references: np.ndarray, counts: np.ndarray, key_bytes: np.ndarray, cache: SeriesCache
    ) -> Iterator[tuple[SeriesBatch | None, np.ndarray]]:
        """Identify series with these numbers of references, in parts: their keys can be far larger than a chunk."""
        offsets: np.ndarray = np.append(0, np.cumsum(key_bytes))
        starts: np.ndarray = np.append(0, np.cumsum(counts))
        first = found_bytes = 0
        while first < len(counts):
            last = max(int(np.searchsorted(offsets, offsets[first] + self._chunk_bytes, side="right")) - 1, first + 1)
            own = (offsets[first : last + 1] - offsets[first]).astype(np.int32)
            with self._allowance.borrow(2 * found_bytes + _CHUNK_FACTOR * int(own[-1])):
                symbols = take_items(self._symbol_fields, references[starts[first] : starts[last]])
                keys = pa.Array.from_buffers(pa.binary(), last - first, [None, pa.py_buffer(own), symbols.buffers()[2]])
                series, is_valid = cache.identify(keys, identify_symbols)
            found_bytes += 0 if series is None else int(series.text_bytes.sum())
            yield series, is_valid
            first = last

    def _read_metadata(self, fields: Fields, metadata: np.ndarray, is_plain: np.ndarray) -> np.ndarray:
        """Fill in the metadata of the series, and clear those where it is unusual. Return a mask of its fields."""
        is_own = fields.tags == _METADATA_2
        if len(own := np.flatnonzero(is_own)):
            owners, starts = fields.owners[own], self._wire.find_contents(fields.starts[own])
            values, is_valid = self._wire.read_scalars(starts, fields.ends[own], _METADATA_TAGS)
            is_valid &= (values[0] < 2**31) & (np.maximum(values[1], values[2]) < len(self._symbol_starts))
            metadata[:, owners] = values
            is_plain[owners[~is_valid]] = False
            is_plain &= np.bincount(owners, minlength=len(is_plain)) <= 1
        return is_own

    def _read_created(self, fields: Fields, starts: np.ndarray, owners: np.ndarray, is_plain: np.ndarray) -> np.ndarray:
        """Give the samples without a start that of their series. Return a mask of the fields that hold those."""
        is_own = fields.tags == _CREATED
        if len(own := np.flatnonzero(is_own)):
            created: np.ndarray = np.zeros(len(is_plain), np.int64)
            created[fields.owners[own]] = self._wire.read_varints(fields.starts[own] + 1)[0]
            is_plain &= np.bincount(fields.owners[own], minlength=len(is_plain)) <= 1
            np.copyto(starts, created[owners], where=starts == 0)
        return is_own


def open_plain(body: bytes, *, version: int, allowance: Allowance) -> PlainReader | None:
    """Return a reader for a request, or None if it is too small to gain from one or is unusual as a whole."""
    if len(body) < limits.INGEST_PLAIN_BODY_BYTES_MIN:
        return None
    allowance.take(2 * len(body))
    wire = WireBytes(body)
    if (fields := wire.list_fields(allowance)) is None:
        return None
    declared = (WriteRequest if version == 1 else WriteRequestV2).DESCRIPTOR.fields_by_number
    own = (_SERIES_1, _METADATA_1) if version == 1 else (_SYMBOL, _SERIES_2)
    for tag in np.flatnonzero(np.bincount(fields.tags)).tolist():
        if tag not in own and (tag >> 3 in declared or not tag >> 3):
            return None
    return PlainReader(wire, fields, version=version, allowance=allowance)
