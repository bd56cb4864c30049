"""Holds the series of a remote write in columns."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from itertools import accumulate

import numpy as np
import pyarrow as pa

from cratepy.errors import BodyTooLarge
from cratepy.protocols.ingest.protobuf.arrays import take_items
from cratepy.protocols.ingest.series import unite_names, unpack_series
from cratepy.records import dataclass
from cratepy.types.fixed_width import view_numbers


@dataclass(frozen=True, slots=True, kw_only=True)
class SeriesBatch:
    """Some series, with their ids, their metrics, and their labels as JSON."""

    ids: np.ndarray
    #: A series without a metric has an empty string.
    metrics: pa.StringArray
    labels: pa.StringArray
    #: The names of the labels of series ``i`` are ``name_sets[name_codes[i]]``. Each set belongs to some series.
    name_sets: Sequence[frozenset[str]]
    name_codes: np.ndarray

    @property
    def has_metric(self) -> np.ndarray:
        return np.diff(view_offsets(self.metrics)) > 0

    @property
    def text_bytes(self) -> np.ndarray:
        """Return the bytes of each series' metric and labels."""
        sizes: np.ndarray = np.diff(view_offsets(self.metrics)) + np.diff(view_offsets(self.labels))
        return sizes

    def take(self, indexes: np.ndarray) -> SeriesBatch:
        """Return the series at the indexes (int64), which name each series at least once."""
        metrics, labels = take_items(self.metrics, indexes), take_items(self.labels, indexes)
        return replace(self, ids=self.ids[indexes], metrics=metrics, labels=labels, name_codes=self.name_codes[indexes])


def unpack_identities(identities: Sequence[bytes]) -> SeriesBatch:
    """Return the columns of series that were identified one by one. Raises BodyTooLarge."""
    series = unpack_series(identities)
    names = series.names.dictionary_encode()
    return SeriesBatch(
        ids=series.ids,
        metrics=series.metrics,
        labels=series.labels,
        name_sets=[unite_names([one]) for one in names.dictionary.to_pylist()],
        name_codes=view_numbers(names.indices),
    )


def concatenate_series(parts: Sequence[SeriesBatch]) -> SeriesBatch:
    """Join at least one batch. Raises BodyTooLarge."""
    if len(parts) == 1:
        return parts[0]
    if sum(part.metrics.nbytes + part.labels.nbytes for part in parts) >= 2**31:
        raise BodyTooLarge("The labels take more than 2 GiB. Send smaller batches.")
    firsts = accumulate((len(part.name_sets) for part in parts), initial=0)
    return SeriesBatch(
        ids=np.concatenate([part.ids for part in parts]),
        metrics=pa.concat_arrays([part.metrics for part in parts]),
        labels=pa.concat_arrays([part.labels for part in parts]),
        name_sets=[names for part in parts for names in part.name_sets],
        name_codes=np.concatenate([part.name_codes + first for part, first in zip(parts, firsts, strict=False)]),
    )


def view_offsets(strings: pa.Array) -> np.ndarray:
    """Return where each of the strings starts in their buffer, and where the last one ends."""
    return np.frombuffer(strings.buffers()[1], np.int32, len(strings) + 1, 4 * strings.offset)
