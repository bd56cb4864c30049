"""Finds the rows that come first in the order of one column, such as the newest, from the bounds of shards and blocks.

::

  WHERE host = 'a' ORDER BY ts DESC LIMIT 1               the first rows of the scan
  SELECT min(ts), max(ts) … WHERE host = 'a'              the first row in each of several orders
  SELECT host, max(ts), max_by(x, ts) … GROUP BY 1        the first row of each group
  SELECT DISTINCT ON (host) * … ORDER BY host, ts DESC
  GROUP BY date_trunc('minute', ts) ORDER BY 1 LIMIT 5    the rows of the first buckets

Shards and blocks are visited in the order of their best value. The rows found so far set a cutoff (:mod:`cutoffs`), and
a shard, block or row that ranks behind it is left out. For groups there is a cutoff for each, and a block's dictionary
says which groups it holds. Directories of series narrow that search first, and also serve DISTINCT
(:mod:`series_groups`).

The operators above the scan give the same result as for all rows. If only the engine can
apply the filter or the order, :mod:`late_materialization` does the search instead.
"""

from __future__ import annotations

import heapq
import math
from collections.abc import Sequence
from functools import partial
from typing import Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.execution.engine.direct_kernels import evaluate_with_kernels
from cratepy.execution.scan.block_rows import BlockRows, UnsearchedRows, row_count
from cratepy.execution.scan.block_scan import BlockScan
from cratepy.execution.scan.cutoffs import SAMPLE_BLOCKS_MAX, Cutoff, GroupCutoffs, can_rank_blocks, has_bounds
from cratepy.execution.scan.group_keys import ColumnValue
from cratepy.execution.scan.indexes.comparisons import Comparisons, plan_comparisons
from cratepy.execution.scan.indexes.text_index import find_match_conditions
from cratepy.execution.scan.programs import ScanProgram
from cratepy.execution.scan.series_groups import RowPerGroup, TimeOrder, keep_group_rows
from cratepy.functions.evaluate import limit_end
from cratepy.model.plan.expressions import Aggregate, Call, Column, Expression, Literal, SortKey, Window, conjuncts
from cratepy.model.plan.relations import Aggregation, Filter, Item, Limit, Sort, WindowCalculation
from cratepy.model.plan.walk import column_ids
from cratepy.model.settings.access_paths import AccessPath, Declined, is_closed, note_path, pays
from cratepy.plan_analysis.can_raise import may_fail
from cratepy.plan_analysis.time_buckets import as_time_bucket
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.storage.chunks.dictionary_codes import Codes
from cratepy.storage.read.series_selection import SegmentSeries
from cratepy.types.arrow import arrow_type
from cratepy.types.data_types import TypeKind
from cratepy.types.fixed_width import from_numpy, view_numbers
from cratepy.work_budget import spend_work

#: The search reads about one block or run of each shard that it visits, and this many more. If the bounds have not
#: ruled out the other blocks by then, the column does not follow the order of writing, and the engine's threads are
#: faster.
_SPARE_BLOCKS: Final = 4
_ENTRY_BYTES: Final = 512

#: The rows that a search keeps, by the index of their shard and the number of their block.
_Found = dict[tuple[int, int], BlockRows]


class _Demand(msgspec.Struct, frozen=True):
    """The rows that the operators above a scan need: the first few by ``key``, or the first of each group."""

    key: SortKey
    #: The operator that says how many rows are needed, or None for one.
    limit: Limit | None = None
    groups: tuple[Expression, ...] = ()
    #: If set, the limit is a number of different values of this expression, which grows with the key.
    bucket: Expression | None = None
    keeps_ties: bool = True


