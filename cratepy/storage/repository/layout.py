"""Defines the layout of a repository, and lists, reads and writes its snapshots.

  snapshots/<name>.<id>    the snapshot's head: a small summary, written last; it commits the snapshot
  contents/<id>-<attempt>  the table definitions and the file list of each shard
  data/<table uuid>/<shard>/<segment>/<file>-<size>-<checksum>
                           unchanged segment files, shared by all snapshots that contain them
  cold/, holds/, released/ the files of cold partitions, and who uses them; see ``cold_files.py``
  owners/…                 the clusters that keep cold partitions here; see ``owners.py``
  identity/<uuid>          says which repository this location is; see ``identity.py``
  claims/…                 running snapshots and cleanups; see ``claims.py``
  dropped/snapshot-<id>    says that a snapshot was dropped on purpose, and that its cleanup has not finished
  damaged/<table uuid>/…   says that the data file of the same path was found damaged, and must be uploaded again
  damaged/cold/<id>/…      says the same of a cold file, which keeps snapshots that would list it from succeeding
  verified/snapshot-<id>   the result of the snapshot's latest verification
  index                    the names of all heads, for locations that cannot be listed (``url``) and to check listings

Every object is written atomically. A crash therefore leaves nothing half changed: a snapshot without a head does not
exist, and cleanup removes its files. The location may also hold files of others, which are ignored.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Final

import msgspec

from cratepy import limits
from cratepy.errors import CrateError, RepositoryFailed, StoreUnavailable
from cratepy.model.catalog.catalog_objects import CatalogObject, RuleGroup
from cratepy.model.catalog.full_text import AnalyzerDefinition
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.roles import Role, has_agent_credentials
from cratepy.model.catalog.schema import (
    OLDEST_SEGMENT_FORMAT,
    SettingValue,
    TableDefinition,
    ViewDefinition,
    has_missing_values,
)
from cratepy.model.catalog.sequences import Counter, SavedSequence
from cratepy.model.cluster.rollup_sources import has_new_history
from cratepy.storage.manifest import FileEntry, Manifest, SegmentEntry
from cratepy.storage.repository.envelope import (
    FORMAT_WITH_COLD_FILES,
    FORMAT_WITH_CREDENTIALS,
    FORMAT_WITH_HISTORY,
    FORMAT_WITH_MISSING_VALUES,
    FORMAT_WITH_VIEWS,
    FORMATS_WITH_SEGMENTS,
    decode_envelope,
    encode_envelope,
)
from cratepy.storage.repository.object_store import ObjectDamaged, ObjectMissing, ObjectStore, confirm_missing
from cratepy.storage.segment.segment import COLUMNS, IDS, META, segment_name
from cratepy.support.decoders import make_msgpack_decoder

HEADS: Final = "snapshots"
CONTENTS: Final = "contents"
DATA: Final = "data"
COLD: Final = "cold"
DROPPED: Final = "dropped"
DAMAGED: Final = "damaged"
VERIFIED: Final = "verified"
INDEX: Final = "index"
#: The content of the objects in ``dropped`` and ``damaged``, whose names say everything.
MARK: Final = b"CRPYMARK"

#: The pattern of the ids of snapshots, attempts and tables, and that of a head's key.
ID: Final = r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}"
HEAD_KEY: Final = re.compile(rf"{HEADS}/[a-z0-9_=-]+\.{ID}")

_HEAD: Final = b"CRPYSNAP"
_CONTENTS: Final = b"CRPYCONT"
_INDEX: Final = b"CRPYINDX"
_VERIFICATION: Final = b"CRPYVRFY"


class SnapshotPart(msgspec.Struct, frozen=True):
    """An unpartitioned table or one partition in a snapshot, as the system tables show it.

    ``values`` are the partition values as strings.
    """

    name: RelationName
    entry: str
    values: tuple[str | None, ...] | None = None


class SnapshotHead(msgspec.Struct, frozen=True, kw_only=True):
    """The summary of a snapshot, which can be read without loading its contents."""

    id: str
    name: str
    #: The server version, as reported to clients.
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
    #: The name and size of the object that holds the :class:`SnapshotContents`.
    contents: str
    contents_bytes: int


class Omission(msgspec.Struct, frozen=True, array_like=True):
    """The kind and name of something that the cluster had, and that a snapshot leaves out on purpose."""

    kind: str
    name: str
    schema: str = ""


class SnapshotContents(msgspec.Struct, frozen=True, kw_only=True):
    """The metadata and shard manifests of a snapshot. A shard that is missing from ``shards`` failed."""

    #: The tables, followed by their partitions.
    tables: tuple[TableDefinition, ...]
    shards: tuple[Manifest, ...]
    views: tuple[ViewDefinition, ...] = ()
    roles: tuple[Role, ...] = ()
    analyzers: tuple[AnalyzerDefinition, ...] = ()
    settings: dict[str, SettingValue] = {}
    objects: tuple[CatalogObject, ...] = ()
    #: These are apart from ``objects``, so that versions without rules can read the snapshot.
    rule_groups: tuple[RuleGroup, ...] = ()
    #: The ids of the roles that own the views and materialized views. It is None in a snapshot of an earlier version.
    owner_ids: dict[str, int] | None = None
    schemas: tuple[str, ...] = ()
    sequences: tuple[SavedSequence, ...] = ()
    #: The counters of serial and identity columns, by the uuid of the table and the oid of the column.
    counters: dict[str, dict[int, Counter]] = {}
    #: It is None in a snapshot of an earlier version, and in one of single tables.
    omissions: tuple[Omission, ...] | None = None

    @property
    def segment_format(self) -> int:
        """The newest format of the segments that a table has or writes."""
        formats = {segment.format for shard in self.shards for segment in shard.segments}
        return max(formats.union(table.segment_format for table in self.tables), default=OLDEST_SEGMENT_FORMAT)


class Verification(msgspec.Struct, frozen=True, kw_only=True):
    """The result of reading every file of a snapshot. The snapshot is intact if there are no ``failures``."""

    snapshot_id: str
    ended_ms: int
    #: What is wrong with each damaged or missing file. A long list ends with the number of the remaining files.
    failures: tuple[str, ...]


#: Created at import for thread safety; see :mod:`cratepy.storage.manifest`.
_heads: Final = make_msgpack_decoder(SnapshotHead)
_contents: Final = make_msgpack_decoder(SnapshotContents)
_verifications: Final = make_msgpack_decoder(Verification)
_names: Final = make_msgpack_decoder(tuple[str, ...])

_PLAIN: Final = re.compile(r"[a-z0-9_-]")
_ESCAPED: Final = re.compile(r"=([0-9a-f]{2})")


def object_name(text: str) -> str:
    """Escape a string for use in an object name, writing each unsafe byte as ``=`` and two hexadecimal digits."""
    return "".join(c if _PLAIN.match(c) else "".join(f"={byte:02x}" for byte in c.encode()) for c in text)


def head_key(name: str, snapshot_id: str) -> str:
    """Return the object name of a snapshot's head in the repository."""
    return f"{HEADS}/{object_name(name)}.{snapshot_id}"


