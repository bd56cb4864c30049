"""Answers a scan of a few rows from sorted indexes, without listing or decoding any block.

::

    conditions ─► probes ─► positions in each segment ─► live rows ─► other conditions ─► values, one by one
    ORDER BY … LIMIT ─► all segments' indexes in order ─┘  (in rounds, until enough rows have passed)

The real number of positions decides. If there are too many, or a segment has no index, the ordinary scan runs, in which
the same indexes narrow the blocks (:mod:`cratepy.execution.scan.indexes.sorted_indexes`).

A *probe* is the keys to search one index for (:mod:`.probes`), and a *walk* reads an index in order. A set of
conditions is a mask of bits, and ``decided`` has those that the found rows are known to pass. Start at
``look_up_rows``.

A shard's rows are in *segments*, which consist of *blocks*. A *position* is a row's number in its segment, and a *live*
row is one that is not deleted. The other borrowed terms are:

* A *search* has one probe, or one for each branch of an OR. An index is *exact* if it finds only rows that have the
  keys.
* An *access path* is a way to read that a session can *close*. Here it is the *stored* indexes of CREATE INDEX, the
  *adaptive* ones that a node builds in memory, or ``LEADING_ROWS`` for walks.
* The ``LookupPlan`` lists the indexes that match the filter (``choices``) or the ORDER BY (``orders``). It also
  remembers what earlier executions found worthwhile (``has_adaptive`` and ``walks``).
* ``RowTests`` tests the undecided conditions: ``compare`` the simple comparisons, and ``evaluate`` the rest.
* ``spend_work`` and ``leave_event_loop`` move the scan to a worker thread if it is too long for the event loop. The
  unit is a nanosecond, which is also about what a byte costs.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import cached_property
from typing import TYPE_CHECKING, Final, NamedTuple

from cratepy import limits
from cratepy.errors import CrateError, ShardFailed
from cratepy.execution.engine.inputs import FragmentInput
from cratepy.execution.rows.executor import RowInput
from cratepy.execution.scan.lookups.plans import LookupPlan, find_lookup_plan
from cratepy.execution.scan.lookups.probes import Search, bind_order, list_searches
from cratepy.execution.scan.lookups.row_tests import RowTests
from cratepy.execution.scan.programs import ScanProgram
from cratepy.execution.scan.pruning import FilterBounds
from cratepy.functions.evaluate import limit_end
from cratepy.model.plan.plans import StatementContext
from cratepy.model.settings.access_paths import AccessPath, is_closed, note_path
from cratepy.plan_analysis.index_conditions import OrderMatch, find_order
from cratepy.resources.work_budget import leave_event_loop, spend_work
from cratepy.storage.buffer.buffered_segment import SearchableSegment
from cratepy.storage.head.head_segment import HeadSegment
from cratepy.storage.index.ordered import walk_in_order
from cratepy.storage.index.sorted_index import SortedIndex
from cratepy.storage.index.specs import IndexSpec
from cratepy.storage.operations import ColumnRange
from cratepy.storage.read.fetching import LocatedRow, SegmentHits, ShardView, fetch_column, locate_rows
from cratepy.storage.read.segment_indexes import find_index, request_index
from cratepy.storage.segment.stored_blocks import SegmentDamaged

if TYPE_CHECKING:
    from cratepy.storage.shard import Shard

#: The rows that are fetched one by one, and their estimated bytes.
FETCHED_ROWS_MAX: Final = 16_384
FETCHED_BYTES_MAX: Final = 8 * limits.MIB
#: Reading an index in order gives up once testing its rows has taken about this many nanoseconds.
WALK_WORK_NS_MAX: Final = 20_000_000
#: Fetching is faster than any scan for this many rows, and for some more for each block and each key that is sought.
_ROWS_OF_ANY_SCAN: Final = 256
_ROWS_PER_BLOCK: Final = 16
_ROWS_PER_KEY: Final = 4
#: If an index finds at most this many rows, asking another would cost more than it can save.
_FEW_ROWS: Final = 32
#: A segment of up to this many rows is indexed on the spot, so that each refresh does not send lookups back to scans.
_SMALL_SEGMENT_ROWS: Final = 4_096
#: Without an index, finding the first rows of a segment costs at least as much as scanning this many.
_ORDER_SCAN_ROWS: Final = 16_384


class _Hits(NamedTuple):
    """What a search has found, including deleted rows."""

    search: Search
    segments: list[SegmentHits]
    row_count: int
    is_exact: bool


class _Found(NamedTuple):
    """Live rows among which are all that the statement needs."""

    rows: list[LocatedRow]
    decided: int
    paths: Iterable[AccessPath]
    #: The positions that the indexes have returned.
    examined: int


def look_up_rows(program: ScanProgram, shards: Sequence[Shard], context: StatementContext) -> FragmentInput | None:
    """Return the input of a scan if sorted indexes show that it needs few rows, and otherwise None."""
    if not shards or not program.analyze(_may_need_few_rows):
        return None
    plan = find_lookup_plan(program, shards[0].layout)
    # `can_fetch` is False if a column cannot be read for single rows.
    if not (plan.can_fetch and (plan.has_stored or plan.has_adaptive or plan.orders)):
        return None
    paths = [path for path in (AccessPath.STORED_INDEXES, AccessPath.ADAPTIVE_INDEXES) if not is_closed(path, context)]
    segments = _list_segments(shards, plan) if paths else None
    found = _Lookup(program, plan, segments, paths, context).find_rows() if segments else None
    if found is None:
        # Later executions skip the adaptive indexes, until an ordinary scan finds one useful again.
        plan.has_adaptive = False
        return None
    # An expensive condition, such as a regular expression, is still to be evaluated.
    if program.costly_conditions & ~found.decided:
        leave_event_loop()
    # This is the scan without the decided conditions, and without the columns that only they read.
    rest = program.narrow(found.decided)
    columns = [fetch_column(found.rows, column.source) for column in rest.plan.columns]
    # EXPLAIN ANALYZE shows the number of different blocks. A located row's first field is its block.
    blocks = len({id(row[0]) for row in found.rows}) if context.is_profiled else None
    for path in (*found.paths, AccessPath.ROW_SELECTION):
        note_path(path, context, rows=found.examined, blocks=blocks)
    context.tally.add_rows(found.examined)
    rows = RowInput(rest.columns, list(zip(*columns, strict=True)))
    return rows.to_lazy_input(rest.plan if found.decided else None)


def _may_need_few_rows(program: ScanProgram) -> bool:
    return bool(program.conditions or find_order(program.parents)[0])


def _list_segments(shards: Sequence[Shard], plan: LookupPlan) -> list[tuple[ShardView, SearchableSegment]] | None:
    """Return the segments in scan order, or None if the rows of one cannot be fetched singly."""
    segments = []
    for shard in shards:
        # A cold shard has its segments in a repository.
        if shard.cold is not None or not plan.fits((view := shard.open_view()).layout):
            return None
        for live in view.segments:
            # A head holds the newest rows of time series in memory, and they cannot be fetched by position.
            if type(live.segment) is HeadSegment:
                return None
            segments.append((view, live))
    return segments


class _Lookup:
    """Chooses among the indexes for one execution of a scan."""

    def __init__(
        self,
        program: ScanProgram,
        plan: LookupPlan,
        segments: Sequence[tuple[ShardView, SearchableSegment]],
        paths: Sequence[AccessPath],
        context: StatementContext,
    ) -> None:
        self._program, self._plan, self._context = program, plan, context
        self._segments, self._paths = segments, paths

    def find_rows(self) -> _Found | None:
        """Return the rows of the most selective search, or the first rows of an order if those are likely fewer."""
        orders = [] if is_closed(AccessPath.LEADING_ROWS, self._context) else self._plan.orders
        count = self._count_wanted(orders[0]) if orders else 0
        # Unless the ordered index serves all conditions, it may have to pass over most of the table.
        is_walk_short = count > 0 and orders[0].conditions == self._program.all_conditions
        # A short walk reads about `count` rows, so a search is preferred only if it finds hardly more. If the walks
        # then fail, the search is repeated with the full limit.
        hits = self._search_best(max(2 * count, _FEW_ROWS) if is_walk_short else FETCHED_ROWS_MAX)
        if hits is None and count:
            for order in orders:
                if (found := self._walk(order, count)) is not None:
                    return found
            if is_walk_short:
                hits = self._search_best(FETCHED_ROWS_MAX)
        if hits is None:
            return None
        rows, size = locate_rows(hits.segments)
        if size > FETCHED_BYTES_MAX:
            return None
        spend_work(size)
        decided = hits.search.decided if hits.is_exact else 0
        if decided != self._program.all_conditions:
            tests = RowTests(self._program, decided, self._context)
            rows, decided = tests.compare(rows), tests.decided
        return _Found(rows, decided, dict.fromkeys([probe.path for probe in hits.search.probes]), hits.row_count)

    def _count_wanted(self, order: OrderMatch) -> int:
        """Return how many first rows the statement needs, or 0 if they are not few."""
        # An order without a LIMIT operator needs only one row. `limit_end` is LIMIT plus OFFSET.
        count = 1 if order.limit is None else limit_end(order.limit, self._context)
        return count if count is not None and 0 < count <= limits.TOP_ROWS_MAX else 0

    def _search_best(self, rows_max: int) -> _Hits | None:
        """Return the hits of the search that finds the fewest rows, or None if each finds too many."""
        plan, best = self._plan, None
        paths = self._paths if plan.has_adaptive else [p for p in self._paths if p is AccessPath.STORED_INDEXES]
        worthwhile = _ROWS_OF_ANY_SCAN + _ROWS_PER_BLOCK * sum([len(live.segment.blocks) for _, live in self._segments])
        mean_rows = sum([live.segment.rows for _, live in self._segments]) // len(self._segments)
        for search in list_searches(plan, plan.choices, paths, self._context, mean_rows):
            keys = sum([probe.key_count for probe in search.probes])
            hits = self._search(search, min(rows_max, worthwhile + _ROWS_PER_KEY * keys))
            if hits is not None:
                # A further search has to find fewer rows than this one.
                best, rows_max = hits, hits.row_count - 1
                if hits.row_count <= _FEW_ROWS:
                    break
        return best

    def _search(self, search: Search, rows_max: int) -> _Hits | None:
        """Probe all segments. Return None if they have more than ``rows_max`` positions, or one lacks an index."""
        by_segment: dict[int, list[int]] = {}
        count, is_exact = 0, True
        for probe in search.probes:
            indexes = self._open_indexes(probe.spec, probe.path)
            if indexes is None:
                return None
            for number, index in indexes.items():
                positions = index.find(probe.lookup, rows_max - count)
                if positions is None:
                    return None
                if found := positions.tolist():
                    count += len(found)
                    is_exact &= index.is_exact
                    # Two branches of an OR may find the same row.
                    by_segment[number] = sorted({*found, *by_segment[number]}) if number in by_segment else found
        segments = [(*self._segments[number], by_segment[number]) for number in sorted(by_segment)]
        return _Hits(search, segments, count, is_exact)

    def _walk(self, order: OrderMatch, count: int) -> _Found | None:
        """Read an index in order until ``count`` rows have passed the filter. Return None if that takes too long."""
        plan, context, key = self._plan, self._context, order.first_key
        spec, path = plan.indexes[order.key.number]
        # Recent walks have failed, so some executions do not try.
        if plan.walks.should_skip():
            return None
        # `bind_order` gives the range of keys to read, or None if this execution's values do not leave them in order.
        if path not in self._paths or (key_range := bind_order(spec, order, context)) is None:
            return None
        tests = RowTests(self._program, 0, context)
        # None means that some condition cannot be evaluated for single rows.
        if (row_ns := tests.estimate_row()) is None:
            return None
        if (indexes := self._open_indexes(spec, path, requests_missing=True)) is None:
            return None
        rounds = walk_in_order(
            list(indexes.values()),
            key_range,
            rows=count,
            parts=order.ordered,
            is_descending=key.is_descending,
            nulls_first=key.nulls_first,
        )
        if rounds is None:
            return None
        segments = [self._segments[number] for number in indexes]
        kept: list[LocatedRow] = []
        examined = total_size = 0
        # Each round has the next rows in order, as pairs of an index into `segments` and positions.
        for found in rounds:
            examined += sum([len(positions) for _, positions in found])
            if examined * row_ns > WALK_WORK_NS_MAX:
                plan.walks.record_failure()
                return None
            rows, size = locate_rows([(*segments[number], positions.tolist()) for number, positions in found])
            total_size += size
            if total_size > FETCHED_BYTES_MAX:
                return None
            spend_work(size)
            try:
                kept += tests.evaluate(tests.compare(rows))
            except ShardFailed:
                raise
            except CrateError:
                # A condition has failed for some row. Leave it to the ordinary scan, which may never have to evaluate
                # that row.
                return None
            if len(kept) >= count:
                break
        if len(kept) > 4 * count + _ROWS_OF_ANY_SCAN:
            # Far more rows than wanted have been kept, because many have the same key. A scan ranks those faster.
            plan.walks.record_failure()
            return None
        plan.walks.record_success()
        return _Found(kept, self._program.all_conditions, (path,), examined)

    def _open_indexes(
        self, spec: IndexSpec, path: AccessPath, *, requests_missing: bool = False
    ) -> dict[int, SortedIndex] | None:
        """Return the index of each segment that may have a row, by the segment's number, or None if one is missing.

        With ``requests_missing``, a missing index is also requested, so that later executions may have it.
        """
        indexes: dict[int, SortedIndex] = {}
        missing = []
        try:
            for number, (view, live) in enumerate(self._segments):
                if (index := find_index(live.segment, spec, view.layout, view.cache)) is not None:
                    indexes[number] = index
                else:
                    missing.append(number)
            if not missing:
                return indexes
            # An index is in use if it is declared, or if some segment has it. A small segment is then indexed at once.
            # Any other segment may lack the index only if the statistics of its blocks rule out all of its rows
            # (`matching_blocks`).
            is_in_use = bool(indexes) or path is AccessPath.STORED_INDEXES
            is_complete = True
            if not (is_in_use or requests_missing):
                return None
            for number in missing:
                view, live = self._segments[number]
                segment, layout = live.segment, view.layout
                if is_in_use and segment.rows <= _SMALL_SEGMENT_ROWS:
                    if (index := find_index(segment, spec, layout, view.cache, at_once=True)) is None:
                        return None
                    indexes[number] = index
                elif segment.matching_blocks(self._ranges, layout):
                    if not requests_missing:
                        return None
                    is_complete = False
                    request_index(segment, spec, layout, view.cache, scanned_rows=min(segment.rows, _ORDER_SCAN_ROWS))
        except SegmentDamaged as error:
            raise view.fail_as_corrupt(error) from error
        return dict(sorted(indexes.items())) if is_complete and is_in_use else None

    @cached_property
    def _ranges(self) -> Sequence[ColumnRange]:
        """The ranges of values that the filter allows in each column."""
        return FilterBounds(self._program, self._context).ranges
