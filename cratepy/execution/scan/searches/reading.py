"""Chooses the order in which a search narrows its rows, and reads the columns of those that are left.

::

    the indexes of the scan ──▶ knn_match, among its candidates ──┬─ the best hits, then the filter ────┬─▶ columns
                                                                  ├─ the first rows, then MATCH ────────┤
                                                                  └─ MATCH, then the filter ────────────┘

The first two are for ORDER BY with LIMIT, by ``_score`` (:mod:`best_scores`) or by a column (:mod:`first_rows`).

Each shard has a *selection*, which tests conditions on bitmaps of its rows (:mod:`.selection`). A set of conditions is
a mask of bits, and ``decided`` has those that the returned rows are known to pass. The engine tests the rest.

A *text* is a MATCH predicate, and is *required* if every row of the result has to satisfy it. Its *hits* are the rows
that the text index finds. A *flag* is the Boolean column that stands for a MATCH or a ``knn_match``. ``may_try`` tells
whether the session allows a shortcut, and ``take_path`` notes that it was used. ``read_search`` is the general entry.
``read_first_matches`` is for a caller that has already counted the hits, and tries only the second way.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from pyroaring import BitMap

from cratepy import limits
from cratepy.execution.engine.engine import Engine
from cratepy.execution.engine.inputs import FragmentInput
from cratepy.execution.scan.block_rows import BlockRows, check_columns
from cratepy.execution.scan.block_scan import BlockScan, choose_shards_to_search
from cratepy.execution.scan.index_scans import build_match_queries
from cratepy.execution.scan.indexes.interface import ScanRequest
from cratepy.execution.scan.programs import ScanProgram
from cratepy.execution.scan.searches.best_scores import select_best
from cratepy.execution.scan.searches.conditions import SearchPlan
from cratepy.execution.scan.searches.first_rows import is_score, keep_first, plan_probes, probe_first
from cratepy.execution.scan.searches.nearest import NearestSearch, apply_nearest
from cratepy.execution.scan.searches.selection import COMPARED_ROWS_PER_HIT, ShardSelection, read_rows
from cratepy.functions.evaluate import limit_end
from cratepy.model.catalog.full_text import TextQuery
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.walk import column_ids
from cratepy.model.settings.access_paths import AccessPath, may_try, take_path
from cratepy.storage.operations import SearchRequest

if TYPE_CHECKING:
    from cratepy.storage.shard import Shard
    from cratepy.storage.text.matches import Matches


def read_search(
    program: ScanProgram, shards: Sequence[Shard], context: StatementContext, engine: Engine
) -> FragmentInput:
    """Return the input of any scan that has MATCH or ``knn_match``. Raises BadRequest for invalid arguments."""
    plan, request = program.analyze(SearchPlan), ScanRequest(program, context)
    nearest = [NearestSearch(match, shards[0].definition, context) for match in plan.nearest if shards]
    selections = _open_selections(request, shards, engine)
    for selection in selections if nearest else ():
        apply_nearest(selection, nearest)
    if selections and (count := _count_first_rows(plan, context)):
        return _read(request, selections, _select_first(selections, count, context), program.all_conditions)

    # Any number of rows may be left, so the other conditions are for the engine, which uses all threads.
    decided = program.all_conditions
    found = []
    # Under a LIMIT without ORDER BY, this is the number of rows that are still needed. Otherwise it is None.
    rows_left = request.find_limit(plan.of_flags)
    for selection in selections:
        selection.apply_required_texts(needs_all_scores=True)
        # Test only the conditions that need no engine: those that read only flags, and comparisons with constants.
        cheap = selection.decided | plan.of_flags | selection.comparisons.conditions
        rows = selection.filter(selection.rows, skipped=~cheap)
        decided &= cheap
        found.append(rows if rows_left is None or not 0 < rows_left < len(rows) else rows[:rows_left])
        if rows_left is not None:
            rows_left -= len(rows)
            if rows_left <= 0:
                break
    return _read(request, selections, found, decided)


def read_first_matches(
    request: ScanRequest, shards: Sequence[Shard], matches: Sequence[Matches], engine: Engine
) -> FragmentInput | None:
    """Return the first rows by a column of a search with many hits, or None if the hits are better listed."""
    plan = request.program.analyze(SearchPlan)
    if plan.order is None or not (count := _count_first_rows(plan, request.context)):
        return None
    rows = sum(live.live_count for of_shard in matches for live in of_shard.segments)
    probes = plan_probes(plan, count, hits=sum(of_shard.count for of_shard in matches), rows=rows)
    if not probes or not (selections := _open_selections(request, shards, engine)):
        return None
    if (found := probe_first(selections, plan.order[0].keys[0], count, probes)) is None:
        return None
    take_path(AccessPath.LEADING_ROWS, request.context)
    return _read(request, selections, found, request.program.all_conditions)


def _open_selections(request: ScanRequest, shards: Sequence[Shard], engine: Engine) -> list[ShardSelection]:
    """Return a selection for each shard in which the indexes of segments and shards leave any row."""
    plan, searches = request.program.analyze(SearchPlan), []
    required: Sequence[TextQuery] = ()
    if plan.texts:
        by_source = build_match_queries(request.program.plan, request.context)
        wanted = SearchRequest(
            queries=tuple(by_source[match.source] for match in plan.texts),
            required=plan.required_texts,
            sources=("_score",) if plan.score_ids else (),
        )
        required = wanted.queries[: wanted.required]
        shards = choose_shards_to_search(shards, request.bounds.ranges)
        searches = [shard.open_search(wanted) for shard in shards]
        request.text_matches = [search.match_all() for search in searches]
    scan = BlockScan(request, shards)
    selections = []
    for index, shard in enumerate(shards):
        if required and (not request.program.conditions or _has_few_hits(shard, required, searches[index].row_count)):
            # The other indexes are not asked, because they have nothing to decide, or the hits are few.
            blocks = _list_whole_blocks(request.program, shard, request.text_matches[index])
        else:
            blocks = scan.list_shard(index)
        if blocks:
            selections.append(ShardSelection(request, blocks, searches[index] if searches else None, engine))
    scan.notes.publish()
    return selections


def _has_few_hits(shard: Shard, required: Sequence[TextQuery], rows: int) -> bool:
    """Return True if testing the hits costs less than asking the other indexes about all rows of a large shard."""
    is_large = rows > limits.SEGMENT_BLOCK_ROWS and shard.cold is None
    return is_large and min(map(shard.estimate_hits, required)) * COMPARED_ROWS_PER_HIT < rows


def _list_whole_blocks(program: ScanProgram, shard: Shard, matches: Matches) -> Sequence[BlockRows]:
    """Return all rows of the blocks of a search, without asking any index about the other conditions."""
    blocks = shard.blocks_of(matches)
    check_columns(program.plan, blocks)
    return [BlockRows(block, program.plan.columns, program.whole.schema, number) for number, block in enumerate(blocks)]


def _count_first_rows(plan: SearchPlan, context: StatementContext) -> int | None:
    """Return how many rows ORDER BY with LIMIT needs, or None if the search has to return all."""
    if plan.order is None or context.calls_user_functions or not may_try(AccessPath.LEADING_ROWS, context):
        return None
    count = limit_end(plan.order[1], context)
    return count if count is not None and 0 < count <= limits.TOP_ROWS_MAX else None


def _select_first(selections: Sequence[ShardSelection], count: int, context: StatementContext) -> list[BitMap]:
    """Return the rows of each shard that pass the filter and may be among the first ``count``."""
    take_path(AccessPath.LEADING_ROWS, context)
    plan, found = selections[0].plan, None
    assert plan.order is not None
    keys = plan.order[0].keys
    if plan.texts and is_score(keys[0], plan) and keys[0].is_descending:
        found = select_best(selections, count, keeps_ties=len(keys) > 1)
    elif plan.required_texts:
        searches = [selection.search for selection in selections if selection.search is not None]
        hits, rows = sum(search.count_required() for search in searches), sum(search.row_count for search in searches)
        found = probe_first(selections, keys[0], count, plan_probes(plan, count, hits=hits, rows=rows))
    if found is None:
        for selection in selections:
            selection.apply_required_texts(
                needs_all_scores=not plan.score_ids.isdisjoint(column_ids(keys[0].expression))
            )
        found = [selection.filter(selection.rows) for selection in selections]
    return keep_first(selections, found, keys, count)


def _read(
    request: ScanRequest, selections: Sequence[ShardSelection], found: Sequence[BitMap], decided: int
) -> FragmentInput:
    """Return rows that pass the conditions ``decided``, without the columns that only those conditions read."""
    rest = request.program.narrow(decided)
    batches = read_rows(rest.plan.columns, list(zip(selections, found, strict=False)))
    request.context.tally.add_rows(sum(len(selection.tested) for selection in selections))
    return FragmentInput(rest.columns, [batches], remaining_scan=rest.plan if decided else None)
