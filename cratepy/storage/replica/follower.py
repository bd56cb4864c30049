"""Implements the replica side of a shard copy: logs the primary's operations immediately and applies them at the global
checkpoint.

An operation above the global checkpoint can still be rolled back by a new primary that never saw it. Until then it is
only in the translog, so no reader, segment or text index ever has to undo anything.

When a replica gets a new primary, it compares its translog with that primary's term history and discards the operations
that the primary lacks. If one of them was already applied, the copy needs file-based recovery (:class:`Diverged`).
"""

from __future__ import annotations

from collections import deque
from functools import partial
from typing import Final

import msgspec

from cratepy.errors import StaleRouting, UnknownSeries
from cratepy.limits import MIB
from cratepy.storage.core.shard_core import ShardCore
from cratepy.storage.head.series_keys import SeriesIds
from cratepy.storage.maintenance.maintainer import ShardMaintainer
from cratepy.storage.term_history import TermHistory, with_term
from cratepy.storage.translog.log_batches import LogBatch, LogBatchDecoder, LoggedOperation
from cratepy.storage.translog.log_reader import LogCursor
from cratepy.storage.translog.records import uncompressed_size
from cratepy.storage.write.writer import ShardWriter
from cratepy.support.records import dataclass

#: The bytes of rows that a replica buffers after an error in building a segment, before it fails. Normally its primary
#: stops writes earlier.
STUCK_REPLICA_BYTES_MAX: Final = 512 * MIB

_READ_BYTES = 1 << 20


class Diverged(Exception):
    """The copy has applied operations that its primary does not have, or lacks operations that are no longer in any
    log.
    """


class OutOfOrder(Exception):
    """The log batch is not the next one expected. The primary must ask for the replica's local checkpoint again."""


@dataclass(frozen=True, slots=True)
class PrimaryHistory:
    """What a replica knows about its primary: the primary term history and the global checkpoint."""

    lineage: TermHistory
    global_checkpoint: int

    def is_replicated(self, seq_no: int, primary_term: int) -> bool:
        """Return True if the operation is in the primary's history and at or below the global checkpoint, so it is
        never rolled back.
        """
        return seq_no <= self.global_checkpoint and self.lineage.has(seq_no, primary_term)


