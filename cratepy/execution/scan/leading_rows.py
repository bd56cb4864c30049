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
(:mod:`cratepy.storage.series.series_groups`).

The operators above the scan stay in the plan, and give the same result for the rows that are left as for all rows. If
only the engine can apply the filter or the order, :mod:`late_materialization` does the search instead.
"""

from __future__ import annotations

import heapq
import math
from collections.abc import Sequence
from functools import partial
from typing import Final, NamedTuple

import msgspec
import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.execution.rows.batch_expressions import evaluate_on_arrays
from cratepy.execution.scan.block_rows import BlockRows, UnsearchedRows, row_count
from cratepy.execution.scan.block_scan import BlockScan
from cratepy.execution.scan.cutoffs import (
    SAMPLE_BLOCKS_MAX,
    Cutoff,
    GroupCutoffs,
    RankedRows,
    can_rank_blocks,
    has_bounds,
)
from cratepy.execution.scan.indexes.comparisons import Comparisons, plan_comparisons
from cratepy.execution.scan.indexes.term_tests import plan_term_tests
from cratepy.execution.scan.indexes.text_index import find_match_conditions
from cratepy.execution.scan.programs import ScanProgram
from cratepy.functions.evaluate import limit_end
from cratepy.model.plan.expressions import Aggregate, Call, Column, Expression, Literal, SortKey, Window, conjuncts
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import Aggregation, Filter, Item, Limit, Sort, WindowCalculation
from cratepy.model.plan.walk import column_ids
from cratepy.model.settings.access_paths import AccessPath, Declined, is_closed, note_path, pays
from cratepy.plan_analysis.can_raise import may_fail
from cratepy.plan_analysis.time_buckets import as_time_bucket
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.resources.work_budget import spend_work
from cratepy.storage.chunks.dictionary_codes import Codes
from cratepy.storage.series.group_keys import ColumnValue
from cratepy.storage.series.series_groups import RowPerGroup, TimeOrder, keep_group_rows
from cratepy.storage.series.series_selection import SegmentSeries
from cratepy.types.arrow import arrow_type
from cratepy.types.data_types import TypeKind
from cratepy.types.fixed_width import from_numpy, is_fixed_width, view_numbers

#: The search reads about one block or run of each shard that it visits, and this many more. If the bounds have not
#: ruled out the other blocks by then, the column does not follow the order of writing, and the engine's threads are
#: faster.
_SPARE_BLOCKS: Final = 4
#: The memory of a cache entry beyond its data.
_ENTRY_BYTES: Final = 512

#: The index of a block's shard in the scan, and the block's number in that shard. They sort in scan order.
_BlockKey = tuple[int, int]
_RowsByBlock = dict[_BlockKey, BlockRows]


class _FirstRows(msgspec.Struct, frozen=True):
    """Says that the operators above a scan need only the first rows by ``key``, overall or in each group."""

    key: SortKey
    #: The operator that says how many rows are needed, or None if one is.
    limit: Limit | None = None
    #: If set, the first row of each group with equal values of these is needed.
    groups: tuple[Expression, ...] = ()
    #: If set, the limit is a number of different values of this expression, which grows with the key.
    bucket: Expression | None = None
    #: False if any of the rows with the first value will do, as for ``min(ts)``.
    keeps_ties: bool = True


def select_leading_rows(scan: BlockScan) -> list[BlockRows] | Declined | None:
    """Return, in scan order, a subset of the scan's rows that has all those that the operators above it need."""
    orders = scan.program.analyze(_find_first_rows)
    row_per_group = scan.program.analyze(_find_row_per_group)
    if row_per_group is not None:
        blocks = _list_rows_of_groups(scan, row_per_group)
        if blocks is not None and not orders:
            # `SELECT DISTINCT host` has no order to search in.
            return _keep_distinct(scan, blocks, row_per_group) if blocks else None
        if blocks is not None and row_count(blocks) <= limits.LEADING_ROWS_MAX:
            # The directories have left so few rows of `DISTINCT ON (host)` that ranking them would not pay.
            return list(blocks)
    if not orders or scan.has_peers:
        return None  # With peers, the nodes first compare their sort keys (:mod:`pre_execution`).
    return _search_first_rows(scan, orders)


