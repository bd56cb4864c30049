"""Finds out whether an INSERT … ON CONFLICT DO UPDATE has met a row that it had inserted or updated itself.

PostgreSQL refuses that, because the result would depend on the order of the proposed rows. The check follows the
writes, so it needs a transaction that undoes them, and the size of a transaction bounds the ids that are kept.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.errors import CardinalityViolation
from cratepy.resources.work_budget import spend_work
from cratepy.storage.rows.ids import IdArray
from cratepy.types import lazy_compute as pc

#: Roughly how long it takes to hash and sort the id of one row.
_CHECKED_ROW_NS: Final = 200


class MetRows:
    """The stored row that each proposed row of one statement has become or has met, in their order."""

    def __init__(self) -> None:
        self._ids: list[pa.Array] = []
        self._are_written: list[np.ndarray] = []
        self.has_conflicts = False

    def add(self, ids: Sequence[str], conflicting: Mapping[int, str], skipped: Collection[int]) -> None:
        """Add a batch. ``conflicting`` has the ids of stored rows by position. Those in ``skipped`` are unchanged."""
        met = IdArray.of(ids).array
        if conflicting:
            self.has_conflicts = True
            positions = sorted(conflicting)
            has_conflict: np.ndarray = np.zeros(len(ids), bool)
            has_conflict[positions] = True
            stored = pa.array(list(map(conflicting.get, positions)), pa.string())
            met = pc.replace_with_mask(met, pa.array(has_conflict), stored)
        is_written: np.ndarray = np.ones(len(ids), bool)
        is_written[list(skipped)] = False
        self._ids.append(met)
        self._are_written.append(is_written)

    def check(self) -> None:
        """Raise CardinalityViolation if a row was met after it had been written."""
        spend_work(_CHECKED_ROW_NS * sum(map(len, self._ids)))
        # Give equal ids equal numbers, and sort stably, so that the uses of one id are neighbours in their order. The
        # ids a, b, a give the order 0, 2, 1. It is an error if a use that wrote the row is followed by another.
        codes = pc.dictionary_encode(pa.concat_arrays(self._ids)).indices.to_numpy()
        order = np.argsort(codes, kind="stable")
        is_met_again = codes[order[:-1]] == codes[order[1:]]
        if (is_met_again & np.concatenate(self._are_written)[order[:-1]]).any():
            raise CardinalityViolation(
                "ON CONFLICT DO UPDATE command cannot affect row a second time. Propose each key only once"
            )
