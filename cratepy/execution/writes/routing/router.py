"""Routes the rows of a write to the primaries of their shards, and collects the outcome of each row.

The result is a `WriteReport`: each row was written, rejected by its shard (duplicate, conflict, missing), or failed
with its shard. Inserts, updates, deletes and COPY share this module so that they handle stale routing in the same way.

A local primary is written directly, without encoding or another task. Each other node gets one message
(:mod:`cratepy.execution.writes.routing.node_writes`), and a shard that does not confirm its rows is retried alone
(:mod:`cratepy.execution.writes.routing.attempts`). A single row needs no task at all, wherever its shard is; see
`WriteRouter.write_row_nowait`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import field, replace
from functools import partial
from itertools import filterfalse
from typing import Final

import msgspec
import numpy as np
import trio

from cratepy import limits
from cratepy.cluster.service import ClusterService
from cratepy.errors import (
    CrateError,
    OutcomeUnknown,
    PartitionUnknown,
    RelationUnknown,
    RequestTimeout,
    StaleRouting,
    UnsupportedFeature,
)
from cratepy.execution.writes.guarded_objects import announce_running_writes, has_guards
from cratepy.execution.writes.replaced_tables import explain_for_table
from cratepy.execution.writes.routing.attempts import (
    Deliver,
    FailedAttempt,
    RetryingWrite,
    WriteRequestBuilder,
    find_remote_primary,
    has_enough_copies,
)
from cratepy.execution.writes.routing.checked_writes import CHECKED_WRITE
from cratepy.execution.writes.routing.first_writer import may_be_dropped_by_another
from cratepy.execution.writes.routing.node_writes import FirstAttempt, NodeWriter, lacks_first_encoding
from cratepy.execution.writes.routing.pending import (
    AwaitsLock,
    InDoubt,
    OutcomeOf,
    PendingWrite,
    RowWriteResult,
    leave_to_task,
    pending_local_write,
    pending_remote_write,
)
from cratepy.execution.writes.routing.scattered_keys import find_withheld_rows, follow_resize, has_scattered_keys
from cratepy.execution.writes.routing.shard_batches import (
    Kind,
    RowWrites,
    ShardBatch,
    reroute_after_resize,
    resolve_partition,
    split_by_shard,
    take_rows,
)
from cratepy.execution.writes.routing.table_turns import TableTurns
from cratepy.execution.writes.routing.write_group import SharedStep
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.commands import KeepTable
from cratepy.model.cluster.partitions import find_resize_successor, resolve_shard_key
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.transactions import LockMode
from cratepy.runtime.clock import Clock
from cratepy.shards.primary.local_primary import may_decide_writes
from cratepy.shards.primary.write_requests import WRITE, ShardWritten, make_done_reply
from cratepy.shards.primary.writer import PrimaryWriter
from cratepy.shards.transactions.handler import get_transaction
from cratepy.shards.transactions.lock_waits import lock_rows, wait_for_rows
from cratepy.shards.transactions.primaries import PrimaryTarget
from cratepy.storage.drafts.locks import Blocker
from cratepy.storage.operations import KeyRefusal, WriteBatch, WriteResult, has_key_refusal
from cratepy.storage.rows.tuple_rows import TupleRow
from cratepy.storage.shard import Shard
from cratepy.support.records import dataclass

_SENDING: Final = SharedStep[FirstAttempt]()


@dataclass(slots=True)
class WriteReport:
    """The rejected and failed rows of a write. All other rows are written and durable.

    If requested, ``versions[i]`` is the (seq_no, primary_term, version) of a written row, and None for other rows.
    """

    refused: dict[int, str | KeyRefusal] = field(default_factory=dict)
    errors: dict[int, CrateError] = field(default_factory=dict)
    versions: list[tuple[int, int, int] | None] = field(default_factory=list)
    #: The fewest operations that one of the written shards had before, or None if no shard has confirmed its rows.
    earlier_operations_min: int | None = None
    #: The shard key of a row that has a refused key, by its id, if that may be another shard than the refused row's.
    owner_shards: dict[str, int] = field(default_factory=dict)

    @property
    def failed(self) -> set[int]:
        """Return the rows that were refused or had an error."""
        return self.refused.keys() | self.errors.keys()

    def list_written(self, count: int) -> list[int]:
        """Return the indexes of the written rows, for a write of ``count`` rows."""
        return list(filterfalse(self.failed.__contains__, range(count)))


@dataclass(frozen=True, slots=True)
class _LocalBatch:
    """A shard batch whose primary is on this node."""

    shard_batch: ShardBatch
    copy: Shard
    primary_term: int
    #: The request id in the translog, set if a replica may later have to determine the outcome.
    op_id: str
    started_at: float

    @property
    def batch(self) -> WriteBatch:
        return self.shard_batch.batch(self.primary_term, self.op_id)


@dataclass(frozen=True, slots=True)
class StartedBatches:
    """The shard batches of one write, of which those for local primaries are in their translogs."""

    logged: list[tuple[_LocalBatch, WriteResult]]
    unsent: list[ShardBatch]
    #: The outcomes of the rows. It is complete after `WriteRouter.finish`.
    report: WriteReport


@dataclass(frozen=True, slots=True)
class StartedWrite:
    """A write that a worker thread has started."""

    writes: RowWrites
    batches: StartedBatches


class WriteRouter:
    """Sends rows to the primaries of their shards."""

    def __init__(self, *, cluster: ClusterService, primary: PrimaryWriter, clock: Clock) -> None:
        self._cluster = cluster
        self._primary = primary
        self._clock = clock
        self._requests = WriteRequestBuilder(cluster)
        self._nodes = NodeWriter(cluster=cluster, clock=clock, requests=self._requests)
        self._turns = TableTurns(cluster=cluster, clock=clock, local=primary.reservations)

    def start_local_write(
        self, writes: RowWrites, *, only_if_new: bool = False, has_new_ids: bool = False
    ) -> StartedWrite | None:
        """Split the rows on the calling worker thread, and write those of local primaries if the buffer has capacity.

        The caller must then pass the result to `write`; this saves one thread switch. Return None if nothing was
        written, in which case `write` does everything. With ``only_if_new``, nothing is written if one of the ids may
        exist or belongs to another node. ``has_new_ids`` promises that the ids were generated for this call, so that
        none exists.
        """
        if not self._primary.has_capacity or may_be_dropped_by_another(self._cluster.state, writes.definition.uuid):
            return None
        if has_guards(self._cluster.state, writes.definition.uuid):
            return None
        try:
            if get_transaction() or CHECKED_WRITE.get() or has_scattered_keys(writes, self._cluster.state):
                return None
            local, remote = self._split_local_and_remote(self._split(writes))
        except PartitionUnknown:
            return None
        if (remote and only_if_new) or _needs_trial(writes, len(local) + len(remote)):
            return None
        batches = []
        for local_batch in local:
            shard_writes, checked_at = (
                local_batch.shard_batch.writes,
                local_batch.copy.last_seq_no if only_if_new else None,
            )
            if only_if_new and not local_batch.copy.are_all_new(
                shard_writes.ids, None if isinstance(shard_writes.rows, TupleRow) else shard_writes.rows
            ):
                return None
            batch = local_batch.shard_batch.batch(
                local_batch.primary_term, local_batch.op_id, has_new_ids=has_new_ids, checked_at=checked_at
            )
            batches.append((local_batch.copy, batch))
        remote = list(map(self._nodes.encode, remote))
        return StartedWrite(writes, _sort_results(local, self._primary.write_on_current_thread(batches), remote))

    async def write(
        self, writes: RowWrites, *, wants_versions: bool = False, started: StartedWrite | None = None
    ) -> WriteReport:
        """Write all rows, and return their outcomes once every shard has replied or failed. A shard's error fails its
        rows.

        Raises PartitionUnknown, before writing anything, if a partition was dropped after the rows were assigned to it.
        """
        if (check := CHECKED_WRITE.get()) is not None:
            report: WriteReport = await check(writes, partial(self.write, wants_versions=wants_versions))
            return report
        if may_be_dropped_by_another(self._cluster.state, writes.definition.uuid):
            await self._cluster.submit(KeepTable(writes.definition.uuid))
        if self._cluster.state.undo_steps:
            await announce_running_writes(self._cluster, writes.definition.name)
        if started is None and has_scattered_keys(writes, self._cluster.state):
            if get_transaction() is not None:  # It could wait for a lock while it holds the table's turn.
                raise UnsupportedFeature(
                    f"A transaction cannot write to {writes.definition.name}, because one of its unique keys is spread "
                    "over several shards; see sys.checks"
                )
            async with self._turns.take(writes.definition.name):
                return await self._write_scattered(writes)
        batches = await self._start_whole(writes) if started is None else started.batches
        if wants_versions:
            batches.report.versions = [None] * len(writes.ids)
        await self.finish([batches], waits_for_group=writes.kind == "insert")
        return batches.report

    async def _write_scattered(self, writes: RowWrites) -> WriteReport:
        """Write the rows whose unique keys no shard has."""
        withheld = await find_withheld_rows(writes, self._cluster.state, self._run_trial)
        count = len(writes.ids)
        kept = withheld.list_others(count)
        shard_batches = [
            replace(batch, positions=(kept if batch.positions is None else kept[batch.positions]).tolist())
            for batch in (self._split(take_rows(writes, kept)) if len(kept) else [])
        ]
        batches = await self.start(shard_batches)
        report = batches.report
        report.versions = [None] * count
        await self.finish([batches], waits_for_group=False)
        report.refused |= withheld.refused
        report.errors |= withheld.errors
        report.owner_shards = withheld.owner_shards
        return report

    async def _run_trial(self, trial: RowWrites) -> tuple[dict[int, str | KeyRefusal], dict[int, CrateError]]:
        batches = await self.start(self._split(trial))
        await self.finish([batches], waits_for_group=False)
        return batches.report.refused, batches.report.errors

    async def _start_whole(self, writes: RowWrites) -> StartedBatches:
        """Start a write. If one batch can make the rows of others fail, first have all of them checked."""
        shard_batches, rule = self._split(writes), writes.rule
        if rule is None or not _needs_trial(writes, len(shard_batches)):
            return await self.start(shard_batches)
        refused = await self.try_write(writes)
        failing = min((row for row, reason in refused.items() if rule.is_violation(reason)), default=None)
        if failing is None:
            return await self.start(shard_batches)
        count = failing if rule.scope == "rest" else 0
        kept = self._split(take_rows(writes, np.arange(count))) if count else []
        batches = await self.start(kept)
        batches.report.refused.update(dict.fromkeys(range(count, len(writes.ids)), "conflict"))
        batches.report.refused[failing] = refused[failing]
        return batches

    async def try_write(self, writes: RowWrites) -> dict[int, str | KeyRefusal]:
        """Return the rows that the shards of a table with unique indexes would refuse now. Nothing is written."""
        assert writes.rule is not None
        if has_scattered_keys(writes, self._cluster.state):
            return (await find_withheld_rows(writes, self._cluster.state, self._run_trial)).refused
        trial = replace(writes, rule=msgspec.structs.replace(writes.rule, is_trial=True))
        refused, _ = await self._run_trial(trial)
        return refused

    async def start(self, shard_batches: Sequence[ShardBatch]) -> StartedBatches:
        """Write those batches of one write that have local primaries. The caller must then call `finish`.

        Raises CrateError, having written nothing, if the write buffer stays full.
        """
        if get_transaction() is not None:
            return StartedBatches([], list(shard_batches), WriteReport())
        local, remote = self._split_local_and_remote(shard_batches)
        results = []
        if local:
            results = await self._primary.write_all([(local_batch.copy, local_batch.batch) for local_batch in local])
        return _sort_results(local, results, remote)

    async def finish(self, started: Sequence[StartedBatches], *, waits_for_group: bool) -> None:
        """Send the remaining batches of some writes together, and complete the report of each write.

        With ``waits_for_group``, the other statements of the request share the messages too. That includes those to
        the replicas of local primaries, which are sent once a writer waits for them.
        """
        if get_transaction() is not None:
            for batches in started:
                await self._write_in_order(batches)
            return
        attempts: list[tuple[FirstAttempt, WriteReport]] = []
        for batches in started:
            unsent = batches.unsent
            if any(map(lacks_first_encoding, unsent)):
                unsent = await trio.to_thread.run_sync(list, map(self._nodes.encode, unsent))
            attempts += [(FirstAttempt(shard_batch), batches.report) for shard_batch in unsent]
        sending = [attempt for attempt, _ in attempts]
        if waits_for_group and len(self._cluster.state.nodes) > 1:
            sending = await _SENDING.gather(sending)
        self._nodes.send(sending)
        waits = self._list_remote_waits(attempts) if attempts else []
        if not waits:
            await self._finish_local(started)
        elif len(waits) == 1 and not any(batches.logged for batches in started):
            await waits[0]()
        else:
            # A node that hangs must not delay the retries for the others.
            async with trio.open_nursery() as nursery:
                for wait in waits:
                    nursery.start_soon(wait)
                await self._finish_local(started)

    async def _write_in_order(self, batches: StartedBatches) -> None:
        """Write the batches of a transaction shard by shard, so that two statements cannot each lock one of two."""
        report = batches.report
        for shard_batch in sorted(batches.unsent, key=lambda batch: (batch.writes.definition.oid, batch.shard)):
            if report.errors:
                _record_error(report, shard_batch, next(iter(report.errors.values())))
            else:
                await self._write_shard_batch(shard_batch, report)

    def _list_remote_waits(
        self, attempts: Sequence[tuple[FirstAttempt, WriteReport]]
    ) -> list[Callable[[], Awaitable[None]]]:
        """Return what remains to be done for each node, and for each batch that has to be sent alone."""
        in_flight = trio.Semaphore(limits.WRITE_BATCHES_IN_FLIGHT_MAX)
        waits: list[Callable[[], Awaitable[None]]] = []
        by_node: dict[str, list[tuple[FirstAttempt, WriteReport]]] = {}
        for attempt, report in attempts:
            if attempt.node_id is None:
                waits.append(partial(self._write_shard_batch, attempt.batch, report, in_flight))
            else:
                by_node.setdefault(attempt.node_id, []).append((attempt, report))
        waits += [partial(self._finish_node, of_node, in_flight) for of_node in by_node.values()]
        return waits

    def write_row_nowait(
        self,
        definition: TableDefinition,
        shard_key: int,
        kind: Kind,
        id: str,
        row: TupleRow | None,
        outcome_of: OutcomeOf,
    ) -> PendingWrite | None:
        """Start a single-row write without waiting: apply it to a local primary, or send it to the primary's node.

        ``outcome_of`` turns whether the shard rejected the row into the statement's result. Return None if nothing was
        done, and the caller must use `write`. Raises CrateError, or StaleRouting if nothing was written.
        """
        state = self._cluster.state
        if may_be_dropped_by_another(state, definition.uuid):
            return None
        try:
            definition, shard = resolve_shard_key(state, definition, shard_key)
        except PartitionUnknown:
            return None
        copy, term = self.local_primary(state, definition, shard)
        if copy is not None:
            return self.write_local_row_nowait(definition, copy, kind, id, row, outcome_of, primary_term=term)
        target = find_remote_primary(self._cluster, definition, shard)
        if target is None:
            return None
        shard_batch = _single_row_batch(definition, shard, kind, id, row, None)
        if get_transaction() is not None:
            return leave_to_task(InDoubt(partial(self._resolve_in_doubt, shard_batch, "", None, outcome_of)))
        if kind == "insert" and self._primary.has_parents(definition.uuid):
            return None
        op_id, sent_at = self._clock.new_id(), self._clock.monotonic()
        reply = self._cluster.transport.request_nowait(
            target.node_id, WRITE, self._requests.make(shard_batch, target, op_id), reply_type=ShardWritten
        )
        if reply is None:
            return None
        return pending_remote_write(
            shard_batch,
            target.node_id,
            reply,
            outcome_of,
            lambda: self._resolve_in_doubt(shard_batch, op_id, sent_at, outcome_of),
        )

    async def lock_rows(
        self,
        definition: TableDefinition,
        ids: Sequence[str],
        shard_keys: Sequence[int],
        mode: LockMode,
        seen: Mapping[str, int] = {},
    ) -> set[str]:
        """Lock rows for the current transaction, in the order in which a write would. Raises CrateError.

        Return those that were deleted during the wait, or since they had the sequence numbers in ``seen``.
        """
        by_shard: dict[int, set[str]] = {}
        for row_id, shard_key in zip(ids, shard_keys, strict=True):
            by_shard.setdefault(shard_key, set()).add(row_id)
        deleted: set[str] = set()
        for shard_key in sorted(by_shard):
            shard_ids = sorted(by_shard[shard_key])
            seq_nos = {row_id: seen[row_id] for row_id in shard_ids if row_id in seen}
            deleted.update(
                await lock_rows(self._cluster, self._clock, definition, shard_key, shard_ids, mode=mode, seen=seq_nos)
            )
        return deleted

    def queue_for_row(self, copy: Shard, row_id: str, transaction_id: str, *, primary_term: int) -> PendingWrite | None:
        """Return a write that only waits for the lock of a local row, or None if no other transaction holds that."""
        mode = LockMode.NO_KEY_UPDATE
        with copy.drafts_lock:
            holders = list(copy.drafts.list_holders((row_id,), mode, copy.drafts.by_id.get(transaction_id)))
        # A row whose insert is not committed does not exist yet.
        if all(draft.bases.get(row_id, True) is None for _, draft in holders):
            return None
        shard, target = (
            (copy.table_uuid, copy.shard),
            PrimaryTarget(self._cluster.node_id, copy.allocation_id, primary_term),
        )

        async def lock() -> int | None:
            with suppress(StaleRouting, RequestTimeout):  # The general path finds the next primary.
                if await wait_for_rows(self._cluster, self._clock, shard, target, [row_id], Blocker(mode)):
                    return 0  # The holder has deleted the row.
            return None

        return leave_to_task(AwaitsLock(lock))

    def write_local_row_nowait(
        self,
        definition: TableDefinition,
        copy: Shard,
        kind: Kind,
        id: str,
        row: TupleRow | None,
        outcome_of: OutcomeOf,
        *,
        primary_term: int,
        expected: tuple[int, int] | None = None,
    ) -> PendingWrite | None:
        """Apply a single-row write to a local primary without waiting, and return it as pending, or None if nothing was
        written.

        ``expected`` is the (seq_no, primary term) that the existing row must have.
        """
        transaction, node_id = get_transaction(), self._cluster.node_id
        op_id = "" if copy.global_checkpoint is None or transaction is not None else self._clock.new_id()
        if kind == "insert" and transaction is None:
            assert row is not None
            started = self._primary.insert_nowait(copy, id, row, primary_term=primary_term, operation=op_id)
        else:
            batch = WriteBatch(
                kind=kind,
                ids=(id,),
                rows=row,
                primary_term=primary_term,
                expected=None if expected is None else (expected,),
                operation=op_id,
                transaction=None if transaction is None else transaction.contact(node_id),
            )
            result = self._primary.write_nowait(copy, batch)
            if result is None:
                return None
            if transaction is not None:
                target = PrimaryTarget(node_id, copy.allocation_id, primary_term)
                transaction.confirm((definition.uuid, copy.shard), target, result.key_changes)
            started = None if has_key_refusal(result.failures) else (result.position, bool(result.failures))
        if started is None:
            return None
        position, is_refused = started
        outcome = outcome_of(is_refused)
        if outcome is None:
            return None
        if not op_id:
            return pending_local_write(self._primary, copy, position, outcome, None)
        shard_batch, sent_at = (
            _single_row_batch(definition, copy.shard, kind, id, row, expected),
            self._clock.monotonic(),
        )
        return pending_local_write(
            self._primary,
            copy,
            position,
            outcome,
            lambda: self._resolve_in_doubt(shard_batch, op_id, sent_at, outcome_of),
        )

    async def _resolve_in_doubt(
        self, shard_batch: ShardBatch, op_id: str, sent_at: float | None, outcome_of: OutcomeOf
    ) -> RowWriteResult:
        """Determine the result of an in-doubt single-row write by resending it with the same request id."""
        try:
            done = await self._make_retrying_write(shard_batch, op_id, sent_at).run()
        except RelationUnknown, PartitionUnknown:
            return None  # Nothing was written, and the general path follows a resize.
        return None if has_key_refusal(done.failures) else outcome_of(bool(done.failures))

    async def deliver_with_retries(self, shard_batch: ShardBatch, deliver: Deliver) -> ShardWritten:
        """Send a shard batch through ``deliver`` until its outcome is known. See `RetryingWrite.run`."""
        return await self._make_retrying_write(shard_batch, deliver=deliver).run()

    def _make_retrying_write(
        self, shard_batch: ShardBatch, op_id: str = "", sent_at: float | None = None, deliver: Deliver | None = None
    ) -> RetryingWrite:
        return RetryingWrite(
            shard_batch,
            cluster=self._cluster,
            primary=self._primary,
            clock=self._clock,
            requests=self._requests,
            op_id=op_id,
            sent_at=sent_at,
            deliver=deliver,
        )

    async def _finish_local(self, started: Sequence[StartedBatches]) -> None:
        """Wait until the local batches are durable, and record their outcomes in their reports."""
        logged = [(local, result, batches.report) for batches in started for local, result in batches.logged]
        try:
            await self._primary.wait_durable([(local.copy, result.position) for local, result, _ in logged])
        except OutcomeUnknown:
            for local, result, report in logged:
                await self._finish_one_local(local, result, report)
        else:
            for local, result, report in logged:
                _record_reply(report, local.shard_batch, make_done_reply(result))

    async def _finish_one_local(self, local_batch: _LocalBatch, result: WriteResult, report: WriteReport) -> None:
        """Wait for one local batch to be durable after the combined wait has failed, and record its outcome.

        If its primary has failed or been demoted, the batch is resent to the new primary where there is one.
        """
        try:
            await self._primary.wait_durable([(local_batch.copy, result.position)])
        except OutcomeUnknown as error:
            if local_batch.op_id:
                await self._write_shard_batch(
                    local_batch.shard_batch, report, op_id=local_batch.op_id, sent_at=local_batch.started_at
                )
            else:
                _record_error(report, local_batch.shard_batch, error)
        else:
            _record_reply(report, local_batch.shard_batch, make_done_reply(result))

    def _split(self, writes: RowWrites) -> list[ShardBatch]:
        """Split a write by partition and shard. Raises PartitionUnknown."""
        state = self._cluster.state
        return [resolve_partition(shard_batch, state) for shard_batch in split_by_shard(writes)]

    def _split_local_and_remote(self, batches: Sequence[ShardBatch]) -> tuple[list[_LocalBatch], list[ShardBatch]]:
        """Return the batches for writable primaries on this node, and all the others."""
        local: list[_LocalBatch] = []
        remote: list[ShardBatch] = []
        state, now = self._cluster.state, self._clock.monotonic()
        for shard_batch in batches:
            copy, term = self.local_primary(state, shard_batch.writes.definition, shard_batch.shard)
            if copy is None:
                remote.append(shard_batch)
            else:
                op_id = "" if copy.global_checkpoint is None else self._clock.new_id()
                local.append(_LocalBatch(shard_batch, copy, term, op_id, now))
        return local, remote

    def local_primary(self, state: ClusterState, definition: TableDefinition, shard: int) -> tuple[Shard | None, int]:
        """Return a shard's primary and its term if it is open on this node and may accept writes, and otherwise (None,
        0).
        """
        table = state.tables.get(definition.uuid)
        if table is None or table.definition.is_sealed or may_be_dropped_by_another(state, definition.uuid):
            return None, 0
        routing = table.routing[shard]
        primary = routing.primary
        if primary is None or primary.node_id != self._cluster.node_id or not has_enough_copies(routing, definition):
            return None, 0
        try:
            copy = self._primary.local_shard(definition.uuid, shard, primary.allocation_id)
        except StaleRouting:
            return None, 0
        if copy.drafts.is_active and (transaction := get_transaction()) is not None:
            copy = copy.for_transaction(transaction.id)
        return (copy, routing.primary_term) if may_decide_writes(self._cluster, copy) else (None, 0)

    async def _finish_node(
        self, attempts: Sequence[tuple[FirstAttempt, WriteReport]], in_flight: trio.Semaphore
    ) -> None:
        """Record the outcomes of one node's batches, and retry alone those that it does not confirm.

        Batches that have found no room follow as the earlier ones are confirmed, and go alone after any failure.
        """
        alone = []
        while sent := [(attempt.batch, attempt.outcome, report) for attempt, report in attempts if attempt.outcome]:
            attempts = [(attempt, report) for attempt, report in attempts if attempt.outcome is None]
            for shard_batch, pending, report in sent:
                outcome = await pending.wait()
                if isinstance(outcome, ShardWritten):
                    _record_reply(report, shard_batch, outcome)
                else:
                    alone.append(partial(self._write_shard_batch, shard_batch, report, in_flight, failed=outcome))
            if not alone:
                self._nodes.send([attempt for attempt, _ in attempts])
        alone += [partial(self._write_shard_batch, attempt.batch, report, in_flight) for attempt, report in attempts]
        if alone:
            async with trio.open_nursery() as nursery:
                for write in alone:
                    nursery.start_soon(write)

    async def _write_shard_batch(
        self,
        shard_batch: ShardBatch,
        report: WriteReport,
        in_flight: trio.Semaphore | None = None,
        *,
        op_id: str = "",
        sent_at: float | None = None,
        failed: FailedAttempt | None = None,
    ) -> None:
        """Write one shard batch with retries, following a resize if necessary, and record the outcome in the report.

        Pass ``op_id`` and ``sent_at`` if it may have been applied here, or ``failed`` if it was sent to another node.
        """
        try:
            async with in_flight or trio.Semaphore(1):
                write = self._make_retrying_write(shard_batch, op_id if failed is None else failed.op_id, sent_at)
                done = await write.run(failed)
        except (RelationUnknown, PartitionUnknown) as error:
            state, definition = self._cluster.state, shard_batch.writes.definition
            resized = find_resize_successor(state, definition.uuid)
            if resized is None:
                table_uuid = definition.uuid if definition.partition is None else definition.partition.table_uuid
                _record_error(report, shard_batch, explain_for_table(error, state, table_uuid, definition.name))
            else:
                await self._write_resized(shard_batch, resized, report)
        except CrateError as error:
            _record_error(report, shard_batch, error)
        else:
            _record_reply(report, shard_batch, done)

    async def _write_resized(self, shard_batch: ShardBatch, resized: TableDefinition, report: WriteReport) -> None:
        """Write a batch that the old shards did not accept to the shards of the resized table, and
        record the outcome.
        """
        writes, state = shard_batch.writes, self._cluster.state
        if (moved := follow_resize(writes, resized, state)) is None:
            await self._reroute(shard_batch, resized, report)
            return
        # Whatever the old shards have said about the keys, each of the new ones has to be asked.
        count = len(writes.ids)
        positions = range(count) if shard_batch.positions is None else shard_batch.positions
        try:
            async with self._turns.take(resized.name):
                withheld = await find_withheld_rows(moved, state, self._run_trial)
                kept = withheld.list_others(count)
                if len(kept):
                    rest = ShardBatch(shard_batch.shard, [positions[row] for row in kept], take_rows(writes, kept))
                    await self._reroute(rest, resized, report)
        except CrateError as error:
            _record_error(report, shard_batch, error)
        else:
            report.refused |= {positions[row]: reason for row, reason in withheld.refused.items()}
            report.errors |= {positions[row]: error for row, error in withheld.errors.items()}

    async def _reroute(self, shard_batch: ShardBatch, resized: TableDefinition, report: WriteReport) -> None:
        rows, writes = reroute_after_resize(shard_batch.writes, resized)
        again = WriteReport(versions=[None] * len(rows))
        for new_batch in split_by_shard(writes):
            await self._write_shard_batch(new_batch, again)
        positions = rows if shard_batch.positions is None else [shard_batch.positions[row] for row in rows]
        # A delete or an update may have gone to every shard. The row is missing only if all of them say so.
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


def _needs_trial(writes: RowWrites, batch_count: int) -> bool:
    return batch_count > 1 and writes.rule is not None and writes.rule.scope != "row"


def _sort_results(
    local: Sequence[_LocalBatch], results: Sequence[WriteResult | CrateError | StaleRouting], remote: list[ShardBatch]
) -> StartedBatches:
    """Return what remains of a write after its local primaries have logged or refused their batches."""
    started = StartedBatches([], remote, WriteReport())
    for local_batch, result in zip(local, results, strict=True):
        match result:
            case WriteResult():
                started.logged.append((local_batch, result))
            case StaleRouting():
                started.unsent.append(local_batch.shard_batch)
            case CrateError():
                _record_error(started.report, local_batch.shard_batch, result)
    return started


def _single_row_batch(
    definition: TableDefinition, shard: int, kind: Kind, id: str, row: TupleRow | None, expected: tuple[int, int] | None
) -> ShardBatch:
    """Build the shard batch for one row. ``expected`` is the version that the row must have, or None for any."""
    writes = RowWrites(
        definition=definition,
        kind=kind,
        ids=(id,),
        shards=(shard,),
        rows=row,
        expected=None if expected is None else (expected,),
    )
    return ShardBatch(shard, None, writes)


def _record_error(report: WriteReport, shard_batch: ShardBatch, error: CrateError) -> None:
    """Record an error for every row of a shard batch."""
    positions = range(len(shard_batch.writes.ids)) if shard_batch.positions is None else shard_batch.positions
    report.errors.update(dict.fromkeys(positions, error))


def _record_reply(report: WriteReport, shard_batch: ShardBatch, done: ShardWritten) -> None:
    """Copy the rejected rows and the versions from a primary's reply into the report."""
    positions = shard_batch.positions
    if report.earlier_operations_min is None or done.first_seq_no < report.earlier_operations_min:
        report.earlier_operations_min = done.first_seq_no
    for row, reason in done.failures:
        report.refused[row if positions is None else positions[row]] = reason
    if not report.versions:
        return
    failed = {row for row, _ in done.failures}
    seq_no = done.first_seq_no
    for row in range(len(shard_batch.writes.ids)):
        if row in failed:
            continue
        report.versions[row if positions is None else positions[row]] = (seq_no, done.primary_term, done.versions[row])
        seq_no += 1