def _search_first_rows(scan: BlockScan, orders: Sequence[_FirstRows]) -> list[BlockRows] | Declined | None:
    """Return the rows that come first in any of the orders. If all were tested, mark the scan's filter as decided."""
    # Only `SELECT min(ts), max(ts)` and the like have several orders, and those have neither a limit nor buckets.
    limit = orders[0].limit
    count = 1 if limit is None else limit_end(limit, scan.context)
    if not count:
        return None  # LIMIT 0 needs no search, and LIMIT NULL needs all rows.
    if scan.context.calls_user_functions:
        return Declined("the statement calls a user-defined function")
    if not 0 < count <= limits.LEADING_ROWS_MAX:
        return Declined("the limit is too large for a search by the bounds of blocks")
    sources = scan.program.analyze(_find_ranked_sources)
    cutoffs = []
    for order in orders:
        cutoff = _create_cutoff(order, count, sources, scan.context)
        if cutoff is None:
            return Declined("blocks can be ranked only by a column of numbers or times")
        cutoffs.append(cutoff)
    spare_blocks = _SPARE_BLOCKS
    if orders[0].bucket is not None:
        # The first five minutes may fill many blocks. Time slices can stand in for those of a sorted run.
        spare_blocks = SAMPLE_BLOCKS_MAX
        scan.request.searched_source = cutoffs[0].source

    search = _Search(scan)
    kept: _RowsByBlock = {}
    for cutoff in cutoffs:
        found = search.run(cutoff, spare_blocks)
        if isinstance(found, Declined):
            return found
        for block_key, rows in found.items():
            kept[block_key] = _unite(rows, kept.get(block_key))
    scan.visited_rows = sum(search.visited_rows.values())
    if search.has_applied_filter and not scan.is_filtered:
        scan.decided = scan.program.all_conditions
        if search.comparisons is not None:
            for path in AccessPath.COMPARISONS.with_group:
                note_path(path, scan.context)
        if search.term_tests is not None:
            for path in AccessPath.TERM_TESTS.with_group:
                note_path(path, scan.context)
    return [kept[block_key] for block_key in sorted(kept) if kept[block_key].row_count]


def _unite(rows: BlockRows, others: BlockRows | None) -> BlockRows:
    """Return the rows that are in either of two selections of one block."""
    if others is None or rows.positions is None:
        return rows
    if others.positions is None:
        return others
    return rows.with_positions(np.union1d(rows.positions, others.positions))


# --- one row for each group ------------------------------------------------------------------------------------------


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
    """Keep one row for each value in the blocks that no directory has narrowed, such as the newest."""
    comparisons = plan_comparisons(scan.request, blocks) or Comparisons(scan.context)
    sources = [part.source for part in wanted.key if isinstance(part, ColumnValue)]
    if len(sources) > 1:
        return list(blocks)  # For `DISTINCT metric, site`, no dictionary says which pairs occur.

    def reduce(rows: BlockRows) -> BlockRows:
        if rows.positions is not None:
            return rows
        # One row can stand for the others only if all pass the filter, as in a block that lies inside `ts >= 100`.
        has_only_comparisons = (comparisons.conditions | rows.decided) == scan.program.all_conditions
        if not has_only_comparisons or comparisons.list_undecided(rows):
            return rows
        codes = rows.codes(sources[0])
        if codes is None:
            return rows
        positions = rows.block.compute_cached(sources[0], "row of each", partial(_pick_row_of_each, codes))
        return rows.with_positions(positions)

    return list(map(reduce, blocks))


def _pick_row_of_each(codes: Codes) -> tuple[np.ndarray, int]:
    """Return the ascending positions of one row for each code that occurs, and their size in bytes."""
    row_of_code: np.ndarray = np.full(codes.count, -1)
    row_of_code[codes.numbers] = np.arange(len(codes.numbers))
    return np.sort(row_of_code[row_of_code >= 0]), row_of_code.nbytes + _ENTRY_BYTES


# --- what a plan needs -----------------------------------------------------------------------------------------------


def _find_first_rows(program: ScanProgram) -> list[_FirstRows]:
    """Return each order whose first rows the operators above a scan need, or nothing if they may need any row."""
    match program.parents:
        case [Sort(_, (key, *later_keys)), Limit() as limit, *_] if _can_skip_keys(later_keys):
            # `ORDER BY ts DESC, host LIMIT 10`. The later keys only decide among ties, which are all kept.
            return [_FirstRows(key, limit)]
        case [Aggregation() as aggregation, *_] if extremes := _find_extremes(aggregation):
            # `SELECT host, max(ts) … GROUP BY host`
            return extremes
        case [Aggregation() as aggregation, Sort(_, (key, *_)), Limit() as limit, *_]:
            # `SELECT date_trunc('minute', ts), count(*) … GROUP BY 1 ORDER BY 1 LIMIT 5`
            return _find_first_buckets(aggregation, key, limit)
        case [WindowCalculation(_, (item,)), Filter(_, predicate), *_]:
            # `DISTINCT ON (host) … ORDER BY host, ts DESC` is planned as a filter on `row_number()`.
            return _find_first_of_partitions(item, predicate)
    return []


