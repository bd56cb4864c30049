"""Finds the rows that come first in the order of one column, such as the newest, from the bounds of shards and blocks.

::

  WHERE host = 'a' ORDER BY ts DESC LIMIT 1           the first rows of the scan
  SELECT max(ts) … WHERE host = 'a'
  SELECT host, max(ts), max_by(x, ts) … GROUP BY 1    the first row of each group
  SELECT DISTINCT ON (host) * … ORDER BY host, ts DESC

Shards and blocks are visited in the order of their best value. The rows found so far set a *cutoff*, and a shard, block
or row that ranks behind it is left out. For groups there is a cutoff for each, and a block's dictionary says which
groups it holds. Rows that tie with a cutoff stay, so the operators above the scan give the same result as for all rows.
"""

from __future__ import annotations

import heapq
import math
from collections.abc import Sequence
from itertools import repeat
from typing import TYPE_CHECKING, Any, Final

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.execution.batches import distinct_values
from cratepy.execution.scan.block_rows import BlockRows, forces_optimizations, list_block_rows
from cratepy.execution.scan.row_selection import RowSelection, plan_row_selection
from cratepy.execution.scan.top_k_pruning import best_rank, best_rank_within, can_rank_blocks, row_ranks
from cratepy.functions.can_raise import may_fail
from cratepy.functions.evaluate import limit_end
from cratepy.functions.volatility import is_volatile
from cratepy.model.plan.expressions import Aggregate, Call, Column, Expression, Literal, SortKey, Window, conjuncts
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import (
    Aggregation,
    Filter,
    Item,
    Limit,
    Relation,
    Scan,
    Sort,
    WindowCalculation,
    output_columns,
)
from cratepy.model.settings.access_paths import AccessPath, is_open
from cratepy.records import dataclass
from cratepy.storage.operations import ColumnRange
from cratepy.storage.read.scanning import LiveBlock
from cratepy.storage.segment.column_cache import take_rows
from cratepy.types.arrow import arrow_schema
from cratepy.types.data_types import TypeKind

if TYPE_CHECKING:
    from cratepy.storage.shard import Shard

#: The search reads about one full block of each shard that it visits, and this many more. If the bounds have not ruled
#: out the other blocks by then, the column does not follow the order of writing, and the engine's threads are faster.
_SPARE_BLOCKS: Final = 4
#: The memory of a group's value as a Python object, beyond its data.
_GROUP_BYTES: Final = 64

#: Rows and the rank of each, or None if they were not ranked and so are all kept.
_RankedRows = tuple[BlockRows, np.ndarray | None]


@dataclass(frozen=True, slots=True)
class _Demand:
    """The rows that the operator above a scan needs: the first ``count`` by ``key``, or the first of each group."""

    key: SortKey
    count: int = 1
    groups: tuple[Expression, ...] = ()


def select_leading_rows(
    scan: Scan,
    parents: Sequence[Relation],
    shards: Sequence[Shard],
    ranges: Sequence[ColumnRange],
    context: StatementContext,
) -> list[BlockRows] | None:
    """Return, in scan order, a subset of the scan's rows that has all those that the operators above it need.

    This applies if they need only leading rows, those that come first in some order: for ORDER BY with LIMIT, min or
    max, or the first row of each group. ``parents`` are those operators, the nearest first. Return None if they need
    other rows too, or if such a search is disabled, impossible or no faster than a scan. Raise StaleRouting as
    :func:`list_block_rows` does.
    """
    if context.calls_user_functions or not is_open(AccessPath.LEADING_ROWS, context.settings):
        return None
    demand = _find_demand(parents, context)
    if demand is None or not can_rank_blocks(demand.key) or not all(map(_can_group_by, demand.groups)):
        return None
    by_id = {column.id: column.source for column in scan.columns}
    source, *groups = (by_id[one.id] for one in (demand.key.expression, *demand.groups) if isinstance(one, Column))
    if any(one.startswith("_") for one in (source, *groups)):
        return None
    cutoff = _GroupCutoffs(source, demand.key, groups) if groups else _Cutoff(source, demand.key, demand.count)
    return _Search(scan, shards, ranges, context, cutoff).run()