def select_leading_rows(scan: BlockScan) -> list[BlockRows] | Declined | None:
    """Return, in scan order, a subset of the scan's rows that has all those that the operators above it need."""
    demands = scan.program.analyze(_find_demands)
    of_groups = scan.program.analyze(_find_row_per_group)
    if of_groups is not None and (blocks := _list_rows_of_groups(scan, of_groups)) is not None:
        if not demands:
            return _keep_distinct(scan, blocks, of_groups) if blocks else None
        if row_count(blocks) <= limits.LEADING_ROWS_MAX:
            return list(blocks)  # Ranking so few rows would cost more than it saves.
    if not demands or scan.has_peers:
        return None
    if not (count := 1 if (limit := demands[0].limit) is None else limit_end(limit, scan.context)):
        return None
    if scan.context.calls_user_functions:
        return Declined("the statement calls a user-defined function")
    if not 0 < count <= limits.LEADING_ROWS_MAX:
        return Declined("the limit is too large for a search by the bounds of blocks")
    sources = scan.program.analyze(_find_ranked_sources)
    cutoffs = [cutoff for demand in demands if (cutoff := _create_cutoff(demand, count, sources))]
    if len(cutoffs) < len(demands):
        return Declined("blocks can be ranked only by a column of numbers or times")
    if demands[0].bucket is not None:
        scan.request.searched_source = cutoffs[0].source
    search, kept = _Search(scan), _Found()
    for cutoff in cutoffs:
        found = search.run(cutoff, _SPARE_BLOCKS if demands[0].bucket is None else SAMPLE_BLOCKS_MAX)
        if isinstance(found, Declined):
            return found
        kept |= {place: _unite(block, kept.get(place)) for place, block in found.items()}
    if search.has_applied_filter and not scan.is_filtered:
        scan.decided = scan.program.all_conditions
        for path in AccessPath.COMPARISONS.with_group if search.comparisons else ():
            note_path(path, scan.context)
    return [kept[place] for place in sorted(kept) if kept[place].row_count]


def _list_rows_of_groups(scan: BlockScan, wanted: RowPerGroup) -> Sequence[BlockRows] | None:
    """List the scan's rows with only the wanted ones of each group. Return None if no directory could choose those."""
    context = scan.context
    if scan.request.text_matches or context.calls_user_functions or is_closed(AccessPath.SERIES_DIRECTORIES, context):
        return None
    has_reduced = False

    def reduce(segments: Sequence[SegmentSeries]) -> None:
        nonlocal has_reduced
        keep_group_rows(wanted, segments)
        has_reduced = has_reduced or any(segment.is_reduced for segment in segments)

    scan.request.reducer = reduce
    blocks = scan.list_blocks()
    return blocks if has_reduced else None


def _keep_distinct(scan: BlockScan, blocks: Sequence[BlockRows], wanted: RowPerGroup) -> list[BlockRows]:
    """Return the rows that directories have left, with one row for each value of a block that passes as a whole."""
    comparisons = plan_comparisons(scan.request, blocks) or Comparisons(scan.context)
    groups = [part.source for part in wanted.key if isinstance(part, ColumnValue)]

    def reduce(block: BlockRows) -> BlockRows:
        is_tested = (comparisons.conditions | block.decided) == scan.program.all_conditions
        if block.positions is not None or len(groups) > 1 or not is_tested or comparisons.list_undecided(block):
            return block
        if (codes := block.codes(groups[0])) is None:
            return block
        return block.with_positions(
            block.block.compute_cached(groups[0], "row of each", partial(_pick_row_of_each, codes))
        )

    return list(map(reduce, blocks))


def _pick_row_of_each(codes: Codes) -> tuple[np.ndarray, int]:
    """Return the ascending positions of one row for each code that occurs, and their size in bytes."""
    rows: np.ndarray = np.full(codes.count, -1)
    rows[codes.numbers] = np.arange(len(codes.numbers))
    return np.sort(rows[rows >= 0]), rows.nbytes + _ENTRY_BYTES


def _unite(block: BlockRows, other: BlockRows | None) -> BlockRows:
    """Return the rows that are in either of two selections of one block."""
    if other is None or block.positions is None:
        return block
    return other if other.positions is None else block.with_positions(np.union1d(block.positions, other.positions))


# --- plans -----------------------------------------------------------------------------------------------------------


def _find_ranked_sources(program: ScanProgram) -> dict[int, str]:
    """Return the sources of the scan's columns that have bounds, by column id."""
    return {column.id: column.source for column in program.plan.columns if has_bounds(column.source)}


def _find_demands(program: ScanProgram) -> list[_Demand]:
    """Return which leading rows the operators above a scan need, or nothing if they may need any row."""
    match program.parents:
        case [Sort(_, (key, *others)), Limit() as limit, *_] if all(_can_skip(other.expression) for other in others):
            return [_Demand(key, limit)]
        case [Aggregation() as step, *_] if demands := _find_demands_of_extremes(step):
            return demands
        case [Aggregation(keys=keys), Sort(_, (SortKey(Column(id=first)) as order, *_)), Limit() as limit, *_]:
            for value in (item.expression for item in keys if item.id == first):
                column = value if (bucket := as_time_bucket(value)) is None or bucket.has_zone else bucket.column
                if column.type.is_timestamp or column.type.is_integer:
                    return [_Demand(SortKey(column, order.is_descending, order.nulls_first), limit, bucket=value)]
        case [WindowCalculation(_, (item,)), Filter(_, predicate), *_]:
            return _find_demands_of_window(item, predicate)
    return []


