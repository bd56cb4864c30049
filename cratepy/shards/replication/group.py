"""Tracks the replicas of one shard on its primary, and computes the global checkpoint from their local checkpoints.

The inputs are the shard's routing and the replies of the replicas. The result goes to the shard's
:class:`~cratepy.storage.core.global_checkpoint.GlobalCheckpoint`. Two rules ensure that no acknowledged write is
lost:

- Every copy in the cluster state's ``in_sync`` set is tracked, even if it does not respond or has no node. Only the
  master can remove it from the set, and until then the global checkpoint does not advance.
- A copy is tracked before the master is asked to mark it in-sync, so a write is never acknowledged while an in-sync
  copy lacks it.
"""

from __future__ import annotations

from collections.abc import Callable, Collection

from cratepy.storage.core.global_checkpoint import NO_REPLICAS, GlobalCheckpoint
from cratepy.storage.shard import Shard


class ReplicationGroup:
    """A primary's view of its replicas: which are tracked, and the local checkpoint of each.

    Use only on the event loop.
    """

    def __init__(self, shard: Shard, primary_term: int, *, confirmed: int, on_wanted: Callable[[], None]) -> None:
        """Create the group and make the shard's writes wait for it.

        ``confirmed`` is the initial global checkpoint. Operations up to it need no waiting, because they were or may
        have been acknowledged.
        """
        self.shard = shard
        self.primary_term = primary_term
        self.confirmation = GlobalCheckpoint(on_wanted=on_wanted)
        self.confirmation.start_tracking(confirmed)
        #: The local checkpoint that each replica reported: the last operation on its disk.
        self._local_checkpoints: dict[str, int] = {}
        #: The replicas that the cluster state lists as in-sync, or as the initial replicas of a new shard.
        self.in_sync: frozenset[str] = frozenset()
        #: Replicas that have caught up, or are about to, but that the cluster state does not list as in-sync yet.
        self._joining: set[str] = set()
        #: The last operation that somebody has asked to be visible on all copies, as REFRESH TABLE does.
        self.requested_visible_seq_no = -1
        shard.replication.set_global_checkpoint(self.confirmation)

    def end(self, failure: BaseException) -> None:
        """Detach the group from the shard and end pending waits with ``failure``.

        Called when the primary is demoted or has no replicas left.
        """
        self.shard.replication.set_global_checkpoint(None)
        self.confirmation.end(failure)

    def update(self, in_sync: Collection[str], copies: Collection[str]) -> None:
        """Apply the shard's routing.

        ``in_sync`` are the in-sync and initial replicas, and ``copies`` the replicas that are assigned to a node.
        """
        self.in_sync = frozenset(in_sync)
        self._joining = (self._joining & {*copies}) - self.in_sync
        self._local_checkpoints = {
            name: reached for name, reached in self._local_checkpoints.items() if name in {*in_sync, *copies}
        }
        self._advance()

    def forget_replica(self, allocation_id: str) -> None:
        """Discard the progress of a replica that was marked stale or removed.

        It is tracked again when the cluster state lists it as in-sync, or after :meth:`start_tracking`.
        """
        self._joining.discard(allocation_id)
        self._local_checkpoints.pop(allocation_id, None)

    def update_local_checkpoint(self, allocation_id: str, seq_no: int) -> None:
        """Record that the replica has all operations up to ``seq_no`` on its disk, and advance the
        global checkpoint.
        """
        self._local_checkpoints[allocation_id] = seq_no
        self._advance()

    def get_local_checkpoint(self, allocation_id: str) -> int:
        """Return the local checkpoint that the replica last reported, or -1."""
        return self._local_checkpoints.get(allocation_id, -1)

    def has_lost_writes(self, allocation_id: str, seq_no: int) -> bool:
        """Return True if a replica whose log ends at ``seq_no`` counts as in sync, but lacks replicated operations."""
        return allocation_id in self.in_sync and seq_no < self.global_checkpoint and self.shard.is_synchronous

    def start_tracking(self, allocation_id: str) -> int:
        """Make writes wait for this replica. Return the seq_no it must reach before the master may mark it in-sync."""
        if allocation_id not in self.in_sync:
            self._joining.add(allocation_id)
        last_seq_no = self.shard.last_seq_no
        self.confirmation.start_tracking(last_seq_no)
        return last_seq_no

    def _advance(self) -> None:
        """Recompute the global checkpoint, and release the in-memory history that every replica has received."""
        reached = min((self._local_checkpoints.get(name, -1) for name in self.tracked), default=NO_REPLICAS)
        self.confirmation.advance(reached)
        if self._local_checkpoints:
            self.shard.replication.trim_feed(min(self._local_checkpoints.values()))

    @property
    def tracked(self) -> frozenset[str]:
        """The allocation ids of the replicas that writes wait for."""
        return self.in_sync | self._joining

    @property
    def global_checkpoint(self) -> int:
        """The global checkpoint: the last operation that is durable on every in-sync copy, including the primary."""
        return min(self.confirmation.seq_no, self.shard.durable_seq_no)

    @property
    def shown_seq_no(self) -> int:
        """The last operation that the replicas have to show even if their queries do not ask for the latest writes.

        Only the replicas of a table that may lag follow every refresh of their primary.
        """
        seq_no = self.shard.visible_seq_no if self.shard.may_lag else self.requested_visible_seq_no
        return min(seq_no, self.global_checkpoint)

    def find_lagging_replicas(self) -> list[str]:
        """Return the tracked replicas that a pending write is still waiting for."""
        awaited = self.confirmation.last_awaited
        return [name for name in sorted(self.tracked) if self._local_checkpoints.get(name, -1) < awaited]