def snapshot_id_of(key: str) -> str:
    """Return the id of the snapshot whose head has this key."""
    return key.rpartition(".")[2]


def note_name(folder: str, snapshot_id: str) -> str:
    """Return the name of the object about a snapshot in the folder ``dropped`` or ``verified``."""
    return f"{folder}/snapshot-{snapshot_id}"


def damage_mark(name: str) -> str:
    """Return the name in ``damaged`` that corresponds to an object or folder in ``data`` or ``cold``."""
    return f"{DAMAGED}/{name.removeprefix(f'{DATA}/')}"


def snapshot_name_of(key: str) -> str:
    """Return the snapshot name encoded in the key of its head, the small object that describes a snapshot."""
    written = key.removeprefix(f"{HEADS}/").rpartition(".")[0]
    pieces = _ESCAPED.split(written)
    data = b"".join(bytes.fromhex(piece) if place % 2 else piece.encode() for place, piece in enumerate(pieces))
    return data.decode(errors="replace")


class SnapshotLibrary:
    """Reads and writes the snapshots of a repository. Use it on worker threads. Methods raise RepositoryFailed."""

    def __init__(self, store: ObjectStore, *, is_indexed: bool = False, is_compressed: bool = True) -> None:
        """Wrap an object store. ``is_indexed`` means that it cannot list objects, so its ``index`` object is used
        instead.
        """
        self.store = store
        self._is_indexed = is_indexed
        self._is_compressed = is_compressed

    def head_keys(self) -> list[str]:
        """Return the sorted keys of all snapshot heads, the small objects that each describe one snapshot.

        A repository that is read through its ``index`` object takes them from there, and has none if that is missing.
        """
        if self._is_indexed:
            return self.indexed_keys() or []
        return sorted(found.name for found in self.store.names(HEADS) if HEAD_KEY.fullmatch(found.name))

    def indexed_keys(self) -> list[str] | None:
        """Return the head keys that the ``index`` object has, or None if it is missing. Raises ObjectDamaged."""
        try:
            data = self.store.get(INDEX, bytes_max=limits.SNAPSHOT_HEAD_BYTES_MAX)
        except ObjectMissing:
            return None
        return _decode_index(data)

    def head_keys_named(self, name: str) -> list[str]:
        """Return the head keys of the snapshots with this name.

        There are several only if two clusters created them concurrently.
        """
        start = f"{HEADS}/{object_name(name)}."
        return [key for key in self.head_keys() if key.startswith(start)]

    def head(self, key: str) -> SnapshotHead:
        """Read the snapshot head with this key. Raises ObjectMissing and ObjectDamaged."""
        data = self.store.get(key, bytes_max=limits.SNAPSHOT_HEAD_BYTES_MAX)
        return decode_envelope(_HEAD, data, _heads, name=key, bytes_max=limits.SNAPSHOT_HEAD_BYTES_MAX)

    def heads(self) -> Iterator[tuple[str, SnapshotHead | CrateError]]:
        """Yield (key, head) for every snapshot, with the error in place of the head if it is corrupt."""
        for key in self.head_keys():
            try:
                yield key, self.head(key)
            except ObjectDamaged as error:
                yield key, error
            except ObjectMissing:
                continue  # The snapshot was dropped meanwhile.

    def contents(self, head: SnapshotHead) -> SnapshotContents:
        """Read the contents of a snapshot. Raises ObjectDamaged if they are corrupt or missing."""
        try:
            return self.read_contents(head.contents, size=head.contents_bytes)
        except ObjectMissing:
            raise _missing_contents(head) from None

    def contents_of(self, key: str) -> SnapshotContents:
        """Read the contents of the snapshot with this head key, for a verdict on the snapshot.

        Raises ObjectDamaged if the head or the contents are corrupt, or missing from the store's listing too.
        """
        try:
            head = self.head(key)
        except ObjectMissing:
            confirm_missing(self.store, key)
            raise ObjectDamaged(f"{key} is missing in the repository") from None
        try:
            return self.read_contents(head.contents, size=head.contents_bytes)
        except ObjectMissing:
            confirm_missing(self.store, head.contents)
            raise _missing_contents(head) from None

    def read_contents(self, name: str, *, size: int) -> SnapshotContents:
        """Read the contents object with this name and size. Raises ObjectMissing and ObjectDamaged."""
        data = self.store.get(name, bytes_max=size)
        return decode_envelope(_CONTENTS, data, _contents, name=name, bytes_max=limits.SNAPSHOT_CONTENTS_BYTES_MAX)

    def write(
        self,
        contents: SnapshotContents,
        *,
        snapshot_id: str,
        attempt: str,
        describe: Callable[[str, int], SnapshotHead],
        check: Callable[[], None],
    ) -> None:
        """Commit a snapshot by writing its contents and then its head. Its data files must already be in the
        repository.

        ``describe`` builds the head from the name and size of the contents object. ``check`` raises if a cleanup may
        have removed the files, in which case no snapshot is created.
        """
        number = FORMAT_WITH_VIEWS if any(table.materialized is not None for table in contents.tables) else 1
        if has_agent_credentials(contents.roles):
            number = FORMAT_WITH_CREDENTIALS
        if has_missing_values(contents.tables):
            number = FORMAT_WITH_MISSING_VALUES
        if any(map(has_new_history, contents.tables)):
            number = FORMAT_WITH_HISTORY
        number = FORMATS_WITH_SEGMENTS.get(contents.segment_format, number)
        if any(manifest.cold_id for manifest in contents.shards):
            number = max(number, FORMAT_WITH_COLD_FILES)
        data = encode_envelope(_CONTENTS, contents, is_compressed=self._is_compressed, format_number=number)
        name = f"{CONTENTS}/{snapshot_id}-{attempt}"
        self.store.put(name, [data], len(data))
        head = describe(name, len(data))
        check()
        key = head_key(head.name, head.id)
        data = encode_envelope(_HEAD, head, is_compressed=False)
        self.store.put(key, [data], len(data))
        try:
            check()
        except CrateError:
            self.store.delete([key])
            raise

    def drop(self, keys: Collection[str]) -> None:
        """Drop the snapshots with these head keys, which need not exist. Their files stay until the next cleanup."""
        ids = {snapshot_id_of(key) for key in keys}

        def announce() -> None:
            for snapshot_id in sorted(ids):
                self.store.put(note_name(DROPPED, snapshot_id), [MARK], len(MARK))
            self.write_index(removed=ids)

        try:
            announce()
        except StoreUnavailable:
            raise
        except RepositoryFailed:
            # The repository may be full, and dropping a snapshot is how that is cured.
            self.store.delete(list(keys))
            pattern = re.compile(f"{CONTENTS}/(?:{'|'.join(ids)})-{ID}")
            if contents := [stored.name for stored in self.store.names(CONTENTS) if pattern.fullmatch(stored.name)]:
                self.store.delete(contents)
            announce()
        else:
            self.store.delete(list(keys))

    def write_index(self, *, added: Collection[str] = (), removed: Collection[str] = ()) -> None:
        """Bring the ``index`` object up to date. Call it after every change.

        A key leaves the index only if ``removed`` has its snapshot's id, and not because a listing lacks it.
        Someone else's file of the same name is left as it is.
        """
        known: list[str] | None = None
        try:
            data = self.store.get(INDEX, bytes_max=limits.SNAPSHOT_HEAD_BYTES_MAX)
            if not _INDEX.startswith(data[: len(_INDEX)]):
                return
            known = _decode_index(data)
        except ObjectMissing, ObjectDamaged:
            pass  # It is rebuilt from the listing.
        certain = {*(known or ()), *added}
        listed = [key for key in self.head_keys() if key not in certain and self._exists(key)]  # It may be stale.
        keys = sorted(key for key in (*certain, *listed) if snapshot_id_of(key) not in removed)
        if keys != known:
            data = encode_envelope(_INDEX, keys, is_compressed=False)
            self.store.put(INDEX, [data], len(data))

    def _exists(self, key: str) -> bool:
        try:
            self.store.get(key, bytes_max=limits.SNAPSHOT_HEAD_BYTES_MAX)
        except ObjectMissing:
            return False
        return True

    def mark_damaged(self, name: str) -> None:
        """Record that a file is damaged or missing, so that no further snapshot relies on it."""
        self.store.put(damage_mark(name), [MARK], len(MARK))

    def unmark_damaged(self, name: str) -> None:
        """Record that a data file which was marked as damaged is intact again."""
        self.store.delete([damage_mark(name)])

    def damage_marks(self) -> set[str]:
        """Return the names of the marks of all damaged data files."""
        return {found.name for found in self.store.names(DAMAGED)}

    def write_verification(self, verification: Verification) -> None:
        """Store the result of a snapshot's verification in place of the previous one."""
        data = encode_envelope(_VERIFICATION, verification, is_compressed=False)
        self.store.put(note_name(VERIFIED, verification.snapshot_id), [data], len(data))

    def verification(self, snapshot_id: str) -> Verification | None:
        """Return the stored result of a snapshot's latest verification, or None if there is no readable one."""
        name, bytes_max = note_name(VERIFIED, snapshot_id), limits.SNAPSHOT_HEAD_BYTES_MAX
        try:
            data = self.store.get(name, bytes_max=bytes_max)
            return decode_envelope(_VERIFICATION, data, _verifications, name=name, bytes_max=bytes_max)
        except ObjectMissing, ObjectDamaged:
            return None

    def verified_ids(self) -> list[str]:
        """Return the ids of the snapshots that may have a stored verification."""
        if self._is_indexed:
            return []  # A web server cannot list them, and many answer 403 for a file that they lack.
        start = note_name(VERIFIED, "")
        ids = (found.name.removeprefix(start) for found in self.store.names(VERIFIED))
        return [snapshot_id for snapshot_id in ids if re.fullmatch(ID, snapshot_id)]


