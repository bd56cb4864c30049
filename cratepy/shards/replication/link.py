"""Recovers one replica from a local primary, and then keeps sending it the primary's new operations.

The link reads the primary's translog and passes the replica's progress to the
:class:`~cratepy.shards.replication.group.ReplicationGroup`. Only one message with operations is in flight at a time.
Whatever is written meanwhile goes into the next message, so a busy shard needs no more fsyncs on its replica than on
the primary.

A replica that was away receives the operations it missed. If the translogs do not reach back that far, it first
receives the files of the last flush. Those files and all later operations are retained until it has caught up.
"""

from __future__ import annotations

import logging
import math
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from cratepy import limits
from cratepy.errors import Condition, CrateError
from cratepy.protocols.node.capabilities import Capability
from cratepy.runtime.background import Pause, Task, TaskSupervisor
from cratepy.runtime.tasks import run_in_turns
from cratepy.shards.lifecycle.workers import Workers
from cratepy.shards.replication.group import ReplicationGroup
from cratepy.shards.replication.recovery_throttle import RecoveryThrottle
from cratepy.shards.replication.replica_messages import (
    FILE_CHUNK,
    FINISH_FILE_TRANSFER,
    REPLICATE_OPERATIONS,
    START_FILE_TRANSFER,
    START_RECOVERY,
    FileChunk,
    FinishFileTransfer,
    ReplicaId,
    ReplicateOperations,
    Reply,
    StartFileTransfer,
    StartRecovery,
)
from cratepy.storage.manifest import Manifest
from cratepy.storage.segment.segment import files_of
from cratepy.storage.segment.word_filter_writing import holds_logs
from cratepy.storage.translog.log_batches import HistoryTrimmed, LogBatch
from cratepy.storage.translog.log_reader import LogReader

if TYPE_CHECKING:
    import msgspec

    from cratepy.cluster.transport.transport import Transport

logger = logging.getLogger(__name__)

#: The first and the longest delay between attempts to reach a replica.
REPLICA_RETRY_FIRST_S: Final = 0.02
REPLICA_RETRY_MAX_S: Final = 1.0
#: The average delay after which a replica is sent the global checkpoint when no new operations carry it.
REPLICA_NEWS_S: Final = 0.05
#: The same for a table of logs. Its shippers would otherwise cause a second message for nearly every request.
REPLICA_LOG_NEWS_S: Final = 0.3
#: A slow transfer of a replica's node explains its delay if the transfer has advanced within this time.
REPLICA_PROGRESS_S: Final = 2.0
#: Bytes of operations sent to a replica in one frame. A larger operation is sent alone.
REPLICA_FRAME_BYTES: Final = 1 * limits.MIB
#: Files of one recovery that are sent concurrently, and the size of one file chunk.
RECOVERY_FILES_IN_FLIGHT: Final = 4
RECOVERY_PIECE_BYTES: Final = 2 * limits.MIB


_LAST_OPERATION_PAUSES: Final = 50


class _Interrupted(Exception):
    """The replica cannot accept anything right now, or recovery has to restart by asking what it has."""


class _Failed(Exception):
    """The replica's node reported that its copy is unusable."""


