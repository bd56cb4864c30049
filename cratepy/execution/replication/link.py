"""Recovers one replica from a local primary, and then keeps sending it the primary's new operations.

The link reads the primary's translog and passes the replica's progress to the
:class:`~cratepy.execution.replication.group.ReplicationGroup`. Only one message with operations is in flight at a time.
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
from typing import TYPE_CHECKING, Final

import trio

from cratepy import limits
from cratepy.errors import Condition, CrateError
from cratepy.execution.cpu import Workers
from cratepy.execution.replication.group import CopyGroup
from cratepy.execution.replication.recoveries import Recoveries
from cratepy.execution.replication.replica_messages import (
    FILES,
    FOLLOW,
    OPEN,
    PART,
    TAKE,
    Files,
    Follow,
    Open,
    Part,
    Replica,
    Reply,
    Take,
)
from cratepy.storage.frames import Frame, HistoryTrimmed
from cratepy.storage.history import LogReader
from cratepy.storage.incoming import files_of
from cratepy.storage.manifest import Manifest

if TYPE_CHECKING:
    import msgspec

    from cratepy.cluster.transport import Transport

logger = logging.getLogger(__name__)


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
        group: CopyGroup,
        allocation_id: str,
        node_id: str,
        attempt: int = 0,
        *,
        transport: Transport,
        workers: Workers,
        recoveries: Recoveries,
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
        self.shown = -1
        self.has_shown = trio.Event()
        #: The reason why the last attempt ended.
        self.problem = "it was not reached yet"
        self._transport = transport
        self._workers = workers
        self._recoveries = recoveries
        self._on_complete = on_complete
        self._on_failed = on_failed
        self._has_caught_up = False
        self._wanted = trio.Event()
        #: True while a message is in flight whose reply is handled by a callback instead of the task.
        self._is_sending = False
        #: The error that such a message ended with.
        self._failure: Exception | None = None
        #: The last global checkpoint that the replica has received.
        self._told = -1

    def wake(self) -> None:
        """Wake the link's task because writes are waiting for replication, unless a message is already in flight."""
        if not self._is_sending:
            self._wanted.set()

    async def run(self) -> None:
        """Replicate until ``scope`` is cancelled, and retry with exponential backoff after each error."""
        pause_s = limits.REPLICA_RETRY_FIRST_S
        with self.scope:
            while True:
                try:
                    await self._follow()
                except (Condition, CrateError, OSError, _Interrupted) as error:
                    # Includes StaleRouting: the local copy was demoted, and this link is about to be cancelled.
                    self._note(error)
                except _Failed as error:
                    self._note(error)
                    self._on_failed(self)
                if self._has_caught_up:
                    self._has_caught_up, pause_s = False, limits.REPLICA_RETRY_FIRST_S
                await trio.sleep(pause_s)
                pause_s = min(pause_s * 2, limits.REPLICA_RETRY_MAX_S)

    def _note(self, error: Exception) -> None:
        """Record why an attempt ended, and log the reason unless it is the same as last time."""
        problem = str(error)
        if problem != self.problem:
            logger.info("replica %s of %s: %s", self.allocation_id, self.group.shard, problem)
        self.problem = problem

    async def _follow(self) -> None:
        """Recover the replica and then stream new operations to it. Ends only by raising an exception."""
        self.shown = -1
        async with self._held() as manifest:
            reached = await self._begin(manifest)
            reader = self.group.shard.replication.log_reader(after=reached)
            complete_at: int | None = None
            pauses = 0
            while complete_at is None or self.group.reached(self.allocation_id) < complete_at:
                frame = await self._next(reader)
                if frame is not None:
                    await self._send(frame)
                elif complete_at is None:
                    complete_at = self.group.count(self.allocation_id)
                elif (pauses := pauses + 1) <= _LAST_OPERATION_PAUSES:
                    await trio.sleep(limits.REPLICA_RETRY_FIRST_S)  # The last operation is still being logged.
                else:
                    raise _Interrupted(f"the replica lacks operations up to {complete_at} that are not in the translog")
            await self._send(None)  # The replica serves queries from now on.
        self._has_caught_up = True
        self._on_complete(self)
        await self._keep_up(reader)

    async def _keep_up(self, reader: LogReader) -> None:
        """Send each new operation as soon as it is logged and the replica has the previous ones.

        Consecutive messages are sent from reply callbacks, without waking this task. The task sends the first message,
        and a checkpoint update after the last.
        """
        self._told, self._is_sending, self._failure = -1, False, None
        while True:
            self._wanted = trio.Event()
            if self._failure is not None:
                raise self._failure
            if not self._is_sending:
                frame = await self._next(reader)
                if (frame is not None or self._shows_less) and not self._send_at_once(frame, reader):
                    self._told = await self._send(frame)
                    continue
            # Usually the next operations carry the new global checkpoint, so no separate message is needed.
            has_news = self._is_sending or self._told < self.group.confirmed
            with trio.move_on_after(limits.REPLICA_NEWS_S if has_news else math.inf) as pause:
                await self._wanted.wait()
            if pause.cancelled_caught and not self._is_sending and self._told < self.group.confirmed:
                self._told = await self._send(None)

    @property
    def _shows_less(self) -> bool:
        """True if queries on the replica see fewer operations than queries on the primary."""
        return self.shown < min(self.group.shard.shown_seq_no, self.group.confirmed)

    def _send_at_once(self, frame: Frame | None, reader: LogReader) -> bool:
        """Send operations without waiting, and let the reply's callback send the next ones.

        Return False if the transport cannot take the message now.
        """
        request = self._take(frame)
        reply = self._transport.begin(self.node_id, TAKE, request, reply_type=Reply)
        if reply is None:
            return False
        self._is_sending = True

        def arrive(answer: Reply, error: BaseException | None) -> None:
            if self.scope.cancel_called:
                return
            is_sending = False
            try:
                if error is not None:
                    raise error
                self._told = self._took(request, _checked(answer))
                frame = reader.read_now(limits.REPLICA_FRAME_BYTES)
                if frame is not None or self._shows_less:
                    is_sending = self._send_at_once(frame, reader)
                    if not is_sending:
                        raise _Interrupted(f"the send queue to node [{self.node_id}] is full")
            except HistoryTrimmed:
                self._wanted.set()  # The task will read the operations from disk.
            except Exception as failure:  # the task raises it
                self._failure = failure
                self._wanted.set()
            self._is_sending = is_sending

        reply.when_complete(arrive)
        return True

    async def _next(self, reader: LogReader) -> Frame | None:
        """Return the next batch of operations from memory or else from disk, or None if there are no new ones."""
        try:
            return reader.read_now(limits.REPLICA_FRAME_BYTES)
        except HistoryTrimmed:
            pass
        try:
            return await self._workers.files(reader.read, limits.REPLICA_FRAME_BYTES)
        except HistoryTrimmed as error:
            raise _Interrupted(f"the replica is too far behind: {error}") from error

    async def _send(self, frame: Frame | None) -> int:
        """Send operations (or only a checkpoint update, for None) and wait for the reply.

        Return the global checkpoint that was sent.
        """
        request = self._take(frame)
        return self._took(request, await self._ask(TAKE, request))

    def _take(self, frame: Frame | None) -> Take:
        confirmed = self.group.confirmed
        return Take(self._replica(), confirmed, frame, min(self.group.shard.shown_seq_no, confirmed))

    def _took(self, request: Take, reply: Reply) -> int:
        """Record the progress that a reply acknowledges. Return the global checkpoint that the request carried."""
        self.group.reach(self.allocation_id, reply.last_seq_no)
        if reply.is_searched:
            self.group.shard.note_search()
        if request.shown > self.shown:
            self.shown = request.shown
            self.has_shown.set()
            self.has_shown = trio.Event()
        return request.confirmed

    async def _ask(self, action: str, request: msgspec.Struct) -> Reply:
        reply: Reply = await self._transport.request(
            self.node_id, action, request, reply_type=Reply, timeout_s=limits.REQUEST_TIMEOUT_S
        )
        return _checked(reply)

    def _replica(self) -> Replica:
        shard = self.group.shard
        return Replica(
            shard.table_uuid, shard.shard, self.allocation_id, self.group.primary_term, shard.definition.version
        )

    # --- recovery ---

    @asynccontextmanager
    async def _held(self) -> AsyncIterator[Manifest]:
        """Retain the files of the last flush and all later operations during the ``with`` block, and yield their
        manifest.
        """
        shard = self.group.shard
        manifest = await self._workers.files(shard.replication.hold)
        try:
            yield manifest
        finally:
            with trio.CancelScope(shield=True):
                await self._workers.files(shard.replication.release)

    async def _begin(self, manifest: Manifest) -> int:
        """Start recovery and return the replica's local checkpoint.

        Send it files first if the translogs cannot bring it up to date.
        """
        reply = await self._ask(FOLLOW, self._question())
        if reply.status == "done" and reply.last_seq_no >= manifest.max_seq_no:
            return self._reached(reply)
        if reply.status == "done" and await self._has_history(reply.last_seq_no):
            return self._reached(reply)
        async with self._recoveries.turn():
            await self._send_files(manifest)
        reply = await self._ask(FOLLOW, self._question())
        if reply.status != "done":
            raise _Interrupted(f"the replica did not accept the files: {reply.reason}")
        return self._reached(reply)

    def _question(self) -> Follow:
        shard = self.group.shard
        return Follow(self._replica(), shard.replication.lineage(), self.group.confirmed)

    def _reached(self, reply: Reply) -> int:
        self.group.reach(self.allocation_id, reply.last_seq_no)
        return reply.last_seq_no

    async def _has_history(self, after: int) -> bool:
        """Return True if the translogs still contain the operation that follows ``after``.

        That operation must have been written.
        """
        reader = self.group.shard.replication.log_reader(after=after)
        try:
            return await self._workers.files(reader.read, 1) is not None
        except HistoryTrimmed:
            return False

    async def _send_files(self, manifest: Manifest) -> None:
        """Send the manifest's files that the replica lacks, several at a time, and then ask it to install them."""
        shard, replica = self.group.shard, self._replica()
        reply = await self._ask(FILES, Files(replica, manifest))
        sizes = {name: entry.size for name, entry in files_of(manifest)}
        total = sum(sizes[name] for name in reply.wanted)
        logger.info("sending %d bytes of %s to replica %s", total, shard, self.allocation_id)
        waiting = iter(reply.wanted)
        failures: list[Exception] = []

        async def send_files(siblings: trio.CancelScope) -> None:
            try:
                for name in waiting:
                    await self._send_file(replica, name, sizes[name])
            except Exception as error:  # re-raised below, because the nursery would wrap it in a group
                failures.append(error)
                siblings.cancel()

        async with trio.open_nursery() as nursery:
            for _ in range(limits.RECOVERY_FILES_IN_FLIGHT):
                nursery.start_soon(send_files, nursery.cancel_scope)
        if failures:
            raise failures[0]
        await self._ask(OPEN, Open(replica))

    async def _send_file(self, replica: Replica, name: str, size: int) -> None:
        pieces = self.group.shard.replication.pieces(name, limits.RECOVERY_PIECE_BYTES)
        sent = 0
        while sent < size or not size:
            data = await self._workers.files(next, pieces, b"")
            await self._recoveries.pace(len(data))
            await self._ask(PART, Part(replica, name, data))
            sent += len(data)
            if not data:
                break


def _checked(reply: Reply) -> Reply:
    """Return the reply if its status is ``done`` or ``files``.

    Raise _Failed for ``failed`` and _Interrupted otherwise.
    """
    if reply.status == "failed":
        raise _Failed(reply.reason)
    if reply.status not in ("done", "files"):
        raise _Interrupted(f"{reply.status}: {reply.reason}")
    return reply
