"""Keeps the rows that the full-text index has found for the MATCH predicates that every row must satisfy.

The shards are searched before their blocks are listed, and the results are in ``ScanRequest.text_matches``. Listing the
matches of a block is the expensive part, so a scan with many matches defers that until it reads the block
(:func:`defer_search`).

A search that needs ``_score``, or has a MATCH below OR or NOT, runs in :mod:`cratepy.execution.scan.searches`.
"""

from __future__ import annotations

from collections.abc import Sequence

from cratepy.execution.scan.block_rows import BlockRows, UnsearchedRows
from cratepy.execution.scan.indexes.interface import Blocks, ScanRequest, Selection
from cratepy.execution.scan.programs import ScanProgram
from cratepy.model.plan.expressions import Column


def choose_matches(request: ScanRequest, given: Blocks) -> Blocks | None:
    """Return the rows that match. Once there are enough for a LIMIT, the remaining blocks are not searched."""
    if not request.text_matches:
        return None
    decided = given.decided | find_match_conditions(request)
    limit = request.find_limit(decided)
    kept: list[BlockRows] = []
    kept_rows = 0
    for unsearched in defer_search(request, given.parts):
        if limit is not None and kept_rows >= limit:
            break
        matching = unsearched.search()
        if matching.row_count:
            kept.append(matching)
            kept_rows += matching.row_count
    return Selection(kept, decided)


def defer_search(request: ScanRequest, blocks: Sequence[BlockRows]) -> list[UnsearchedRows]:
    """Pair each block with the search of its shard, so that its matches can be listed later."""
    by_segment = {id(live): matches for matches in request.text_matches for live in matches.segments}
    return [UnsearchedRows(rows, by_segment[id(rows.block.live)]) for rows in blocks]


def find_match_conditions(request: ScanRequest) -> int:
    """Return the conditions that are true in every row that the scan's search finds, or 0 if it has no search."""
    return request.program.analyze(_find_required_matches) if request.text_matches else 0


def _find_required_matches(program: ScanProgram) -> int:
    # The planner replaces each MATCH by a boolean column of the scan.
    required = {match.source for match in program.plan.matches if match.is_required}
    flag_ids = {column.id for column in program.plan.columns if column.source in required}
    conditions = 0
    for index, condition in enumerate(program.conditions):
        if type(condition) is Column and condition.id in flag_ids:
            conditions |= 1 << index
    return conditions
