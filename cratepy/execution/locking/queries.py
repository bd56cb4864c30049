"""Runs a query with a locking clause as PostgreSQL does under READ COMMITTED.

The *search* is the query without its locks. It returns *candidates* from the statement's snapshot. Their rows are
locked in that order, but only for as many candidates as the result still lacks. One whose rows have changed since is
computed again from their newest versions, by a query called the *recheck* (``sql.analyze.query.lock_inputs``). If it no
longer matches, it keeps its locks, and the next one takes its place.

For example, ``SELECT … WHERE state = 'new' LIMIT 1 FOR UPDATE SKIP LOCKED`` searches for 33 candidates. It tries to
lock the first, and goes on to the second if another session holds that. If none of them is left, it searches for eight
times as many.

An *input* is a table or a subquery in FROM, and the recheck reads one row of each from a numbered *slot*. A candidate
has the columns of the result, and then for each input the values from its ``start`` to its ``end``: the id and the
version of a locked table's row, or the columns of any other input. A table's *policy* is "wait", "skip" or "nowait". A
row has *moved* if an UPDATE has given it another id, as a new primary key does.
"""

from __future__ import annotations

import itertools
from collections import Counter, deque
from collections.abc import Awaitable, Callable, Sequence
from contextlib import aclosing
from functools import partial
from typing import Final, NamedTuple

import trio
from msgspec.structs import replace

from cratepy.errors import BadRequest, UnsupportedFeature
from cratepy.execution.batches import reserve_for_rows
from cratepy.execution.column_values import evaluate_constants
from cratepy.execution.locking.table_rows import LockServices, SeenRow, TableRows
from cratepy.execution.results import Result
from cratepy.execution.rows.executor import rows_of_batch
from cratepy.execution.scan.materialized_rows import MaterializedRows
from cratepy.execution.scan.row_reader import Row
from cratepy.execution.statement_views import needs_pin
from cratepy.model.plan.plans import QueryPlan, RowLocking, StatementContext
from cratepy.model.plan.relations import ALL_ROWS
from cratepy.model.plan.row_locks import CANDIDATE_COUNT
from cratepy.model.plan.transactions import LockMode
from cratepy.runtime.tasks import run_in_thread
from cratepy.shards.transactions.handler import get_transaction
from cratepy.types.data_types import DataType

#: The first search returns this many candidates beyond the LIMIT, and each further one so many times as many as before.
_SPARE_CANDIDATES: Final = 32
_SEARCH_GROWTH: Final = 8
#: The candidates that are handled before other tasks get to run.
_BATCH_ROWS: Final = 256
#: After this many rounds in which it has lost a candidate, SKIP LOCKED looks at the next ones all together.
_LOST_ROUNDS: Final = 3

#: Runs a query of the statement, which can read these further materialized rows.
RunPart = Callable[[QueryPlan, StatementContext, dict[int, MaterializedRows]], Awaitable[Result]]


class _Candidate(NamedTuple):
    """A row of the search, and the stored row that it has of each locked table."""

    values: Row
    rows: tuple[SeenRow, ...]


async def lock_rows(
    services: LockServices, search: QueryPlan, locking: RowLocking, context: StatementContext, run: RunPart
) -> MaterializedRows:
    """Lock the rows of a query, including those that OFFSET skips, and return its result. Raises CrateError."""
    if get_transaction() is None:
        raise UnsupportedFeature("This statement cannot lock rows, because it runs outside of transactions")
    # In a LATERAL subquery, the query runs once for each distinct row of outer values. Any other query runs once, for
    # an empty row.
    outer_rows: list[Row] = [()]
    outer_types: list[DataType] = []
    if locking.outer_values is not None:
        outer_rows = await read_rows(await run(locking.outer_values, context, {}))
        outer_types = [column.type for column in locking.outer_values.columns]
        # In one order, so that two such statements do not deadlock.
        await run_in_thread(partial(outer_rows.sort, key=repr))
    # The added parameters are counted from the end. The last is the number of candidates, which `_find` fills in, and
    # the outer values come before it in reverse.
    types = (*context.parameter_types, *reversed(outer_types), CANDIDATE_COUNT.type)
    rows: list[Row] = []
    for values in outer_rows:
        within = replace(context, parameters=(*context.parameters, *reversed(values), None), parameter_types=types)
        rows += await _LockingQuery(services, search, locking, within, run).run()
        if values:
            await trio.lowlevel.checkpoint()
    return MaterializedRows.from_rows(locking.recheck.columns, rows)


