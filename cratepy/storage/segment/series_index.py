"""Tells in which block of a sorted run a key can be, if the bounds of the blocks do not.

That happens when the sort key begins with a column outside the primary key, such as the name of a metric. The run then
consists of *stretches* of rows whose keys differ in only one number, usually the time. The index has an entry for each
stretch instead of each row. It also shows that the new samples of a late sender are new, without reading a block.

For example, the keys (a, 10), (a, 20), … (a, 90) in block 3 become one entry: the hash of a, the range 10 to 90, and 3.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

import numpy as np

from cratepy.storage.segment.wanted_keys import Key, KeyBatch, KeyValues, hash_keys, hash_weight

#: With fewer rows than this in a stretch on average, the index would be larger than one with an entry for each row.
_STRETCH_ROWS_MIN: Final = 4


class SeriesIndex:
    """The stretches of a run, sorted by the hash of the key values that their rows share."""

    def __init__(self, part: int, weight: int, columns: Sequence[np.ndarray]) -> None:
        #: The index in the key of the number that varies, and the factor with which it enters the key's hash.
        self._part, self._weight = part, weight
        #: For each stretch: its hash, the lowest and the highest number, and the index of its block in the run.
        self._hashes, self._lows, self._highs, self._blocks = columns
        self.nbytes = sum(column.nbytes for column in columns)

    def find(self, key: Key, key_hash: int) -> Iterator[int]:
        """Yield the blocks that may have a key."""
        number, hashes = key[self._part], self._hashes.data
        # A key's hash is a weighted sum of its values. Without the number's term, it is the hash of the stretch.
        wanted = (key_hash - number * self._weight) % 2**64
        at = bisect_left(hashes, wanted)
        while at < len(hashes) and hashes[at] == wanted:
            if self._lows.item(at) <= number <= self._highs.item(at):
                yield self._blocks.item(at)
            at += 1

    def find_many(self, keys: KeyBatch, chosen: np.ndarray) -> Iterator[tuple[int, np.ndarray]]:
        """Yield each block that may have some of the chosen keys, with those keys."""
        numbers = keys.columns[self._part][chosen]
        wanted = keys.hashes[chosen] - numbers.view(np.uint64) * np.uint64(self._weight)
        first = self._hashes.searchsorted(wanted)
        counts = self._hashes.searchsorted(wanted, side="right") - first
        # Pair each key with each stretch of its hash. There are several if its series continues in the next block.
        pair_keys: np.ndarray = np.repeat(np.arange(len(chosen)), counts)
        pair_stretches = np.arange(len(pair_keys)) + (first - np.cumsum(counts) + counts)[pair_keys]
        is_inside = (self._lows[pair_stretches] <= numbers[pair_keys]) & (
            numbers[pair_keys] <= self._highs[pair_stretches]
        )
        if is_inside.any():
            blocks, found = np.divmod(
                np.unique(self._blocks[pair_stretches[is_inside]] * keys.count + chosen[pair_keys[is_inside]]),
                keys.count,
            )
            starts = np.flatnonzero(np.diff(blocks, prepend=-1))
            yield from zip(blocks[starts].tolist(), np.split(found, starts[1:]), strict=True)


def build_series_index(blocks: Iterable[Sequence[KeyValues]]) -> SeriesIndex | None:
    """Index a run, given the key columns of each block. Return None if its rows do not form stretches."""
    part, weight, rows, stretches, entries = -1, 0, 0, 0, []
    for index, columns in enumerate(blocks):
        if part < 0:
            numeric = [(at, column) for at, column in enumerate(columns) if isinstance(column, np.ndarray)]
            if not numeric:
                return None
            part = max(numeric, key=lambda pair: np.count_nonzero(pair[1][1:] != pair[1][:-1]))[0]
            weight = hash_weight(part, len(columns))
        numbers = columns[part]
        hashes = hash_keys(columns) - numbers.view(np.uint64) * np.uint64(weight)
        starts: np.ndarray = np.append(0, np.flatnonzero(hashes[1:] != hashes[:-1]) + 1)
        rows, stretches = rows + len(numbers), stretches + len(starts)
        if stretches * _STRETCH_ROWS_MIN > rows:
            return None
        lows, highs = np.minimum.reduceat(numbers, starts), np.maximum.reduceat(numbers, starts)
        entries.append((hashes[starts], lows, highs, np.full(len(starts), index)))
    joined = [np.concatenate(column) for column in zip(*entries, strict=True)]
    order = np.argsort(joined[0])
    return SeriesIndex(part, weight, [column[order] for column in joined])
