"""Turns the labels of many series of a remote write into their metrics, JSON texts and ids, with array operations.

The results equal those of :func:`cratepy.telemetry.decoders.prometheus.labels.identify_series`. Python handles only
each distinct name, and each distinct value that JSON has to escape. That makes a series that is not cached cost only a
few microseconds more than one that is.

The text that is hashed for a series' id is its metric as JSON, followed by its labels. Arrow joins it from *pieces*:
the values, and what stands before each of them.

    "│up│"{"instance":"│a:80│","job":"│node│"}
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.protocols.decoding.series import (
    IdentifiedKeys,
    SeriesBatch,
    collect_series,
    fingerprint_texts,
    hash_series,
    take_items,
    to_object_array,
)
from cratepy.telemetry.decoders.fixed_tables import encode_json
from cratepy.telemetry.decoders.prometheus.messages import NAME_LABEL
from cratepy.telemetry.decoders.protobuf.arrays import Fields, WireBytes, cut_ranges
from cratepy.types.fixed_width import view_numbers
from cratepy.types.string_arrays import string_offsets
from cratepy.types.utf8 import is_utf8

#: The tag of a series' labels in version 1.0, and of their references in version 2.0.
LABELS_TAG: Final = 0x0A
#: What precedes the name of a later label, of the first one after a metric, and of the first one without a metric.
_OPENINGS: Final = (b'",', b'"{', b"null{")
#: What follows the last value if it is a label's, and if it is the metric.
_CLOSINGS: Final = (b'"}', b'"{}')


def identify_labels(keys: Sequence[bytes]) -> IdentifiedKeys:
    """Return the series for the encoded labels of version 1.0 that are usual and valid."""
    wire, fields, is_valid = _split_keys(keys)
    names, values, is_regular = wire.read_pairs(fields.starts, fields.ends)
    is_valid[fields.owners[~is_regular | (fields.tags != LABELS_TAG)]] = False
    return _build_series(names, values, owners=fields.owners, is_valid=is_valid)


def identify_symbols(keys: Sequence[bytes]) -> IdentifiedKeys:
    """Do the same for version 2.0, where a key is an even number of well-formed fields of symbols."""
    wire, fields, is_valid = _split_keys(keys)
    starts = wire.find_contents(fields.starts)
    names, values = (wire.slice(starts[first::2], fields.ends[first::2]) for first in (0, 1))
    return _build_series(names, values, owners=fields.owners[::2], is_valid=is_valid)


def _split_keys(keys: Sequence[bytes]) -> tuple[WireBytes, Fields, np.ndarray]:
    """Return the bytes of at least one key, their fields, and a mask of the keys that consist of regular fields."""
    wire = WireBytes(b"".join(keys))
    offsets = np.cumsum([0, *map(len, keys)])
    return wire, *wire.split_messages(offsets[:-1], offsets[1:])


def _build_series(
    names: pa.BinaryArray, values: pa.BinaryArray, *, owners: np.ndarray, is_valid: np.ndarray
) -> IdentifiedKeys:
    """Return the valid series. ``owners`` ascends, and gives the series of each label.

    ``is_valid`` has an item for each series. This clears it for those that have no label with a value, an empty or
    repeated name, or invalid UTF-8.
    """
    distinct, ranks = _rank_names(names)
    spellings, spelled_at, sizes = _spell_values(values)
    if (is_faulty := (ranks == len(distinct)) | (sizes < 0)).any():
        is_valid[owners[is_faulty]] = False
    # Sorting by these numbers puts the metric first, and then the labels in the order of their names.
    places, order = owners * (len(distinct) + 1) + ranks, np.arange(len(owners))
    if not (places[1:] > places[:-1]).all():
        order = places.argsort(kind="stable")
        is_valid[owners[1:][np.diff(places[order]) == 0]] = False
        ranks, spelled_at = ranks[order], spelled_at[order]
    if not is_valid.all() or not sizes.all():
        kept = np.flatnonzero(is_valid[owners] & (sizes[order] > 0))
        owners, order, ranks, spelled_at = owners[kept], order[kept], ranks[kept], spelled_at[kept]
    counts = np.bincount(owners, minlength=len(is_valid))
    is_valid &= counts > 0
    if not len(owners):
        return IdentifiedKeys(is_valid, collect_series([]))
    counts = counts[is_valid]
    firsts = counts.cumsum() - counts
    has_metric, metric_at = ranks[firsts] == 0, order[firsts]
    texts = _join_pieces(spellings, spelled_at, distinct, ranks, counts)
    bounds = string_offsets(texts)
    starts = bounds[:-1] + np.where(has_metric, sizes[metric_at] + len('""'), len("null"))
    labels = cut_ranges(texts.buffers()[2], starts, bounds[1:])
    metrics = take_items(values, metric_at)
    encoded = metrics.dictionary_encode()
    metric_texts, metric_codes = encoded.dictionary.to_pylist(), view_numbers(encoded.indices)
    # For a series without a metric, these arrays have its first label, which the mask takes out.
    metric_fingerprints = fingerprint_texts("metric", metric_texts)[metric_codes] * has_metric
    metric_names = to_object_array(list(map(bytes.decode, metric_texts)))[metric_codes]
    metric_names[~has_metric] = None
    series = SeriesBatch(
        ids=hash_series(texts.to_pylist()),
        fingerprints=fingerprint_texts("labels", labels.to_pylist()) ^ metric_fingerprints,
        metrics=metric_names,
        label_names=_collect_names(distinct, ranks, counts),
        text_bytes=bounds[1:] - starts + np.diff(string_offsets(metrics)) * has_metric,
        read_labels=partial(take_items, labels.view(pa.string())),
    )
    return IdentifiedKeys(is_valid, series)


def _collect_names(names: Sequence[str], ranks: np.ndarray, counts: np.ndarray) -> np.ndarray:
    """Return the set of each series' label names. Python makes only each distinct set."""
    buffers = [None, pa.py_buffer(np.append(0, 4 * counts.cumsum())), pa.py_buffer(ranks.astype(np.int32))]
    encoded = pa.Array.from_buffers(pa.large_binary(), len(counts), buffers).dictionary_encode()
    distinct = (memoryview(packed).cast("i") for packed in encoded.dictionary.to_pylist())
    # The rank 0 is that of the metric.
    sets = [frozenset(names[rank] for rank in series_ranks if rank) for series_ranks in distinct]
    return to_object_array(sets)[view_numbers(encoded.indices)]


