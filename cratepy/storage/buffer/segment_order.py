"""Maps the rows of a write buffer to those of the segment that was built from it."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import numpy as np
from pyroaring import BitMap

from cratepy.storage.buffer.write_buffer import FIRST_HEAD_ROW
from cratepy.support.records import dataclass

#: The low bits by which rows are ruled out before they are compared.
_LOW_BITS: Final = (1 << 22) - 1


@dataclass(frozen=True, slots=True)
class SegmentOrder:
    """The row of the buffer that each row of the segment was. They ascend unless the buffer had a head."""

    rows: np.ndarray
    is_ascending: bool = True

    def locate(self, buffer_rows: Sequence[int]) -> list[int]:
        """Return the rows of the segment that some live rows of the buffer have become, in any order."""
        wanted = np.array(buffer_rows, np.int64)
        places: np.ndarray
        if self.is_ascending:
            places = np.asarray(self.rows.searchsorted(wanted))
        else:
            is_candidate: np.ndarray = np.zeros(_LOW_BITS + 1, bool)
            is_candidate[wanted & _LOW_BITS] = True
            places = is_candidate.take(self.rows & _LOW_BITS).nonzero()[0]
            places = places[np.isin(self.rows[places], wanted)]
        return list(places.tolist())

    def list_later(self, *, end: int, head_end: int) -> BitMap:
        """Return the rows of the segment that followed ``end`` ordinary rows, or ``head_end`` rows of the head."""
        if self.is_ascending:
            return BitMap(range(int(self.rows.searchsorted(end)), len(self.rows)))
        is_later = self.rows >= np.where(
            self.rows < FIRST_HEAD_ROW, np.uint32(end), np.uint32(FIRST_HEAD_ROW + head_end)
        )
        return BitMap(is_later.nonzero()[0].astype(np.uint32).data)
