"""What is where in a repository, and how snapshots are found, read and written.

::

    snapshots/<name>.<id>            the snapshot's head: small, written last; with it the snapshot is there
    contents/<id>-<attempt>          what it is made of: definitions of tables, and the files of each shard
    data/<table uuid>/<shard>/<segment>/<file>-<size>-<checksum>
                                     files of segments, as they are in the shard; shared by all snapshots that have them
    claims/…                         who is at work: see :mod:`cleaning`
    index                            the names of all heads, for places that cannot list theirs (``url``)

Every object is written once and whole, ``index`` excepted, which nobody relies on who can list. So there is nothing that a crash could
leave half changed: a snapshot without a head is none, and its files are cleaned away.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from typing import Final

import msgspec

from cratepy import limits
from cratepy.errors import CrateError
from cratepy.model.catalog_objects import CatalogObject
from cratepy.model.names import RelationName
from cratepy.model.roles import Role
from cratepy.model.schema import SettingValue, TableDefinition, ViewDefinition
from cratepy.model.search import AnalyzerDefinition
from cratepy.storage.manifest import FileEntry, Manifest
from cratepy.storage.repository.objects import ObjectDamaged, ObjectMissing, ObjectStore
from cratepy.storage.repository.sealed import seal, unseal
from cratepy.storage.segment import segment_name

HEADS: Final = "snapshots"
CONTENTS: Final = "contents"
DATA: Final = "data"
INDEX: Final = "index"

_HEAD: Final = b"CRPYSNAP"
_CONTENTS: Final = b"CRPYCONT"
_INDEX: Final = b"CRPYINDX"


class SnapshotPart(msgspec.Struct, frozen=True):
    """A table without partitions, or a partition (``values``: as texts), as the system tables show it."""

    name: RelationName
    entry: str
    values: tuple[str | None, ...] | None = None


class SnapshotHead(msgspec.Struct, frozen=True, kw_only=True):
    """What can be told of a snapshot without looking into it."""

    id: str
    name: str
    #: Of the program, as clients see it.
    version: str
    cluster_uuid: str
    started_ms: int
    ended_ms: int
    #: ``SUCCESS`` or ``PARTIAL``.
    state: str
    relations: tuple[RelationName, ...]
    parts: tuple[SnapshotPart, ...]
    total_shards: int
    failures: tuple[str, ...]
    has_global_state: bool
    #: The object that holds the :class:`SnapshotContents`, and its size.
    contents: str
    contents_bytes: int


class SnapshotContents(msgspec.Struct, frozen=True, kw_only=True):
    """What is in a snapshot. Shards that are missing in ``shards`` have failed."""

    #: Tables, and their partitions behind them.
    tables: tuple[TableDefinition, ...]
    shards: tuple[Manifest, ...]
    views: tuple[ViewDefinition, ...] = ()
    roles: tuple[Role, ...] = ()
    analyzers: tuple[AnalyzerDefinition, ...] = ()
    settings: dict[str, SettingValue] = {}
    objects: tuple[CatalogObject, ...] = ()


#: Made once and here: see :mod:`cratepy.storage.manifest`.
_heads: Final = msgspec.msgpack.Decoder(SnapshotHead)
_contents: Final = msgspec.msgpack.Decoder(SnapshotContents)
_names: Final = msgspec.msgpack.Decoder(tuple[str, ...])

#: Columns, their places and ids: together 96 bits of checksums.
_NAMING_FILES: Final = 3
_PLAIN: Final = re.compile(r"[a-z0-9_-]")
_ESCAPED: Final = re.compile(r"=([0-9a-f]{2})")


def object_name(text: str) -> str:
    """A text as part of an object's name: ``=`` and two hexadecimal digits for each byte that is not plain."""
    return "".join(c if _PLAIN.match(c) else "".join(f"={byte:02x}" for byte in c.encode()) for c in text)


def head_key(name: str, snapshot_id: str) -> str:
    return f"{HEADS}/{object_name(name)}.{snapshot_id}"


def name_of(key: str) -> str:
    """The snapshot's name in the name of its head."""
    written = key.removeprefix(f"{HEADS}/").rpartition(".")[0]
    pieces = _ESCAPED.split(written)
    data = b"".join(bytes.fromhex(piece) if place % 2 else piece.encode() for place, piece in enumerate(pieces))
    return data.decode(errors="replace")


