"""The coordinator's side of a write: rows to shards, shards to primaries, and what became of each row.

In: ids, shard numbers and an Arrow batch of rows at rest. Out: a :class:`WriteReport` that says of every row whether it was
written, refused by its shard (duplicate, conflict, missing) or lost to an error of its shard. A module of its own because
routing that goes stale under a write is one policy for inserts, updates, deletes and COPY.

A shard on this node is written directly: nothing is encoded, no other task starts. Other nodes get ``shard/write``, as often as it
takes (:mod:`cratepy.execution.writes.attempts`). A single row needs no task at all, wherever its shard is:
:meth:`WriteRouter.begin_row`.
"""

from __future__ import annotations

from dataclasses import field

import trio

from cratepy import limits
from cratepy.clock import Clock
from cratepy.cluster.service import ClusterService
from cratepy.errors import CrateError, OutcomeUnknown, PartitionUnknown, RelationUnknown, StaleRouting
from cratepy.execution.access.primaries import may_decide_writes
from cratepy.execution.writes.attempts import Attempts, WriteRequests, has_enough_copies, target_of
from cratepy.execution.writes.begun import BegunWrite, LoggedRow, OutcomeOf, SentRow, Told
from cratepy.execution.writes.parts import Kind, Part, RowWrites, located, placed_again, split
from cratepy.execution.writes.primary import PrimaryWriter
from cratepy.execution.writes.requests import WRITE, ShardWritten, written
from cratepy.model.partitions import locate, successor
from cratepy.model.schema import TableDefinition
from cratepy.model.state import ClusterState
from cratepy.records import dataclass
from cratepy.storage.operations import WriteBatch, WriteResult
from cratepy.storage.plain_rows import PlainRow
from cratepy.storage.shard import Shard


@dataclass(slots=True)
class WriteReport:
    """What became of the rows: refused ones, failed ones; all others are written and durable.

    ``versions[i]`` is (seq_no, primary_term, version) of a written row, None otherwise; only filled if asked for.
    """

    refused: dict[int, str] = field(default_factory=dict)
    errors: dict[int, CrateError] = field(default_factory=dict)
    versions: list[tuple[int, int, int] | None] = field(default_factory=list)

    @property
    def failed(self) -> int:
        return len(self.refused) + len(self.errors)


@dataclass(frozen=True, slots=True)
class _LocalPart:
    """A part whose primary is on this node."""

    part: Part
    copy: Shard
    primary_term: int
    #: Its name in the log, if other copies may have to be asked what became of it.
    op_id: str
    begun_at: float

    @property
    def batch(self) -> WriteBatch:
        return self.part.batch(self.primary_term, self.op_id)


@dataclass(frozen=True, slots=True)
class Begun:
    """Rows that are in the logs of their shards, all on this node; what is left is to wait for the disk."""

    writes: RowWrites
    local: list[_LocalPart]
    results: list[WriteResult | CrateError | StaleRouting]


