"""Uploads and downloads the shards of partitions that are being moved, on the nodes of their primaries.

The cluster state says what is to be done, so a new primary or a restarted node simply starts again, and finds the
files that are complete. A primary that has applied the start of a move refuses writes, and so its flush has every row
that was ever acknowledged.
"""

from __future__ import annotations

import contextlib
import itertools
import logging
import math
from collections.abc import Iterator
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

import trio
from msgspec.structs import replace

from cratepy import limits
from cratepy.cluster.metadata.cold_moves import is_shard_awaited
from cratepy.cluster.metadata.snapshots import get_repository
from cratepy.cluster.service import until_state
from cratepy.errors import CrateError, ShardFailed, StaleRouting
from cratepy.model.cluster.commands import ReportShardMove
from cratepy.model.cluster.state import TableState
from cratepy.model.cluster.table_changes import TableFindings
from cratepy.runtime.background import Pause, Task, describe_error
from cratepy.shards.cold.copy_checks import CopyChecks
from cratepy.shards.lifecycle.workers import Workers
from cratepy.shards.snapshots.creation import other_than
from cratepy.shards.snapshots.snapshot_service import SnapshotService
from cratepy.shards.transactions.barriers import wait_for_local_commits
from cratepy.storage.cold.reader import ColdFile
from cratepy.storage.manifest import Manifest, decode_payload, encode_payload
from cratepy.storage.repository import cold_files
from cratepy.storage.repository.layout import shard_folder
from cratepy.storage.repository.object_store import ObjectDamaged, ObjectStore
from cratepy.storage.repository.transfer import FileReader, ShardFile, shard_files

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService
    from cratepy.storage.shard import Shard
    from cratepy.storage.store import ShardStore

logger = logging.getLogger(__name__)

#: The shards that a node moves at a time, the failures in a row before it reports one, and the pauses between them.
COLD_MOVES_MAX: Final = 2
COLD_MOVE_ATTEMPTS: Final = 3
COLD_MOVE_RETRY_S: Final = 0.5
COLD_MOVE_RETRY_MAX_S: Final = 30.0


class _Transfer(NamedTuple):
    """The upload or download of one shard by one copy."""

    table_uuid: str
    shard: int
    allocation_id: str
    repository: str
    cold_id: str
    is_upload: bool


