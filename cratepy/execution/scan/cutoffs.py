"""Ranks shards, blocks and rows in the order of one column, and tracks the cutoff of a search for the leading rows.

A *rank* is a float that is lower the earlier a value sorts. Large integers may tie as floats. The *cutoff* is the rank
of the last row that is needed, judging by the rows found so far. Whatever ranks behind it can be left out.

For ``ORDER BY x DESC LIMIT 2``, the values 9, 7 and 4 have the ranks -9, -7 and -4, so the cutoff is -7. A block whose
maximum is 6 need not be read. ``GroupCutoffs`` keeps a cutoff for each group, as for the newest row of each host. A
block's *leaders* are the rows that sort first in their groups.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from itertools import repeat
from typing import TYPE_CHECKING, Any, Final

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.execution.batches import distinct_values
from cratepy.execution.scan.block_rows import BlockRows
from cratepy.model.plan.expressions import Column, SortKey
from cratepy.resources.work_budget import spend_bytes, spend_work
from cratepy.storage.chunks.column_cache import take_rows
from cratepy.storage.chunks.encoding import ColumnChunk
from cratepy.storage.operations import Bounds, ColumnRange
from cratepy.storage.read.scanning import LiveBlock
from cratepy.types.data_types import FLOAT_KINDS, TypeKind
from cratepy.types.temporal import TICKS_PER_DAY

if TYPE_CHECKING:
    from cratepy.storage.shard import Shard

#: A block with more distinct groups is not summarized, because its groups become Python values.
LEADING_GROUPS_MAX: Final = 16_384
#: The blocks, and the rows of each, in which the first buckets are looked for.
SAMPLE_BLOCKS_MAX: Final = 16
_SAMPLE_ROWS_PER_BLOCK: Final = 1_024
#: Below this magnitude, an integer's rank is exact.
_EXACT_RANK_MAX: Final = 2**53
#: The memory of a group's value as a Python object, beyond its data.
_GROUP_BYTES: Final = 64
#: Rough times in nanoseconds for ranking any rows of a block, for each row, and for looking up each group.
_BLOCK_NS: Final = 25_000
_ROW_NS: Final = 8
_GROUP_NS: Final = 100

#: Rows and the rank of each, or None if they were not ranked and so are all kept.
RankedRows = tuple[BlockRows, np.ndarray | None]
#: Returns the bucket of each of a column's values, or None if it cannot. Buckets never decrease as the values grow.
FindBuckets = Callable[[np.ndarray], np.ndarray | None]


def can_rank_blocks(key: SortKey) -> bool:
    """Return True if the sort key is a column whose min/max statistics can be used to rank blocks."""
    kind = key.expression.type
    return isinstance(key.expression, Column) and (
        kind.is_integer or kind.is_timestamp or kind.kind in (TypeKind.DATE, *FLOAT_KINDS)
    )


def has_bounds(source: str) -> bool:
    """Return True if blocks store the column with its minimum and maximum, unlike a virtual one such as ``_docid``."""
    return not source.startswith("_") or source == "_seq_no"


class Cutoff:
    """The cutoff of the first ``count`` rows, or with ``find_buckets`` of the rows in the first ``count`` buckets.

    Blocks that tie with the cutoff are needed only with ``keeps_ties``: any row with the least value gives ``min``.
    """

    def __init__(
        self, source: str, key: SortKey, count: int, *, keeps_ties: bool = True, find_buckets: FindBuckets | None = None
    ) -> None:
        self.source, self._key, self._count = source, key, count
        self._keeps_ties, self._find_buckets, self._samples_left = keeps_ties, find_buckets, SAMPLE_BLOCKS_MAX
        #: The best ranks so far: those of the first rows, or one for each of the first buckets.
        self._best: np.ndarray = np.empty(0)
        self._rank = math.inf

    def rank_shard(self, shard: Shard) -> float:
        """Return a lower bound on the rank of the rows that a scan of the shard sees."""
        shard.prepare_for_search()
        return _best_rank(shard.bounds(self.source), self._key)

    def rank_block(self, block: BlockRows) -> float:
        """Return a lower bound on the rank of the block's rows."""
        return _best_rank(block.statistics(self.source), self._key)

    def excludes_all(self, bound: float) -> bool:
        """Return True if no row is needed whose rank is at least ``bound``, so that the search can stop."""
        if bound != self._rank or self._keeps_ties:
            return bound > self._rank
        # Equal ranks may stand for different values: for large integers, and for 0.0 and -0.0.
        return abs(bound) < _EXACT_RANK_MAX and (bound != 0 or self._key.expression.type.kind not in FLOAT_KINDS)

    def find_bounds(self, block: BlockRows) -> ColumnRange | None:
        """Return a range with all needed rows of a block that overlaps others of its run, if one is known yet.

        Testing the range costs far less than ranking the rows.
        """
        kind, chunk = self._key.expression.type, block.statistics(self.source)
        is_exact = (kind.is_integer or kind.is_timestamp) and abs(self._rank) < _EXACT_RANK_MAX
        if not is_exact or chunk is None or chunk.null_count or self.count_overlapping(block) == 1:
            return None
        low, high = (-int(self._rank), None) if self._key.is_descending else (None, int(self._rank))
        return ColumnRange(self.source, low, high, is_null=False)

    def count_overlapping(self, block: BlockRows) -> int:
        """Return how many blocks the bounds of the sorted column cannot tell from this one, itself included."""
        return block.count_overlapping(self.source)

    def estimate_work(self, block: BlockRows) -> int:
        """Return the time in nanoseconds that :meth:`add` and :meth:`trim` take for a block."""
        is_sampled = self._find_buckets is not None and self._samples_left > 0
        return _BLOCK_NS * (8 if is_sampled else 1) + _ROW_NS * block.row_count

    def add(self, block: BlockRows) -> RankedRows:
        """Tighten the cutoff with the block's rows, and return those that do not sort after it, with their ranks."""
        ranks = _rank_rows(block, self.source, self._key)
        if self._find_buckets is None:
            self._count_rows(ranks)
        elif self._samples_left:
            self._samples_left -= 1
            self._count_buckets(ranks[:: len(ranks) // _SAMPLE_ROWS_PER_BLOCK + 1], self._find_buckets)
        return _drop_behind(block, ranks, self._rank)

    def trim(self, block: BlockRows, ranks: np.ndarray) -> BlockRows:
        """Return the rows from :meth:`add` that are not behind the final cutoff."""
        return _drop_behind(block, ranks, self._rank)[0]

    def _count_rows(self, ranks: np.ndarray) -> None:
        if self._count == 1:  # The newest row is asked for most often. NaN is ignored here too.
            self._rank = float(np.fmin.reduce(ranks, initial=self._rank))
            return
        self._best = np.concatenate([self._best, ranks[ranks <= self._rank]])
        if len(self._best) >= self._count:
            self._best = np.partition(self._best, self._count - 1)[: self._count]
            self._rank = float(self._best[-1])

    def _count_buckets(self, sample: np.ndarray, find_buckets: FindBuckets) -> None:
        """Move the cutoff to the best known row after the first ``count`` buckets. All their rows rank before it."""
        self._best = ranks = np.sort(np.concatenate([self._best, sample[abs(sample) < _EXACT_RANK_MAX]]))
        if len(ranks) and (buckets := find_buckets(-ranks if self._key.is_descending else ranks)) is not None:
            self._best = ranks[np.concatenate([[True], buckets[1:] != buckets[:-1]])][: self._count + 1]
            if len(self._best) > self._count:
                self._rank = float(self._best[-1])


class DeepCutoff(Cutoff):
    """The cutoff of more rows than a block has. It keeps no rows, so each block is first counted and later selected."""

    def __init__(self, source: str, key: SortKey, count: int) -> None:
        super().__init__(source, key, count)
        #: Ranks that wait until they are as many as the best ones, so that those are not partitioned for each block.
        self._waiting: list[np.ndarray] = []
        self._waiting_count = 0

    def count(self, block: BlockRows) -> None:
        ranks = _rank_rows(block, self.source, self._key)
        self._waiting.append(ranks.compress(ranks <= self._rank))
        self._waiting_count += len(self._waiting[-1])
        if self._waiting_count >= self._count:
            self._count_waiting()

    def sample_ranks(self) -> np.ndarray:
        """End the counting, and return evenly spaced ranks. Each stands for ``RANK_SAMPLE_STEP`` rows up to it."""
        self._count_waiting()
        return np.sort(self._best)[limits.RANK_SAMPLE_STEP - 1 :: limits.RANK_SAMPLE_STEP]

    def tighten(self, samples: np.ndarray) -> None:
        """Move the cutoff to where the samples of all nodes, this one included, prove that there are enough rows."""
        needed = math.ceil(self._count / limits.RANK_SAMPLE_STEP)
        if len(samples) >= needed:
            self._rank = min(self._rank, float(np.sort(samples)[needed - 1]))

    def select(self, block: BlockRows) -> BlockRows:
        """Return the block's rows that are not behind the cutoff."""
        return self.trim(block, _rank_rows(block, self.source, self._key))

    def _count_waiting(self) -> None:
        self._count_rows(np.concatenate([np.empty(0), *self._waiting]))
        self._waiting, self._waiting_count = [], 0


class GroupCutoffs:
    """The rank of the first row that was found so far in each group. It is used like a :class:`Cutoff`."""

    def __init__(self, source: str, key: SortKey, groups: Sequence[str]) -> None:
        self.source, self._key, self._groups = source, key, tuple(groups)
        self._ranks: dict[Any, float] = {}

    def rank_shard(self, shard: Shard) -> float:
        """Return minus infinity, so that no shard is skipped."""
        return -math.inf  # Any shard may hold a group that the others lack.

    def rank_block(self, block: BlockRows) -> float:
        return _best_rank(block.statistics(self.source), self._key)

    def is_promising(self, blocks: Sequence[BlockRows]) -> bool:
        """Return True if the groups of the largest block can be listed, and the search can leave out most rows.

        That is so if some block lies wholly behind the first one, or if blocks are sorted by series.
        """
        reverse = SortKey(self._key.expression, not self._key.is_descending)
        worst = -_best_rank(blocks[0].statistics(self.source), reverse)
        largest = max(blocks, key=lambda block: block.row_count).block
        is_selective = any(self.rank_block(block) > worst or block.has_series_of(self.source) for block in blocks)
        return is_selective and self._list_groups(largest) is not None

    def excludes_all(self, bound: float) -> bool:
        """Return False: the search cannot stop early, because any remaining block may hold a new group."""
        return False

    def count_overlapping(self, block: BlockRows) -> int:
        return block.count_overlapping(self.source)

    def excludes_groups(self, block: LiveBlock, bound: float) -> bool:
        """Return True if every group in the block already has a row that ranks better than ``bound``."""
        groups = self._list_groups(block)
        return groups is not None and max(map(self._ranks.get, groups[1], repeat(math.inf))) < bound

    def estimate_work(self, block: BlockRows) -> int:
        """Return the time in nanoseconds that :meth:`add` and :meth:`trim` take. A whole block's leaders are cached."""
        return 3 * _BLOCK_NS + (0 if block.positions is None else 2 * _ROW_NS * block.row_count)

    def add(self, block: BlockRows) -> RankedRows:
        """Tighten each group's cutoff with the block's rows, and return those not after it, with their ranks.

        If the block has too many groups, return it unchanged, with None for the ranks.
        """
        if (groups := self._list_groups(block.block)) is None:
            return block, None
        if block.positions is None:
            name = f"leaders {self._groups} {self._key.is_descending} {self._key.nulls_first}"
            block = block.with_positions(
                block.block.compute_cached(self.source, name, lambda: self._find_leaders(block, *groups))
            )
        numbers, ranks = groups[0].take(block.positions), _rank_rows(block, self.source, self._key)
        cutoffs = self._cutoffs_of(groups[1])
        np.fmin.at(cutoffs, numbers, ranks)
        self._ranks.update(zip(groups[1], cutoffs.tolist(), strict=True))
        return _drop_behind(block, ranks, cutoffs.take(numbers))

    def trim(self, block: BlockRows, ranks: np.ndarray) -> BlockRows:
        """Return the rows from :meth:`add` that do not sort after the final cutoff of their group."""
        groups = self._list_groups(block.block)
        assert groups is not None, "the rows were ranked"
        return _drop_behind(block, ranks, self._cutoffs_of(groups[1]).take(groups[0].take(block.positions)))[0]

    def _cutoffs_of(self, values: Sequence[Any]) -> np.ndarray:
        """Return the best rank seen so far for each of these group values, or infinity for a new group."""
        return np.fromiter(map(self._ranks.get, values, repeat(math.inf)), float, len(values))

    def _find_leaders(self, block: BlockRows, numbers: np.ndarray, values: Sequence[Any]) -> tuple[np.ndarray, int]:
        """Return the positions of the rows that sort first in their groups within a whole block.

        Also return the size in bytes of their cache entry.
        """
        ranks, best = _rank_rows(block, self.source, self._key), np.full(len(values), math.inf)
        np.fmin.at(best, numbers, ranks)
        positions = np.flatnonzero(~(ranks > best.take(numbers)))
        return positions, positions.nbytes + _GROUP_BYTES

    def _list_groups(self, block: LiveBlock) -> tuple[np.ndarray, list[Any]] | None:
        """Return the group number of each live row and the value of each group, or None if there are too many."""
        name = "groups", self._groups
        groups = block.compute_cached(self._groups[0], name, lambda: _group_rows(block, self._groups))
        spend_work(0 if groups is None else _GROUP_NS * len(groups[1]))
        return groups


def _group_rows(block: LiveBlock, sources: Sequence[str]) -> tuple[tuple[np.ndarray, list[Any]] | None, int]:
    """Return each row's group number and each group's value, or None if there are too many groups.

    The rows are grouped by the columns named ``sources``. The result is paired with its size in bytes, for the cache.
    """
    spend_bytes(4 * _ROW_NS * block.row_count * len(sources))
    numbers: np.ndarray = np.zeros(0, np.intp)
    columns: list[pa.Array] = []
    for source in sources:
        codes = block.codes(source)
        if codes is not None and codes.dictionary is not None:
            values, key_codes = codes.dictionary, codes.numbers
        else:
            values, key_codes = distinct_values(block.column(source))
        if columns:
            pairs, numbers = distinct_values(pa.array(numbers.astype(np.int64) * len(values) + key_codes))
            earlier, latest = np.divmod(pairs.to_numpy(), len(values))
            columns = [*(take_rows(column, earlier) for column in columns), take_rows(values, latest)]
        else:
            numbers, columns = key_codes, [values]
        if len(columns[0]) > LEADING_GROUPS_MAX:
            return None, _GROUP_BYTES
    lists = [column.to_pylist() for column in columns]
    size = numbers.nbytes + sum(column.nbytes + _GROUP_BYTES * len(column) for column in columns)
    return (numbers, lists[0] if len(lists) == 1 else list(zip(*lists, strict=True))), size


def _best_rank(bounds: Bounds | ColumnChunk | None, key: SortKey) -> float:
    """Return a lower bound on the rank of the values that have these statistics. Values with NaN have no bounds."""
    if bounds is None or bounds.minimum is None or bounds.maximum is None or (bounds.null_count and key.nulls_first):
        return -math.inf
    best: Any = bounds.maximum if key.is_descending else bounds.minimum
    return float(-best if key.is_descending else best)


def _rank_rows(block: BlockRows, source: str, key: SortKey) -> np.ndarray:
    """Return the rank of each selected row. NaN ranks as NaN."""
    numbers, is_valid = block.block.numbers(source, block.positions)
    factor = TICKS_PER_DAY if key.expression.type.kind == TypeKind.DATE else 1
    ranks: np.ndarray = np.multiply(numbers, -factor if key.is_descending else factor, dtype=np.float64)
    if is_valid is not None:
        ranks[~is_valid] = -math.inf if key.nulls_first else math.inf
    return ranks


def _drop_behind(block: BlockRows, ranks: np.ndarray, cutoff: float | np.ndarray) -> tuple[BlockRows, np.ndarray]:
    """Return the block's rows that do not rank behind the cutoff, and their ranks. A rank of NaN never does."""
    (kept,) = (~(ranks > cutoff)).nonzero()
    return (block, ranks) if len(kept) == len(ranks) else (block.take(kept), ranks.take(kept))
