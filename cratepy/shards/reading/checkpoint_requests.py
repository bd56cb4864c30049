"""Lets a query on a replica find out which of the operations in the replica's log have been acknowledged.

A replica logs every operation before it is acknowledged, but applies it only when it learns that the global checkpoint
has passed it. The primary tells it so with the next operations, or after a short delay. A query that finds unapplied
operations does not wait for that, and asks the primary for its checkpoint. Raft's *read index* works in the same way.
A replica that has applied its whole log needs no message.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec
import trio

from cratepy.runtime.future import Future
from cratepy.runtime.tasks import run_in_thread

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService
    from cratepy.storage.shard import Shard
    from cratepy.storage.store import ShardStore

CHECKPOINTS: Final = "replica/checkpoints"
#: How often a replica that waits for its primary's answer checks whether it still needs one, and asks again.
CHECKPOINT_POLL_S: Final = 0.05

_Answers = list[tuple[int, int] | None]


class CheckpointRequest(msgspec.Struct, frozen=True, array_like=True):
    """Asks for the global checkpoints of some primaries, each given by its table's uuid and its shard number."""

    shards: list[tuple[str, int]]


class Checkpoints(msgspec.Struct, frozen=True, array_like=True):
    """The primary term and global checkpoint of each shard in a request, or None where the node cannot tell yet."""

    checkpoints: _Answers


def report_checkpoints(store: ShardStore, _source: str, request: CheckpointRequest) -> Checkpoints:
    """Answer a replica's request. This needs no lease: a replica knows of any newer primary that has written."""
    return Checkpoints([_find_checkpoint(store.shard(*shard)) for shard in request.shards])


def _find_checkpoint(copy: Shard | None) -> tuple[int, int] | None:
    """Return a primary's term and global checkpoint, or None unless that covers all acknowledged writes."""
    if copy is None or not copy.is_primary or (tracker := copy.global_checkpoint) is None:
        return None
    seq_no = copy.acknowledged_seq_no
    if tracker.seq_no >= seq_no:
        return copy.primary_term, seq_no
    # This new primary has writes that its predecessor may have acknowledged. Its checkpoint has to pass them, and a
    # lost copy leaves the in-sync set only once somebody waits for it.
    if tracker.last_awaited < seq_no:
        tracker.when_reached(seq_no, lambda _failure: None)
    return None


async def apply_acknowledged(cluster: ClusterService, replicas: Sequence[Shard]) -> None:
    """Return once the replicas have applied every operation that was acknowledged before this call, or are closed.

    If a primary is lost, that takes until another one has taken over, so the caller has to set a deadline.
    """
    pending = {replica: replica.replication.logged_seq_no for replica in replicas}
    while pending:
        for asked, reply in _ask_primaries(cluster, list(pending)):
            while not reply.is_complete and any(_lags(replica, pending[replica]) for replica in asked):
                with trio.move_on_after(CHECKPOINT_POLL_S):
                    await reply.wait()
            for replica, checkpoint in zip(asked, await reply.wait() if reply.is_complete else (), strict=False):
                if checkpoint is not None and await _apply(replica, *checkpoint):
                    del pending[replica]
        pending = {replica: seq_no for replica, seq_no in pending.items() if _lags(replica, seq_no)}
        if pending:
            await trio.sleep(CHECKPOINT_POLL_S)


def _lags(replica: Shard, seq_no: int) -> bool:
    """Return True if an open replica has not yet applied its logged operations up to ``seq_no``."""
    return replica.last_seq_no < seq_no and replica.has_unapplied_operations and not replica.is_closing


def _ask_primaries(cluster: ClusterService, replicas: Sequence[Shard]) -> list[tuple[list[Shard], Future[_Answers]]]:
    """Send one request to each node that has primaries of the replicas, if it can be asked now.

    A request that fails has no answers.
    """
    by_node: dict[str, list[Shard]] = {}
    for replica in replicas:
        table = cluster.state.tables.get(replica.table_uuid)
        primary = None if table is None else table.routing[replica.shard].primary
        if primary is not None and primary.node_id is not None:
            by_node.setdefault(primary.node_id, []).append(replica)
    sent: list[tuple[list[Shard], Future[_Answers]]] = []
    for node_id, asked in by_node.items():
        request = CheckpointRequest([(replica.table_uuid, replica.shard) for replica in asked])
        reply = cluster.transport.request_nowait(node_id, CHECKPOINTS, request, reply_type=Checkpoints)
        if reply is not None:
            sent.append((asked, reply.then(lambda found, error: [] if error else found.checkpoints)))
    return sent


async def _apply(replica: Shard, primary_term: int, global_checkpoint: int) -> bool:
    """Apply a replica's operations up to a checkpoint. Return False if the replica follows another primary."""
    apply = partial(replica.replication.apply_checkpoint, primary_term, global_checkpoint)
    return replica.replication.apply_checkpoint_nowait(primary_term, global_checkpoint) or await run_in_thread(apply)