class ShardTransfers:
    """Runs the transfers that the cluster state expects of this node's primaries, a few at a time."""

    def __init__(
        self,
        *,
        cluster: ClusterService,
        store: ShardStore,
        workers: Workers,
        snapshots: SnapshotService,
        copies: CopyChecks,
    ) -> None:
        self._cluster = cluster
        self._store = store
        self._workers = workers
        self._repositories, self._cleaner = snapshots.repositories, snapshots.cleaner
        self._copies = copies
        self._verifier, self._identities, self._damage = snapshots.verifier, snapshots.identities, snapshots.damage
        self._findings = TableFindings(self._list_transfers)
        self._running: dict[_Transfer, trio.CancelScope] = {}
        #: Somebody is usually waiting for a download, so those do not queue behind a policy's uploads.
        self._places = {is_upload: trio.CapacityLimiter(COLD_MOVES_MAX) for is_upload in (False, True)}
        self._compaction = trio.CapacityLimiter(1)

    async def run(self) -> None:
        """Start and cancel transfers as the cluster state changes, until cancelled."""
        async with trio.open_nursery() as nursery:
            await self._cluster.tasks.repeat(Task.COLD_SCHEDULE, partial(self._apply_state, nursery))

    def _list_transfers(self, table: TableState) -> list[_Transfer]:
        if (cold := table.definition.cold) is None:
            return []
        return [
            _Transfer(
                table.definition.uuid, routing.shard, copy.allocation_id, cold.repository, cold.id, not cold.is_remote
            )
            for routing in table.routing
            if (copy := routing.primary) is not None
            and copy.node_id == self._cluster.node_id
            and is_shard_awaited(table, routing.shard, copy.allocation_id)
        ]

    async def _apply_state(self, nursery: trio.Nursery) -> Pause:
        state = self._cluster.state
        wanted = dict.fromkeys(itertools.chain.from_iterable(self._findings.update(state.tables).values()))
        for transfer in [candidate for candidate in self._running if candidate not in wanted]:
            self._running.pop(transfer).cancel()
        for transfer in [candidate for candidate in wanted if candidate not in self._running]:
            scope = self._running[transfer] = trio.CancelScope()
            nursery.start_soon(self._run, transfer, scope)
        self._cluster.tasks.forget_other_subjects(Task.COLD_TRANSFER, set(map(_describe, wanted)))
        return until_state(self._cluster, other_than(state))

    async def _run(self, transfer: _Transfer, scope: trio.CancelScope) -> None:
        """Repeat a transfer until the cluster state no longer waits for it, which cancels the scope."""
        tasks, subject, has_begun = self._cluster.tasks, _describe(transfer), False
        with scope:
            for attempt in itertools.count(1):
                async with self._places[transfer.is_upload]:
                    has_begun = True
                    error = await tasks.try_once(Task.COLD_TRANSFER, partial(self._transfer, transfer), subject)
                if error is not None and attempt >= COLD_MOVE_ATTEMPTS:
                    problem = describe_error(error)[: limits.RECORDED_ERROR_CHARS_MAX]
                    with contextlib.suppress(CrateError):
                        await self._cluster.submit(replace(_make_report(transfer), problem=problem))
                await trio.sleep(min(COLD_MOVE_RETRY_S * attempt, COLD_MOVE_RETRY_MAX_S))
        if transfer.is_upload and has_begun:
            await tasks.complete(Task.COLD_TRANSFER, partial(self._remove_leftovers, transfer), subject)

    async def _transfer(self, transfer: _Transfer) -> None:
        """Upload or download the shard, and report that to the master."""
        report = await self._move_files(transfer)
        # The state that has the report cancels this call, usually before it returns. The traceback of that keeps
        # this frame until a garbage collection, so it must not have the copy, whose mapped files would stay too.
        self._cluster.tasks.record_success(Task.COLD_TRANSFER, _describe(transfer))
        await self._cluster.submit(report)

    async def _move_files(self, transfer: _Transfer) -> ReportShardMove:
        copy = self._store.shard(transfer.table_uuid, transfer.shard)
        if copy is None or copy.allocation_id != transfer.allocation_id:
            raise StaleRouting("the primary is not open on this node")
        library = await self._identities.open(transfer.repository)
        report = _make_report(transfer)
        if transfer.is_upload:
            manifest = await self._upload(transfer, copy, library.store)
            size = sum(file.entry.size for file in shard_files(manifest))
            report = replace(report, manifest=encode_payload(manifest), size_bytes=size)
        else:
            await self._download(transfer, copy, library.store)
        logger.info("%s %s [%s]", copy, "is uploaded to" if transfer.is_upload else "is back from", transfer.repository)
        return report

    async def _upload(self, transfer: _Transfer, copy: Shard, store: ObjectStore) -> Manifest:
        """Compact the copy, upload its files and read them back. Return the manifest of the cold shard."""
        if (cold := copy.definition.cold) is None or cold.id != transfer.cold_id:
            raise StaleRouting(f"{copy} does not refuse writes")
        await wait_for_local_commits(self._cluster, copy, until_forgotten=True)
        name = transfer.repository

        def pause(size: int) -> None:
            trio.from_thread.run(trio.sleep, size / limits.MERGE_BYTES_PER_S)

        await trio.to_thread.run_sync(partial(copy.compact, pause=pause), limiter=self._compaction)
        flushed = await self._workers.run_file_io(copy.replication.pin_files)
        try:
            assert flushed.max_seq_no == copy.last_seq_no, "the copy has refused writes since before its flush"
            manifest = cold_files.to_cold_manifest(flushed, transfer.cold_id)
            listed = await self._repositories.run_read(
                lambda: {stored.name for stored in store.names(shard_folder(manifest))}
            )
            pace = self._repositories.make_rate_limiter(name, "max_snapshot_bytes_per_sec")

            def upload(file: ShardFile) -> None:
                read = partial(copy.replication.file_chunks, file.name, limits.REPOSITORY_PIECE_BYTES)
                try:
                    cold_files.upload_file(store, file, read, may_exist=file.object in listed, pace=pace)
                except ShardFailed as error:
                    copy.fail(error.message)  # A replica takes over, and uploads its own files.
                    raise

            await self._repositories.transfer_all(
                lambda file: self._repositories.run_transfer(name, upload, file), shard_files(manifest)
            )
            describe = partial(cold_files.describe_shard, store, copy.definition, manifest)
            description = await self._repositories.run_transfer(name, describe)
        finally:
            with trio.CancelScope(shield=True), contextlib.suppress(OSError):
                await self._workers.run_file_io(copy.replication.unpin_files)
        # The local rows are deleted on this report, so the files must be in the repository as it is now. A share may
        # have been unmounted, or the endpoint changed, during the upload.
        store = (await self._identities.open(name)).store
        await self._repositories.run_read(cold_files.check_files, store, manifest)
        if (repository := get_repository(self._cluster.state, name)).type == "fs":
            # A node that has joined since CREATE REPOSITORY may not see the directory, and could not serve the shard.
            await self._verifier.verify_shared(repository, description)
        return manifest

    async def _download(self, transfer: _Transfer, copy: Shard, store: ObjectStore) -> None:
        pace = self._repositories.make_rate_limiter(transfer.repository, "max_restore_bytes_per_sec")

        def read(file: ColdFile) -> Iterator[bytes]:
            reader = FileReader(store, file.object_name, size=file.size, checksum=file.checksum, is_needed=True)
            try:
                while not reader.is_done:
                    pace(len(piece := reader.read()))
                    yield piece
            except ObjectDamaged:
                self._damage.suspect(transfer.repository, file.object_name)
                raise

        await self._repositories.run_transfer(transfer.repository, copy.download, read)

    async def _remove_leftovers(self, transfer: _Transfer) -> None:
        """Delete what this or an earlier upload has stored in vain, as far as the cluster state proves that."""
        if self._copies.is_in_doubt(transfer.cold_id):
            await self._cluster.wait_for(lambda _: not self._copies.is_in_doubt(transfer.cold_id), timeout_s=math.inf)
        table = self._cluster.state.tables.get(transfer.table_uuid)
        cold = None if table is None else table.definition.cold
        repository = self._cluster.state.repositories.get(transfer.repository)
        if repository is None or repository.is_read_only or not self._copies.may_release(transfer.cold_id):
            return
        store = (await self._identities.open(transfer.repository)).store
        if cold is None or cold.id != transfer.cold_id:
            # The master's cleanup may have run before this node's last file arrived.
            await self._repositories.run_in_thread(cold_files.release, store, transfer.cold_id, transfer.cold_id)
            await self._cleaner.clean(transfer.repository)
        elif accepted := cold.manifests[transfer.shard]:
            await self._repositories.run_in_thread(cold_files.remove_other_uploads, store, decode_payload(accepted))


def _make_report(transfer: _Transfer) -> ReportShardMove:
    return ReportShardMove(
        table_uuid=transfer.table_uuid,
        cold_id=transfer.cold_id,
        shard=transfer.shard,
        allocation_id=transfer.allocation_id,
    )


def _describe(transfer: _Transfer) -> str:
    return f"shard [{transfer.table_uuid}][{transfer.shard}]"
