"""Tracks whether a shard copy is the primary, and which of its operations are known to be on all in-sync copies."""

from __future__ import annotations

from cratepy.storage.core.global_checkpoint import GlobalCheckpoint


class ReplicationRole:
    """The place of one shard copy among the copies of its shard."""

    __slots__ = (
        "checkpoint_at_open",
        "global_checkpoint",
        "is_fully_replicated",
        "is_primary",
        "seq_no_at_open",
        "writes_blocked_until",
    )

    def __init__(self) -> None:
        #: True if this copy is the primary and accepts writes. A replica only applies the primary's operations.
        self.is_primary = True
        #: Writes are rejected until this time, because another copy is about to become the primary. 0 if writes are
        #: accepted.
        self.writes_blocked_until = 0.0
        #: The global checkpoint tracker, or None if there are no in-sync replicas.
        self.global_checkpoint: GlobalCheckpoint | None = None
        #: Used when there is no checkpoint tracker: True if every operation applied here is known to be on all in-sync
        #: copies.
        self.is_fully_replicated = False
        #: The global checkpoint of the last flush, and the last seq_no, when the copy was opened. Operations between
        #: them may not have been replicated.
        self.checkpoint_at_open = self.seq_no_at_open = -1

    @property
    def in_doubt_seq_no(self) -> int | None:
        """Return the last seq_no found when the copy was opened if in-sync replicas may still lack it, or None."""
        tracker = self.global_checkpoint
        return self.seq_no_at_open if tracker is not None and tracker.seq_no < self.seq_no_at_open else None

    def replicated_up_to(self, seq_no: int) -> int:
        """Return the highest seq_no up to the applied ``seq_no`` that is known to be on all in-sync copies.

        Return -1 if none is known to be.
        """
        tracker = self.global_checkpoint
        if tracker is not None:
            return min(seq_no, tracker.seq_no)
        return seq_no if self.is_fully_replicated else -1

    def track(self, tracker: GlobalCheckpoint | None) -> None:
        """Install the global checkpoint tracker, or remove it if ``tracker`` is None. Call under the write lock.

        In both cases ``is_fully_replicated`` becomes False.
        """
        self.is_fully_replicated = False
        self.global_checkpoint = tracker
