"""Provides the replication interface of a shard copy: following a primary, being promoted, and feeding replicas.

A replica is written only by :mod:`cratepy.storage.replica.follower`.
"""

from __future__ import annotations

from collections.abc import Iterator

import pyarrow as pa

from cratepy.errors import StaleRouting
from cratepy.resources.work_budget import run_if_warm
from cratepy.storage.copy_history import CopyHistory
from cratepy.storage.core.global_checkpoint import GlobalCheckpoint
from cratepy.storage.core.shard_core import ShardCore
from cratepy.storage.io.filesystem import is_disk_full
from cratepy.storage.maintenance.maintainer import ShardMaintainer
from cratepy.storage.manifest import Manifest
from cratepy.storage.operations import WriteResult
from cratepy.storage.replica.follower import PrimaryHistory, ShardFollower
from cratepy.storage.rows.tuple_rows import TupleRow
from cratepy.storage.term_history import TermHistory
from cratepy.storage.translog.log_batches import HistoryTrimmed, LogBatch, LogBatchDecoder, LogFeed
from cratepy.storage.translog.log_reader import LogCursor, LogReader


class ShardReplication:
    """The replication operations of one shard copy, as primary or as replica. Thread-safe."""

    def __init__(self, core: ShardCore, maintainer: ShardMaintainer, follower: ShardFollower | None) -> None:
        self._core = core
        self._maintainer = maintainer
        self._follower = follower
        self._was_promoted = False

    @property
    def is_replica(self) -> bool:
        """Return True if the copy is a replica that applies a primary's operations."""
        return self._follower is not None and not self._was_promoted

    def limit_to_global_checkpoint(self, seq_no: int) -> int:
        """Return ``seq_no``, or the global checkpoint as this copy knows it if that is lower."""
        if self._follower is not None and self.is_replica:
            return min(seq_no, self._follower.global_checkpoint)
        tracker = self._core.role.global_checkpoint
        return seq_no if tracker is None else min(seq_no, tracker.seq_no)

    @property
    def checkpoint_at_open(self) -> int:
        """Return the last seq_no that was known to be on all in-sync copies when this copy was opened as primary."""
        return self._core.role.checkpoint_at_open

    def promote(self, primary_term: int) -> int:
        """Promote this replica to primary, and return the last known global checkpoint.

        Raises StaleRouting and ShardFailed.
        """
        assert self._follower is not None
        global_checkpoint = self._follower.promote(primary_term)
        self._was_promoted = True
        return global_checkpoint

    def demote(self) -> None:
        """Stop acting as the primary, because another copy has taken over.

        The copy must then be closed and reopened as a replica.
        """
        self._core.role.is_primary = False

    def block_writes(self, seconds: float) -> None:
        """Refuse writes with StaleRouting for ``seconds``, so that none is in flight when another copy becomes the
        primary.
        """
        core = self._core
        with core.write_lock.in_memory:
            core.role.writes_blocked_until = core.clock.monotonic() + seconds

    def set_global_checkpoint(self, tracker: GlobalCheckpoint | None) -> None:
        """Install the global checkpoint tracker and the log feed for replicas, or remove both if the
        argument is None.
        """
        core = self._core
        with core.write_lock.in_memory:
            core.role.track(tracker)
            core.log.feed = None if tracker is None else core.log.feed or LogFeed(after=core.log.tail[1])

    def mark_only_in_sync_copy(self) -> None:
        """Record that this primary is the only in-sync copy, so all its operations count as replicated."""
        self._core.role.is_fully_replicated = True

    def term_history(self) -> TermHistory:
        """Return this copy's primary term history, which a replica compares its own against."""
        core = self._core
        with core.write_lock.in_memory:
            return core.history.snapshot()

    def copy_history(self) -> CopyHistory:
        """Return what this copy has logged, and the global checkpoint that it has recorded."""
        core = self._core
        with core.write_lock.in_memory:
            logged = core.history.snapshot() if self._follower is None else self._follower.logged_history()
            return CopyHistory(logged, self._recorded_checkpoint)

    @property
    def _recorded_checkpoint(self) -> int:
        return max(self._core.log.global_checkpoint, self._core.manifest.local_checkpoint)

    def record_checkpoint(self, global_checkpoint: int, *, may_buffer: bool) -> None:
        """Note the global checkpoint in the translog, unless the copy is busy or its disk is full. Raises ShardFailed.

        With ``may_buffer``, the note is written together with the next records.
        """
        core = self._core
        if not core.layout.is_synchronous or not core.write_lock.try_acquire():
            return
        try:
            seq_no = min(global_checkpoint, self.logged_seq_no)
            if seq_no > self._recorded_checkpoint and not core.is_idle:
                core.raise_if_unusable()
                core.log.append_checkpoint(seq_no, may_buffer=may_buffer)
        except OSError as error:
            if not is_disk_full(error):
                raise core.health.fail_with(error) from error
        finally:
            core.write_lock.release()

    def record_own_checkpoint(self) -> None:
        """Note what this primary knows to be replicated, even if it has no replica left. Raises ShardFailed."""
        core = self._core
        self.record_checkpoint(core.role.replicated_up_to(core.log.synced[1]), may_buffer=False)

    def log_reader(self, *, after: int) -> LogReader:
        """Return a reader of the operations after seq_no ``after``, for a replica.

        Raises StaleRouting if replicas are no longer tracked.
        """
        core = self._core
        feed = core.log.feed
        if feed is None:
            raise StaleRouting(f"{core} no longer sends operations to replicas")
        return LogReader(core.files, core.directory, core.log, feed, after=after)

    def trim_feed(self, seq_no: int) -> None:
        """Drop the operations up to ``seq_no`` from the in-memory log feed, because all caught-up
        replicas have them.
        """
        if self._core.log.feed is not None:
            self._core.log.feed.trim(seq_no)

    def follow(self, following: PrimaryHistory, *, primary_term: int) -> int:
        """Start following a primary, and return the last seq_no that both copies have.

        Call on a worker thread. See :meth:`ShardFollower.follow`.
        """
        assert self._follower is not None
        return self._follower.follow(following, primary_term=primary_term)

    def replicate(
        self, frame: LogBatch | None, *, primary_term: int, global_checkpoint: int, visible_seq_no: int = -1
    ) -> int:
        """Log a batch of the primary's operations, and return the translog position to sync before acknowledging.

        See :meth:`ShardFollower.replicate`.
        """
        assert self._follower is not None
        position = self._follower.replicate(
            frame, primary_term=primary_term, global_checkpoint=global_checkpoint, visible_seq_no=visible_seq_no
        )
        self.record_checkpoint(global_checkpoint, may_buffer=frame is not None)
        return position

    def apply_checkpoint(self, primary_term: int, global_checkpoint: int) -> bool:
        """Do what :meth:`ShardFollower.apply_checkpoint` does. Call on a worker thread."""
        assert self._follower is not None
        with self._core.write_lock:
            return self._follower.apply_checkpoint(primary_term, global_checkpoint)

    def apply_checkpoint_nowait(self, primary_term: int, global_checkpoint: int) -> bool:
        """Do what :meth:`apply_checkpoint` does, but also return False if that would wait or take long."""
        assert self._follower is not None
        if not self._core.write_lock.try_acquire():
            return False
        try:
            return bool(run_if_warm(self._follower.apply_checkpoint, primary_term, global_checkpoint))
        finally:
            self._core.write_lock.release()

    @property
    def was_fully_replicated(self) -> bool:
        """Return True if every operation found when the copy was opened was known to be on all in-sync copies."""
        role = self._core.role
        return role.checkpoint_at_open == role.seq_no_at_open

    @property
    def is_fully_replicated(self) -> bool:
        """Return True if everything applied on this replica is at or below the global checkpoint.

        Recovered files can be ahead of it.
        """
        return self._core.role.is_fully_replicated

    @property
    def logged_seq_no(self) -> int:
        """Return the seq_no of the last operation logged on this copy, whether or not it is applied."""
        return self._core.history.max_seq_no if self._follower is None else self._follower.last_seq_no

    def pin_files(self) -> Manifest:
        """Pin the files of the last flush and all later operations until :meth:`unpin_files`, and return the manifest.

        Call on a worker thread.
        """
        return self._maintainer.pin_files()

    def file_chunks(self, name: str, size: int) -> Iterator[bytes]:
        """Yield a pinned file in chunks of ``size`` bytes. Call on a worker thread.

        Raises StaleRouting if the copy was closed and deleted meanwhile, which a pin does not prevent.
        """
        core = self._core
        try:
            yield from core.files.chunks(core.directory / name, size)
        except FileNotFoundError:
            if core.health.is_closed:
                raise StaleRouting(f"{core} was closed while its files were read") from None
            raise

    def unpin_files(self) -> None:
        """Release the files that :meth:`pin_files` pinned. Call on a worker thread. Raises OSError."""
        self._maintainer.unpin_files()

    def find_result(self, operation: str) -> WriteResult | None:
        """Return the original result of a write request that this copy has applied and still remembers."""
        return self._core.deduplicator.find(operation, position=self._core.log.position)

    def read_logged_rows(self, first_seq_no: int, operation: str) -> pa.RecordBatch | TupleRow | None:
        """Return the rows that a request has written, or None if the translog no longer has them.

        Call on a worker thread, because this reads the translog from its start.
        """
        core = self._core
        try:
            cursor = LogCursor(core.files, core.directory, core.log, after=first_seq_no - 1)
            if (frame := cursor.read(1)) is None:
                core.log.sync()  # A cursor sees only what is synced, which ASYNC durability does not wait for.
                frame = cursor.read(1)
        except HistoryTrimmed, OSError:
            return None
        if frame is None:
            return None
        logged = LogBatchDecoder().parse(frame)[0]
        return logged.decode()[1] if logged.header.operation == operation else None

    def may_have_forgotten(self, operation: str, *, since: float) -> bool:
        """Return True if a write request first sent at ``since`` may have been applied but is no longer in the
        deduplication table.
        """
        return self._core.deduplicator.may_have_forgotten(operation, since=since)
