"""Takes the rows with a left row's own value out of its runs, so that ``b.id <> a.id`` needs no test of each pair."""

from __future__ import annotations

from collections.abc import Iterator

import numpy as np
import pyarrow as pa

from cratepy.execution.engine.search.order_codes import CODE_MAX, OrderCodes, search
from cratepy.execution.engine.search.runs import Runs


class UnequalRows:
    """The positions of each value of a column. Neither it nor the values of the left rows may be NULL."""

    def __init__(self, values: pa.Array) -> None:
        self._stride = len(values) + 1
        self._codes = OrderCodes(values, CODE_MAX // self._stride)
        self._entries = np.sort(self._codes.encode_column() * self._stride + np.arange(len(values)))

    def cut(self, runs: Runs, left: pa.Array) -> Iterator[Runs]:
        """Yield the parts of the runs that lie between the positions with the value of their left row."""
        bases = self._codes.encode(left).take(runs.rows) * self._stride
        equal = Runs(runs.rows, search(self._entries, bases + runs.starts), search(self._entries, bases + runs.ends))

        def find_gap_starts(indexes: np.ndarray, entries: np.ndarray) -> np.ndarray:
            after_previous = self._entries.take(entries - 1) - bases[indexes] + 1
            return np.where(entries > equal.starts[indexes], after_previous, runs.starts[indexes])

        for indexes, entries in equal.list_pairs():
            ends = self._entries.take(entries) - bases[indexes]
            yield Runs(runs.rows[indexes], find_gap_starts(indexes, entries), ends).drop_empty()
        yield Runs(runs.rows, find_gap_starts(np.arange(len(bases)), equal.ends), runs.ends).drop_empty()
