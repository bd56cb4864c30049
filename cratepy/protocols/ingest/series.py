"""Packs the identity of a series into one ``bytes`` object, and unpacks many of them into arrays at once.

    id: int64 │ size of the metric: int32, -1 for none │ size of the names: int32 │ metric │ names │ labels

The names of the labels are a JSON array, and the labels a JSON object of strings with sorted keys. A node caches these
identities by the bytes in which agents spell their series. An identity depends on nothing but those bytes, so all users
and tables share the cache, and no change of a schema or a privilege outdates it.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

import numpy as np
import orjson
import pyarrow as pa

from cratepy.caches import BulkCache, CacheName
from cratepy.errors import BodyTooLarge
from cratepy.records import dataclass
from cratepy.types import lazy_compute as pc

#: The cache of a decoder that is given none. It keeps nothing.
NO_CACHE: Final = BulkCache(CacheName.SERIES, 0)

_HEADER: Final = struct.Struct("<qii")


@dataclass(frozen=True, slots=True, kw_only=True)
class SeriesColumns:
    """The identities of some series, in columns."""

    ids: np.ndarray
    #: A series without a metric has an empty string here, and False in ``has_metric``.
    metrics: pa.StringArray
    has_metric: np.ndarray
    labels: pa.StringArray
    #: The bytes of each series' metric and labels.
    text_bytes: np.ndarray
    #: The names of each series' labels, as a JSON array.
    names: pa.StringArray

    def collect_names(self, indexes: np.ndarray | None = None) -> frozenset[str]:
        """Return the names of the labels of all series, or of those at the indexes."""
        return unite_names((self.names if indexes is None else self.names.take(indexes)).unique().to_pylist())


def pack_series(series_id: int, metric: str | None, labels: Mapping[str, str], text: bytes) -> bytes:
    """Return the identity of a series. ``text`` is the JSON text of its labels."""
    name, names = (metric or "").encode(), orjson.dumps([*labels])
    return b"".join((_HEADER.pack(series_id, -1 if metric is None else len(name), len(names)), name, names, text))


def unpack_one_series(identity: bytes) -> tuple[int, bytes, bytes, bytes]:
    """Return the id, the metric, the names and the labels of an identity."""
    series_id, metric_bytes, names_bytes = _HEADER.unpack_from(identity)
    names = _HEADER.size + max(metric_bytes, 0)
    return (
        series_id,
        identity[_HEADER.size : names],
        identity[names : names + names_bytes],
        identity[names + names_bytes :],
    )


def unpack_series(identities: Sequence[bytes]) -> SeriesColumns:
    """Return the columns of at least one identity. Raises BodyTooLarge."""
    count, data = len(identities), b"".join(identities)
    if len(data) >= 2**31:
        raise BodyTooLarge("The labels take more than 2 GiB. Send smaller batches.")
    sizes = np.fromiter(map(len, identities), np.int64, count)
    ends = sizes.cumsum()
    starts = ends - sizes
    words: np.ndarray = np.ndarray((len(data) - 7,), "<i8", data, strides=(1,))
    metric_bytes, names_bytes = words[starts + 8].view("<i4").reshape(count, 2).T
    cuts: np.ndarray = np.zeros(4 * count + 1, np.int32)
    cuts[1::4], cuts[4::4] = starts + _HEADER.size, ends
    cuts[2::4] = cuts[1::4] + np.maximum(metric_bytes, 0)
    cuts[3::4] = cuts[2::4] + names_bytes
    pieces = pa.Array.from_buffers(pa.string(), 4 * count, [None, pa.py_buffer(cuts), pa.py_buffer(data)])
    metrics, names, labels = (pc.take(pieces, np.arange(part, 4 * count, 4), boundscheck=False) for part in (1, 2, 3))
    return SeriesColumns(
        ids=words[starts],
        metrics=metrics,
        has_metric=metric_bytes >= 0,
        labels=labels,
        text_bytes=sizes - _HEADER.size - names_bytes,
        names=names,
    )


def unite_names(names: Iterable[bytes | str]) -> frozenset[str]:
    """Return all the names in the names of some identities."""
    return frozenset[str]().union(*map(orjson.loads, names))