# --- plans -----------------------------------------------------------------------------------------------------------


def _find_demand(parents: Sequence[Relation], context: StatementContext) -> _Demand | None:
    """Return which leading rows the operators above a scan need, or None if they may need any row."""
    match parents:
        case [Sort(_, (key, *others)), Limit() as limit, *_] if all(_can_skip(one.expression) for one in others):
            count = limit_end(limit, context) or 0
            return _Demand(key, count) if 0 < count <= limits.LEADING_ROWS_MAX else None
        case [Aggregation(_, keys, aggregates), *_]:
            first, *rest = [_order_of(item.expression) for item in aggregates] or [None]
            if first is not None and all(one == first for one in rest):
                return _Demand(first, groups=tuple(item.expression for item in keys))
        case [WindowCalculation(_, (item,)), Filter(_, predicate), *_]:
            return _demand_of_window(item, predicate)
    return None


def _order_of(aggregate: Expression) -> SortKey | None:
    """Return the order whose first row decides an aggregate's result, or None if other rows count too."""
    match aggregate:
        case Aggregate("min" | "max" | "min_by" | "max_by" as function, arguments, filter=None, order_by=()):
            if _can_skip(arguments[0]):
                return SortKey(arguments[-1], is_descending=function.startswith("max"), nulls_first=False)
    return None


def _demand_of_window(item: Item, predicate: Expression) -> _Demand | None:
    """Return the demand of a filter that keeps the rows that a window function numbers 1, as DISTINCT ON does."""
    match item.expression, conjuncts(predicate)[0]:
        case (
            Window("row_number" | "rank" | "dense_rank", partition_by=groups, order_by=(key, *others), filter=None),
            Call("op_=" | "op_<=", (Column(id=item.id), Literal(value=1))),
        ) if all(_can_skip(one.expression) for one in others):
            return _Demand(key, groups=groups)
    return None


def _can_skip(expression: Expression) -> bool:
    """Return True if a statement cannot notice for which rows the expression is evaluated."""
    return not may_fail(expression) and not is_volatile(expression)


def _can_group_by(key: Expression) -> bool:
    """Return True if the key is a plain column of an integer, text or UUID type."""
    return isinstance(key, Column) and (key.type.is_integer or key.type.kind in (TypeKind.TEXT, TypeKind.UUID))


# --- the search ------------------------------------------------------------------------------------------------------


