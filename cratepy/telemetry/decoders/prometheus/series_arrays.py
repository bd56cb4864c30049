"""Decodes the series of a remote write with NumPy, and finds their labels in the node's cache.

Nearly every series of version 1.0 is a run of labels that the node has seen before, and then one sample:

    0A … 0A … 0A …  │  12 10  09 <value: 8 bytes>  10 <time: 6 bytes>
    0A … 0A … 0A …  │  12 07                       10 <time: 6 bytes>      senders leave out a value of 0
    the key         │  the tail

Such a series is read from its end. The split is only a guess, because a label can end in the same bytes. The cache
proves it: it has a key only if all of that key has been parsed as whole labels, and protobuf parses two concatenated
runs of fields as their union. The other series, such as new ones and those with several samples, are split from the
front by the lengths of their fields, and then looked up too.

The references of version 2.0 differ from request to request, so its key is the symbols to which they refer.

This module reports no errors. A series with anything but valid labels, valid samples and metadata is left to the
protobuf library and ``remote_write``, which would give every series here the same rows.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

import numpy as np
import pyarrow as pa

from cratepy.limits import KIB, MIB
from cratepy.protocols.decoding.allowances import Allowance
from cratepy.protocols.decoding.series import IdentifiedKeys, SeriesBatch, concatenate_series, take_items
from cratepy.support.records import dataclass
from cratepy.telemetry.decoders.prometheus.messages import TIME_MS_MAX, WriteRequest, WriteRequestV2
from cratepy.telemetry.decoders.prometheus.samples import Samples
from cratepy.telemetry.decoders.prometheus.series_identities import LABELS_TAG, identify_labels, identify_symbols
from cratepy.telemetry.decoders.protobuf.arrays import Fields, WireBytes, decode_varint_words
from cratepy.telemetry.decoders.protobuf.message_reader import Unparsed
from cratepy.telemetry.decoders.series_cache import KnownSeries

#: The encoded labels of a series whose identity is cached.
INGEST_SERIES_KEY_BYTES_MAX: Final = 8 * KIB
#: The smallest remote write whose series are decoded as arrays, and the bytes of it that are decoded at once.
INGEST_SERIES_ARRAYS_BYTES_MIN: Final = 8 * KIB
INGEST_SERIES_CHUNK_BYTES: Final = 2 * MIB
#: The tags of the fields of a request, of a series, of a sample and of the metadata of version 2.0.
_SERIES_1, _METADATA_1, _SYMBOL, _SERIES_2 = 0x0A, 0x1A, 0x22, 0x2A
_SAMPLE, _METADATA_2, _CREATED = 0x12, 0x2A, 0x30
_SAMPLE_TAGS: Final = (0x09, 0x10, 0x18)
_METADATA_TAGS: Final = (0x08, 0x18, 0x20)

#: The two usual tails, with and without a value: their sizes, and their first three bytes as a little-endian number.
_TAIL_BYTES, _TAIL_START = 18, 0x09_10_12
_ZERO_TAIL_BYTES, _ZERO_TAIL_START = 9, 0x10_07_12
#: The last eight bytes of both end in the tag of the time and a varint of six bytes, which covers 1971 to 2109.
_TIME_MASK, _TIME_PATTERN = 0x80_80_80_80_80_80_FF_00, 0x00_80_80_80_80_80_10_00

#: The most memory that a byte of a chunk, or of the keys that it refers to, takes while it is decoded.
_CHUNK_FACTOR: Final = 64
#: A chunk takes at most the request's memory divided by this.
_CHUNK_MEMORY_FRACTION: Final = 8


@dataclass(frozen=True, slots=True, kw_only=True)
class SeriesGroup:
    """Some series of a chunk that were decoded together."""

    #: The ascending index of each series among the parts of the chunk, and its number of samples.
    parts: np.ndarray
    counts: np.ndarray
    series: SeriesBatch
    #: The bytes of the keys, which ``series`` keeps in order to read its labels.
    key_bytes: int
    samples: Samples
    #: In version 2.0, three rows with an item for each series: its type, and the references to its help and its unit.
    metadata: np.ndarray | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Chunk:
    """Some consecutive *parts* of a request, which are its series and, in version 1.0, its metadata."""

    #: The number of samples of each part, or 0 if the part is left to the library.
    counts: np.ndarray
    groups: list[SeriesGroup]
    #: The parts that are left to the library, each with its index.
    others: Iterator[tuple[int, Unparsed]]


class _Keys(NamedTuple):
    """The outcome of looking up the keys of some series, and the bytes of those keys."""

    identified: IdentifiedKeys
    size_bytes: int


class SeriesReader:
    """Splits one request into its symbols and its parts, and decodes the usual series among them."""

    def __init__(
        self, wire: WireBytes, fields: Fields, *, version: int, allowance: Allowance, cache: KnownSeries
    ) -> None:
        self._wire = wire
        self._version = version
        self._allowance = allowance
        self._cache = cache
        self._chunk_bytes = min(
            INGEST_SERIES_CHUNK_BYTES, allowance.bytes_max // _CHUNK_MEMORY_FRACTION // _CHUNK_FACTOR
        )
        if version == 1:
            is_part = (fields.tags == _SERIES_1) | (fields.tags == _METADATA_1)
        else:
            is_part = fields.tags == _SERIES_2
            is_symbol = fields.tags == _SYMBOL
            self._symbol_starts = fields.starts[is_symbol]
            self._symbol_ends = fields.ends[is_symbol]
            #: Each symbol with its tag and its length, so that a key of several symbols can be split again.
            self._symbol_fields = wire.slice(self._symbol_starts, self._symbol_ends)
        self._tags = fields.tags[is_part]
        self._starts = wire.find_contents(fields.starts[is_part])
        self._ends = fields.ends[is_part]

    def list_symbols(self) -> list[bytes]:
        """Return the symbols of a request of version 2.0."""
        starts = self._wire.find_contents(self._symbol_starts)
        symbols: list[bytes] = self._wire.slice(starts, self._symbol_ends).to_pylist()
        return symbols

    def read(self, count_expanded: Callable[[int], None]) -> Iterator[Chunk]:
        """Yield all parts in chunks. ``count_expanded`` is told the bytes of the labels that symbols stand for."""
        first = 0
        while first < len(self._starts):
            fitting = int(np.searchsorted(self._ends, self._starts[first] + self._chunk_bytes, side="right"))
            last = max(fitting, first + 1)
            yield self._read_chunk(first, last, count_expanded)
            first = last

    def _read_chunk(self, first: int, last: int, count_expanded: Callable[[int], None]) -> Chunk:
        starts, ends = self._starts[first:last], self._ends[first:last]
        is_pending = (self._tags[first:last] != _METADATA_1) & (ends - starts <= self._chunk_bytes)
        groups = []
        if self._version == 1:
            known = self._read_known_series(starts, ends, is_pending)
            is_pending[known.parts] = False
            groups.append(known)
        parts = np.flatnonzero(is_pending)
        if len(parts):
            with self._allowance.borrow(_CHUNK_FACTOR * int((ends[parts] - starts[parts]).sum())):
                groups.append(self._parse_series(parts, starts[parts], ends[parts], count_expanded))
        counts: np.ndarray = np.zeros(last - first, np.int64)
        for group in groups:
            counts[group.parts] = group.counts
        return Chunk(
            counts=counts,
            groups=[group for group in groups if len(group.parts)],
            others=self._list_others(first, np.flatnonzero(counts == 0)),
        )

    def _list_others(self, first: int, indexes: np.ndarray) -> Iterator[tuple[int, Unparsed]]:
        body = memoryview(self._wire.body)
        declared = _REQUESTS[self._version].DESCRIPTOR.fields_by_number
        for index in map(int, indexes):
            part = first + index
            descriptor = declared[int(self._tags[part]) >> 3].message_type
            yield index, Unparsed(descriptor, body[self._starts[part] : self._ends[part]])

    # --- from the end ------------------------------------------------------------------------------------------------

    def _read_known_series(self, starts: np.ndarray, ends: np.ndarray, is_series: np.ndarray) -> SeriesGroup:
        """Return those parts of version 1.0 that consist of a cached key and one of the two usual tails."""
        wire = self._wire
        # A series is longer than its tail, so no word below begins before the body.
        parts = np.flatnonzero(is_series & (ends - starts > _TAIL_BYTES))
        ends = ends[parts]
        last_words = wire.read_words(ends - 8)
        has_value = wire.read_words(ends - _TAIL_BYTES) & 0xFF_FF_FF == _TAIL_START
        is_zero = wire.read_words(ends - _ZERO_TAIL_BYTES) & 0xFF_FF_FF == _ZERO_TAIL_START
        usual = np.flatnonzero((has_value | is_zero) & (last_words & _TIME_MASK == _TIME_PATTERN))
        key_starts = starts[parts[usual]]
        key_ends = (ends - np.where(has_value, _TAIL_BYTES, _ZERO_TAIL_BYTES))[usual]
        found = self._cache.find(wire.list_bytes(key_starts, key_ends), identify_labels)
        known = usual[found.is_identified]
        bits = wire.read_words(ends[known] - _TAIL_BYTES + 3).view(np.int64) * has_value[known]
        return SeriesGroup(
            parts=parts[known],
            counts=np.ones(len(known), np.int64),
            series=found.series,
            key_bytes=int((key_ends - key_starts)[found.is_identified].sum()),
            samples=Samples(bits, decode_varint_words(last_words[known] >> 16), np.zeros(len(known), np.int64)),
        )

    # --- from the front ----------------------------------------------------------------------------------------------

    def _parse_series(
        self, parts: np.ndarray, starts: np.ndarray, ends: np.ndarray, count_expanded: Callable[[int], None]
    ) -> SeriesGroup:
        """Return those of the series in the ranges that are usual and valid.

        Each step clears the series that it cannot vouch for in the mask ``is_usual``.
        """
        wire = self._wire
        label_ends = wire.skip_repeated(starts, ends, LABELS_TAG) if self._version == 1 else starts
        fields, is_usual = wire.split_messages(label_ends, ends)

        is_sample = fields.tags == _SAMPLE
        owners = fields.owners[is_sample]
        contents = wire.find_contents(fields.starts[is_sample])
        (bits, times_ms, starts_ms), is_valid = wire.read_scalars(contents, fields.ends[is_sample], _SAMPLE_TAGS)

        is_expected = is_sample | (fields.tags == LABELS_TAG)
        metadata = None
        if self._version == 2:
            is_expected |= (fields.tags == _METADATA_2) | (fields.tags == _CREATED)
            metadata = self._read_metadata(fields, is_usual)
            # A sample without a start has that of its series.
            starts_ms = np.where(starts_ms == 0, self._read_created(fields, is_usual)[owners], starts_ms)
        # Exemplars and native histograms are among the unexpected fields.
        is_usual[fields.owners[~is_expected]] = False
        is_usual[owners[~is_valid | (np.maximum(times_ms, starts_ms) > TIME_MS_MAX)]] = False
        counts = np.bincount(owners, minlength=len(starts))
        is_usual &= counts > 0

        if self._version == 1:
            keys = self._identify_labels(starts, label_ends, fields, is_usual)
        else:
            keys = self._identify_references(fields, is_usual, count_expanded)
        is_usual[is_usual] = keys.identified.is_identified
        is_kept = is_usual[owners]
        return SeriesGroup(
            parts=parts[is_usual],
            counts=counts[is_usual],
            series=keys.identified.series,
            key_bytes=keys.size_bytes,
            samples=Samples(bits[is_kept], times_ms[is_kept], starts_ms[is_kept]),
            metadata=None if metadata is None else metadata[:, is_usual],
        )

    def _identify_labels(
        self, starts: np.ndarray, label_ends: np.ndarray, fields: Fields, is_usual: np.ndarray
    ) -> _Keys:
        """Look up the usual series of version 1.0, after clearing those without labels or with very long ones.

        A series has labels up to ``label_ends``, and then ``fields``. Its key reaches from its first label to its last.
        """
        key_starts = np.where(label_ends > starts, starts, len(self._wire.body))
        key_ends = label_ends.copy()
        # A sender may put the labels after the samples. A key with a sample in its middle is not identified.
        later = np.flatnonzero(fields.tags == LABELS_TAG)
        np.minimum.at(key_starts, fields.owners[later], fields.starts[later])
        np.maximum.at(key_ends, fields.owners[later], fields.ends[later])
        sizes = key_ends - key_starts
        is_usual &= (sizes > 0) & (sizes <= INGEST_SERIES_KEY_BYTES_MAX)
        keys = self._wire.list_bytes(key_starts[is_usual], key_ends[is_usual])
        identified = self._cache.identify(keys, identify_labels)
        return _Keys(identified, int(sizes[is_usual][identified.is_identified].sum()))

    def _identify_references(
        self, fields: Fields, is_usual: np.ndarray, count_expanded: Callable[[int], None]
    ) -> _Keys:
        """Look up the usual series of version 2.0, after clearing those with unusual references."""
        is_labels = fields.tags == LABELS_TAG
        is_usual &= np.bincount(fields.owners[is_labels], minlength=len(is_usual)) == 1
        labels = fields.select(np.flatnonzero(is_labels & is_usual[fields.owners]))
        references, counts = self._wire.read_packed(self._wire.find_contents(labels.starts), labels.ends)
        # A reference to no symbol counts as one that is too long.
        sizes: np.ndarray = np.append(self._symbol_ends - self._symbol_starts, INGEST_SERIES_KEY_BYTES_MAX + 1)
        totals = np.concatenate(([0], np.cumsum(sizes[np.minimum(references, len(sizes) - 1)])))
        key_bytes = np.diff(totals[np.cumsum(counts)], prepend=0)
        is_kept = (key_bytes > 0) & (key_bytes <= INGEST_SERIES_KEY_BYTES_MAX) & (counts % 2 == 0)
        is_usual[labels.owners[~is_kept]] = False
        size_bytes = int(key_bytes[is_kept].sum())
        count_expanded(size_bytes)
        pieces = list(self._identify_symbols(references[is_kept.repeat(counts)], counts[is_kept], key_bytes[is_kept]))
        is_identified = np.concatenate([np.zeros(0, bool), *(piece.is_identified for piece in pieces)])
        return _Keys(IdentifiedKeys(is_identified, concatenate_series([piece.series for piece in pieces])), size_bytes)

    def _identify_symbols(
        self, references: np.ndarray, counts: np.ndarray, key_bytes: np.ndarray
    ) -> Iterator[IdentifiedKeys]:
        """Look up series with these numbers of references, in pieces: their keys can be far larger than a chunk."""
        key_offsets: np.ndarray = np.append(0, np.cumsum(key_bytes))
        reference_offsets: np.ndarray = np.append(0, np.cumsum(counts))
        first = held_bytes = 0
        while first < len(counts):
            fitting = int(np.searchsorted(key_offsets, key_offsets[first] + self._chunk_bytes, side="right")) - 1
            last = max(fitting, first + 1)
            offsets = (key_offsets[first : last + 1] - key_offsets[first]).astype(np.int32)
            with self._allowance.borrow(held_bytes + _CHUNK_FACTOR * int(offsets[-1])):
                wanted = references[reference_offsets[first] : reference_offsets[last]]
                buffers = [None, pa.py_buffer(offsets), take_items(self._symbol_fields, wanted).buffers()[2]]
                keys = pa.Array.from_buffers(pa.binary(), last - first, buffers).to_pylist()
                identified = self._cache.identify(keys, identify_symbols)
            held_bytes += int(offsets[-1] + identified.series.text_bytes.sum())
            yield identified
            first = last

    def _read_metadata(self, fields: Fields, is_usual: np.ndarray) -> np.ndarray:
        """Return the ``metadata`` of a `SeriesGroup` for all series, and clear those where it is unusual."""
        metadata: np.ndarray = np.zeros((len(_METADATA_TAGS), len(is_usual)), np.int64)
        given = fields.select(np.flatnonzero(fields.tags == _METADATA_2))
        values, is_valid = self._wire.read_scalars(self._wire.find_contents(given.starts), given.ends, _METADATA_TAGS)
        kinds, helps, units = values
        is_valid &= (kinds < 2**31) & (np.maximum(helps, units) < len(self._symbol_starts))
        metadata[:, given.owners] = values
        is_usual[given.owners[~is_valid]] = False
        is_usual &= np.bincount(given.owners, minlength=len(is_usual)) <= 1
        return metadata

    def _read_created(self, fields: Fields, is_usual: np.ndarray) -> np.ndarray:
        """Return the start of each series in milliseconds, or 0, and clear those that have several."""
        created: np.ndarray = np.zeros(len(is_usual), np.int64)
        given = fields.select(np.flatnonzero(fields.tags == _CREATED))
        if len(given.starts):
            created[given.owners] = self._wire.read_varints(given.starts + 1)[0]
            is_usual &= np.bincount(given.owners, minlength=len(is_usual)) <= 1
        return created


_REQUESTS: Final = {1: WriteRequest, 2: WriteRequestV2}


def open_series_reader(body: bytes, *, version: int, allowance: Allowance, cache: KnownSeries) -> SeriesReader | None:
    """Return a reader for a request, or None if it is too small to gain from one or is unusual as a whole."""
    if len(body) < INGEST_SERIES_ARRAYS_BYTES_MIN:
        return None
    allowance.take(2 * len(body))
    wire = WireBytes(body)
    fields = wire.list_fields(allowance)
    if fields is None:
        return None
    declared = _REQUESTS[version].DESCRIPTOR.fields_by_number
    expected = (_SERIES_1, _METADATA_1) if version == 1 else (_SYMBOL, _SERIES_2)
    for tag in np.flatnonzero(np.bincount(fields.tags)).tolist():
        # The library skips a field that it does not know. It has to judge a known one of another type, and field 0.
        if tag not in expected and (tag >> 3 in declared or tag >> 3 == 0):
            return None
    return SeriesReader(wire, fields, version=version, allowance=allowance, cache=cache)