class _LockingQuery:
    """One execution of a query with a locking clause. The last parameter of its context is for CANDIDATE_COUNT."""

    def __init__(
        self, services: LockServices, search: QueryPlan, locking: RowLocking, context: StatementContext, run: RunPart
    ) -> None:
        self._search = search
        self._locking = locking
        self._context = context
        self._run = run
        self._tables = [TableRows(services, context, given, given.table) for given in locking.inputs if given.table]
        #: The number of result columns at the start of a candidate.
        self._width = len(locking.recheck.columns)
        self._locked: list[Row] = []

    async def run(self) -> list[Row]:
        count, offset = await self._evaluate_bounds()
        # The rows that OFFSET skips are locked too, but LIMIT 0 locks nothing.
        wanted = count + offset if count else 0
        size = wanted + _SPARE_CANDIDATES
        tried: list[Row] = []
        while len(self._locked) < wanted:
            found = await self._find(min(size, ALL_ROWS.value))
            new = await run_in_thread(_list_untried, found, tried, self._width) if tried else found
            candidates = await self._locate(new, takes_all=len(found) <= wanted)
            await self._take(candidates, wanted)
            # The search has returned all rows that there are.
            if len(found) < size:
                break
            tried += new
            size *= _SEARCH_GROWTH
        return self._locked[offset:]

    async def _evaluate_bounds(self) -> tuple[int, int]:
        """Return LIMIT and OFFSET. They take a query of their own if they have subqueries."""
        bounds = self._locking.bounds
        if isinstance(bounds, QueryPlan):
            ((count, offset),) = await read_rows(await self._run(bounds, self._context, {}))
        else:
            count, offset = evaluate_constants(bounds, self._context) if bounds else (None, None)
        for word, value in (("LIMIT", count), ("OFFSET", offset)):
            if value is not None and value < 0:
                raise BadRequest(f"invalid {word}: value must be >= 0; got: {value}")
        return ALL_ROWS.value if count is None else count, offset or 0

    async def _find(self, size: int) -> list[Row]:
        """Run the search for this many candidates, which it takes as its last parameter."""
        context = replace(self._context, parameters=(*self._context.parameters[:-1], size))
        return await read_rows(await self._run(self._search, context, {}))

    async def _locate(self, found: list[Row], *, takes_all: bool) -> deque[_Candidate]:
        """Return the candidates with their stored rows, in the order in which they are to be locked.

        ``takes_all`` is True if every candidate is needed. Without an ORDER BY, they can then be locked in any order.
        """
        candidates: list[_Candidate] = []
        for start in range(0, len(found), _BATCH_ROWS):
            if start:
                await trio.lowlevel.checkpoint()
            part = found[start : start + _BATCH_ROWS]
            rows_by_table = [await table.locate(part) for table in self._tables]
            candidates += map(_Candidate, part, zip(*rows_by_table, strict=True))
        if self._locking.is_ordered or not takes_all:
            return deque(candidates)
        if len(candidates) > _BATCH_ROWS:
            return await run_in_thread(_sort_like_writes, candidates)
        return _sort_like_writes(candidates)

    async def _take(self, pending: deque[_Candidate], wanted: int) -> None:
        """Lock candidates until the result has enough rows."""
        lost_rounds = 0
        while pending and (lacking := wanted - len(self._locked)):
            # Other sessions keep taking the next candidates, so test a whole batch at once and keep only the free ones.
            if lost_rounds >= _LOST_ROUNDS and lacking < min(len(pending), _BATCH_ROWS):
                free = await self._drop_taken(_pop_first(pending, _BATCH_ROWS))
                pending.extendleft(reversed(free))
                lost_rounds = 0
            chosen = _pop_first(pending, min(lacking, _BATCH_ROWS))
            rows = await self._read_newest(await self._lock(chosen))
            if len(rows) < len(chosen):
                lost_rounds += 1
                await self._check_unmoved(chosen)
            self._locked += rows
            if len(chosen) == _BATCH_ROWS:
                await trio.lowlevel.checkpoint()

    async def _check_unmoved(self, candidates: list[_Candidate]) -> None:
        """Raise VersionConflict if a candidate has got another id, under which it may still match."""
        # `needs_pin` is False only for a query that reads one row by its key, which a moved row no longer has.
        if needs_pin(self._search):
            for number, table in enumerate(self._tables):
                if table.followed is not None:
                    await table.followed.check_unmoved([candidate.rows[number].id for candidate in candidates])

    async def _drop_taken(self, candidates: list[_Candidate]) -> list[_Candidate]:
        """Drop the candidates that SKIP LOCKED may skip, without locking any.

        A session that tried the rows of a job queue one by one could stay behind the other sessions for ever.

        A changed row may be skipped like a held one, because its writer has held it during this statement. That is not
        so under FOR KEY SHARE, which an ordinary UPDATE would not have blocked.
        """
        for number, table in enumerate(self._tables):
            if table.table.policy == "skip":
                rows = [candidate.rows[number] for candidate in candidates]
                taken = await table.list_held(rows)
                if table.table.mode > LockMode.KEY_SHARE:
                    taken |= await table.list_changed([row for row in rows if row.id not in taken])
                candidates = [candidate for candidate in candidates if candidate.rows[number].id not in taken]
        return candidates

    async def _lock(self, candidates: list[_Candidate]) -> list[_Candidate]:
        """Return the candidates that have got all their locks. Neighbours in one shard share a request."""
        # Each lock is the number of the table, the shard, the id of the row, and the index of its candidate.
        locks = [
            (number, row.shard_key, row.id, index)
            for index, candidate in enumerate(candidates)
            for number, row in enumerate(candidate.rows)
        ]
        # A query with ORDER BY that may wait has to lock in that order. Any other goes by table, shard and id.
        if not (self._locking.is_ordered and any(table.table.policy == "wait" for table in self._tables)):
            locks.sort()
        lost: set[int] = set()
        for (number, shard_key), group in itertools.groupby(locks, lambda lock: lock[:2]):
            ids = {index: row_id for _, _, row_id, index in group if index not in lost}
            refused = await self._tables[number].lock(shard_key, [candidates[index].rows[number] for index in ids])
            lost.update(index for index, row_id in ids.items() if row_id in refused)
        return [candidate for index, candidate in enumerate(candidates) if index not in lost]

    async def _read_newest(self, candidates: list[_Candidate]) -> list[Row]:
        """Return the result rows of those locked candidates that still match."""
        # For each changed candidate, this gets the newest rows by their slots. None stands for a deleted row.
        changed: dict[int, dict[int, Row | None]] = {}
        for number, table in enumerate(self._tables):
            ids = await table.list_changed([candidate.rows[number] for candidate in candidates])
            changed |= {index: {} for index, candidate in enumerate(candidates) if candidate.rows[number].id in ids}
        for number, table in enumerate(self._tables):
            newest = await table.read([candidates[index].rows[number] for index in changed], table.table.sources)
            for by_slot, row in zip(changed.values(), newest, strict=True):
                by_slot[table.input.slot] = row
        results = []
        for index, candidate in enumerate(candidates):
            if index not in changed:
                results.append(candidate.values[: self._width])
            elif None not in changed[index].values():
                results += await self._recheck(candidate.values, changed[index])
        return results

    async def _recheck(self, values: Row, newest: dict[int, Row | None]) -> list[Row]:
        """Compute a candidate again from the newest versions of its rows. Return no row if it no longer matches."""
        await trio.lowlevel.checkpoint()
        inputs = {}
        for given in self._locking.inputs:
            # An input that is not locked keeps the values from the search. Those start with NULL if it had no row, as
            # in an outer join.
            row = newest.get(given.slot) or values[given.start : given.end]
            inputs[given.slot] = MaterializedRows.from_rows(given.columns, [] if row[0] is None else [row])
        return (await read_rows(await self._run(self._locking.recheck, self._context, inputs)))[:1]


