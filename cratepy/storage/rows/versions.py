"""Keeps the versions that the rows of a large UPDATE or DELETE expect in one array, from the scan to the shard."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import overload

import numpy as np
import pyarrow as pa

from cratepy import limits

#: A row's sequence number and primary term.
Version = tuple[int, int]


class VersionArray(Sequence[Version]):
    """An immutable sequence of versions, backed by an int64 array with a row for each."""

    __slots__ = ("pairs",)

    def __init__(self, pairs: np.ndarray) -> None:
        self.pairs = pairs

    def __len__(self) -> int:
        return len(self.pairs)

    @overload
    def __getitem__(self, index: int) -> Version: ...
    @overload
    def __getitem__(self, index: slice) -> VersionArray: ...
    def __getitem__(self, index: int | slice) -> Version | VersionArray:
        if isinstance(index, slice):
            return VersionArray(self.pairs[index])
        return self.pairs.item(index, 0), self.pairs.item(index, 1)

    def __iter__(self) -> Iterator[Version]:
        return zip(self.pairs[:, 0].tolist(), self.pairs[:, 1].tolist(), strict=True)


def make_versions(seq_nos: pa.Array, primary_terms: pa.Array) -> Sequence[Version]:
    """Return the versions in two columns without NULLs. A few are faster as a list."""
    if len(seq_nos) < limits.WRITE_ARRAY_IDS_ROWS:
        return list(zip(seq_nos.to_pylist(), primary_terms.to_pylist(), strict=True))
    return VersionArray(np.column_stack((seq_nos.to_numpy(), primary_terms.to_numpy())))


def versions_at[T: Version | None](
    versions: Sequence[T], positions: Sequence[int] | np.ndarray
) -> Sequence[T | Version]:
    """Return the versions at ``positions``, in that order."""
    if type(versions) is VersionArray:  # For a list, isinstance would ask the abstract base class.
        return VersionArray(versions.pairs.take(np.asarray(positions, dtype=np.int64), axis=0))
    return [versions[at] for at in (positions.tolist() if isinstance(positions, np.ndarray) else positions)]


def list_differences(left: Sequence[Version], right: Sequence[Version]) -> list[int]:
    """Return the indexes at which two sequences of the same length have different versions."""
    if isinstance(left, VersionArray) and isinstance(right, VersionArray):
        indexes: list[int] = np.flatnonzero((left.pairs != right.pairs).any(axis=1)).tolist()
        return indexes
    return [index for index, (first, second) in enumerate(zip(left, right, strict=True)) if first != second]
