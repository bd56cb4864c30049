"""Uploads the files of cold partitions, and records in the repository who uses them.

  cold/<id>/<shard>/<segment>/<file>-<size>-<checksum>   the unchanged segment files of one move
  cold/<id>/<shard>/contents-<checksum>                  the table's definition and the shard's manifest
  holds/<id>/<holder>, holds/<id>/index                  the partitions that were restored from those files
  holds/<id>/files                                       names the files, as a check on listings when they are deleted
  released/<id>.<holder>                                 says that a holder will never read them again
  dropped/cold-<holder>                                  says that a cleanup is due
  damaged/cold/<id>/…                                    says that the file of the same path was found damaged

A *holder* is a partition that reads the files: the one that was moved, under the ``<id>`` itself, or one restored from
a snapshot of it. Files are deleted only if *every* holder has released them and no snapshot lists them (see
``list_unused``), so dropping the original leaves a restored copy readable. A listing that omits something keeps files,
and never frees them. Holders are taken from both the listing and the index, so neither has to be complete. Earlier
versions do not look into these folders.
"""

from __future__ import annotations

import contextlib
import itertools
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from typing import Final, NamedTuple

import google_crc32c
import msgspec

from cratepy import limits
from cratepy.errors import RepositoryFailed, StoreUnavailable
from cratepy.model.catalog.schema import TableDefinition
from cratepy.storage.manifest import Manifest, encode_payload
from cratepy.storage.repository.envelope import decode_envelope, encode_envelope
from cratepy.storage.repository.layout import (
    COLD,
    DAMAGED,
    DROPPED,
    ID,
    MARK,
    damage_mark,
    data_names,
    encode_cold_contents,
    note_name,
    shard_folder,
    snapshot_id_of,
)
from cratepy.storage.repository.object_store import (
    ObjectDamaged,
    ObjectMissing,
    ObjectStore,
    StoredObject,
    confirm_missing,
)
from cratepy.storage.repository.transfer import FileReader, Pace, ShardFile, open_file, send_file, shard_files
from cratepy.support.decoders import make_msgpack_decoder

HOLDS: Final = "holds"
RELEASED: Final = "released"
#: The name of a mark that asks for a cleanup.
CLEANUP_MARK: Final = re.compile(f"{DROPPED}/cold-{ID}")

_RELEASE: Final = re.compile(rf"{RELEASED}/(?P<id>{ID})\.(?P<holder>{ID})")
_FILE: Final = re.compile(
    rf"{COLD}/{ID}/\d+/(?:contents|[0-9a-f]{{8}}(?:-[0-9a-f]{{8}})*/[^/]+-\d+)-[0-9a-f]{{8}}(?:\.tmp-{ID}-\d+)?"
)
_DAMAGE_MARK: Final = re.compile(f"{DAMAGED}/{_FILE.pattern}")
_HOLD: Final = re.compile(rf"{HOLDS}/{ID}/(?:(?P<holder>{ID})|index|files)(?P<unfinished>\.tmp-{ID}-\d+)?")
_HOLDERS: Final = b"CRPYHOLD"
_FILES: Final = b"CRPYCOLD"
_decode_names: Final = make_msgpack_decoder(tuple[str, ...])


class Holding(NamedTuple):
    """The files that a holder uses, and the time of its last write by the store's clock."""

    cold_id: str
    written_s: float


def to_cold_manifest(manifest: Manifest, cold_id: str) -> Manifest:
    """Return the manifest of a flushed shard as a cold copy has it.

    Tombstones stay behind, so a subscriber that has not seen all deletes by then copies the partition again.
    """
    return msgspec.structs.replace(
        manifest, cold_id=cold_id, local_checkpoint=manifest.max_seq_no, tombstones=None, deletes_known_from=None
    )


def upload_file(
    store: ObjectStore, file: ShardFile, read: Callable[[], Iterable[bytes]], *, may_exist: bool, pace: Pace
) -> None:
    """Make sure that the repository has a file intact, by reading it back. Raises RepositoryFailed and ShardFailed."""
    if may_exist and _is_intact(store, file, pace):
        return
    for _ in range(limits.COLD_READ_ATTEMPTS):
        send_file(store, file, read(), pace=pace)
        if _is_intact(store, file, pace):
            return
    raise StoreUnavailable(f"{file.object} was uploaded, but the repository does not return it intact")


def _is_intact(store: ObjectStore, file: ShardFile, pace: Pace) -> bool:
    reader = open_file(store, file)
    try:
        while not reader.is_done:
            pace(len(reader.read()))
    except ObjectDamaged:
        return False
    return True


def describe_shard(store: ObjectStore, table: TableDefinition, manifest: Manifest) -> str:
    """Store a cold shard's manifest and columns beside its files, so that the repository alone explains them.

    Return the name of that object.
    """
    data = encode_cold_contents(table.make_standalone(), manifest)
    store.put(name := _contents_name(manifest), [data], len(data))
    return name