def _pop_first(pending: deque[_Candidate], count: int) -> list[_Candidate]:
    return [pending.popleft() for _ in range(min(count, len(pending)))]


def _sort_like_writes(candidates: list[_Candidate]) -> deque[_Candidate]:
    """Sort by shard and id, so that a query without ORDER BY does not deadlock with another or with an UPDATE."""
    return deque(sorted(candidates, key=lambda candidate: candidate.rows))


def _list_untried(found: Sequence[Row], tried: Sequence[Row], width: int) -> list[Row]:
    """Return the candidates that no earlier search has returned. Ties may have come in another order there."""
    # The values after the result columns identify a candidate. Several may have the same, so they are counted.
    counts = Counter(repr(row[width:]) for row in tried)
    new = []
    for row in found:
        key = repr(row[width:])
        counts[key] -= 1
        if counts[key] < 0:
            new.append(row)
    return new


async def read_rows(result: Result) -> list[Row]:
    """Read a whole result. Raises CircuitBreaking if the node lacks the memory."""
    if result.rows is not None:
        return result.rows
    rows: list[Row] = []
    size_bytes = 0
    async with aclosing(result):
        while (batch := await result.receive()) is not None:
            size_bytes += reserve_for_rows("the rows to lock", batch, kept_bytes=size_bytes)
            if batch.num_rows > _BATCH_ROWS:
                rows += await run_in_thread(rows_of_batch, batch, result.columns or ())
            else:
                rows += rows_of_batch(batch, result.columns or ())
    return rows
