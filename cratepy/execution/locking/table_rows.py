"""Finds, locks and reads the rows of one table for a query with a locking clause.

:mod:`.queries` first runs the query as a *search* that locks nothing. Each result row carries the id and the version of
the stored row that it came from, and the values that decide its shard. A row whose version differs once it is locked
has changed meanwhile.

Those are the values from ``input.start`` to ``input.end``: the id, the sequence number and the primary term, which
together are the version, and then the *placing* columns. A *shard key* is a number that names a shard of the table or
of one of its partitions. The *policy* says what to do about a row that another session holds: "wait", "skip", "nowait",
or "probe", which only reports it.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from typing import NamedTuple

from cratepy.cluster.service import ClusterService
from cratepy.errors import LockNotAvailable
from cratepy.execution.scan.row_reader import Row, RowReader
from cratepy.execution.writes.followed_rows import FollowedRows
from cratepy.execution.writes.found_rows import FoundRows
from cratepy.execution.writes.schema_evolution import definition_of
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.row_locks import VERSION_SOURCES, LockedTable, LockInput
from cratepy.model.plan.transactions import WaitPolicy
from cratepy.runtime.clock import Clock
from cratepy.runtime.tasks import run_concurrently
from cratepy.shards.transactions.lock_waits import lock_rows
from cratepy.support.records import dataclass
from cratepy.types.arrow import to_arrow


@dataclass(frozen=True, slots=True, kw_only=True)
class LockServices:
    """What a locking query needs of its node."""

    cluster: ClusterService
    clock: Clock
    reader: RowReader
    find_shards: Callable[[TableDefinition, FoundRows], Awaitable[list[int]]]
    follow_rows: Callable[[str, StatementContext], FollowedRows | None]


class SeenRow(NamedTuple):
    """A stored row, with the version that the search has seen."""

    shard_key: int
    id: str
    version: Row


class TableRows:
    """One locked input of one execution."""

    def __init__(self, services: LockServices, context: StatementContext, given: LockInput, table: LockedTable) -> None:
        self.input = given
        self.table = table
        self._services = services
        self._definition = definition_of(services.cluster, table.uuid, table.name)
        self._locked: set[str] = set()
        #: Finds out which rows have *moved*, that is, have been given another id by an UPDATE. SKIP LOCKED has no need
        #: of that: the writer has held such a row during this statement, so it may be left out.
        self.followed = None if table.policy == "skip" else services.follow_rows(table.uuid, context)

    async def locate(self, results: Sequence[Row]) -> list[SeenRow]:
        """Return this table's row for each of one or more rows of the search."""
        carried = (values[self.input.start : self.input.end] for values in results)
        ids, seq_nos, terms, *others = map(list, zip(*carried, strict=True))
        versions = list(zip(seq_nos, terms, strict=True))
        placing = {c.id: to_arrow(values, c.type) for c, values in zip(self.table.placing, others, strict=True)}
        shard_keys = await self._services.find_shards(self._definition, FoundRows(ids, versions, placing))
        return list(map(SeenRow, shard_keys, ids, versions))

    async def lock(self, shard_key: int, rows: Iterable[SeenRow]) -> Collection[str]:
        """Lock rows of one shard in their order, and return those that were skipped or deleted. Raises CrateError."""
        if not (new := {row.id: row.version[0] for row in rows if row.id not in self._locked}):
            return ()
        refused = set(await self._ask(shard_key, new, self.table.policy))
        if refused and self.table.policy == "nowait":
            raise LockNotAvailable(f'could not obtain lock on row in relation "{self.table.name.name}"')
        self._locked.update(set(new) - refused)
        return refused

    async def list_held(self, rows: Collection[SeenRow]) -> set[str]:
        """Return the ids of the rows that could not be locked now. This locks nothing."""
        by_shard: dict[int, dict[str, int]] = {}
        for row in rows:
            by_shard.setdefault(row.shard_key, {})[row.id] = row.version[0]
        held: set[str] = set()

        async def probe(shard_key: int) -> None:
            held.update(await self._ask(shard_key, by_shard[shard_key], "probe"))

        await run_concurrently(sorted(by_shard), probe)
        return held

    async def _ask(self, shard_key: int, seen: dict[str, int], policy: WaitPolicy) -> list[str]:
        """Send a lock request, and return the ids that were refused. ``seen`` has each row's sequence number, by id."""
        cluster, clock = self._services.cluster, self._services.clock
        return await lock_rows(
            cluster, clock, self._definition, shard_key, list(seen), mode=self.table.mode, policy=policy, seen=seen
        )

    async def list_changed(self, rows: Sequence[SeenRow]) -> set[str]:
        """Return the ids of the rows that have been updated or deleted since the search."""
        versions = await self.read(rows, VERSION_SOURCES)
        return {row.id for row, version in zip(rows, versions, strict=True) if version != row.version}

    async def read(self, rows: Sequence[SeenRow], sources: Sequence[str]) -> list[Row | None]:
        """Return the newest version of each row."""
        ids, shard_keys = [row.id for row in rows], [row.shard_key for row in rows]
        return await self._services.reader.read(self._definition, ids, shard_keys, sources) if rows else []
