"""Records the cold files that are damaged, whoever has found that out: a query, a move, a snapshot or a scrub.

A failed checksum is only a suspicion, because the network may have garbled the reply. The file is read again as a
whole, from a location that has proved its identity. If it still fails, it is recorded in two places:

- The repository gets a mark, which the snapshots and policies of every cluster that uses the file respect.
- The partition's :class:`ColdTier` gets its name, so that ``sys.checks`` needs no request.

Both are removed when the file reads well again, for example after an operator has copied it back from a backup.
"""

from __future__ import annotations

import contextlib
import logging
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from cratepy import limits
from cratepy.cluster.service import lowest_protocol_level
from cratepy.errors import RepositoryFailed
from cratepy.model.catalog.cold_tier import ColdTier
from cratepy.model.cluster.commands import RecordColdFiles
from cratepy.model.cluster.table_changes import TableFindings
from cratepy.protocols.node.capabilities import Capability
from cratepy.runtime.background import Pause, Task
from cratepy.shards.lifecycle.throttle import Throttle
from cratepy.shards.snapshots.identities import RepositoryIdentities
from cratepy.shards.snapshots.repositories import Repositories
from cratepy.storage.manifest import Manifest
from cratepy.storage.repository import cold_files
from cratepy.storage.repository.layout import SnapshotLibrary, data_names
from cratepy.storage.repository.object_store import ObjectDamaged, ObjectStore

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService

logger = logging.getLogger(__name__)

#: The files that wait on a node to be read again because a query has found them damaged.
COLD_SUSPECTS_MAX: Final = 256


class ColdDamage:
    """Confirms and records damage on one node. Its methods raise RepositoryFailed if the repository cannot tell."""

    def __init__(
        self, *, cluster: ClusterService, repositories: Repositories, identities: RepositoryIdentities
    ) -> None:
        self._cluster, self._repositories, self._identities = cluster, repositories, identities
        self._tiers = TableFindings(lambda table: table.definition.cold)
        self._throttle = Throttle(burst_s=limits.REPOSITORY_BURST_S)
        #: The repository and the name of each file that waits to be read again, oldest first.
        self._suspects: dict[tuple[str, str], None] = {}
        self._has_suspects = trio.Event()
        self._token: trio.lowlevel.TrioToken | None = None

    async def run(self) -> None:
        """Examine the suspected files, until cancelled."""
        self._token = trio.lowlevel.current_trio_token()
        await self._cluster.tasks.repeat(Task.COLD_DAMAGE, self._examine_suspects)

    def suspect(self, repository: str, name: str) -> None:
        """Have a file that has failed a read examined in the background. Thread-safe."""
        if self._token is not None:
            with contextlib.suppress(trio.RunFinishedError):
                self._token.run_sync_soon(self._add_suspect, repository, name, idempotent=True)

    def _add_suspect(self, repository: str, name: str) -> None:
        is_new = any(name not in cold.damaged for cold in self._find_tiers(name) if cold.repository == repository)
        if is_new and len(self._suspects) < COLD_SUSPECTS_MAX:  # The scrub finds what is left out.
            self._suspects[repository, name] = None
            self._has_suspects.set()

    async def _examine_suspects(self) -> Pause:
        self._has_suspects = trio.Event()
        for repository, name in list(self._suspects):
            examine = partial(self.examine, repository, name)
            await self._cluster.tasks.try_once(Task.COLD_DAMAGE, examine, f"repository [{repository}]")
            del self._suspects[repository, name]
        return Pause(until=self._has_suspects.wait)

    async def examine(self, repository: str, name: str) -> str:
        """Read a cold file, record whether it is damaged, and return what is wrong with it, or an empty string."""
        library = await self._identities.open(repository)
        if problem := await self.read_whole(library.store, name) and await self.read_whole(library.store, name):
            await self._identities.open(repository)  # Every file is missing from a share that has gone meanwhile.
        cold_id = cold_files.find_cold_id(name)
        tiers = [cold for cold in self._find_tiers(name) if cold.repository == repository]
        if cold_id is None or not tiers:
            return problem  # The file may be missing because its partition was dropped.
        was_damaged = any(name in cold.damaged for cold in tiers)
        if problem and not was_damaged:
            logger.error("repository [%s] has a damaged file of a cold partition: %s", repository, problem)
        if problem or was_damaged:
            damaged, intact = ((name,), ()) if problem else ((), (name,))
            await self.record(RecordColdFiles(repository=repository, cold_id=cold_id, damaged=damaged, intact=intact))
        await self._write_mark(library, name, is_damaged=bool(problem))
        return problem

    async def _write_mark(self, library: SnapshotLibrary, name: str, *, is_damaged: bool) -> None:
        try:
            await self._repositories.run_in_thread(library.mark_damaged if is_damaged else library.unmark_damaged, name)
        except RepositoryFailed as error:  # It may be full, or deny this cluster its writes.
            logger.warning("cannot record in the repository whether %s is damaged: %s", name, error.message)

    async def examine_for_partitions(self, name: str) -> None:
        """Examine a file on behalf of the partitions that use it, after a verification has read it in any repository.

        That repository may be a second name for theirs, or a copy of it, so its verdict is not simply taken over.
        """
        for repository in sorted({cold.repository for cold in self._find_tiers(name)}):
            examine = partial(self.examine, repository, name)
            await self._cluster.tasks.try_once(Task.COLD_DAMAGE, examine, f"repository [{repository}]")

    async def list_doubtful(self, repository: str, manifest: Manifest) -> list[str]:
        """Return the files of a cold shard that are marked, recorded or suspected to be damaged."""
        store = (await self._repositories.run_read(self._repositories.get_library, repository)).store
        marked = await self._repositories.run_read(cold_files.list_marked, store, manifest)
        recorded = (name for cold in self._list_tiers(manifest.cold_id) for name in cold.damaged)
        doubtful = {*marked, *recorded, *(name for _, name in self._suspects)}
        return sorted(doubtful.intersection(data_names(manifest).values()))

    async def check_shard(self, repository: str, manifest: Manifest) -> None:
        """Raise ObjectDamaged if a file of a cold shard is known to be damaged, and still is."""
        for name in await self.list_doubtful(repository, manifest):
            if problem := await self.examine(repository, name):
                raise ObjectDamaged(f"a file of the cold partition cannot be used: {problem}")

    async def read_whole(self, store: ObjectStore, name: str) -> str:
        """Read a cold file at the scrub's rate, and return what is wrong with it, or an empty string."""
        reader = cold_files.open_by_name(store, name)
        try:
            while not reader.is_done:
                size = len(await self._repositories.run_read(reader.read))
                await self._throttle.pace(size, rate=limits.SCRUB_BYTES_PER_S)
        except ObjectDamaged as error:
            return error.message
        return ""

    async def record(self, findings: RecordColdFiles) -> None:
        """Put findings into the cluster state, unless a master of an earlier version would not understand them."""
        if lowest_protocol_level(self._cluster) >= Capability.REPOSITORY_IDENTITIES:
            await self._cluster.submit(findings)

    def _find_tiers(self, name: str) -> list[ColdTier]:
        return self._list_tiers(cold_files.find_cold_id(name))

    def _list_tiers(self, cold_id: str | None) -> list[ColdTier]:
        tiers = self._tiers.update(self._cluster.state.tables).values()
        return [cold for cold in tiers if cold is not None and cold.id == cold_id]