class WriteRouter:
    """Sends rows to the primaries of their shards."""

    def __init__(self, *, cluster: ClusterService, primary: PrimaryWriter, clock: Clock) -> None:
        self._cluster = cluster
        self._primary = primary
        self._clock = clock
        self._requests = WriteRequests(cluster)

    def begin(self, writes: RowWrites, *, only_if_new: bool = False) -> Begun | None:
        """Write all rows on this thread, a worker's, if all their shards are here and have room; then :meth:`write` them.

        None: nothing was done, ``write`` does it all. A thread less to wait for than with ``write`` alone. With ``only_if_new``
        nothing is done either if one of the ids may exist.
        """
        if not self._primary.has_room:
            return None
        try:
            local, remote = self._placed(writes)
        except PartitionUnknown:
            return None
        if remote or (only_if_new and not all(one.copy.has_none_of(one.part.writes.ids) for one in local)):
            return None
        return Begun(writes, local, self._primary.write_here([(one.copy, one.batch) for one in local]))

    async def write(
        self, writes: RowWrites, *, wants_versions: bool = False, begun: Begun | None = None
    ) -> WriteReport:
        """Write all rows; returns when every shard has answered or failed. Errors of a shard are errors of its rows.

        Raises PartitionUnknown if a partition was dropped since the rows were placed: nothing was written.
        """
        report = WriteReport()
        if wants_versions:
            report.versions = [None] * len(writes.ids)
        logged: list[tuple[_LocalPart, WriteResult]] = []
        remote: list[Part] = []
        if begun is None:
            local, remote = self._placed(writes)
        else:
            local = begun.local
        if local:
            if begun is None:
                results = await self._primary.write_all([(one.copy, one.batch) for one in local])
            else:
                results = begun.results
            for one, result in zip(local, results, strict=True):
                match result:
                    case WriteResult():
                        logged.append((one, result))
                    case StaleRouting():
                        remote.append(one.part)
                    case CrateError():
                        _fail(report, one.part, result)
        if remote:
            in_flight = trio.Semaphore(limits.WRITE_BATCHES_IN_FLIGHT_MAX)
            async with trio.open_nursery() as nursery:
                for part in remote:
                    nursery.start_soon(self._write_part, part, report, in_flight)
                await self._finish_local(logged, report)
        else:
            await self._finish_local(logged, report)
        return report

    def begin_row(
        self,
        definition: TableDefinition,
        place: int,
        kind: Kind,
        id: str,
        row: PlainRow | None,
        outcome_of: OutcomeOf,
    ) -> BegunWrite | None:
        """One row on its way without waiting for anything: in the log of its shard, or sent to the node that has it.

        ``place``: of its shard. None: nothing was done. Raises StaleRouting, then nothing was done, and CrateError.
        """
        state = self._cluster.state
        try:
            definition, shard = locate(state, definition, place)
        except PartitionUnknown:
            return None
        copy, term = self.local_copy(state, definition, shard)
        if copy is not None:
            return self.log_row(definition, copy, kind, id, row, outcome_of, primary_term=term)
        table = state.tables.get(definition.uuid)
        target = None if table is None else target_of(state, table.routing[shard])
        if table is None or target is None or target.node_id == self._cluster.node_id:
            return None
        if not has_enough_copies(table.routing[shard], definition):
            return None
        part = _one_row(definition, shard, kind, id, row, None)
        op_id, sent_at = self._clock.new_id(), self._clock.monotonic()
        reply = self._cluster.transport.begin(
            target.node_id, WRITE, self._requests.make(part, target, op_id), reply_type=ShardWritten
        )
        if reply is None:
            return None
        return SentRow(part, target.node_id, reply, outcome_of, lambda: self._settle(part, op_id, sent_at, outcome_of))

    def log_row(
        self,
        definition: TableDefinition,
        copy: Shard,
        kind: Kind,
        id: str,
        row: PlainRow | None,
        outcome_of: OutcomeOf,
        *,
        primary_term: int,
        expected: tuple[int, int] | None = None,
    ) -> BegunWrite | None:
        """:meth:`begin_row` with a primary on this node; ``expected``: what the row that exists has to be."""
        op_id = "" if copy.confirmation is None else self._clock.new_id()
        if kind == "insert":
            assert row is not None
            begun = self._primary.insert_nowait(copy, id, row, primary_term=primary_term, operation=op_id)
        else:
            batch = WriteBatch(
                kind=kind,
                ids=(id,),
                rows=row,
                primary_term=primary_term,
                expected=None if expected is None else (expected,),
                operation=op_id,
            )
            result = self._primary.write_nowait(copy, batch)
            begun = None if result is None else (result.position, bool(result.failures))
        if begun is None:
            return None
        position, is_refused = begun
        outcome = outcome_of(is_refused)
        if outcome is None:
            return None
        if not op_id:
            return LoggedRow(self._primary, copy, position, outcome, None)
        part, sent_at = _one_row(definition, copy.shard, kind, id, row, expected), self._clock.monotonic()
        return LoggedRow(self._primary, copy, position, outcome, lambda: self._settle(part, op_id, sent_at, outcome_of))

    async def _settle(self, part: Part, op_id: str, sent_at: float, outcome_of: OutcomeOf) -> Told:
        """What became of a row that may have been written when its primary was lost."""
        done = await self._attempts(part, op_id, sent_at).run()
        return outcome_of(bool(done.failures))

    def _attempts(self, part: Part, op_id: str = "", sent_at: float | None = None) -> Attempts:
        return Attempts(
            part,
            cluster=self._cluster,
            primary=self._primary,
            clock=self._clock,
            requests=self._requests,
            op_id=op_id,
            sent_at=sent_at,
        )

    async def _finish_local(self, logged: list[tuple[_LocalPart, WriteResult]], report: WriteReport) -> None:
        if not logged:
            return
        try:
            await self._primary.wait_durable([(one.copy, result.position) for one, result in logged])
        except OutcomeUnknown:
            for one, result in logged:
                await self._finish_alone(one, result, report)
        else:
            for one, result in logged:
                _record(report, one.part, written(result))

    async def _finish_alone(self, one: _LocalPart, result: WriteResult, report: WriteReport) -> None:
        """A shard of several has failed, or another copy leads it now."""
        try:
            await self._primary.wait_durable([(one.copy, result.position)])
        except OutcomeUnknown as error:
            if one.op_id:
                await self._write_part(one.part, report, op_id=one.op_id, sent_at=one.begun_at)
            else:
                _fail(report, one.part, error)
        else:
            _record(report, one.part, written(result))

    def _placed(self, writes: RowWrites) -> tuple[list[_LocalPart], list[Part]]:
        """The parts whose primaries are on this node, and the others. Raises PartitionUnknown: nothing is written then."""
        local: list[_LocalPart] = []
        remote: list[Part] = []
        state, now = self._cluster.state, self._clock.monotonic()
        for part in [located(part, state) for part in split(writes)]:
            copy, term = self.local_copy(state, part.writes.definition, part.shard)
            if copy is None:
                remote.append(part)
            else:
                op_id = "" if copy.confirmation is None else self._clock.new_id()
                local.append(_LocalPart(part, copy, term, op_id, now))
        return local, remote

    def local_copy(self, state: ClusterState, definition: TableDefinition, shard: int) -> tuple[Shard | None, int]:
        """The shard's primary and its term if it is open on this node, else None."""
        table = state.tables.get(definition.uuid)
        if table is None or table.definition.is_sealed:
            return None, 0
        routing = table.routing[shard]
        primary = routing.primary
        if primary is None or primary.node_id != self._cluster.node_id or not has_enough_copies(routing, definition):
            return None, 0
        try:
            copy = self._primary.local_shard(definition.uuid, shard, primary.allocation_id)
        except StaleRouting:
            return None, 0
        return (copy, routing.primary_term) if may_decide_writes(self._cluster, copy) else (None, 0)

    async def _write_part(
        self,
        part: Part,
        report: WriteReport,
        in_flight: trio.Semaphore | None = None,
        *,
        op_id: str = "",
        sent_at: float | None = None,
    ) -> None:
        try:
            async with in_flight or trio.Semaphore(1):
                done = await self._attempts(part, op_id, sent_at).run()
        except (RelationUnknown, PartitionUnknown) as error:
            resized = successor(self._cluster.state, part.writes.definition.uuid)
            if resized is None:
                _fail(report, part, error)
            else:
                await self._write_resized(part, resized, report)
        except CrateError as error:
            _fail(report, part, error)
        else:
            _record(report, part, done)

    async def _write_resized(self, part: Part, resized: TableDefinition, report: WriteReport) -> None:
        """Rows that no shard of before a resize has taken go to the shards that have their place now."""
        rows, writes = placed_again(part.writes, resized)
        again = WriteReport(versions=[None] * len(rows))
        for one in split(writes):
            await self._write_part(one, again)
        positions = rows if part.positions is None else [part.positions[row] for row in rows]
        # A delete may have gone to every shard: the row is missing if none of them says anything else.
        answers = {position: at for at, position in enumerate(positions)}
        answers |= {position: at for at, position in enumerate(positions) if again.refused.get(at) != "missing"}
        answers |= {position: at for at, position in enumerate(positions) if again.versions[at] is not None}
        for position, at in answers.items():
            if at in again.errors:
                report.errors[position] = again.errors[at]
            elif at in again.refused:
                report.refused[position] = again.refused[at]
            elif report.versions:
                report.versions[position] = again.versions[at]


def _one_row(
    definition: TableDefinition, shard: int, kind: Kind, id: str, row: PlainRow | None, expected: tuple[int, int] | None
) -> Part:
    writes = RowWrites(
        definition=definition,
        kind=kind,
        ids=(id,),
        shards=(shard,),
        rows=row,
        expected=None if expected is None else (expected,),
    )
    return Part(shard, None, writes)


def _fail(report: WriteReport, part: Part, error: CrateError) -> None:
    positions = range(len(part.writes.ids)) if part.positions is None else part.positions
    report.errors.update(dict.fromkeys(positions, error))


def _record(report: WriteReport, part: Part, done: ShardWritten) -> None:
    positions = part.positions
    for row, reason in done.failures:
        report.refused[row if positions is None else positions[row]] = reason
    if not report.versions:
        return
    failed = {row for row, _ in done.failures}
    seq_no = done.first_seq_no
    for row in range(len(part.writes.ids)):
        if row in failed:
            continue
        report.versions[row if positions is None else positions[row]] = (seq_no, done.primary_term, done.versions[row])
        seq_no += 1