class ShardFollower:
    """Logs and applies the primary's operations on a replica. Thread-safe."""

    def __init__(self, core: ShardCore, writer: ShardWriter, maintainer: ShardMaintainer) -> None:
        self._core = core
        self._writer = writer
        self._maintainer = maintainer
        self._decoder = LogBatchDecoder()
        #: The highest global checkpoint that a primary has reported. File-based recovery can bring operations above it.
        self._known_global_checkpoint = -1
        #: The operations that are logged but not yet applied, in order.
        self._unapplied: deque[LoggedOperation] = deque()
        # A method would form a cycle, and a dropped copy would keep its rows and files until a garbage collection.
        maintainer.on_roll = partial(_relog_unapplied, self._unapplied, writer)

    @property
    def last_seq_no(self) -> int:
        """Return the seq_no of the last operation logged on this copy."""
        try:
            return self._unapplied[-1].last_seq_no
        except IndexError:  # Testing first would not be safe, because another thread may be applying the operations.
            return self._core.history.max_seq_no

    @property
    def global_checkpoint(self) -> int:
        """Return the highest global checkpoint that a primary has reported, or -1."""
        return self._known_global_checkpoint

    def logged_history(self) -> TermHistory:
        """Return the history of all logged operations, applied or not. Call under the write lock."""
        terms = self._core.history.terms
        for operation in self._unapplied:
            terms = with_term(terms, operation.header.first_seq_no, operation.header.primary_term)
        return TermHistory(terms, self.last_seq_no)

    def load(self, following: PrimaryHistory) -> None:
        """Queue the logged operations that replay did not apply, and discard those that the primary does not have.

        Discarding requires a flush. Raises Diverged if an applied operation is not in the primary's history.
        """
        core = self._core
        if not core.history.is_prefix_of(following.lineage):
            raise Diverged(f"{core} has operation {core.history.max_seq_no} of another primary")
        cursor = LogCursor(core.files, core.directory, core.log, after=core.history.max_seq_no)
        is_cut = False
        while not is_cut and (frame := cursor.read(_READ_BYTES)) is not None:
            for operation in self._decoder.parse(frame):
                if not following.lineage.has(operation.last_seq_no, operation.header.primary_term):
                    is_cut = True
                    break
                self._unapplied.append(operation)
        self._record_checkpoint(following.global_checkpoint)
        if is_cut:
            self._maintainer.flush()

    def follow(self, following: PrimaryHistory, *, primary_term: int) -> int:
        """Start following a primary, new or unchanged, and return the last seq_no that both copies have.

        Logged operations that the primary does not have are discarded, and those up to its global checkpoint are
        applied. Raises StaleRouting if a newer primary is known, and Diverged if an operation that was already applied
        is not in the primary's history. Call on a worker thread, because discarding operations requires a flush.
        """
        core, lineage = self._core, following.lineage
        with core.write_lock:
            self._begin_term(primary_term)
            count = len(self._unapplied)
            while self._unapplied:
                last = self._unapplied[-1]
                if lineage.has(last.last_seq_no, last.header.primary_term):
                    break
                self._unapplied.pop()
            if not core.history.is_prefix_of(lineage):
                raise Diverged(f"{core} has operation {core.history.max_seq_no} of another primary")
            self._apply_up_to(following.global_checkpoint)
            self._record_checkpoint(following.global_checkpoint)
            last_seq_no = self.last_seq_no
        if len(self._unapplied) < count and last_seq_no < core.log.tail[1]:
            self._maintainer.flush()
        return last_seq_no

    def replicate(
        self, frame: LogBatch | None, *, primary_term: int, global_checkpoint: int, visible_seq_no: int = -1
    ) -> int:
        """Log a batch of the primary's operations and apply those up to the global checkpoint.

        Return the translog position that must be durable before acknowledging. ``visible_seq_no`` is the last operation
        visible to searches on the primary, which searches here must see too.

        Raises StaleRouting if the sender is no longer the primary, OutOfOrder or UnknownSeries, and logs nothing then.
        Also raises ShardFailed and DiskFull.
        """
        taken = [] if frame is None else self._decoder.parse(frame)
        core = self._core
        with core.write_lock:
            core.raise_if_unusable()
            self._begin_term(primary_term)
            if frame is not None and frame.first_seq_no != self.last_seq_no + 1:
                raise OutOfOrder(f"{core} waits for operation {self.last_seq_no + 1}, not {frame.first_seq_no}")
            if taken and core.is_buffer_full and core.state.active.buffered_bytes > STUCK_REPLICA_BYTES_MAX:
                raise core.health.fail_with(f"its primary sends more rows than it can buffer: {core.health.last_error}")
            if taken:
                taken = list(map(self._resolve_references, taken))
                core.wake()  # An idle copy gets no background work, and these operations will need a flush.
            for operation in taken:
                self._writer.log_replicated(operation)
                self._unapplied.append(operation)
            self._apply_up_to(global_checkpoint)
            self._record_checkpoint(global_checkpoint)
            core.visibility.required_seq_no = max(core.visibility.required_seq_no, visible_seq_no)
            return core.log.position

    def apply_checkpoint(self, primary_term: int, global_checkpoint: int) -> bool:
        """Apply the logged operations up to a checkpoint of the primary with this term. Call under the write lock.

        Return False, doing nothing, unless the copy follows that primary. Its log could differ from any other's.
        """
        core = self._core
        core.raise_if_unusable()
        if primary_term != core.history.primary_term or core.role.is_primary:
            return False
        self._apply_up_to(global_checkpoint)
        self._record_checkpoint(global_checkpoint)
        return True

    def _resolve_references(self, operation: LoggedOperation) -> LoggedOperation:
        """Return an operation that can read its series, even after the head that has them has been written."""
        ids, head = operation.series, self._core.state.active.head
        if ids is None or operation.header.kind != "references":
            return operation
        if head is None or not head.accepts(ids.rows, ids.key):
            raise UnknownSeries(f"{self._core} has no head for operation {operation.header.first_seq_no}")
        header = msgspec.structs.replace(operation.header, kind="series")
        series = SeriesIds(head.prepare(ids.rows).rows, ids.key)
        return LoggedOperation(header, operation.last_seq_no, operation.schema, operation.body, series)

    def _begin_term(self, primary_term: int) -> None:
        """Adopt the sender's primary term. Raise StaleRouting if it is outdated or this copy is the primary."""
        core = self._core
        if primary_term < core.history.primary_term or core.role.is_primary:
            raise StaleRouting(f"primary term {primary_term} is over: {core} is at {core.history.primary_term}")
        core.history.primary_term = primary_term

    def _record_checkpoint(self, global_checkpoint: int) -> None:
        """Record a global checkpoint reported by the primary, and whether it covers all applied operations."""
        self._known_global_checkpoint = max(self._known_global_checkpoint, global_checkpoint)
        self._core.role.is_fully_replicated = self._known_global_checkpoint >= self._core.history.max_seq_no

    def _apply_up_to(self, seq_no: int) -> None:
        """Apply the logged operations up to ``seq_no`` to the write buffer."""
        while self._unapplied and self._unapplied[0].last_seq_no <= seq_no:
            operation = self._unapplied[0]
            ids, rows = operation.decode()
            self._writer.apply_logged(operation.header, ids, rows, uncompressed_size(operation.body))
            self._unapplied.popleft()  # It stays if the lookup of its ids was too cold for the event loop.

    def promote(self, primary_term: int) -> int:
        """Make this replica the primary, apply all logged operations, and return the last known global checkpoint.

        The copy is in sync, so no operation beyond its log can have been acknowledged. Raises StaleRouting unless
        ``primary_term`` is higher than the copy's.
        """
        core = self._core
        with core.write_lock.in_memory:
            core.raise_if_unusable()
            if primary_term <= core.history.primary_term:
                raise StaleRouting(f"primary term {primary_term} is over: {core} is at {core.history.primary_term}")
            global_checkpoint = min(core.history.max_seq_no, self._known_global_checkpoint)
            self._apply_up_to(self.last_seq_no)
            if not core.is_idle:
                self._writer.index_pending_rows()
            core.history.begin_term(primary_term)
            core.visibility.required_seq_no = core.history.max_seq_no
            core.role.is_primary = True
            return global_checkpoint


def _relog_unapplied(unapplied: deque[LoggedOperation], writer: ShardWriter) -> None:
    """Write the unapplied operations to the new translog generation.

    A flush removes older generations and covers only applied operations. It syncs the new one before that.
    """
    for operation in unapplied:
        writer.log_replicated(operation)