def _decode_index(data: bytes) -> list[str]:
    """Return the head keys in an ``index`` object. Earlier versions put every file of the heads' folder there."""
    keys = decode_envelope(_INDEX, data, _names, name=INDEX, bytes_max=limits.SNAPSHOT_HEAD_BYTES_MAX)
    return [key for key in keys if HEAD_KEY.fullmatch(key)]


def encode_cold_contents(table: TableDefinition, manifest: Manifest) -> bytes:
    """Return the object that says what the files of a cold shard are, in the format of a snapshot's contents."""
    contents = SnapshotContents(tables=(table,), shards=(manifest,))
    return encode_envelope(_CONTENTS, contents, is_compressed=True, format_number=FORMAT_WITH_COLD_FILES)


def shard_folder(manifest: Manifest) -> str:
    """Return the repository folder that holds the data files of the manifest's shard."""
    if manifest.cold_id:
        return f"{COLD}/{manifest.cold_id}/{manifest.shard}"
    return f"{DATA}/{manifest.table_uuid}/{manifest.shard}"


def data_names(manifest: Manifest) -> Mapping[str, str]:
    """Map each file of a shard to its object name.

    The names include checksums, so that different segments do not collide.
    """
    folder = shard_folder(manifest)
    names: dict[str, str] = {}
    for segment in manifest.segments:
        known = _name_segment_folder(segment)
        for entry in segment.all_files:
            names[f"{segment_name(segment.number)}/{entry.name}"] = f"{folder}/{known}/{_data_name(entry)}"
    if manifest.tombstones is not None:
        names[manifest.tombstones.name] = f"{folder}/tombstones/{_data_name(manifest.tombstones)}"
    return names