def _rank_names(names: pa.BinaryArray) -> tuple[list[str], np.ndarray]:
    """Return the metric's name followed by the sorted other names, and each label's index in that list.

    A name that is empty or not UTF-8 gets the length of the list.
    """
    encoded = names.dictionary_encode()
    texts = list(map(_decode, encoded.dictionary.to_pylist()))
    distinct = [NAME_LABEL, *sorted(text for text in texts if text and text != NAME_LABEL)]
    ranks = {text: rank for rank, text in enumerate(distinct)}
    by_code = np.array([ranks.get(text, len(distinct)) for text in texts], np.int64)
    return distinct, by_code.take(view_numbers(encoded.indices))


def _spell_values(values: pa.BinaryArray) -> tuple[list[pa.BinaryArray], np.ndarray, np.ndarray]:
    """Return arrays with the values as JSON spells them, and the index of each spelling among all, and its size.

    The size is -1 for invalid UTF-8.
    """
    offsets = string_offsets(values)
    spelled_at, sizes = np.arange(len(values)), np.diff(offsets)
    if not offsets[-1]:
        return [values], spelled_at, sizes
    data = np.frombuffer(values.buffers()[2], np.uint8, offsets[-1])
    is_special = data < ord(" ")
    is_special |= data == ord('"')
    is_special |= data == ord("\\")
    if not is_utf8(values.view(pa.string())):
        is_special |= data > 0x7F
    if not is_special.any():
        return [values], spelled_at, sizes
    filled = np.flatnonzero(sizes)
    special = filled[np.logical_or.reduceat(is_special, offsets[filled])]
    distinct = take_items(values, special).dictionary_encode()
    escaped = pa.array([encode_json(_decode(text))[1:-1] for text in distinct.dictionary.to_pylist()], pa.binary())
    codes, escaped_sizes = view_numbers(distinct.indices), np.diff(string_offsets(escaped))
    spelled_at[special], sizes[special] = codes + len(values), np.where(escaped_sizes, escaped_sizes, -1)[codes]
    return [values, escaped], spelled_at, sizes


def _join_pieces(
    spellings: Sequence[pa.BinaryArray],
    spelled_at: np.ndarray,
    names: Sequence[str],
    ranks: np.ndarray,
    counts: np.ndarray,
) -> pa.BinaryArray:
    """Return the text of each series. The series have ``counts`` labels, whose names are ``names[ranks]``."""
    keys = [encode_json(name) + b':"' for name in names[1:]]
    separators = [piece for opening in _OPENINGS for piece in (b'"', *(opening + key for key in keys))]
    first_separator, ends = sum(map(len, spellings)), counts.cumsum()
    firsts = ends - counts
    has_metric = ranks[firsts] == 0
    before: np.ndarray = ranks + first_separator
    before[firsts[has_metric & (counts > 1)] + 1] += len(names)
    before[firsts[~has_metric]] += 2 * len(names)
    # Each label has two pieces, and each series one more at its end.
    numbers = np.arange(len(counts))
    places, closings = np.arange(0, 2 * len(ranks), 2) + numbers.repeat(counts), 2 * ends + numbers
    pieces: np.ndarray = np.empty(closings[-1] + 1, np.int64)
    pieces[places], pieces[places + 1] = before, spelled_at
    pieces[closings] = (has_metric & (counts == 1)) + (first_separator + len(separators))
    joined = take_items(pa.concat_arrays([*spellings, pa.array([*separators, *_CLOSINGS], pa.binary())]), pieces)
    bounds = string_offsets(joined)[np.append(0, closings + 1)]
    return pa.Array.from_buffers(pa.binary(), len(counts), [None, pa.py_buffer(bounds), joined.buffers()[2]])


def _decode(text: bytes) -> str:
    """Return a string, which is empty if the bytes are not UTF-8."""
    try:
        return text.decode()
    except UnicodeDecodeError:
        return ""
