"""Takes the rows with a left row's own value out of its runs, so that ``b.id <> a.id`` needs no test of each pair.

Suppose that the sorted right rows have the ids 7, 9, 7, 8, and that a left row with the id 9 has all four as its *run*
(:mod:`.runs`). That becomes two runs: position 0, and the positions 2 and 3. :mod:`.join_index` uses this to aggregate.
"""

from __future__ import annotations

from collections.abc import Iterator

import numpy as np
import pyarrow as pa

from cratepy.execution.engine.search.order_codes import CODE_MAX, OrderCodes, search
from cratepy.execution.engine.search.runs import Runs


class UnequalRows:
    """The positions of each value of a column. Neither it nor the values of the left rows may be NULL.

    Each value has an integer *code* (:mod:`.order_codes`). If 7, 9, 7, 8 have the codes 2, 4, 2, 3, the stride is 5,
    and the sorted *entries* are 10, 12, 18, 21. The positions of 7 are then the entries from 10 to 14, less their
    *base* 10.
    """

    def __init__(self, values: pa.Array) -> None:
        self._stride = len(values) + 1
        self._codes = OrderCodes(values, CODE_MAX // self._stride)
        #: Each entry is ``code * stride + position``, so the positions of one value are adjacent and ascend.
        self._entries = np.sort(self._codes.encode_column() * self._stride + np.arange(len(values)))

    def cut(self, runs: Runs, left: pa.Array) -> Iterator[Runs]:
        """Yield the parts of the runs that lie between the positions with the value of their left row."""
        bases = self._codes.encode(left).take(runs.rows) * self._stride
        # For each run, these are the entries that have the left row's value and a position within the run.
        first_entries = search(self._entries, bases + runs.starts)
        end_entries = search(self._entries, bases + runs.ends)
        equal = Runs(runs.rows, first_entries, end_entries)

        def find_gap_starts(indexes: np.ndarray, entries: np.ndarray) -> np.ndarray:
            """Return the position after the equal row before each entry, or the start of its run if there is none."""
            after_previous = self._entries.take(entries - 1) - bases[indexes] + 1
            return np.where(entries > equal.starts[indexes], after_previous, runs.starts[indexes])

        # Yield the gap before each equal row, and then the rest of each run.
        for indexes, entries in equal.list_pairs():
            ends = self._entries.take(entries) - bases[indexes]
            yield Runs(runs.rows[indexes], find_gap_starts(indexes, entries), ends).drop_empty()
        yield Runs(runs.rows, find_gap_starts(np.arange(len(bases)), equal.ends), runs.ends).drop_empty()
