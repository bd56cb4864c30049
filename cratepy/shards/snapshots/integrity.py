"""Verifies a snapshot by reading every file of it against its checksum, and keeps the results.

The node that runs the statement does the reading, with the same requests and the same rate limit as a restore. It holds
the snapshot's list of files and one chunk per thread. The result is stored in the repository. If that is read-only, all
nodes keep the result in memory instead.
"""

from __future__ import annotations

import contextlib
import logging
from typing import TYPE_CHECKING, Final

import msgspec

from cratepy import limits
from cratepy.cluster.metadata.snapshots import get_repository
from cratepy.cluster.service import lowest_protocol_level
from cratepy.errors import CrateError, PeerUnavailable, RepositoryFailed, RequestTimeout, SnapshotUnknown
from cratepy.protocols.node.capabilities import Capability
from cratepy.runtime.clock import Clock
from cratepy.shards.snapshots.cold_damage import ColdDamage
from cratepy.shards.snapshots.outages import OutageRetries
from cratepy.shards.snapshots.repositories import Repositories
from cratepy.storage.repository.layout import SnapshotLibrary, Verification, damage_mark, snapshot_id_of
from cratepy.storage.repository.object_store import ObjectDamaged
from cratepy.storage.repository.transfer import ShardFile, open_file, shard_files

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService

logger = logging.getLogger(__name__)

#: The damaged files that the result of a verification names.
VERIFICATION_FAILURES_MAX: Final = 100
#: The results that a node keeps in memory because their repositories cannot be written to.
VERIFICATIONS_REMEMBERED: Final = 1_000


VERIFIED_ACTION = "snapshot/verified"


class SnapshotVerified(msgspec.Struct, frozen=True):
    """Tells a node the result of a verification that could not be stored in its repository."""

    repository: str
    result: Verification


class SnapshotVerifier:
    """Executes VERIFY SNAPSHOT, and provides its results for ``sys.snapshots``."""

    def __init__(
        self, *, cluster: ClusterService, repositories: Repositories, damage: ColdDamage, clock: Clock
    ) -> None:
        self._damage = damage
        self._cluster = cluster
        self._repositories = repositories
        self._clock = clock
        #: By repository and snapshot id, oldest first. It is replaced instead of changed, because threads read it.
        self._unstored: dict[tuple[str, str], Verification] = {}

    def register(self) -> None:
        """Register the transport handler for the results of other nodes."""
        self._cluster.transport.register(VERIFIED_ACTION, SnapshotVerified, self._on_verified)

    def results(self, repository: str) -> dict[str, Verification]:
        """Return the latest result of each verified snapshot by id. Call on a worker thread."""
        library = self._repositories.get_library(repository)
        found = [
            result
            for snapshot_id in library.verified_ids()
            if (result := library.verification(snapshot_id)) is not None
        ]
        found += [result for (name, _), result in self._unstored.items() if name == repository]
        return {result.snapshot_id: result for result in sorted(found, key=lambda result: result.ended_ms)}

    async def verify(self, repository: str, name: str) -> None:
        """Read every file of a snapshot and record the result.

        Raises SnapshotUnknown, or RepositoryFailed with the damaged and missing files. Nothing is recorded if the
        repository fails in another way or the task is cancelled.
        """
        retries, read = OutageRetries(self._cluster), self._repositories.run_read
        library = await read(self._repositories.get_library, repository)
        keys = await retries.run(read, library.head_keys_named, name)
        if not keys:
            raise SnapshotUnknown(f"[{repository}:{name}] is missing")
        problems: list[str] = []
        for key in keys:
            failures = await self._find_failures(repository, library, key, retries)
            if failures and key not in await retries.run(read, library.head_keys_named, name):
                raise SnapshotUnknown(f"[{repository}:{name}] was dropped while it was being verified")
            result = Verification(snapshot_id=snapshot_id_of(key), ended_ms=self._clock.wall_ms(), failures=failures)
            await self._record(repository, library, result, retries)
            problems += failures
        if problems:
            raise RepositoryFailed(f"[{repository}:{name}] is damaged: {'; '.join(problems)}")

    async def _find_failures(
        self, repository: str, library: SnapshotLibrary, key: str, retries: OutageRetries
    ) -> tuple[str, ...]:
        """Return what is wrong with the files of the snapshot that has this head.

        The damaged files are marked, and the intact ones lose their marks.
        """
        read = self._repositories.run_read
        try:
            contents = await retries.run(read, library.contents_of, key)
        except ObjectDamaged as error:
            return (error.message,)
        failures: list[str] = []
        unnamed = 0
        is_read_only = get_repository(self._cluster.state, repository).is_read_only
        marks = set[str]() if is_read_only else await retries.run(read, library.damage_marks)

        async def read_whole(file: ShardFile) -> str:
            reader = open_file(library.store, file)
            try:
                while not reader.is_done:
                    size = len(await retries.run(read, reader.read))
                    await self._repositories.pace(repository, "max_restore_bytes_per_sec", size)
            except ObjectDamaged as error:
                return error.message
            return ""

        async def check(file: ShardFile) -> None:
            nonlocal unnamed
            # A restore tries again too, so one wrong reply does not condemn a file.
            if problem := await read_whole(file) and await read_whole(file):
                if len(failures) < VERIFICATION_FAILURES_MAX:
                    failures.append(problem)
                else:
                    unnamed += 1
                mark = self._repositories.mark_damaged
                await retries.run(self._repositories.run_in_thread, mark, repository, file.object)
                await self._damage.examine_for_partitions(file.object)
            elif damage_mark(file.object) in marks:
                try:
                    await retries.run(self._repositories.run_in_thread, library.unmark_damaged, file.object)
                except RepositoryFailed as error:
                    logger.warning("cannot record that %s is intact again: %s", file.object, error.message)
                await self._damage.examine_for_partitions(file.object)

        await self._repositories.transfer_all(check, (file for shard in contents.shards for file in shard_files(shard)))
        return (*sorted(failures), *([f"and {unnamed} more files"] if unnamed else []))

    async def _record(
        self, repository: str, library: SnapshotLibrary, result: Verification, retries: OutageRetries
    ) -> None:
        """Store a result in the repository, or else in the memory of every node."""
        if not get_repository(self._cluster.state, repository).is_read_only:
            try:
                await retries.run(self._repositories.run_in_thread, library.write_verification, result)
                return
            except RepositoryFailed as error:
                logger.warning("cannot store the result of a verification: %s", error.message)
        message = SnapshotVerified(repository, result)
        await self._on_verified(self._cluster.node_id, message)
        if lowest_protocol_level(self._cluster) >= Capability.REPOSITORY_WAITS:
            for node_id in sorted(self._cluster.state.nodes.keys() - {self._cluster.node_id}):
                with contextlib.suppress(CrateError, PeerUnavailable, RequestTimeout):
                    await self._cluster.transport.request(
                        node_id, VERIFIED_ACTION, message, timeout_s=limits.SNAPSHOT_WORD_S
                    )

    async def _on_verified(self, _source: str, message: SnapshotVerified) -> None:
        """Keep a result in memory, in place of the oldest if there are too many."""
        repository, result = message.repository, message.result
        key = repository, result.snapshot_id
        others = [entry for entry in self._unstored.items() if entry[0] != key]
        self._unstored = dict([*others, (key, result)][-VERIFICATIONS_REMEMBERED:])
