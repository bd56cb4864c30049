"""Lets the senders of hash exchanges send fewer rows, or spread them better, by telling each other about their keys.

A **summary** is a set of 32-bit key hashes. Different keys can have the same hash, which only sends more rows. A
summary that holds a NULL stands for all keys; a node sends it if it has too many to list.

  ============  =====================================  ==========================================================
  SkewedKeys    the frequent keys of the larger side,  the other side sends its rows with those keys to all nodes
                whose rows went to any node in turn
  TopGroups     the groups that may be among the       every node sends only those groups
                largest
  ============  =====================================  ==========================================================

In a join, the source phase sends its summary after its rows, and the target phase starts when it has all summaries. No
fragment therefore waits while it holds memory in the engine.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.execution.distributed.destinations import Destinations, by_hash
from cratepy.execution.engine.partitioning import Parts, Route, choose_partitions, split_by_partition

#: Sampled rows that a node keeps to find the frequent keys of a join. A fuller sample is thinned out.
SKEW_SAMPLE_ROWS_MAX: Final = 8_192
#: Frequent keys of a join that one node spreads over all nodes.
SKEWED_KEYS_MAX: Final = 256
#: A key is frequent if it has this fraction of the rows that one node should get.
_FREQUENT_SHARE: Final = 0.25
#: The initial distance between sampled rows. It is a prime, so that it rarely meets a period of the data.
_SAMPLE_STEP: Final = 17
_SAMPLE_ROWS_MIN: Final = 256
#: The slots of a filter's table for each key, and the most slots of a table. Each takes a byte.
_SLOTS_PER_KEY: Final = 32
_SLOTS_MAX: Final = 2**23


def _as_summary(hashes: np.ndarray | None) -> pa.RecordBatch:
    """Return the summary with these hashes, or for None the one that stands for all keys."""
    return pa.record_batch([pa.array([None] if hashes is None else hashes, pa.uint32())], ["hash"])


def summarize_all_keys() -> pa.RecordBatch:
    return _as_summary(None)


def _merge_summaries(summaries: Sequence[pa.RecordBatch]) -> np.ndarray | None:
    """Return the hashes of all summaries, or None if one of them stands for all keys."""
    columns = [summary.column(0) for summary in summaries]
    if any(column.null_count for column in columns):
        return None
    return np.concatenate([np.empty(0, np.uint32), *(column.to_numpy() for column in columns)])


class SkewSpreader:
    """Partitions the rows of a join's larger side, and deals out those with a frequent key to all partitions in turn.

    Frequent keys are found in a sample of the rows so far. A key that has been frequent once stays so.
    """

    def __init__(self, destinations: Destinations, *, partitions: int, is_forced: bool) -> None:
        self._destinations, self._partitions = destinations, partitions
        self._step, self._next_check = (1, 1) if is_forced else (_SAMPLE_STEP, _SAMPLE_ROWS_MIN)
        self._sample: np.ndarray = np.empty(0, np.uint32)
        self._frequent: np.ndarray = np.empty(0, np.uint32)

    def route(self, batch: pa.RecordBatch, hashes: np.ndarray) -> Parts:
        self._sample = np.concatenate([self._sample, hashes[:: self._step]])
        if len(self._sample) >= self._next_check:
            self._find_frequent_keys()
        targets = self._destinations(batch, hashes)
        if len(self._frequent):
            rows = np.flatnonzero(np.isin(hashes, self._frequent))
            targets[rows] = np.arange(len(rows)) % self._partitions
        return split_by_partition(batch, targets, self._partitions)

    def _find_frequent_keys(self) -> None:
        """Add the keys that are frequent in the sample, and thin the sample out if it is full."""
        hashes, counts = np.unique(self._sample, return_counts=True)
        found = hashes[counts > max(1, _FREQUENT_SHARE * len(self._sample) / self._partitions)]
        if len(frequent := np.union1d(self._frequent, found)) <= SKEWED_KEYS_MAX:
            self._frequent = frequent
        while len(self._sample) >= SKEW_SAMPLE_ROWS_MAX:
            self._sample, self._step = self._sample[::2], 2 * self._step + 1
        self._next_check = min(2 * len(self._sample), SKEW_SAMPLE_ROWS_MAX)

    def summarize(self) -> pa.RecordBatch:
        return _as_summary(self._frequent)


def route_all(destinations: Destinations, partitions: int) -> Route:
    """Return the route that sends each row to its destination."""
    return lambda batch, hashes: split_by_partition(batch, destinations(batch, hashes), partitions)


def route_listed_keys(summaries: Sequence[pa.RecordBatch], partitions: int) -> Route:
    """Return a route that drops nearly all rows whose keys are in none of the summaries."""
    if (listed := _merge_summaries(summaries)) is None:
        return route_all(by_hash(partitions), partitions)
    # This is a Bloom filter with one hash function: the low bits of a hash choose its slot.
    table: np.ndarray = np.zeros(min(_SLOTS_MAX, 1 << (_SLOTS_PER_KEY * len(listed)).bit_length()), bool)
    mask = np.uint32(len(table) - 1)
    table[listed & mask] = True

    def route(batch: pa.RecordBatch, hashes: np.ndarray) -> Parts:
        rows = np.flatnonzero(table.take(hashes & mask))
        return split_by_partition(batch, choose_partitions(hashes[rows], partitions), partitions, rows)

    return route


def route_frequent_keys_everywhere(
    summaries: Sequence[pa.RecordBatch], destinations: Destinations, partitions: int
) -> Route:
    """Return a route that sends the rows whose keys are in the summaries to all partitions."""
    frequent = _merge_summaries(summaries)
    assert frequent is not None, "the frequent keys are always listed"

    def route(batch: pa.RecordBatch, hashes: np.ndarray) -> Parts:
        is_frequent = np.isin(hashes, frequent)
        others, copied = np.flatnonzero(~is_frequent), np.flatnonzero(is_frequent)
        targets = [destinations(batch, hashes)[others], np.arange(partitions).repeat(len(copied))]
        rows = np.concatenate([others, np.tile(copied, partitions)])
        return split_by_partition(batch, np.concatenate(targets), partitions, rows)

    return route if len(frequent) else route_all(destinations, partitions)


def append_hashes(batch: pa.RecordBatch, hashes: np.ndarray) -> Parts:
    """Keep a batch whole, with the hashes as its last column. This is the route of groups that wait for a summary."""
    return [(0, batch.append_column("hash", pa.array(hashes)))]


def nominate_top_groups(groups: Sequence[pa.RecordBatch], *, column: int, wanted: int, senders: int) -> pa.RecordBatch:
    """Return a summary of this node's groups that may be among the ``wanted`` largest of all nodes.

    Each group has a partial count in ``column`` and its hash in the last column. At least ``wanted`` groups have a
    total of ``least`` or more, where ``least`` is the ``wanted``-th largest count here. A group whose total reaches
    that has a ``senders``-th of it on some node, and that node nominates it. Any other group cannot be among the
    largest, so it does not matter if its total is incomplete. (After the threshold algorithm TPUT: Cao and Wang, 2004.)
    """
    counts = np.concatenate([np.empty(0, np.int64), *(batch.column(column).to_numpy() for batch in groups)])
    least = int(np.partition(counts, -wanted)[-wanted]) if len(counts) >= wanted else 0
    rows = np.flatnonzero(counts >= -(-least // senders))
    if len(rows) > limits.EXCHANGE_FILTER_KEYS_MAX // senders or len(rows) == len(counts) > limits.TOP_ROWS_MAX:
        return _as_summary(None)
    hashes = np.concatenate([np.empty(0, np.uint32), *(batch.column("hash").to_numpy() for batch in groups)])
    return _as_summary(hashes[rows])