class SnapshotLibrary:
    """The snapshots of a repository. For worker threads; raises RepositoryFailed."""

    def __init__(self, store: ObjectStore, *, is_indexed: bool = False, is_packed: bool = True) -> None:
        """``is_indexed``: the place cannot list its objects, so its index is believed."""
        self.store = store
        self._is_indexed = is_indexed
        self._is_packed = is_packed

    def head_keys(self) -> list[str]:
        """Names of the heads of all snapshots, sorted."""
        if not self._is_indexed:
            return sorted(found.name for found in self.store.names(HEADS) if ".tmp-" not in found.name)
        try:
            data = self.store.get(INDEX, bytes_max=limits.SNAPSHOT_HEAD_BYTES_MAX)
        except ObjectMissing:
            return []
        return list(unseal(_INDEX, data, _names, name=INDEX, bytes_max=limits.SNAPSHOT_HEAD_BYTES_MAX))

    def head_keys_named(self, name: str) -> list[str]:
        """Those of this name: one, unless two clusters have made one at the same time."""
        start = f"{HEADS}/{object_name(name)}."
        return [key for key in self.head_keys() if key.startswith(start)]

    def head(self, key: str) -> SnapshotHead:
        """Raises ObjectMissing, ObjectDamaged."""
        data = self.store.get(key, bytes_max=limits.SNAPSHOT_HEAD_BYTES_MAX)
        return unseal(_HEAD, data, _heads, name=key, bytes_max=limits.SNAPSHOT_HEAD_BYTES_MAX)

    def heads(self) -> Iterator[tuple[str, SnapshotHead | CrateError]]:
        """Each with its key; for a damaged one, why it cannot be read."""
        for key in self.head_keys():
            try:
                yield key, self.head(key)
            except ObjectDamaged as error:
                yield key, error
            except ObjectMissing:
                continue  # It was dropped since.

    def contents(self, head: SnapshotHead) -> SnapshotContents:
        """Raises ObjectDamaged: also if it is not there."""
        name = head.contents
        try:
            data = self.store.get(name, bytes_max=head.contents_bytes)
        except ObjectMissing:
            raise ObjectDamaged(f"{name}, which belongs to snapshot [{head.name}], is missing") from None
        return unseal(_CONTENTS, data, _contents, name=name, bytes_max=limits.SNAPSHOT_CONTENTS_BYTES_MAX)

    def write(
        self,
        contents: SnapshotContents,
        *,
        snapshot_id: str,
        attempt: str,
        describe: Callable[[str, int], SnapshotHead],
        check: Callable[[], None],
    ) -> None:
        """Make the snapshot: its files have to be there. ``describe`` is given the name and size of the contents.

        ``check`` raises if the files may have been cleaned away; then there is no snapshot.
        """
        data = seal(_CONTENTS, contents, is_packed=self._is_packed)
        name = f"{CONTENTS}/{snapshot_id}-{attempt}"
        self.store.put(name, [data], len(data))
        head = describe(name, len(data))
        check()
        key = head_key(head.name, head.id)
        data = seal(_HEAD, head, is_packed=False)
        self.store.put(key, [data], len(data))
        try:
            check()
        except CrateError:
            self.store.delete([key])
            raise

    def write_index(self) -> None:
        """After every change: for who reads the repository through a web server."""
        data = seal(_INDEX, self.head_keys(), is_packed=False)
        self.store.put(INDEX, [data], len(data))


def shard_folder(manifest: Manifest) -> str:
    return f"{DATA}/{manifest.table_uuid}/{manifest.shard}"


def data_names(manifest: Manifest) -> Mapping[str, str]:
    """File of a shard → its object. A segment is known by the checksums of all its files, so that no two share a name by chance."""
    folder = shard_folder(manifest)
    names: dict[str, str] = {}
    for segment in manifest.segments:
        known = "-".join(f"{entry.checksum:08x}" for entry in segment.files[:_NAMING_FILES])
        deletes = () if segment.deletes is None else (segment.deletes,)
        for entry in (*segment.files, *deletes):
            names[f"{segment_name(segment.number)}/{entry.name}"] = f"{folder}/{known}/{_data_name(entry)}"
    if manifest.tombstones is not None:
        names[manifest.tombstones.name] = f"{folder}/tombstones/{_data_name(manifest.tombstones)}"
    return names


def _data_name(entry: FileEntry) -> str:
    return f"{entry.name}-{entry.size}-{entry.checksum:08x}"
