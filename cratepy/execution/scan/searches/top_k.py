"""Runs a top-k full-text search (``ORDER BY _score DESC LIMIT 10``) on one node without the engine.

It applies when a query's only phase just merges each shard's top rows, limits them and selects columns. The engine
would take three times as long, because it has to plan SQL text and build batches for a handful of rows.

Each shard returns its ``OFFSET + LIMIT`` best hits, which are then merged by score. For ``LIMIT 2 OFFSET 1``, the
scores 9, 5, 4 of one shard and 7, 6, 1 of another give 7 and 6. Equal scores stay in the order of their shards.

:class:`InlineSearches` does this on the event loop, if the words are so rare that it takes less time than waking a
thread. Their document frequencies tell that in advance. Otherwise :class:`TopKSearch` does it on worker threads.

A column's *source* is its name in storage. A ``ScanReader`` has the request that is sent to each shard
(``top_k_request``). ``derive(plan, function, …)`` calls a function once and keeps the result with the plan.
``run_path`` calls a shortcut, and returns None if the session has turned it off or it returns ``Declined``.
"""

from __future__ import annotations

from collections.abc import Sequence
from operator import itemgetter
from typing import TYPE_CHECKING, Any, Final

from cratepy.execution.engine.constants import compute_constants
from cratepy.execution.scan.index_scans import ScanReader, build_scan_reader, needs_only_index
from cratepy.execution.scan.searched_copies import choose_searched_copies
from cratepy.model.plan.derived import derive
from cratepy.model.plan.expressions import Column, Expression, Literal, Parameter
from cratepy.model.plan.plans import NO_STATEMENT, Plan, QueryPlan, StatementContext
from cratepy.model.plan.relations import Limit, Project, Relation, Scan, Sort
from cratepy.model.settings.access_paths import AccessPath, Declined, run_path
from cratepy.resources.work_budget import run_if_warm
from cratepy.runtime.clock import Clock
from cratepy.runtime.tasks import run_concurrently
from cratepy.shards.lifecycle.workers import Workers
from cratepy.support.records import dataclass

if TYPE_CHECKING:
    from cratepy.shards.reading.searchable_copies import SearchableCopies
    from cratepy.storage.shard import Shard
    from cratepy.storage.text.top_k import Hit, ShortSearch

#: A full-text search that reads at most this many index entries in all shards runs on the event loop, in about 0.3 ms.
SEARCH_INLINE_ENTRIES: Final = 16_384
#: The values that such a search may return, at 1 to 2 µs each.
SEARCH_INLINE_VALUES: Final = 256
#: If the first shards of a full-text search take longer than this, the rest run on one thread each. A thread costs
#: about 0.1 ms.
SEARCH_ALONE_S: Final = 0.000_5
#: Larger results are sorted by the engine.
_ROWS_MAX: Final = 256
#: Sources whose values a shard returns as JSON strings.
_JSON_SOURCES: Final = frozenset({"_doc", "_raw"})

_BY_SCORE: Final = itemgetter(0)


@dataclass(frozen=True, slots=True)
class TopKPlan:
    """A query that only merges the top-scoring rows of its scan."""

    scan: Scan
    #: The indexes of the output columns, and of the score, among the scan's columns.
    columns: tuple[int, ...]
    score: int
    count: Expression
    offset: Expression | None


def as_top_k_plan(relation: Relation) -> TopKPlan | None:
    """Return the relation as a merge of each shard's top-scoring rows, or None if it does more than that."""
    # ``scan.best`` is set if each shard has to return only its rows with the highest scores.
    match relation.child if isinstance(relation, Project) else relation:
        case Limit(child=Sort(child=Scan() as scan, keys=(key,)), count=count, offset=offset) if (
            scan.best is not None
            and not scan.best.with_ties
            and needs_only_index(scan)
            and count is not None
            and isinstance(key.expression, Column)
        ):
            wanted = [column.id for column in scan.columns]
            if isinstance(relation, Project):
                wanted = [item.expression.id for item in relation.items if isinstance(item.expression, Column)]
                if len(wanted) < len(relation.items):
                    return None
            index_by_id = {column.id: i for i, column in enumerate(scan.columns)}
            columns = tuple(index_by_id[i] for i in wanted)
            return TopKPlan(scan, columns, index_by_id[key.expression.id], count, offset)
        case _:
            return None