class ReplicaLink:
    """The primary's side of replication to one replica. :meth:`run` is its task, and the other methods are called on
    the event loop.
    """

    def __init__(
        self,
        group: ReplicationGroup,
        allocation_id: str,
        node_id: str,
        attempt: int = 0,
        *,
        transport: Transport,
        workers: Workers,
        recoveries: RecoveryThrottle,
        on_complete: Callable[[ReplicaLink], None],
        on_failed: Callable[[ReplicaLink], None],
    ) -> None:
        """Create a link. ``on_complete`` is called when the replica has caught up and ``on_failed`` when its copy
        fails, so that the master can be informed.
        """
        self.group = group
        self.allocation_id = allocation_id
        self.node_id = node_id
        self.attempt = attempt
        self.scope = trio.CancelScope()
        #: The seq_no up to which operations are visible to queries on the replica, and an event that is set when it
        #: advances.
        self.visible_seq_no = -1
        self.visible_advanced = trio.Event()
        #: The reason why the last attempt ended.
        self.problem = "it was not reached yet"
        self._transport = transport
        self._workers = workers
        self._recoveries = recoveries
        self._on_complete = on_complete
        self._on_failed = on_failed
        self._pause_s = REPLICA_RETRY_FIRST_S
        self._wakeup = trio.Event()
        #: True while a message is in flight whose reply is handled by a callback instead of the task.
        self._is_sending = False
        #: The operations that such a callback has read, but has left to the task because the connection was congested.
        self._unsent: LogBatch | None = None
        #: The error that such a message ended with.
        self._failure: Exception | None = None
        #: The last global checkpoint that the replica has received.
        self._sent_checkpoint = -1
        #: The average delay of a checkpoint that no operations carry, and when the last operations were sent.
        self._news_delay_s = REPLICA_LOG_NEWS_S if holds_logs(group.shard.definition) else REPLICA_NEWS_S
        self._operations_sent_at = -math.inf
        #: True from the time at which the replica can take operations until the attempt ends.
        self._takes_operations = False

    @property
    def is_slowed_by_network(self) -> bool:
        """True if nothing is known to be wrong with the replica, and its operations may wait for a slow transfer."""
        return (
            self._takes_operations
            and self._transport.measure_silence(self.node_id, 2 * REPLICA_PROGRESS_S) < REPLICA_PROGRESS_S
        )

    def wake(self) -> None:
        """Wake the link's task because writes are waiting for replication, unless a message is already in flight."""
        if not self._is_sending and not self._wakeup.is_set():
            self._transport.announce_request(self.node_id)
            self._wakeup.set()

    def wake_for_checkpoint(self) -> None:
        """Have the link send a global checkpoint that has advanced without a write. Queries may be waiting for it."""
        if self._sent_checkpoint < self.group.global_checkpoint:
            self._wakeup.set()

    async def run(self, tasks: TaskSupervisor) -> None:
        """Replicate until ``scope`` is cancelled, and retry with exponential backoff after each error."""
        subject = f"copy {self.allocation_id} of {self.group.shard}"
        on_caught_up = partial(tasks.record_success, Task.REPLICA_LINKS, subject)
        with self.scope:
            await tasks.repeat(Task.REPLICA_LINKS, partial(self._replicate, on_caught_up), subject=subject)

    async def _replicate(self, on_caught_up: Callable[[], None]) -> Pause:
        """Replicate until that is interrupted, which is routine: replicas restart, move and are not assigned yet."""
        bug = None
        try:
            await self._recover_and_stream(on_caught_up)
        except (Condition, CrateError, OSError, _Interrupted) as error:
            # Includes StaleRouting: the local copy was demoted, and this link is about to be cancelled.
            self._record_problem(error)
        except _Failed as error:
            self._record_problem(error)
            self._on_failed(self)
        except Exception as error:  # Writes wait for this link, so it keeps its own short backoff.
            self.problem, bug = f"internal error: {error!r}", error
        self._takes_operations = False
        pause_s, self._pause_s = self._pause_s, min(self._pause_s * 2, REPLICA_RETRY_MAX_S)
        return Pause(pause_s, error=bug)

    def _record_problem(self, error: Exception) -> None:
        """Record why an attempt ended, and log the reason unless it is the same as last time."""
        problem = str(error)
        if problem != self.problem:
            logger.info("replica %s of %s: %s", self.allocation_id, self.group.shard, problem)
        self.problem = problem

    async def _recover_and_stream(self, on_caught_up: Callable[[], None]) -> None:
        """Recover the replica and then stream new operations to it. Ends only by raising an exception."""
        self.visible_seq_no = -1
        async with self._retain_history() as manifest:
            reached = await self._start_recovery(manifest)
            self._takes_operations = True
            reader = self.group.shard.replication.log_reader(after=reached)
            reader.format = _find_translog_format(self._transport.message_version(self.node_id))
            complete_at: int | None = None
            pauses = 0
            while complete_at is None or self.group.get_local_checkpoint(self.allocation_id) < complete_at:
                frame = await self._read_next_batch(reader)
                if frame is not None:
                    await self._send(frame, reader)
                elif complete_at is None:
                    complete_at = self.group.start_tracking(self.allocation_id)
                elif (pauses := pauses + 1) <= _LAST_OPERATION_PAUSES:
                    await trio.sleep(REPLICA_RETRY_FIRST_S)  # The last operation is still being logged.
                else:
                    raise _Interrupted(f"the replica lacks operations up to {complete_at} that are not in the translog")
            await self._send(None, reader, ends_recovery=True)  # The replica serves queries from now on.
        self._pause_s = REPLICA_RETRY_FIRST_S
        on_caught_up()
        self._on_complete(self)
        await self._stream_operations(reader)

    async def _stream_operations(self, reader: LogReader) -> None:
        """Send each new operation as soon as it is logged and the replica has the previous ones.

        Consecutive messages are sent from reply callbacks, without waking this task. The task sends the first message,
        and a checkpoint update after the last.
        """
        self._sent_checkpoint, self._is_sending, self._failure, self._unsent = -1, False, None, None
        if self._transport.message_version(self.node_id) >= Capability.SERIES_REFERENCES:
            reader.references_after = reader.after
        while True:
            self._wakeup = trio.Event()
            if self._failure is not None:
                raise self._failure
            if not self._is_sending:
                frame, self._unsent = self._unsent or await self._read_next_batch(reader), None
                if (frame is not None or self._is_visibility_behind) and not self._send_nowait(frame, reader):
                    await self._send(frame, reader)
                    continue
            # Usually the next operations carry the new global checkpoint, so no separate message is needed.
            has_update = self._is_sending or self._sent_checkpoint < self.group.global_checkpoint
            with trio.move_on_at(_next_update_time(self._news_delay_s) if has_update else math.inf) as pause:
                await self._wakeup.wait()
            if pause.cancelled_caught and not self._is_sending and self._sent_checkpoint < self.group.global_checkpoint:
                await self._send(None, reader)

    @property
    def _is_visibility_behind(self) -> bool:
        """True if the replica has not been told yet of all operations that it has to show."""
        return self.visible_seq_no < self.group.shown_seq_no

    def _send_nowait(self, frame: LogBatch | None, reader: LogReader) -> bool:
        """Send operations without waiting, and let the reply's callback send the next ones.

        Return False if the transport cannot take the message now.
        """
        request = self._make_replicate_request(frame)
        reply = self._transport.request_nowait(self.node_id, REPLICATE_OPERATIONS, request, reply_type=Reply)
        if reply is None:
            return False
        self._is_sending = True
        is_lone = False
        if frame is not None:
            before, self._operations_sent_at = self._operations_sent_at, trio.current_time()
            is_lone = self._operations_sent_at - before > self._news_delay_s

        def arrive(answer: Reply, error: BaseException | None) -> None:
            if self.scope.cancel_called:
                return
            is_sending = False
            try:
                if error is not None:
                    raise error
                self._handle_reply(request, _check_reply(answer), reader)
                frame = reader.read_nowait(REPLICA_FRAME_BYTES)
                # A lone write needs a message for its checkpoint anyway, and until then queries have to ask for it.
                is_awaited = is_lone and answer.is_searched and self._sent_checkpoint < self.group.global_checkpoint
                if frame is not None or is_awaited or self._is_visibility_behind:
                    is_sending = self._send_nowait(frame, reader)
                    if not is_sending:
                        self._unsent = frame
                        self._wakeup.set()
            except HistoryTrimmed:
                self._wakeup.set()  # The task will read the operations on a thread.
            except Exception as failure:  # the task raises it
                self._failure = failure
                self._wakeup.set()
            self._is_sending = is_sending

        reply.when_complete(arrive)
        return True

    async def _read_next_batch(self, reader: LogReader) -> LogBatch | None:
        """Return the next batch of operations from memory or else from disk, or None if there are no new ones."""
        try:
            return reader.read_nowait(REPLICA_FRAME_BYTES)
        except HistoryTrimmed:
            pass
        try:
            return await self._workers.run_file_io(reader.read, REPLICA_FRAME_BYTES)
        except HistoryTrimmed as error:
            raise _Interrupted(f"the replica is too far behind: {error}") from error

    async def _send(self, frame: LogBatch | None, reader: LogReader, *, ends_recovery: bool = False) -> None:
        """Send operations (or only a checkpoint update, for None) and wait for the reply."""
        request = self._make_replicate_request(frame, ends_recovery=ends_recovery)
        self._handle_reply(request, await self._request(REPLICATE_OPERATIONS, request), reader)

    def _make_replicate_request(self, frame: LogBatch | None, *, ends_recovery: bool = False) -> ReplicateOperations:
        """Build a request with the log batch and current checkpoints. None sends the checkpoints alone."""
        confirmed = self.group.global_checkpoint
        self.group.shard.replication.record_checkpoint(confirmed, may_buffer=frame is not None)
        shown = min(self.group.shown_seq_no, confirmed)
        return ReplicateOperations(self._make_replica_id(), confirmed, frame, shown, ends_recovery)

    def _handle_reply(self, request: ReplicateOperations, reply: Reply, reader: LogReader) -> None:
        """Record the progress that a reply acknowledges, or have the reader repeat what the replica has refused."""
        if reply.status == "labels":
            assert request.frame is not None
            reader.repeat_with_labels(request.frame)
            return
        self.group.update_local_checkpoint(self.allocation_id, reply.last_seq_no)
        if reply.is_searched:
            self.group.shard.record_search()
        if request.shown > self.visible_seq_no:
            self.visible_seq_no = request.shown
            self.visible_advanced.set()
            self.visible_advanced = trio.Event()
        self._sent_checkpoint = request.confirmed

    async def _request(self, action: str, request: msgspec.Struct) -> Reply:
        """Send a request to the replica's node and return the reply, raising if it reports a failure."""
        reply: Reply = await self._transport.request(
            self.node_id, action, request, reply_type=Reply, timeout_s=limits.REQUEST_TIMEOUT_S
        )
        return _check_reply(reply)

    def _make_replica_id(self) -> ReplicaId:
        shard = self.group.shard
        return ReplicaId(
            shard.table_uuid, shard.shard, self.allocation_id, self.group.primary_term, shard.definition.version
        )

    # --- recovery ---

    @asynccontextmanager
    async def _retain_history(self) -> AsyncIterator[Manifest]:
        """Retain the files of the last flush and all later operations during the ``with`` block, and yield their
        manifest.
        """
        shard = self.group.shard
        manifest = await self._workers.run_file_io(shard.replication.pin_files)
        try:
            yield manifest
        finally:
            with trio.CancelScope(shield=True):
                await self._workers.run_file_io(shard.replication.unpin_files)

    async def _start_recovery(self, manifest: Manifest) -> int:
        """Start recovery and return the replica's local checkpoint.

        Send it files first if the translogs cannot bring it up to date.
        """
        reply = await self._request(START_RECOVERY, self._make_recovery_request())
        if reply.status == "done" and self.group.has_lost_writes(self.allocation_id, reply.last_seq_no):
            raise _Failed("it lacks acknowledged writes, as on an older image of its disk")
        if reply.status == "done" and reply.last_seq_no >= manifest.max_seq_no:
            return self._record_local_checkpoint(reply)
        if reply.status == "done" and await self._has_history(reply.last_seq_no):
            return self._record_local_checkpoint(reply)
        async with self._recoveries.acquire_slot():
            await self._send_files(manifest)
        reply = await self._request(START_RECOVERY, self._make_recovery_request())
        if reply.status != "done":
            raise _Interrupted(f"the replica did not accept the files: {reply.reason}")
        return self._record_local_checkpoint(reply)

    def _make_recovery_request(self) -> StartRecovery:
        shard = self.group.shard
        return StartRecovery(self._make_replica_id(), shard.replication.term_history(), self.group.global_checkpoint)

    def _record_local_checkpoint(self, reply: Reply) -> int:
        """Record the replica's local checkpoint from its reply, and return that sequence number."""
        self.group.update_local_checkpoint(self.allocation_id, reply.last_seq_no)
        return reply.last_seq_no

    async def _has_history(self, after: int) -> bool:
        """Return True if the translogs still contain the operation that follows ``after``.

        That operation must have been written.
        """
        reader = self.group.shard.replication.log_reader(after=after)
        try:
            return await self._workers.run_file_io(reader.read, 1) is not None
        except HistoryTrimmed:
            return False

    async def _send_files(self, manifest: Manifest) -> None:
        """Send the manifest's files that the replica lacks, several at a time, and then ask it to install them."""
        shard, replica = self.group.shard, self._make_replica_id()
        reply = await self._request(START_FILE_TRANSFER, StartFileTransfer(replica, manifest))
        sizes = {name: entry.size for name, entry in files_of(manifest)}
        total = sum(sizes[name] for name in reply.wanted)
        logger.info("sending %d bytes of %s to replica %s", total, shard, self.allocation_id)
        await run_in_turns(
            reply.wanted,
            lambda name: self._send_file(replica, name, sizes[name]),
            tasks=RECOVERY_FILES_IN_FLIGHT,
        )
        await self._request(FINISH_FILE_TRANSFER, FinishFileTransfer(replica))

    async def _send_file(self, replica: ReplicaId, name: str, size: int) -> None:
        """Send one of the primary's files to the replica in chunks, under the recovery rate limit."""
        pieces = self.group.shard.replication.file_chunks(name, RECOVERY_PIECE_BYTES)
        sent = 0
        while sent < size or not size:
            data = await self._workers.run_file_io(next, pieces, b"")
            await self._recoveries.pace(len(data))
            await self._request(FILE_CHUNK, FileChunk(replica, name, data))
            sent += len(data)
            if not data:
                break


def _find_translog_format(protocol_level: int) -> int:
    """Return the newest format of translog records that a node of this level reads."""
    if protocol_level >= Capability.TRANSLOG_FORMAT_3:
        return 3
    return 2 if protocol_level >= Capability.TRANSLOG_FORMAT_2 else 1


def _next_update_time(delay_s: float) -> float:
    """Return when to send a checkpoint update. All links use the same ticks, so that their updates travel together."""
    return round(trio.current_time() / delay_s + 1) * delay_s


def _check_reply(reply: Reply) -> Reply:
    """Return the reply if its status is ``done``, ``files`` or ``labels``.

    Raise _Failed for ``failed`` and _Interrupted otherwise.
    """
    if reply.status == "failed":
        raise _Failed(reply.reason)
    if reply.status not in ("done", "files", "labels"):
        raise _Interrupted(f"{reply.status}: {reply.reason}")
    return reply