def _contents_name(manifest: Manifest) -> str:
    return f"{shard_folder(manifest)}/contents-{google_crc32c.value(encode_payload(manifest)):08x}"


def remove_other_uploads(store: ObjectStore, manifest: Manifest) -> None:
    """Delete what other attempts have uploaded for a shard. The cluster state must have this manifest for good.

    Nothing is deleted while the files have a further holder, which may be a copy of the cluster with its own manifest.
    """
    if _list_holders(store, manifest.cold_id) or _read_index(store, manifest.cold_id):
        return
    needed = {_contents_name(manifest), *data_names(manifest).values()}
    listed = store.names(shard_folder(manifest))
    if names := [
        stored.name
        for stored in listed
        if stored.name not in needed and not stored.is_linked and _FILE.fullmatch(stored.name)
    ]:
        store.delete(names)


def add_holder(store: ObjectStore, cold_id: str, holder: str) -> None:
    """Record that a further partition uses some cold files."""
    store.put(f"{HOLDS}/{cold_id}/{holder}", [MARK], len(MARK))
    for _ in range(limits.COLD_READ_ATTEMPTS):
        if holder in (known := _read_index(store, cold_id)):
            break
        data = encode_envelope(_HOLDERS, sorted({holder, *known, *_list_holders(store, cold_id)}), is_compressed=False)
        store.put(_index_name(cold_id), [data], len(data))


def hold_from_snapshot(store: ObjectStore, cold_id: str, holder: str, *, snapshot_key: str) -> None:
    """Record that a partition uses the cold files of a snapshot. Raises RepositoryFailed if that has been dropped.

    A cleanup reads the snapshots before the holders, and this does the reverse, so at least one sees the other.
    """
    add_holder(store, cold_id, holder)
    if exists(store, note_name(DROPPED, snapshot_id_of(snapshot_key))) or not exists(store, snapshot_key):
        raise RepositoryFailed(f"{snapshot_key} is not in the repository any more")


def check_files(store: ObjectStore, manifest: Manifest) -> None:
    """Raise ObjectDamaged unless the repository has every file of a cold shard at its full size."""
    for _, problem in find_lost_files(store, manifest):
        raise ObjectDamaged(problem)


def find_lost_files(store: ObjectStore, manifest: Manifest) -> Iterator[tuple[str, str]]:
    """Yield the name of each file of a cold shard that is missing or too short, with a message that says so.

    A file that the listing omits is asked for directly, so only two wrong replies could fail an intact shard.
    """
    sizes = {found.name: found.size for found in store.names(shard_folder(manifest))}
    for file in shard_files(manifest):
        if (size := file.entry.size) and sizes.get(file.object) != size:
            try:
                if not store.read_range(file.object, size - 1, 1):
                    yield file.object, f"{file.object} is damaged: it is shorter than {size} bytes"
            except ObjectMissing:
                confirm_missing(store, file.object)
                yield file.object, f"{file.object} is missing from the repository"


def list_marked(store: ObjectStore, manifest: Manifest) -> list[str]:
    """Return the names of the files of a cold shard that any cluster has marked as damaged."""
    marks = {found.name for found in store.names(damage_mark(shard_folder(manifest)))}
    return [name for name in data_names(manifest).values() if damage_mark(name) in marks]


def find_cold_id(name: str) -> str | None:
    """Return the id of the move that has uploaded an object, or None if it is not a cold file."""
    return name.split("/")[1] if _FILE.fullmatch(name) else None


def open_by_name(store: ObjectStore, name: str) -> FileReader:
    """Return a reader for a segment's cold file, whose name ends with its size and its checksum."""
    _, size, checksum = name.rsplit("-", 2)
    return FileReader(store, name, size=int(size), checksum=int(checksum, 16), is_needed=True)


def release(store: ObjectStore, cold_id: str, holder: str, uploaded: Sequence[Manifest] = ()) -> None:
    """Record that a holder will never read the files again. Only its own cluster may say so.

    The files of the ``uploaded`` shards will be deleted even if listings omit them.
    """
    if names := [name for shard in uploaded for name in (_contents_name(shard), *data_names(shard).values())]:
        data = encode_envelope(_FILES, names, is_compressed=True)
        store.put(_files_name(cold_id), [data], len(data))
    store.put(_release_name(cold_id, holder), [MARK], len(MARK))
    store.put(f"{DROPPED}/cold-{holder}", [MARK], len(MARK))


def list_holders(store: ObjectStore) -> dict[str, Holding]:
    """Return the holders of all clusters that have not been released, as far as the listings show them."""
    holdings: dict[str, Holding] = {}
    for found in itertools.chain(store.names(COLD), store.names(HOLDS)):
        if _FILE.fullmatch(found.name):
            holder = found.name.split("/")[1]
        elif (match := _HOLD.fullmatch(found.name)) and match["holder"]:
            holder = match["holder"]
        else:
            continue
        written_s = max(found.modified_s, holdings[holder].written_s if holder in holdings else 0.0)
        holdings[holder] = Holding(found.name.split("/")[1], written_s)
    for found in store.names(RELEASED):
        if match := _RELEASE.fullmatch(found.name):
            holdings.pop(match["holder"], None)
    return holdings