class _Search:
    """Visits the shards and blocks of one scan, best first."""

    def __init__(
        self,
        scan: Scan,
        shards: Sequence[Shard],
        ranges: Sequence[ColumnRange],
        context: StatementContext,
        cutoff: _Cutoff | _GroupCutoffs,
    ) -> None:
        self._scan, self._shards, self._ranges, self._context, self._cutoff = scan, shards, ranges, context, cutoff
        #: A heap of (best rank, shard index, first row, block). A shard whose blocks are not listed yet has no block.
        self._waiting: list[tuple[float, int, int, BlockRows | None]] = []
        self._schema = arrow_schema(output_columns(scan))
        self._selection: RowSelection | None = None
        self._rows_left = _SPARE_BLOCKS * limits.SEGMENT_BLOCK_ROWS

    def run(self) -> list[BlockRows] | None:
        """Read blocks, best sort key first, and return in scan order the rows that may be among the leading ones.

        Rows that sort after the cutoff, the last row needed so far, are dropped. Blocks reached after the work budget
        is spent are returned whole and unfiltered. Return None if a search cannot find the rows faster than a scan.
        """
        cutoff, found = self._cutoff, list[tuple[int, int, BlockRows, np.ndarray | None]]()
        self._waiting = sorted((cutoff.rank_shard(shard), at, -1, None) for at, shard in enumerate(self._shards))
        while self._waiting and not cutoff.excludes_all(self._waiting[0][0]):
            bound, at, first, block = heapq.heappop(self._waiting)
            if block is None:
                self._list_blocks(at)
            elif not found and not self._prepare(block):
                return None
            elif not cutoff.excludes(block.block, bound):
                found.append((at, first, *(self._read(block) if self._rows_left > 0 else (block, None))))
        found.sort(key=lambda one: one[:2])
        kept = (block if ranks is None else cutoff.trim(block, ranks) for _, _, block, ranks in found)
        return [block for block in kept if block.row_count]

    def _list_blocks(self, at: int) -> None:
        """Queue the blocks of shard number ``at`` by their best sort key, and add to the budget of rows to read."""
        self._rows_left += limits.SEGMENT_BLOCK_ROWS
        for block in list_block_rows(self._scan, [self._shards[at]], self._ranges, self._schema):
            # As a float, the bound of a large integer is rounded like the ranks of the rows.
            heapq.heappush(self._waiting, (float(best_rank(block, self._cutoff.key)), at, block.block.first, block))

    def _prepare(self, first: BlockRows) -> bool:
        """Plan the filter before the first block is read. Return False if the search should be given up."""
        blocks = [first, *(block for *_, block in self._waiting if block is not None)]
        if self._scan.filter is not None:
            if is_open(AccessPath.ROW_SELECTION, self._context.settings):
                self._selection = plan_row_selection(self._scan, blocks, self._context)
            if self._selection is None or self._selection.remaining_filter is not None:
                return False
        return forces_optimizations(self._context) or self._cutoff.is_promising(blocks)

    def _read(self, block: BlockRows) -> _RankedRows:
        """Return the block's rows that pass the filter and may be among the leading rows, and their ranks.

        The cutoff is tightened with these rows, and the work is charged to the budget. The ranks are None if the rows
        were not ranked.
        """
        if self._selection is not None:
            self._rows_left -= self._selection.cost_rows(block)
            block = self._selection.select(block)
        self._rows_left -= block.row_count
        return self._cutoff.add(block) if block.row_count else (block, None)


class _Cutoff:
    """The rank of the last of the first ``count`` rows that were found so far."""

    def __init__(self, source: str, key: SortKey, count: int) -> None:
        self._source, self.key, self._count = source, key, count
        self._best: np.ndarray = np.empty(0)
        self._rank = math.inf

    def rank_shard(self, shard: Shard) -> float:
        """Return a lower bound on the rank of the rows that a scan of the shard sees."""
        shard.prepare_for_search()
        return float(best_rank_within(shard.bounds(self._source), self.key))

    def is_promising(self, blocks: Sequence[BlockRows]) -> bool:
        """Return True: with a single cutoff, the search is always worth trying."""
        return True

    def excludes_all(self, bound: float) -> bool:
        """Return True if rows whose best rank is ``bound`` all sort after the cutoff, so the search can stop."""
        return bound > self._rank

    def excludes(self, block: LiveBlock, bound: float) -> bool:
        """Return True if a block whose best rank is ``bound`` sorts wholly after the cutoff and can be skipped."""
        return bound > self._rank

    def add(self, block: BlockRows) -> _RankedRows:
        """Tighten the cutoff with the block's rows, and return those that do not sort after it, with their ranks."""
        ranks = row_ranks(block, self._source, self.key)
        self._best = np.concatenate([self._best, ranks[ranks <= self._rank]])
        if len(self._best) >= self._count:
            self._best = np.partition(self._best, self._count - 1)[: self._count]
            self._rank = float(self._best[-1])
        return _drop_behind(block, ranks, self._rank)

    def trim(self, block: BlockRows, ranks: np.ndarray) -> BlockRows:
        """Return the rows from :meth:`add` that are not behind the final cutoff."""
        return _drop_behind(block, ranks, self._rank)[0]


