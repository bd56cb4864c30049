"""Uploads the files of this node's primaries to a repository, for a snapshot.

The master repeats its request for a shard until it receives the manifest or a failure. The shard is flushed first, so
the snapshot has every row that was acknowledged before. Its files are retained during the upload, and writes continue.
Requests are idempotent, also across a change of master: a running upload continues, and files that the repository has
are not sent again.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from dataclasses import field
from typing import TYPE_CHECKING

import msgspec
import trio

from cratepy import limits
from cratepy.errors import CrateError, RequestTimeout
from cratepy.model.cluster.state import ClusterState
from cratepy.runtime.background import Task, describe_error
from cratepy.shards.lifecycle.workers import Workers
from cratepy.shards.snapshots.cold_damage import ColdDamage
from cratepy.shards.snapshots.cuts import LocalCuts
from cratepy.shards.snapshots.identities import RepositoryIdentities
from cratepy.shards.snapshots.outages import Outages
from cratepy.shards.snapshots.repositories import Repositories
from cratepy.storage.manifest import Manifest
from cratepy.storage.repository.object_store import ObjectDamaged
from cratepy.storage.repository.transfer import ShardFile, missing_files, open_file, send_file, shard_files
from cratepy.support.records import dataclass

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService
    from cratepy.storage.shard import Shard
    from cratepy.storage.store import ShardStore

logger = logging.getLogger(__name__)

SEND_ACTION = "snapshot/shard"
MANIFESTS_ACTION = "snapshot/manifests"


class ListManifests(msgspec.Struct, frozen=True):
    """The master's request for the manifests of some primaries, each given as a table uuid and a shard number."""

    shards: list[tuple[str, int]]


class Manifests(msgspec.Struct, frozen=True):
    """The manifests of those of the requested primaries that have no operation since their last flush."""

    manifests: list[Manifest]


class SendShard(msgspec.Struct, frozen=True):
    """The master's request to upload one shard. ``attempt`` changes each time the master restarts the snapshot."""

    snapshot_id: str
    attempt: str
    table_uuid: str
    shard: int
    #: If this is set, the files are those of that cut (:mod:`cratepy.shards.snapshots.cuts`).
    cut_id: str = ""


class ShardSent(msgspec.Struct, frozen=True):
    """The status of an upload. ``manifest`` is set if it is done and ``problem`` if it failed.

    With neither, it is still running.
    """

    manifest: Manifest | None = None
    problem: str = ""


@dataclass(slots=True)
class _Upload:
    """One shard's upload to a repository: its cancel scope, completion event and outcome."""

    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    has_ended: trio.Event = field(default_factory=trio.Event)
    outcome: ShardSent = field(default_factory=ShardSent)