def data_sizes(manifest: Manifest) -> Iterator[tuple[str, dict[str, int]]]:
    """Yield each folder of the objects of :func:`data_names`, with the names and sizes of the shard's files in it."""
    folder = shard_folder(manifest)
    for segment in manifest.segments:
        sizes = {_data_name(entry): entry.size for entry in segment.all_files}
        yield f"{folder}/{_name_segment_folder(segment)}", sizes
    if manifest.tombstones is not None:
        yield f"{folder}/tombstones", {_data_name(manifest.tombstones): manifest.tombstones.size}


def _name_segment_folder(segment: SegmentEntry) -> str:
    """Return a name of 96 bits. In a segment without an ``ids`` file, the number takes the place of its checksum."""
    checksums = {entry.name: entry.checksum for entry in segment.files}
    number = segment.number % 2**32
    return f"{checksums.get(COLUMNS, number):08x}-{checksums.get(META, number):08x}-{checksums.get(IDS, number):08x}"


def _data_name(entry: FileEntry) -> str:
    """Return the object name for a data file, made of its name, size and checksum."""
    return f"{entry.name}-{entry.size}-{entry.checksum:08x}"


def _missing_contents(head: SnapshotHead) -> ObjectDamaged:
    return ObjectDamaged(f"{head.contents}, which belongs to snapshot [{head.name}], is missing")
