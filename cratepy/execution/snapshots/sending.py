"""A node's part in a snapshot: the files of its primaries go to the repository.

In: the master's word to send a shard, again and again until it hears how that has ended. Out: the manifest of what the repository then has.
A shard is flushed first, so that the snapshot has every row that was acknowledged before; its files are held while they are sent, and
writers go on. The master may ask twice, or another master may ask: what runs goes on, what is there is not sent again.
"""

from __future__ import annotations

import logging
from dataclasses import field
from typing import TYPE_CHECKING

import msgspec
import trio

from cratepy import limits
from cratepy.errors import Condition, CrateError, RequestTimeout
from cratepy.execution.cpu import Workers
from cratepy.execution.snapshots.access import Repositories
from cratepy.model.state import ClusterState
from cratepy.records import dataclass
from cratepy.storage.manifest import Manifest
from cratepy.storage.repository.transfer import ShardFile, missing_files, send_file

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService
    from cratepy.storage.shard import Shard
    from cratepy.storage.store import ShardStore

logger = logging.getLogger(__name__)

SEND_ACTION = "snapshot/shard"


class SendShard(msgspec.Struct, frozen=True):
    """``attempt`` is new each time the master begins the snapshot anew."""

    snapshot_id: str
    attempt: str
    table_uuid: str
    shard: int


class ShardSent(msgspec.Struct, frozen=True):
    """``manifest``: it is done; ``problem``: it has failed; neither: it goes on."""

    manifest: Manifest | None = None
    problem: str = ""


@dataclass(slots=True)
class _Sending:
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    has_ended: trio.Event = field(default_factory=trio.Event)
    outcome: ShardSent = field(default_factory=ShardSent)


class ShardSender:
    """See the module."""

    def __init__(
        self, *, cluster: ClusterService, store: ShardStore, workers: Workers, repositories: Repositories
    ) -> None:
        self._cluster = cluster
        self._store = store
        self._workers = workers
        self._repositories = repositories
        self._nursery: trio.Nursery | None = None
        self._sendings: dict[SendShard, _Sending] = {}
        cluster.add_applier(self._on_state)

    async def run(self) -> None:
        """Until cancelled."""
        self._cluster.transport.register(SEND_ACTION, SendShard, self._on_send)
        async with trio.open_nursery() as self._nursery:
            await trio.sleep_forever()

    def _on_state(self, old: ClusterState, new: ClusterState) -> None:
        """The applier: nobody asks any more for what belongs to a snapshot that has ended or was stopped."""
        if new.snapshots is not old.snapshots and self._sendings:
            for request in [request for request in self._sendings if not _is_wanted(new, request.snapshot_id)]:
                self._sendings.pop(request).scope.cancel()

    async def _on_send(self, _source: str, request: SendShard) -> ShardSent:
        try:
            await self._cluster.wait_for(
                lambda state: request.snapshot_id in state.snapshots, timeout_s=limits.ROUTING_WAIT_S
            )
        except RequestTimeout:
            return ShardSent(problem="the node does not know of the snapshot yet")
        if self._nursery is None or not _is_wanted(self._cluster.state, request.snapshot_id):
            return ShardSent(problem="the snapshot is not wanted any more")
        sending = self._sendings.get(request)
        if sending is None:
            self._forget_earlier(request)
            sending = self._sendings[request] = _Sending()
            self._nursery.start_soon(self._run, request, sending)
        with trio.move_on_after(limits.SNAPSHOT_WORD_S):
            await sending.has_ended.wait()
        if sending.outcome.problem:
            self._sendings.pop(request, None)  # The next word of the master begins anew.
        return sending.outcome

    def _forget_earlier(self, request: SendShard) -> None:
        """What an earlier attempt of the master's has begun."""
        for other in [other for other in self._sendings if other.snapshot_id == request.snapshot_id]:
            if other.attempt != request.attempt:
                self._sendings.pop(other).scope.cancel()

    async def _run(self, request: SendShard, sending: _Sending) -> None:
        with sending.scope:
            try:
                sending.outcome = ShardSent(await self._send(request))
            except (CrateError, Condition, OSError) as error:  # A primary that was demoted raises StaleRouting.
                problem = error.message if isinstance(error, CrateError) else str(error)
                logger.warning("cannot send [%s][%d] to a repository: %s", request.table_uuid, request.shard, problem)
                sending.outcome = ShardSent(problem=problem or type(error).__name__)
        sending.has_ended.set()

    async def _send(self, request: SendShard) -> Manifest:
        """Raises CrateError, StaleRouting, OSError."""
        shard = self._store.shard(request.table_uuid, request.shard)
        if shard is None or not shard.is_leading:
            raise CrateError("the primary is not on this node")
        name = self._cluster.state.snapshots[request.snapshot_id].repository
        library = await self._repositories.ask(self._repositories.named, name)
        await self._workers.files(shard.flush)
        manifest = await self._workers.files(shard.replication.hold)
        try:
            missing = await self._repositories.ask(missing_files, library.store, manifest)
            size = sum(file.entry.size for file in missing)
            logger.info("sending %d files (%d bytes) of %s to repository [%s]", len(missing), size, shard, name)
            pace = self._repositories.pace(name, "max_snapshot_bytes_per_sec")

            def send(file: ShardFile) -> None:
                pieces = shard.replication.pieces(file.name, limits.REPOSITORY_PIECE_BYTES)
                send_file(library.store, file, pieces, pace=pace)

            await self._repositories.move_all(send, missing)
        finally:
            with trio.CancelScope(shield=True):
                await self._workers.files(_release, shard)
        return manifest


def _release(shard: Shard) -> None:
    """Whatever is wrong with the disk, the shard notes itself."""
    try:
        shard.replication.release()
    except OSError as error:
        logger.warning("files of %s that were held stay until the next flush: %s", shard, error)


def _is_wanted(state: ClusterState, snapshot_id: str) -> bool:
    snapshot = state.snapshots.get(snapshot_id)
    return snapshot is not None and snapshot.state == "IN_PROGRESS"