def _find_extremes(aggregation: Aggregation) -> list[_FirstRows]:
    """Return each order whose first row decides an aggregate, or nothing if other rows count too, as for ``sum``."""
    groups = tuple(item.expression for item in aggregation.keys)
    if not all(map(_can_group_by, groups)):
        return []
    keeps_ties: dict[SortKey, bool] = {}
    for item in aggregation.aggregates:
        match item.expression:
            case Aggregate("min" | "max" | "min_by" | "max_by" as name, (*values, Column() as column), filter=None) if (
                not item.expression.order_by and all(map(_can_skip, values))
            ):
                # Any of the last rows gives `max(ts)`, but `max_by(x, ts)` has to choose among all of them.
                key = SortKey(column, is_descending=name.startswith("max"))
                keeps_ties[key] = bool(values) or keeps_ties.get(key, False)
            case _:
                return []
    if groups and len(keeps_ties) > 1:
        return []  # `SELECT host, min(ts), max(ts) … GROUP BY host` is left to the aggregation.
    return [_FirstRows(key, groups=groups, keeps_ties=has_ties) for key, has_ties in keeps_ties.items()]


def _find_first_buckets(aggregation: Aggregation, key: SortKey, limit: Limit) -> list[_FirstRows]:
    """Return the order of the column whose first values make up the first groups, or nothing if there is none."""
    if not isinstance(key.expression, Column):
        return []
    for item in aggregation.keys:
        if item.id != key.expression.id:
            continue
        # In `GROUP BY day`, each value of the column is a bucket of its own.
        column = item.expression
        bucket = as_time_bucket(item.expression)
        if bucket is not None and not bucket.has_zone:
            # `date_trunc('minute', ts)` grows with ts. In a time zone it need not, because clocks are turned back.
            column = bucket.column
        if column.type.is_timestamp or column.type.is_integer:
            return [_FirstRows(SortKey(column, key.is_descending, key.nulls_first), limit, bucket=item.expression)]
    return []


def _find_first_of_partitions(item: Item, predicate: Expression) -> list[_FirstRows]:
    """Return the order of a window function if a filter keeps only the rows that it numbers 1, and else nothing."""
    match item.expression, conjuncts(predicate)[0]:
        case (
            Window("row_number" | "rank" | "dense_rank", partition_by=groups, order_by=(key, *later_keys), filter=None),
            Call("op_=" | "op_<=", (Column(id=item.id), Literal(value=1))),
        ) if _can_skip_keys(later_keys) and all(map(_can_group_by, groups)):
            return [_FirstRows(key, groups=groups)]
    return []


def _find_row_per_group(program: ScanProgram) -> RowPerGroup | None:
    """Return what to ask of the directories of series, if the operators above a scan need one row of each group."""
    sources = {column.id: column.source for column in program.plan.columns if not column.source.startswith("_")}
    order = None
    match program.parents, program.analyze(_find_first_rows):
        case [Aggregation(keys=keys, aggregates=()), *_], _ if not any(is_volatile(item.expression) for item in keys):
            # `SELECT DISTINCT upper(host)` needs any row for each host.
            group_ids = column_ids(*(item.expression for item in keys))
        case _, [_FirstRows(SortKey(Column(id=sorted_id)) as key, groups=groups)] if sorted_id in sources:
            # `SELECT host, max(ts) … GROUP BY host` needs the last row for each host.
            group_ids = column_ids(*groups)
            order = TimeOrder(sources[sorted_id], is_last=key.is_descending)
        case _:
            return None
    if not group_ids or not all(column_id in sources for column_id in group_ids):
        return None  # There are no groups, or they depend on a system column.
    return RowPerGroup(tuple(ColumnValue(sources[column_id]) for column_id in sorted(group_ids)), order)


def _can_skip(expression: Expression) -> bool:
    """Return True if a statement cannot notice for which rows the expression is evaluated."""
    return not may_fail(expression) and not is_volatile(expression)


