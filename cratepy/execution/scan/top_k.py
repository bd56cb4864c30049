"""Runs a top-k full-text search (``ORDER BY _score DESC LIMIT 10``) on one node without the engine.

It applies when a query's only phase just merges each shard's top rows, limits them and selects columns. The engine
would take three times as long, because it has to plan SQL text and build batches for a handful of rows.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

from cratepy.execution.engine.constants import compute_constants
from cratepy.execution.scan.index_scans import ScanReader, build_scan_reader, needs_only_index
from cratepy.execution.scan.searched_copies import choose_searched_copies
from cratepy.execution.scan.sources import LocalSources, local_shards
from cratepy.model.plan.expressions import Column, Expression
from cratepy.model.plan.plans import Phase, StatementContext
from cratepy.model.plan.relations import Limit, Project, Relation, Scan, Sort
from cratepy.model.settings.access_paths import AccessPath, Declined, run_path
from cratepy.runtime.clock import Clock
from cratepy.runtime.tasks import run_concurrently
from cratepy.shards.lifecycle.workers import Workers
from cratepy.support.records import dataclass

if TYPE_CHECKING:
    from cratepy.storage.shard import Shard

#: If the first shards of a full-text search take longer than this, the rest run on one thread each. A thread costs
#: about 0.1 ms.
SEARCH_ALONE_S: Final = 0.000_5
#: Larger results are sorted by the engine.
_ROWS_MAX: Final = 256
#: Sources whose values a shard returns as JSON strings.
_JSON_SOURCES: Final = frozenset({"_doc", "_raw"})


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
            places = {column.id: i for i, column in enumerate(scan.columns)}
            columns = tuple(places[i] for i in wanted)
            return TopKPlan(scan, columns, places[key.expression.id], count, offset)
        case _:
            return None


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
        self._request = request = reader.top_k_request
        # A column without a source is true in every row. That value is appended after the last column.
        places = [len(request.sources) if s is None else request.sources.index(s) for s in reader.sources]
        self._score, self._picked = places[plan.score], tuple([places[i] for i in plan.columns])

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
        score = self._score
        # The numbers are unique, so the sort never compares row values, which may not be comparable.
        numbered = enumerate([row for rows in self._found for row in rows])
        best = sorted([(-row[score], number, row) for number, row in numbered])
        return [tuple([row[i] for i in self._picked]) for _, _, row in best[self._wanted]]


def create_top_k_search(
    plan: TopKPlan, phase: Phase, context: StatementContext, sources: LocalSources, clock: Clock
) -> TopKSearch | None:
    """Create the search for a top-k plan.

    Return None if the rows must be sorted like any others. The statement's notes then say why.
    """

    def create() -> TopKSearch | Declined:
        count, offset = compute_constants([plan.count, plan.count if plan.offset is None else plan.offset], context)
        offset = 0 if plan.offset is None or offset is None else offset
        if count is None or count < 0 or offset < 0 or count + offset > _ROWS_MAX:
            return Declined("the limit is too large to merge the best matches of the shards directly")
        reader = build_scan_reader(plan.scan, context)
        if reader.top_k_request is None or _JSON_SOURCES.intersection(reader.top_k_request.sources):
            return Declined("the query selects whole documents, or no rows")
        shards = list(choose_searched_copies(plan.scan, local_shards(plan.scan, phase, sources), context))
        return TopKSearch(plan, reader, shards, slice(offset, offset + count), clock)

    return run_path(AccessPath.LEADING_ROWS, context, create)