class ShardSender:
    """Handles the master's requests to upload shards."""

    def __init__(
        self,
        *,
        cluster: ClusterService,
        store: ShardStore,
        workers: Workers,
        repositories: Repositories,
        identities: RepositoryIdentities,
        damage: ColdDamage,
        outages: Outages,
    ) -> None:
        self._outages = outages
        self._cluster = cluster
        self._store = store
        self._workers = workers
        self._repositories = repositories
        self._identities = identities
        self._damage = damage
        self._nursery: trio.Nursery | None = None
        self._uploads: dict[SendShard, _Upload] = {}
        self._cuts = LocalCuts(cluster=cluster, store=store, workers=workers)
        cluster.add_applier(self._on_state)

    async def run(self) -> None:
        """Register the request handler and host the upload tasks, until cancelled."""
        self._cluster.transport.register(SEND_ACTION, SendShard, self._on_send)
        self._cluster.transport.register(MANIFESTS_ACTION, ListManifests, self._on_list_manifests)
        async with trio.open_nursery() as self._nursery:
            self._cuts.start(self._nursery)
            await trio.sleep_forever()

    def _on_state(self, old: ClusterState, new: ClusterState) -> None:
        """Cancel the uploads of the snapshots that are no longer in progress in the new cluster state."""
        if new.snapshots is old.snapshots:
            return
        for request in [request for request in self._uploads if not _is_in_progress(new, request.snapshot_id)]:
            self._uploads.pop(request).scope.cancel()
        if not any(_is_in_progress(new, snapshot_id) for snapshot_id in new.snapshots):
            # No success may follow here, as for a shard that has moved. A failed snapshot is reported by itself.
            self._cluster.tasks.forget_other_subjects(Task.SNAPSHOT_UPLOAD, ())

    async def _on_list_manifests(self, _source: str, request: ListManifests) -> Manifests:
        primaries = [self._store.shard(table_uuid, shard) for table_uuid, shard in request.shards]
        manifests = [primary.complete_manifest for primary in primaries if primary is not None]
        return Manifests([manifest for manifest in manifests if manifest is not None and manifest.segments])

    async def _on_send(self, _source: str, request: SendShard) -> ShardSent:
        """Start the upload unless it is already running, wait briefly for it, and reply with its status."""
        try:
            await self._cluster.wait_for(
                lambda state: request.snapshot_id in state.snapshots, timeout_s=limits.ROUTING_WAIT_S
            )
        except RequestTimeout:
            return ShardSent(problem="the node does not know of the snapshot yet")
        if self._nursery is None or not _is_in_progress(self._cluster.state, request.snapshot_id):
            return ShardSent(problem="the snapshot is not wanted any more")
        sending = self._uploads.get(request)
        if sending is None:
            self._cancel_earlier_attempts(request)
            sending = self._uploads[request] = _Upload()
            self._nursery.start_soon(self._run, request, sending)
        with trio.move_on_after(limits.SNAPSHOT_WORD_S):
            await sending.has_ended.wait()
        if sending.outcome.problem:
            self._uploads.pop(request, None)  # The master's next request starts over.
        return sending.outcome

    def _cancel_earlier_attempts(self, request: SendShard) -> None:
        """Cancel the uploads that earlier attempts of the same snapshot started."""
        newest = next(reversed(self._uploads), None)
        if newest is not None and newest.attempt == request.attempt:
            return  # Its start has cancelled them already.
        for other in [other for other in self._uploads if other.snapshot_id == request.snapshot_id]:
            if other.attempt != request.attempt:
                self._uploads.pop(other).scope.cancel()

    async def _run(self, request: SendShard, sending: _Upload) -> None:
        """Upload a shard, record its result or error in ``sending``, and signal that the upload has ended."""

        async def send() -> None:
            sending.outcome = ShardSent(await self._send(request))

        with sending.scope:
            subject = f"shard [{request.table_uuid}][{request.shard}]"
            if (error := await self._cluster.tasks.try_once(Task.SNAPSHOT_UPLOAD, send, subject)) is not None:
                sending.outcome = ShardSent(problem=describe_error(error))
        sending.has_ended.set()

    async def _send(self, request: SendShard) -> Manifest:
        """Flush the shard, upload the files that the repository lacks, and return its manifest.

        Raises CrateError, StaleRouting or OSError.
        """
        shard = self._store.shard(request.table_uuid, request.shard)
        if shard is None or not shard.is_primary:
            raise CrateError("the primary is not on this node")
        name = self._cluster.state.snapshots[request.snapshot_id].repository
        retries = self._outages.retries_of(request.snapshot_id)
        library = await retries.run(self._identities.open, name)
        if not request.cut_id:
            await self._workers.run_file_io(shard.flush)
        manifest = await self._workers.run_file_io(shard.replication.pin_files)
        try:
            if request.cut_id:
                manifest = self._cuts.get_manifest(shard, snapshot_id=request.snapshot_id, cut_id=request.cut_id)
            missing = await retries.run(self._repositories.run_read, missing_files, library.store, manifest)
            # The snapshot lists cold files that its repository has. Another repository gets a copy of its own.
            originals = {file.name: file for file in shard_files(manifest) if manifest.cold_id}
            if originals and all(file.is_marked for file in missing):
                await retries.run(self._damage.check_shard, name, manifest)
                missing = []
            elif originals:
                manifest = msgspec.structs.replace(manifest, cold_id="")
                missing = await retries.run(self._repositories.run_read, missing_files, library.store, manifest)
            size = sum(file.entry.size for file in missing)
            logger.info("sending %d files (%d bytes) of %s to repository [%s]", len(missing), size, shard, name)
            pace = self._repositories.make_rate_limiter(name, "max_snapshot_bytes_per_sec")

            def send(file: ShardFile) -> None:
                if originals:
                    pieces = self._read_cold_file(shard, originals[file.name])
                else:
                    pieces = shard.replication.file_chunks(file.name, limits.REPOSITORY_PIECE_BYTES)
                send_file(library.store, file, pieces, pace=pace)

            async def send_with_retries(file: ShardFile) -> None:
                await retries.run(self._repositories.run_transfer, name, send, file)

            await self._repositories.transfer_all(send_with_retries, missing)
            if missing:
                await retries.run(self._identities.open, name)  # This node's share may have gone meanwhile.
        finally:
            with trio.CancelScope(shield=True):
                await self._workers.run_file_io(_release, shard)
        return manifest

    def _read_cold_file(self, shard: Shard, file: ShardFile) -> Iterator[bytes]:
        """Yield a file of a cold copy from its repository. Call on a worker thread. Raises CrateError."""
        if (cold := shard.definition.cold) is None:
            raise CrateError("the partition was brought back from its repository meanwhile")
        reader = open_file(self._repositories.get_library(cold.repository).store, file)
        try:
            while not reader.is_done:
                yield reader.read()
        except ObjectDamaged:
            self._damage.suspect(cold.repository, file.object)
            raise


def _release(shard: Shard) -> None:
    """Release the files that were retained for the upload.

    A disk error is only logged, because the shard records it itself.
    """
    try:
        shard.replication.unpin_files()
    except OSError as error:
        logger.warning("could not release the retained files of %s; they remain until the next flush: %s", shard, error)


def _is_in_progress(state: ClusterState, snapshot_id: str) -> bool:
    snapshot = state.snapshots.get(snapshot_id)
    return snapshot is not None and snapshot.state == "IN_PROGRESS"
