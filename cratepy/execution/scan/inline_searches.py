"""Runs full-text searches on the event loop when they take less time than waking a thread.

These are top-k searches for rare words (``ORDER BY _score DESC LIMIT 10``) whose shards are all local. They never wait,
and their cost is known in advance from document frequencies. Other searches run on worker threads in :mod:`top_k`, or
in the engine.
"""

from __future__ import annotations

from operator import itemgetter
from typing import TYPE_CHECKING, Any, Final

from cratepy.execution.engine.constants import compute_constants
from cratepy.execution.scan.index_scans import ScanReader, build_scan_reader
from cratepy.execution.scan.top_k import TopKPlan, as_top_k_plan
from cratepy.model.plan.derived import derive
from cratepy.model.plan.expressions import Expression, Literal, Parameter
from cratepy.model.plan.plans import NO_STATEMENT, Plan, QueryPlan, StatementContext
from cratepy.resources.work_budget import run_if_warm
from cratepy.support.records import dataclass

if TYPE_CHECKING:
    from cratepy.shards.lifecycle.searchable_copies import SearchableCopies
    from cratepy.storage.text.top_k import Hit, ShortSearch

#: A full-text search that reads at most this many index entries in all shards runs on the event loop, in about 0.3 ms.
SEARCH_INLINE_ENTRIES: Final = 16_384
#: The values that such a search may return, at 1 to 2 µs each.
SEARCH_INLINE_VALUES: Final = 256

_BY_SCORE = itemgetter(0)


@dataclass(frozen=True, slots=True)
class _Search:
    """The parts of a top-k search that are the same on every execution of its plan."""

    best: TopKPlan
    #: The table and its shards, all of which are on this node.
    table_uuid: str
    shards: tuple[int, ...]
    #: The prebuilt reader, if the MATCH string and the row counts are literals.
    reader: ScanReader | None


class InlineSearches:
    """Runs cheap top-k searches inline. Each plan is analyzed once."""

    def __init__(self, copies: SearchableCopies, *, node_id: str) -> None:
        self._copies = copies
        self._node_id = node_id

    def is_search(self, plan: Plan) -> bool:
        """Return True if the plan is a local top-k full-text search that :meth:`try_search` may be able to run."""
        return type(plan) is QueryPlan and self._search_of(plan) is not None

    def try_search(self, plan: QueryPlan, context: StatementContext) -> list[tuple[Any, ...]] | None:
        """Run the search on the calling thread and return its rows, or return None if it must run the ordinary way.

        That is the case if it is too expensive, is not a top-k search on shards that are open here, or has a NULL
        search string or an unusable LIMIT or OFFSET. Raise CrateError if the search is invalid.
        """
        search = self._search_of(plan)
        if search is None:
            return None
        best = search.best
        reader = search.reader
        if reader is None:
            (text,) = compute_constants([best.scan.matches[0].text], context)
            if type(text) is not str:
                return None
            reader = build_scan_reader(best.scan, context)
        count, offset = compute_constants([best.count, best.count if best.offset is None else best.offset], context)
        offset = 0 if best.offset is None or offset is None else offset
        request = reader.top_k_request
        if request is None or request.limit is None or count is None or count < 0 or offset < 0:
            return None
        if (count + offset) * len(request.sources) > SEARCH_INLINE_VALUES:
            return None
        found: list[ShortSearch] = []
        cost = 0
        for number in search.shards:
            shard = self._copies.get(search.table_uuid, number)
            short = None if shard is None else shard.short_search(request)
            if short is None:
                return None
            cost += short.cost
            if cost > SEARCH_INLINE_ENTRIES:
                return None
            found.append(short)
        rows = run_if_warm(_merge_hits, found, best, reader, slice(offset, offset + count))
        context.tally.add_rows(len(rows or ()))
        return rows

    def _search_of(self, plan: QueryPlan) -> _Search | None:
        """Return the cached analysis of the plan, or None if it is not a local top-k search."""
        return derive(plan, _prepare_search, self._node_id)


def _prepare_search(plan: QueryPlan, node_id: str) -> _Search | None:
    """Analyze a plan for inline execution. Return None unless it is a top-k search with one MATCH on local shards."""
    if len(plan.phases) != 1 or plan.subplans or plan.tables_to_refresh:
        return None
    phase = plan.phases[0]
    best = as_top_k_plan(phase.relation)
    if best is None or len(best.scan.matches) != 1 or len(phase.shards) != 1:
        return None
    (source,) = phase.shards
    constants: list[Expression | None] = [best.scan.matches[0].text, best.count, best.offset]
    if source.node_id != node_id or not all(
        part is None or isinstance(part, Literal | Parameter) for part in constants
    ):
        return None
    reader = None
    match = best.scan.matches[0]
    if match.late_options or match.late_boosts:
        return None
    if isinstance(match.text, Literal) and type(match.text.value) is not str:
        return None
    if all(part is None or isinstance(part, Literal) for part in constants):
        reader = build_scan_reader(best.scan, NO_STATEMENT)
    return _Search(best, source.table_uuid, source.shards, reader)


def _merge_hits(
    searches: list[ShortSearch], best: TopKPlan, reader: ScanReader, wanted: slice
) -> list[tuple[Any, ...]]:
    """Merge the shards' hits by score and return the rows in ``wanted``. Columns are read only for those rows."""
    assert reader.top_k_request is not None
    numbered: list[tuple[float, int, Hit]] = [
        (-hit[0], shard_index, hit) for shard_index, search in enumerate(searches) for hit in search.hits()
    ]
    # The sort is stable: rows with equal scores stay in shard order, and in their order within the shard.
    numbered.sort(key=_BY_SCORE)
    chosen = numbered[wanted]
    sources = reader.top_k_request.sources
    # A column without a source is true in every row. That value is appended after the last column.
    places = [len(sources) if source is None else sources.index(source) for source in reader.sources]
    picked = [places[column] for column in best.columns]
    read: list[list[tuple[Any, ...]]] = []
    for shard_index, search in enumerate(searches):
        read.append(search.rows([hit for _, owner, hit in chosen if owner == shard_index]))
    rows = [iter(of_shard) for of_shard in read]
    result = []
    for _, shard_index, _ in chosen:
        row = (*next(rows[shard_index]), True)
        result.append(tuple([row[column] for column in picked]))
    return result