def _can_skip_keys(keys: Sequence[SortKey]) -> bool:
    return all(_can_skip(key.expression) for key in keys)


def _can_group_by(key: Expression) -> bool:
    """Return True if the key is a plain column of an integer, text or UUID type."""
    return isinstance(key, Column) and (key.type.is_integer or key.type.kind in (TypeKind.TEXT, TypeKind.UUID))


def _find_ranked_sources(program: ScanProgram) -> dict[int, str]:
    """Return the sources of the scan's columns that have bounds, by column id."""
    return {column.id: column.source for column in program.plan.columns if has_bounds(column.source)}


def _create_cutoff(
    order: _FirstRows, count: int, sources: dict[int, str], context: StatementContext
) -> Cutoff | GroupCutoffs | None:
    """Return the cutoff for an order, or None unless its columns are among ``sources`` and can rank blocks."""
    columns = []
    for expression in (order.key.expression, *order.groups):
        if not isinstance(expression, Column) or expression.id not in sources:
            return None
        columns.append(expression)
    if not can_rank_blocks(order.key):
        return None
    source, *group_sources = (sources[column.id] for column in columns)
    if group_sources:
        return GroupCutoffs(source, order.key, group_sources)
    find_buckets = None if order.bucket is None else partial(_compute_buckets, order.bucket, columns[0], context)
    return Cutoff(source, order.key, count, keeps_ties=order.keeps_ties, find_buckets=find_buckets)


def _compute_buckets(
    bucket: Expression, column: Column, context: StatementContext, values: np.ndarray
) -> np.ndarray | None:
    """Return the bucket for each value of its column, or None if NumPy cannot compute or hold them."""
    if bucket is column:
        return values
    if not is_fixed_width(arrow_type(bucket.type)):
        return None
    batch = pa.record_batch([from_numpy(values.astype(np.int64), arrow_type(column.type))], [f"c{column.id}"])
    result = evaluate_on_arrays((Item(0, "bucket", bucket),), batch, context)
    if isinstance(result, Declined) or result.column(0).null_count:
        return None
    return view_numbers(result.column(0))


# --- the search ------------------------------------------------------------------------------------------------------


class _Unvisited(NamedTuple):
    """A shard or block that the search has not looked at yet. As tuples, those with the best rank sort first."""

    #: No row of it has a lower rank than this.
    best_rank: float
    shard_index: int
    #: For a shard whose blocks are not listed yet, these are -1 and None.
    block_number: int
    rows: BlockRows | None


class _TestedRows(msgspec.Struct, frozen=True):
    """The rows of a block that pass the filter and have to be ranked."""

    rows: BlockRows
    #: The cost of finding and ranking them, as a number of rows.
    cost_rows: int