def _find_row_per_group(program: ScanProgram) -> RowPerGroup | None:
    """Return the rows that are enough of each group, if the operators above a scan need only any one or the first."""
    sources = {column.id: column.source for column in program.plan.columns if not column.source.startswith("_")}
    match program.parents, program.analyze(_find_demands):
        case [Aggregation(keys=keys, aggregates=()), *_], _ if not any(is_volatile(group.expression) for group in keys):
            ids, key = sorted(column_ids(*(item.expression for item in keys))), None
        case _, [_Demand(SortKey(Column(id=first)) as order, groups=groups)] if first in sources:
            ids, key = sorted(column_ids(*groups)), TimeOrder(sources[first], is_last=order.is_descending)
        case _:
            return None
    if not ids or not sources.keys() >= {*ids}:
        return None
    return RowPerGroup(tuple(ColumnValue(sources[column_id]) for column_id in ids), key)


def _find_demands_of_extremes(step: Aggregation) -> list[_Demand]:
    """Return a demand for each order whose first row decides an aggregate, or nothing if other rows count too."""
    groups = tuple(item.expression for item in step.keys)
    if not all(map(_can_group_by, groups)):
        return []
    keeps_ties: dict[SortKey, bool] = {}
    for item in step.aggregates:
        match item.expression:
            case Aggregate("min" | "max" | "min_by" | "max_by" as name, (*values, Column() as column), filter=None) if (
                not item.expression.order_by and all(map(_can_skip, values))
            ):
                key = SortKey(column, is_descending=name.startswith("max"))
                keeps_ties[key] = bool(values) or keeps_ties.get(key, False)
            case _:
                return []
    demands = [_Demand(key, groups=groups, keeps_ties=ties) for key, ties in keeps_ties.items()]
    return [] if groups and len(demands) > 1 else demands


def _find_demands_of_window(item: Item, predicate: Expression) -> list[_Demand]:
    """Return the demand of a filter that keeps the rows that a window function numbers 1, as DISTINCT ON does."""
    match item.expression, conjuncts(predicate)[0]:
        case (
            Window("row_number" | "rank" | "dense_rank", partition_by=groups, order_by=(key, *others), filter=None),
            Call("op_=" | "op_<=", (Column(id=item.id), Literal(value=1))),
        ) if all(_can_skip(other.expression) for other in others) and all(map(_can_group_by, groups)):
            return [_Demand(key, groups=groups)]
    return []


def _can_skip(expression: Expression) -> bool:
    """Return True if a statement cannot notice for which rows the expression is evaluated."""
    return not may_fail(expression) and not is_volatile(expression)


def _can_group_by(key: Expression) -> bool:
    """Return True if the key is a plain column of an integer, text or UUID type."""
    return isinstance(key, Column) and (key.type.is_integer or key.type.kind in (TypeKind.TEXT, TypeKind.UUID))


def _create_cutoff(demand: _Demand, count: int, sources: dict[int, str]) -> Cutoff | GroupCutoffs | None:
    """Return the cutoff for a demand, or None unless its columns are among ``sources`` and its key has bounds."""
    columns = [
        value for value in (demand.key.expression, *demand.groups) if isinstance(value, Column) and value.id in sources
    ]
    if len(columns) <= len(demand.groups) or not can_rank_blocks(demand.key):
        return None
    source, *groups = (sources[column.id] for column in columns)
    if groups:
        return GroupCutoffs(source, demand.key, groups)
    find_buckets = None if demand.bucket is None else partial(_compute_buckets, demand.bucket, columns[0])
    return Cutoff(source, demand.key, count, keeps_ties=demand.keeps_ties, find_buckets=find_buckets)


def _compute_buckets(bucket: Expression, column: Column, values: np.ndarray) -> np.ndarray | None:
    """Return the bucket for each value of its column, or None if its kernel cannot compute them."""
    if bucket is column:
        return values
    batch = pa.record_batch([from_numpy(values.astype(np.int64), arrow_type(column.type))], [f"c{column.id}"])
    found = evaluate_with_kernels(bucket, batch)
    return None if found is None or found.null_count else view_numbers(found)