class _GroupCutoffs:
    """The rank of the first row that was found so far in each group. It has the methods of :class:`_Cutoff`."""

    def __init__(self, source: str, key: SortKey, groups: Sequence[str]) -> None:
        self._source, self.key, self._groups = source, key, tuple(groups)
        self._ranks: dict[Any, float] = {}

    def rank_shard(self, shard: Shard) -> float:
        """Return minus infinity, so that no shard is skipped."""
        return -math.inf  # Any shard may hold a group that the others lack.

    def is_promising(self, blocks: Sequence[BlockRows]) -> bool:
        """Return True if some block lies wholly behind the first one, and the groups of the largest can be listed."""
        reverse = SortKey(self.key.expression, not self.key.is_descending)
        worst = -best_rank(blocks[0], reverse)
        largest = max(blocks, key=lambda block: block.row_count).block
        return any(best_rank(one, self.key) > worst for one in blocks) and self._list_groups(largest) is not None

    def excludes_all(self, bound: float) -> bool:
        """Return False: the search cannot stop early, because any remaining block may hold a new group."""
        return False

    def excludes(self, block: LiveBlock, bound: float) -> bool:
        """Return True if every group in the block already has a row that ranks better than ``bound``."""
        groups = self._list_groups(block)
        return groups is not None and max(map(self._ranks.get, groups[1], repeat(math.inf))) < bound

    def add(self, block: BlockRows) -> _RankedRows:
        """Tighten each group's cutoff with the block's rows, and return those not after it, with their ranks.

        If the block has too many groups, return it unchanged, with None for the ranks.
        """
        if (groups := self._list_groups(block.block)) is None:
            return block, None
        if block.positions is None:
            name = f"leaders {self._groups} {self.key.is_descending} {self.key.nulls_first}"
            block = block.with_positions(
                block.block.compute_cached(self._source, name, lambda: self._find_leaders(block, *groups))
            )
        numbers, ranks = groups[0].take(block.positions), row_ranks(block, self._source, self.key)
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
        ranks, best = row_ranks(block, self._source, self.key), np.full(len(values), math.inf)
        np.fmin.at(best, numbers, ranks)
        positions = np.flatnonzero(~(ranks > best.take(numbers)))
        return positions, positions.nbytes + _GROUP_BYTES

    def _list_groups(self, block: LiveBlock) -> tuple[np.ndarray, list[Any]] | None:
        """Return the group number of each live row and the value of each group, or None if there are too many."""
        return block.compute_cached(self._groups[0], f"groups {self._groups}", lambda: _group_rows(block, self._groups))


def _group_rows(block: LiveBlock, sources: Sequence[str]) -> tuple[tuple[np.ndarray, list[Any]] | None, int]:
    """Return each row's group number and each group's value, or None if there are too many groups.

    The rows are grouped by the columns named ``sources``. The result is paired with its size in bytes, for the cache.
    """
    numbers: np.ndarray = np.zeros(0, np.intp)
    columns: list[pa.Array] = []
    for source in sources:
        codes = block.codes(source)
        if codes is not None and codes.dictionary is not None:
            values, own = codes.dictionary, codes.numbers
        else:
            values, own = distinct_values(block.column(source))
        if columns:
            pairs, numbers = distinct_values(pa.array(numbers.astype(np.int64) * len(values) + own))
            earlier, latest = np.divmod(pairs.to_numpy(), len(values))
            columns = [*(take_rows(column, earlier) for column in columns), take_rows(values, latest)]
        else:
            numbers, columns = own, [values]
        if len(columns[0]) > limits.LEADING_GROUPS_MAX:
            return None, _GROUP_BYTES
    lists = [column.to_pylist() for column in columns]
    size = numbers.nbytes + sum(column.nbytes + _GROUP_BYTES * len(column) for column in columns)
    return (numbers, lists[0] if len(lists) == 1 else list(zip(*lists, strict=True))), size


def _drop_behind(block: BlockRows, ranks: np.ndarray, cutoff: float | np.ndarray) -> tuple[BlockRows, np.ndarray]:
    """Return the block's rows that do not rank behind the cutoff, and their ranks. A rank of NaN never does."""
    (kept,) = (~(ranks > cutoff)).nonzero()
    return block.take(kept), ranks.take(kept)