def list_unused(
    store: ObjectStore, in_snapshots: Collection[str], due: Iterable[StoredObject]
) -> Iterator[list[StoredObject]]:
    """Yield the objects of the cold files that nobody uses, in groups that must be deleted one after another.

    ``in_snapshots`` has the ids of the files that snapshots list, which must have been read before. ``due`` has the
    marks that ask for the cleanup. The owner's release goes last, so an interrupted cleanup is continued by the next.
    If the proof for some files is damaged, they stay, and ObjectDamaged is raised after all other groups.
    """
    damage: ObjectDamaged | None = None
    marks: dict[str, dict[str, StoredObject]] = {}
    for found in store.names(RELEASED):
        if match := _RELEASE.fullmatch(found.name):
            marks.setdefault(match["id"], {})[match["holder"]] = found
    owners = {found.name.removeprefix(f"{DROPPED}/cold-") for found in due}
    for cold_id in sorted(owners.union(marks).difference(in_snapshots)):
        try:
            holders = {cold_id, *_list_holders(store, cold_id), *_read_index(store, cold_id)}
            if not all(_is_released(store, cold_id, holder) for holder in sorted(holders)):
                # A master that fails can leave a release for the next one to repeat, after the files are deleted.
                repeated = [found for holder, found in marks.get(cold_id, {}).items() if holder not in holders]
                if repeated and holders == {cold_id} and not _list_folder(store, f"{COLD}/{cold_id}", _FILE, ()):
                    yield repeated
                continue
        except ObjectDamaged as error:
            damage = error
            continue
        known: Sequence[str] = ()
        with contextlib.suppress(ObjectDamaged):
            known = _read_names(store, _FILES, _files_name(cold_id))
        for _ in range(limits.COLD_READ_ATTEMPTS):  # Only listings find what failed uploads have left.
            yield _list_folder(store, f"{COLD}/{cold_id}", _FILE, known)
            known = ()
        yield _list_folder(store, damage_mark(f"{COLD}/{cold_id}"), _DAMAGE_MARK, ())
        restored = sorted(holders - {cold_id})
        known = [_files_name(cold_id), _index_name(cold_id), *(f"{HOLDS}/{cold_id}/{holder}" for holder in restored)]
        yield _list_folder(store, f"{HOLDS}/{cold_id}", _HOLD, known)
        released = {holder: StoredObject(_release_name(cold_id, holder), 0, 0.0) for holder in holders} | marks.get(
            cold_id, {}
        )
        yield [found for holder, found in sorted(released.items()) if holder != cold_id]
        yield [released[cold_id]]
    if damage is not None:
        raise damage


def _list_folder(store: ObjectStore, folder: str, pattern: re.Pattern[str], known: Iterable[str]) -> list[StoredObject]:
    """Return the objects in a folder whose names match a pattern, including the known ones that the listing omits."""
    found = {name: StoredObject(name, 0, 0.0) for name in known if name.startswith(f"{folder}/")}
    found.update((stored.name, stored) for stored in store.names(folder))
    return [stored for stored in found.values() if pattern.fullmatch(stored.name)]


def _list_holders(store: ObjectStore, cold_id: str) -> list[str]:
    matches = (_HOLD.fullmatch(found.name) for found in store.names(f"{HOLDS}/{cold_id}"))
    return [match["holder"] for match in matches if match and match["holder"] and not match["unfinished"]]


def _read_index(store: ObjectStore, cold_id: str) -> tuple[str, ...]:
    return _read_names(store, _HOLDERS, _index_name(cold_id))


def _read_names(store: ObjectStore, magic: bytes, name: str) -> tuple[str, ...]:
    bytes_max = limits.SNAPSHOT_HEAD_BYTES_MAX
    try:
        data = store.get(name, bytes_max=bytes_max)
    except ObjectMissing:
        return ()
    names: tuple[str, ...] = decode_envelope(magic, data, _decode_names, name=name, bytes_max=bytes_max)
    return names


def _is_released(store: ObjectStore, cold_id: str, holder: str) -> bool:
    """Return True if the store has the holder's release. Raise ObjectDamaged for a reply such as an error page."""
    try:
        data = store.get(name := _release_name(cold_id, holder), bytes_max=len(MARK))
    except ObjectMissing:
        return False
    if data != MARK:
        raise ObjectDamaged(f"{name} is damaged")
    return True


def exists(store: ObjectStore, name: str) -> bool:
    try:
        store.get(name, bytes_max=limits.SNAPSHOT_HEAD_BYTES_MAX)
    except ObjectMissing:
        return False
    return True


def _index_name(cold_id: str) -> str:
    return f"{HOLDS}/{cold_id}/index"


def _files_name(cold_id: str) -> str:
    return f"{HOLDS}/{cold_id}/files"


def _release_name(cold_id: str, holder: str) -> str:
    return f"{RELEASED}/{cold_id}.{holder}"