class _Search:
    """Visits the shards and blocks of one scan, best first."""

    def __init__(self, scan: BlockScan) -> None:
        self._scan = scan
        #: Tests the filter in each visited block. It is None until the first is read, or if nothing has to be tested.
        self.comparisons: Comparisons | None = None
        self.term_tests = plan_term_tests(scan.request)
        #: False once rows were kept that have not been tested against the scan's filter.
        self.has_applied_filter = True
        #: The rows of each visited block before the filter.
        self.visited_rows: dict[_BlockKey, int] = {}

    def run(self, cutoff: Cutoff | GroupCutoffs, spare_blocks: int) -> _RowsByBlock | Declined:
        """Return the rows that pass the filter and do not rank behind the cutoff, which tightens as they are read.

        Take ``ORDER BY ts DESC LIMIT 1``, and blocks whose times end at 300, 200 and 100. The first is read. If its
        last row that passes the filter has the time 150, the second is read too, but not the third.

        The search may read ``spare_blocks``, and one more for each shard that it lists. Later blocks are returned whole
        and unfiltered. A text index is asked only about the blocks that are visited.
        """
        scan = self._scan
        matches = scan.request.text_matches
        budget_rows = spare_blocks * limits.SEGMENT_BLOCK_ROWS
        visited: dict[_BlockKey, RankedRows] = {}
        heap = self._rank_shards(cutoff)
        while heap and not cutoff.excludes_all(heap[0].best_rank):
            best_rank, shard_index, block_number, rows = heapq.heappop(heap)
            if rows is None:
                # A shard comes next, so its blocks take its place in the heap.
                budget_rows += limits.SEGMENT_BLOCK_ROWS
                for listed in scan.list_shard(shard_index):
                    heapq.heappush(heap, _Unvisited(cutoff.rank_block(listed), shard_index, listed.number, listed))
                continue
            if not visited:
                declined = self._prepare(cutoff, [rows, *(later.rows for later in heap if later.rows is not None)])
                if declined is not None:
                    return declined
            if isinstance(cutoff, GroupCutoffs) and cutoff.excludes_groups(rows.block, best_rank):
                continue  # Each host of this block has a later row in a block that was visited.
            if budget_rows <= 0:
                if matches:
                    # The engine cannot test a MATCH, so this block cannot be left to it.
                    return Declined("the first rows that match lie in too many blocks")
                visited[shard_index, block_number] = rows, None
                self.visited_rows[shard_index, block_number] = rows.row_count
                self.has_applied_filter = False
                continue
            if matches:
                # Asking the index about a block costs as much as testing all its rows.
                budget_rows -= rows.row_count
                rows = UnsearchedRows(rows, matches[shard_index]).search()
            self.visited_rows[shard_index, block_number] = rows.row_count
            if rows.row_count:
                tested = self._test_block(rows, cutoff)
                rows = tested.rows
                budget_rows -= tested.cost_rows
            visited[shard_index, block_number] = cutoff.add(rows) if rows.row_count else (rows, None)
        # The rows of the earlier blocks were chosen by a cutoff that may have tightened since.
        return {key: rows if ranks is None else cutoff.trim(rows, ranks) for key, (rows, ranks) in visited.items()}

    def _rank_shards(self, cutoff: Cutoff | GroupCutoffs) -> list[_Unvisited]:
        """Return the scan's shards, best first. A sorted list is also a heap."""
        shards = self._scan.shards
        if self._scan.request.text_matches:
            # The matches may be those of an earlier refresh, for which the bounds of a shard no longer hold.
            return [_Unvisited(-math.inf, index, -1, None) for index in range(len(shards))]
        return sorted([_Unvisited(cutoff.rank_shard(shard), index, -1, None) for index, shard in enumerate(shards)])

    def _prepare(self, cutoff: Cutoff | GroupCutoffs, blocks: Sequence[BlockRows]) -> Declined | None:
        """Plan the filter before the first of the blocks is read. Return a reason if the search should be given up."""
        request = self._scan.request
        matched = find_match_conditions(request) | (self.term_tests.conditions if self.term_tests else 0)
        if self.comparisons is None and not request.is_filter_decided(matched):
            # A row may tighten the cutoff only if it is known to pass. That works for `host = 'a'`, but not `x > y`.
            self.comparisons = plan_comparisons(request, blocks)
            if self.comparisons is None or not request.is_filter_decided(matched | self.comparisons.conditions):
                return Declined("a search by the bounds of blocks would need the engine for the filter")
        if isinstance(cutoff, GroupCutoffs) and not pays(request.context, cutoff.is_promising(blocks)):
            return Declined("the blocks overlap in the sorted column, or have too many groups")
        return None

    def _test_block(self, rows: BlockRows, cutoff: Cutoff | GroupCutoffs) -> _TestedRows:
        """Apply the filter to a block. The blocks of a sorted run all have to be visited, so together they cost one."""
        comparisons = self.comparisons
        overlapping_blocks = cutoff.count_overlapping(rows)
        if isinstance(cutoff, Cutoff) and overlapping_blocks > 1:
            # With a cutoff at the time 150, testing `ts >= 150` along with the filter leaves few rows to rank.
            bounds = cutoff.find_bounds(rows)
            if bounds is not None:
                comparisons = (comparisons or Comparisons(self._scan.context)).restrict(bounds)
        cost_rows = 0
        if comparisons is not None:
            cost_rows = comparisons.cost_rows(rows) // overlapping_blocks
            rows = comparisons.select(rows)
        if self.term_tests is not None:
            # This counts for little, because the engine is no faster at it.
            cost_rows += self.term_tests.weigh(rows) * limits.SEGMENT_BLOCK_ROWS // limits.TERM_TEST_ROWS_MAX
            rows = self.term_tests.select(rows)
        spend_work(cutoff.estimate_work(rows))
        if isinstance(cutoff, GroupCutoffs) and rows.positions is None:
            # The first rows of the groups of a whole block are cached.
            return _TestedRows(rows, cost_rows + rows.row_count // overlapping_blocks)
        return _TestedRows(rows, cost_rows + rows.row_count)
