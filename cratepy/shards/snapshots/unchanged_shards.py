"""Finds the shards whose files a repository has already, so that a snapshot can refer to them without an upload.

The master asks each node for many manifests at once, which the node has in memory. It compares them with the listing of
the repository, and not with the last snapshot, so a file that was lost or found damaged is uploaded again.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from cratepy.errors import Condition, CrateError
from cratepy.protocols.node.capabilities import Capability
from cratepy.runtime.tasks import run_in_turns
from cratepy.shards.snapshots.repositories import Repositories
from cratepy.shards.snapshots.sending import MANIFESTS_ACTION, ListManifests, Manifests
from cratepy.storage.manifest import Manifest
from cratepy.storage.repository.directories import DirectoryStore
from cratepy.storage.repository.layout import SnapshotLibrary
from cratepy.storage.repository.transfer import has_all_files

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService

#: The shards in one request, and the requests whose shards are looked up in an object store at the same time.
MANIFEST_REQUEST_SHARDS_MAX: Final = 128
MANIFEST_REQUESTS_MAX: Final = 4


async def find_unchanged_shards(
    cluster: ClusterService, repositories: Repositories, library: SnapshotLibrary, uuids: Iterable[str]
) -> dict[tuple[str, int], Manifest]:
    """Return the manifests of those shards of some tables and partitions that need no upload, by uuid and number.

    The caller holds a claim on the repository. After an error a shard counts as changed, and its upload deals with it.
    """
    unchanged: dict[tuple[str, int], Manifest] = {}

    def keep_stored(manifests: list[Manifest]) -> list[Manifest]:
        marks = library.damage_marks()
        return [manifest for manifest in manifests if has_all_files(library.store, manifest, marks)]

    async def check(addressed: tuple[str, ListManifests]) -> None:
        node_id, request = addressed
        reply = await cluster.transport.request(node_id, MANIFESTS_ACTION, request, reply_type=Manifests)
        if reply.manifests:
            for manifest in await repositories.run_read(keep_stored, reply.manifests):
                unchanged[manifest.table_uuid, manifest.shard] = manifest

    # Threads that list a directory would only take the interpreter from each other at every system call.
    tasks = 1 if isinstance(library.store, DirectoryStore) else MANIFEST_REQUESTS_MAX
    with suppress(Condition, CrateError):
        await run_in_turns(_plan_requests(cluster, uuids), check, tasks=tasks)
    return unchanged


def _plan_requests(cluster: ClusterService, uuids: Iterable[str]) -> list[tuple[str, ListManifests]]:
    """Return the requests for the started primaries, each with the id of its node."""
    tables = cluster.state.tables
    by_node: dict[str, list[tuple[str, int]]] = {}
    for uuid in filter(tables.__contains__, uuids):
        for routing in tables[uuid].routing:
            primary = routing.primary
            if primary is not None and primary.node_id is not None:
                by_node.setdefault(primary.node_id, []).append((uuid, routing.shard))
    return [
        (node_id, ListManifests(shards[start : start + MANIFEST_REQUEST_SHARDS_MAX]))
        for node_id, shards in by_node.items()
        if cluster.transport.message_version(node_id) >= Capability.UNCHANGED_SHARDS
        for start in range(0, len(shards), MANIFEST_REQUEST_SHARDS_MAX)
    ]
