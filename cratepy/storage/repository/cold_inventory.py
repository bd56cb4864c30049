"""Says which partitions' cold files a cleanup would delete after a release, from the repository alone.

This only informs an operator. It reports too much when in doubt, whereas the cleanup then deletes too little.
"""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Mapping

from cratepy.model.catalog.schema import TableDefinition
from cratepy.storage.repository.cold_files import Holding, find_cold_id
from cratepy.storage.repository.layout import COLD, SnapshotLibrary
from cratepy.storage.repository.object_store import ObjectDamaged, ObjectMissing
from cratepy.support.records import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredPartition:
    """The files that one move has uploaded."""

    folder: str
    #: The partition with its table's columns, or None if the upload is unfinished or its description is damaged.
    definition: TableDefinition | None
    rows: int | None
    size_bytes: int


def list_freed_ids(library: SnapshotLibrary, holdings: Mapping[str, Holding], released: Collection[str]) -> list[str]:
    """Return the ids of the cold files that only the ``released`` holders use, and no other holder or snapshot."""
    freed = {holding.cold_id for holder, holding in holdings.items() if holder in released}
    freed -= {holding.cold_id for holder, holding in holdings.items() if holder not in released}
    for key in library.head_keys():
        if not freed:
            break
        with contextlib.suppress(ObjectMissing, ObjectDamaged):
            freed -= {manifest.cold_id for manifest in library.contents(library.head(key)).shards}
    return sorted(freed)


def describe_partition(library: SnapshotLibrary, cold_id: str) -> StoredPartition:
    """Read the descriptions that the shards of a cold partition have beside their files. Raises RepositoryFailed."""
    folder = f"{COLD}/{cold_id}"
    files = [stored for stored in library.store.names(folder) if find_cold_id(stored.name)]
    definition = None
    rows_by_shard = {}
    for stored in files:
        if stored.name.rpartition("/")[2].startswith("contents-"):
            with contextlib.suppress(ObjectMissing, ObjectDamaged):
                contents = library.read_contents(stored.name, size=stored.size)
                definition = contents.tables[0]
                for manifest in contents.shards:
                    rows_by_shard[manifest.shard] = sum(entry.rows - entry.deleted for entry in manifest.segments)
    return StoredPartition(
        folder=folder,
        definition=definition,
        rows=sum(rows_by_shard.values()) if rows_by_shard else None,
        size_bytes=sum(stored.size for stored in files),
    )