# --- the search ------------------------------------------------------------------------------------------------------


class _Search:
    """Visits the shards and blocks of one scan, best first."""

    def __init__(self, scan: BlockScan) -> None:
        self._scan = scan
        #: Tests the filter in each visited block. It is None until the first is read, or if nothing has to be tested.
        self.comparisons: Comparisons | None = None
        #: False once rows were kept that have not been tested against the scan's filter.
        self.has_applied_filter = True

    def run(self, cutoff: Cutoff | GroupCutoffs, spare_blocks: int) -> _Found | Declined:
        """Return the rows that pass the filter and do not rank behind the cutoff, which tightens as they are read.

        Blocks that are reached after the budget of work is spent are returned whole and unfiltered. A text index is
        asked only about the blocks that are visited.
        """
        scan, rows_left = self._scan, spare_blocks * limits.SEGMENT_BLOCK_ROWS
        matches = scan.request.text_matches
        found: dict[tuple[int, int], tuple[BlockRows, np.ndarray | None]] = {}
        # A heap of (best rank, shard index, block number, block). A shard whose blocks are not listed yet has no block.
        waiting: list[tuple[float, int, int, BlockRows | None]]
        # Matches are those of earlier segments, for which the bounds of a shard may no longer hold.
        ranks = [-math.inf] * len(scan.shards) if matches else map(cutoff.rank_shard, scan.shards)
        waiting = sorted((rank, index, -1, None) for index, rank in enumerate(ranks))
        while waiting and not cutoff.excludes_all(waiting[0][0]):
            bound, index, number, block = heapq.heappop(waiting)
            if block is None:
                rows_left += limits.SEGMENT_BLOCK_ROWS
                for listed in scan.list_shard(index):
                    heapq.heappush(waiting, (cutoff.rank_block(listed), index, listed.number, listed))
            elif not found and (declined := self._prepare(cutoff, [block, *(later for *_, later in waiting if later)])):
                return declined
            elif isinstance(cutoff, GroupCutoffs) and cutoff.excludes_groups(block.block, bound):
                continue
            elif rows_left <= 0:
                if matches:
                    return Declined("the first rows that match lie in too many blocks")
                found[index, number], self.has_applied_filter = (block, None), False
            else:
                if matches:
                    # Asking the index about a block costs as much as testing all its rows.
                    rows_left -= block.row_count
                    block = UnsearchedRows(block, matches[index]).search()
                block, cost = self._select(block, cutoff) if block.row_count else (block, 0)
                rows_left -= cost
                found[index, number] = cutoff.add(block) if block.row_count else (block, None)
        return {place: block if ranks is None else cutoff.trim(block, ranks) for place, (block, ranks) in found.items()}

    def _select(self, block: BlockRows, cutoff: Cutoff | GroupCutoffs) -> tuple[BlockRows, int]:
        """Return the rows of a block that have to be ranked, and the cost of finding and ranking them, in rows.

        The blocks of a sorted run all have to be visited, so together they count as one.
        """
        comparisons = self.comparisons
        overlapping = cutoff.count_overlapping(block)
        if isinstance(cutoff, Cutoff) and overlapping > 1 and (bounds := cutoff.find_bounds(block)):
            comparisons = (comparisons or Comparisons(self._scan.context)).restrict(bounds)
        cost = 0
        if comparisons is not None:
            cost = comparisons.cost_rows(block) // overlapping
            block = comparisons.select(block)
        is_cached = isinstance(cutoff, GroupCutoffs) and block.positions is None
        spend_work(cutoff.estimate_work(block))
        return block, cost + block.row_count // (overlapping if is_cached else 1)

    def _prepare(self, cutoff: Cutoff | GroupCutoffs, blocks: Sequence[BlockRows]) -> Declined | None:
        """Plan the filter before the first of the blocks is read. Return a reason if the search should be given up."""
        scan = self._scan
        matched = find_match_conditions(scan.request)
        if self.comparisons is None and not scan.request.is_filter_decided(matched):
            self.comparisons = plan_comparisons(scan.request, blocks)
            if self.comparisons is None or not scan.request.is_filter_decided(matched | self.comparisons.conditions):
                return Declined("a search by the bounds of blocks would need the engine for the filter")
        if isinstance(cutoff, GroupCutoffs) and not pays(scan.context, cutoff.is_promising(blocks)):
            return Declined("the blocks overlap in the sorted column, or have too many groups")
        return None