def _compute_range(plan: TopKPlan, context: StatementContext) -> slice | None:
    """Return the merged rows that OFFSET and LIMIT select, or None if LIMIT is NULL or either is negative."""
    if plan.offset is None:
        (count,) = compute_constants([plan.count], context)
        offset = 0
    else:
        count, offset = compute_constants([plan.count, plan.offset], context)
        offset = offset or 0  # OFFSET NULL skips nothing.
    if count is None or count < 0 or offset < 0:
        return None
    return slice(offset, offset + count)


def _locate_columns(reader: ScanReader) -> list[int]:
    """Return the index of each of the scan's columns in the rows that a shard returns.

    A column without a source is true in every row. Callers append that value after a row's last column.
    """
    assert reader.top_k_request is not None
    sources = reader.top_k_request.sources
    return [len(sources) if source is None else sources.index(source) for source in reader.sources]


# --- on worker threads -----------------------------------------------------------------------------------------------


class TopKSearch:
    """A top-k search over several shards. Each shard is read once, on any thread, and then the rows are merged.

    Most searches take less time than waking a thread, so one thread starts reading all shards. If that takes too long,
    the remaining shards are read in parallel.
    """

    def __init__(
        self, plan: TopKPlan, reader: ScanReader, shards: Sequence[Shard], wanted: slice, clock: Clock
    ) -> None:
        self._shards = shards
        self._wanted = wanted
        self._clock = clock
        self._found: list[list[tuple[Any, ...]]] = [[] for _ in shards]
        #: The indexes of the shards that have not been read yet.
        self.unread_shards = list(reversed(range(len(shards))))
        assert reader.top_k_request is not None
        self._request = reader.top_k_request
        self._plan = plan
        self._indexes = _locate_columns(reader)

    def read_shard(self, shard_index: int) -> None:
        """Read and keep the top rows of one shard. Call this on a worker thread."""
        self._found[shard_index] = [(*row, True) for row in self._shards[shard_index].search_top_k(self._request)]

    def read_sequentially(self) -> None:
        """Read shards one after another until all are read or the time budget is used up.

        Their rows are kept for the merge; :meth:`finish` reads the shards that are left. Call this on a worker thread.
        """
        until = self._clock.monotonic() + SEARCH_ALONE_S
        while self.unread_shards:
            self.read_shard(self.unread_shards.pop())
            if self._clock.monotonic() > until:
                return

    async def finish(self, workers: Workers) -> list[tuple[Any, ...]]:
        """Read the remaining shards in parallel and return the merged rows. Raise the first error if a read fails."""
        await run_concurrently(self.unread_shards, lambda index: workers.compute(self.read_shard, index))
        return await workers.compute(self.merge_rows)

    def merge_rows(self) -> list[tuple[Any, ...]]:
        """Merge the rows of all shards by score and return the requested range as SQL values.

        Every shard must have been read.
        """
        indexes, columns = self._indexes, self._plan.columns
        rows = [row for of_shard in self._found for row in of_shard]
        rows.sort(key=itemgetter(indexes[self._plan.score]), reverse=True)
        return [tuple([row[indexes[column]] for column in columns]) for row in rows[self._wanted]]


