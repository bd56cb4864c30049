"""Stores the seq_no, primary term and version of each row in a chunk of the write buffer.

For a batch these are usually a range or a constant, and are kept in that form. Building three arrays per batch and
concatenating them later took a fifteenth of a replay.
"""

from __future__ import annotations

import itertools
from array import array
from collections.abc import Sequence
from typing import Union

import numpy as np

from cratepy.records import dataclass


@dataclass(frozen=True, slots=True)
class _Constant:
    """A sequence in which all ``count`` elements have the same value."""

    value: int
    count: int

    def __getitem__(self, _row: int) -> int:
        return self.value

    def __len__(self) -> int:
        return self.count


#: One integer per row. For a batch this is usually a range or a constant.
Numbers = Union["array[int]", np.ndarray, range, _Constant]


def _concat(parts: Sequence[Numbers]) -> np.ndarray:
    """Concatenate integer sequences into one int64 array."""
    same = [part for part in parts if isinstance(part, _Constant)]
    if len(same) == len(parts) and len({part.value for part in same}) == 1:
        return np.full(sum(map(len, same)), same[0].value, dtype=np.int64)
    ranges = [part for part in parts if isinstance(part, range)]
    if len(ranges) == len(parts) and all(one.stop == next_.start for one, next_ in itertools.pairwise(ranges)):
        return np.arange(ranges[0].start, ranges[-1].stop, dtype=np.int64)
    return np.concatenate([array_of(part) for part in parts])


def array_of(numbers: Numbers) -> np.ndarray:
    if isinstance(numbers, range):
        return np.arange(numbers.start, numbers.stop, dtype=np.int64)
    if isinstance(numbers, _Constant):
        return np.full(numbers.count, numbers.value, dtype=np.int64)
    return np.asarray(numbers, dtype=np.int64)


@dataclass(frozen=True, slots=True)
class RowVersions:
    """The seq_no, primary term and version of each row in a chunk.

    The fields are of type ``array`` if rows are appended one by one.
    """

    seq_nos: Numbers
    primary_terms: Numbers
    versions: Numbers

    def append(self, version_info: tuple[int, int, int]) -> None:
        """Append one row's (seq_no, primary_term, version). The fields must be of type ``array``."""
        seq_nos, primary_terms, versions = self.seq_nos, self.primary_terms, self.versions
        assert type(seq_nos) is array
        assert type(primary_terms) is array
        assert type(versions) is array
        seq_nos.append(version_info[0])
        primary_terms.append(version_info[1])
        versions.append(version_info[2])

    @staticmethod
    def of_batch(first_seq_no: int, primary_term: int, versions: Sequence[int] | int, count: int) -> RowVersions:
        """Create the row versions of a batch with consecutive seq_nos.

        A single number in ``versions`` applies to all rows.
        """
        return RowVersions(
            range(first_seq_no, first_seq_no + count),
            _Constant(primary_term, count),
            _Constant(versions, count) if isinstance(versions, int) else np.array(versions, dtype=np.int64),
        )

    @staticmethod
    def concat(parts: Sequence[RowVersions]) -> RowVersions:
        return RowVersions(
            _concat([part.seq_nos for part in parts]),
            _concat([part.primary_terms for part in parts]),
            _concat([part.versions for part in parts]),
        )