def create_top_k_search(
    plan: TopKPlan, shards: Sequence[Shard], context: StatementContext, clock: Clock
) -> TopKSearch | None:
    """Create the search of a top-k plan over the scan's local shards.

    Return None if the rows must be sorted like any others. The statement's notes then say why.
    """

    def create() -> TopKSearch | Declined:
        wanted = _compute_range(plan, context)
        if wanted is None or wanted.stop > _ROWS_MAX:
            return Declined("the limit is too large to merge the best matches of the shards directly")
        reader = build_scan_reader(plan.scan, context)
        if reader.top_k_request is None or _JSON_SOURCES.intersection(reader.top_k_request.sources):
            return Declined("the query selects whole documents, or no rows")
        searched = choose_searched_copies(plan.scan, shards, context)
        return TopKSearch(plan, reader, searched, wanted, clock)

    return run_path(AccessPath.LEADING_ROWS, context, create)


# --- on the event loop -----------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class _InlinePlan:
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
        return type(plan) is QueryPlan and derive(plan, _plan_inline, self._node_id) is not None

    def try_search(self, plan: QueryPlan, context: StatementContext) -> list[tuple[Any, ...]] | None:
        """Run the search on the calling thread and return its rows, or return None if it must run the ordinary way.

        That is the case if it is too expensive, is not a top-k search on shards that are open here, or has a NULL
        search string or an unusable LIMIT or OFFSET. Raise CrateError if the search is invalid.
        """
        search = derive(plan, _plan_inline, self._node_id)
        if search is None:
            return None
        best = search.best
        reader = search.reader
        if reader is None:
            (text,) = compute_constants([best.scan.matches[0].text], context)
            if type(text) is not str:
                return None
            reader = build_scan_reader(best.scan, context)
        wanted = _compute_range(best, context)
        request = reader.top_k_request
        if request is None or request.limit is None or wanted is None:
            return None
        if wanted.stop * len(request.sources) > SEARCH_INLINE_VALUES:
            return None
        found: list[ShortSearch] = []
        cost = 0
        for number in search.shards:
            shard = self._copies.get(search.table_uuid, number)
            if shard is None or not self._copies.prepare_nowait((shard,)):
                return None
            if (short := shard.short_search(request)) is None:
                return None
            cost += short.cost
            if cost > SEARCH_INLINE_ENTRIES:
                return None
            found.append(short)
        # This gives None if too much of what it reads is not cached, and so would hold up the event loop.
        rows = run_if_warm(_merge_hits, found, best, reader, wanted)
        context.tally.add_rows(len(rows or ()))
        return rows


def _plan_inline(plan: QueryPlan, node_id: str) -> _InlinePlan | None:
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
    # Options or boosts are parameters, whose values are known only at run time.
    if match.late_options or match.late_boosts:
        return None
    if isinstance(match.text, Literal) and type(match.text.value) is not str:
        return None
    if all(part is None or isinstance(part, Literal) for part in constants):
        reader = build_scan_reader(best.scan, NO_STATEMENT)
    return _InlinePlan(best, source.table_uuid, source.shards, reader)


def _merge_hits(
    searches: list[ShortSearch], best: TopKPlan, reader: ScanReader, wanted: slice
) -> list[tuple[Any, ...]]:
    """Merge the shards' hits by score and return the rows in ``wanted``. Columns are read only for those rows."""
    hits: list[tuple[float, int, Hit]] = [
        (hit[0], shard_index, hit) for shard_index, search in enumerate(searches) for hit in search.hits()
    ]
    hits.sort(key=_BY_SCORE, reverse=True)
    chosen = hits[wanted]
    # Each shard reads its chosen rows in one call. They are then taken from the shards in the merged order.
    rows_by_shard = []
    for shard_index, search in enumerate(searches):
        of_shard = [hit for _, owner, hit in chosen if owner == shard_index]
        rows_by_shard.append(iter(search.rows(of_shard)))
    indexes = _locate_columns(reader)
    result = []
    for _, shard_index, _ in chosen:
        # True is the value of the columns without a source (see `_locate_columns`).
        row = (*next(rows_by_shard[shard_index]), True)
        result.append(tuple([row[indexes[column]] for column in best.columns]))
    return result
