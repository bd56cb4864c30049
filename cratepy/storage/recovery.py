"""Recovers a shard copy from its files: reads the manifest, opens the segments and removes leftovers.

A new copy is a single file, the first translog, whose creation record holds the first manifest. That needs one sync
instead of two and a rename.

Files that the manifest does not list are leftovers of a crash and are removed. Corruption raises ShardFailed with the
file's name. :mod:`cratepy.storage.translog.replay` reads the translogs.
"""

from __future__ import annotations

import struct
from collections.abc import Collection, Iterable, Sequence
from pathlib import Path
from typing import Final

import msgspec

from cratepy.errors import ShardFailed
from cratepy.storage import manifest as manifests
from cratepy.storage import tombstones
from cratepy.storage.chunks.column_cache import ColumnCache
from cratepy.storage.io.filesystem import FileSystem
from cratepy.storage.manifest import Manifest
from cratepy.storage.segment import segment as segments
from cratepy.storage.segment.segment import LiveSegment
from cratepy.storage.segment.sources import SegmentSource
from cratepy.storage.translog import translog_file as translogs
from cratepy.storage.translog.records import decode_record, encode_creation_record

#: The generation of the first translog, which is the first durable file in a new shard's directory.
_FIRST_TRANSLOG: Final = 1


def create_if_missing(files: FileSystem, directory: Path, first: Manifest, *, file_id: bytes) -> bool:
    """Create an empty shard copy unless one exists, and return True if the copy is new.

    Leftovers of an interrupted attempt are removed first. On return the directory's contents are durable; the store
    syncs the directories above it.
    """
    assert first.translog_generation == _FIRST_TRANSLOG
    creation_record = encode_creation_record(manifests.encode_payload(first))
    if not files.exists(directory):
        files.make_directory(directory, is_synced=False)
    else:
        names = files.names(directory)
        if _was_fully_created(files, directory, names, creation_record):
            return False
        if _resync_new_copy(files, directory, names):
            return True
        # Make the removals durable first, so that no leftover can reappear next to the new translog.
        for name in names:
            remove = files.remove_tree if name.startswith(segments.PREFIX) else files.unlink
            remove(directory / name)
        files.sync_directory(directory)
    translogs.create_translog(
        files, directory, generation=_FIRST_TRANSLOG, file_id=file_id, first=creation_record
    ).close()
    return True


def _was_fully_created(files: FileSystem, directory: Path, names: Sequence[str], creation_record: bytes) -> bool:
    """Return True if the copy's creation was completed. Any further record or file proves that it was."""
    first = translogs.translog_name(_FIRST_TRANSLOG)
    if first not in names:
        return manifests.NAME in names  # The first translog is removed only after a manifest exists.
    return len(names) > 1 or files.size(directory / first) > translogs.created_bytes(creation_record)


def _resync_new_copy(files: FileSystem, directory: Path, names: Sequence[str]) -> bool:
    """If the directory holds only a translog with its creation record, rewrite and fsync it, and return True. Otherwise
    return False.

    If the original sync failed, the page cache may show data that never reached the disk. The file is rewritten in
    place, because removing and recreating a name could bring back an older directory after a crash.
    """
    if list(names) != [translogs.translog_name(_FIRST_TRANSLOG)]:
        return False
    path = directory / names[0]
    try:
        reader = translogs.TranslogReader(memoryview(files.map(path)), path=str(path), generation=_FIRST_TRANSLOG)
        payloads = list(reader)
        if len(payloads) != 1 or reader.has_tail or decode_record(payloads[0])[0].kind != "birth":
            return False
    except ShardFailed, msgspec.MsgspecError, struct.error:
        return False  # The file is torn, so it was never durable.
    file = files.append(path, at=0)
    try:
        file.write(reader.good_bytes())
        file.sync()
    finally:
        file.close()
    files.sync_directory(directory)
    return True


def read_current_manifest(files: FileSystem, directory: Path) -> Manifest:
    """Return the copy's manifest, or the one in its creation record if it was never flushed. Raises ShardFailed."""
    born = None if files.exists(directory / manifests.NAME) else _read_creation_record(files, directory)
    return manifests.read_manifest(files, directory) if born is None else born


def _read_creation_record(files: FileSystem, directory: Path) -> Manifest | None:
    """Return the manifest in the first translog's creation record, or None if that file or kind of record is absent."""
    path = directory / translogs.translog_name(_FIRST_TRANSLOG)
    if not files.exists(path):
        return None
    reader = translogs.TranslogReader(memoryview(files.map(path)), path=str(path), generation=_FIRST_TRANSLOG)
    for payload in reader:
        try:
            header, body = decode_record(payload)
            return manifests.decode_payload(body) if header.kind == "birth" else None
        except (msgspec.MsgspecError, struct.error) as error:
            raise ShardFailed(f"{path} is damaged: its first record: {error}") from error
    raise ShardFailed(f"{path} is damaged: its first record is not there, and there is no manifest")


def open_segments(source: SegmentSource, manifest: Manifest, cache: ColumnCache) -> tuple[LiveSegment, ...]:
    """Open the segments that the manifest lists, each with its deleted rows."""
    opened = []
    for entry in manifest.segments:
        segment = segments.open_segment(source, entry, cache)
        generation = 0 if entry.deletes is None else deletes_generation(entry.deletes.name)
        opened.append(LiveSegment(segment, segments.read_deletes(source, entry), generation))
    return tuple(opened)


def deletes_generation(name: str) -> int:
    """Return the generation number in the name of a deletes file."""
    return int(name.removeprefix(segments.DELETES_PREFIX))


def remove_orphans(
    files: FileSystem,
    directory: Path,
    manifest: Manifest,
    *,
    spared: Iterable[int] = (),
    changing: Collection[int] = (),
) -> None:
    """Remove the files and segments that the manifest does not list, which a crash left behind or a merge replaced.

    ``spared`` are the numbers of uncommitted segments to keep, because they are in use or being written. The
    segments ``changing`` may have files of indexes that the manifest does not list yet.
    """
    kept_names = {segments.segment_name(number) for number in spared}
    live = {segments.segment_name(entry.number): entry for entry in manifest.segments}
    for name in files.names(directory):
        path = directory / name
        if name.startswith(segments.PREFIX):
            if name not in live and name not in kept_names:
                files.remove_tree(path)
        elif name.startswith(translogs.PREFIX):
            if translogs.translog_generation(name) < manifest.translog_generation:
                files.unlink(path)
        elif name.startswith(tombstones.PREFIX):
            if manifest.tombstones is None or name != manifest.tombstones.name:
                files.unlink(path)
        elif name == manifests.TEMPORARY_NAME:
            files.unlink(path)
    for name, entry in live.items():
        kept = {file.name for file in entry.all_files}
        for inner in files.names(directory / name):
            if inner not in kept and not (entry.number in changing and inner.startswith(segments.INDEX_PREFIX)):
                files.unlink(directory / name / inner)
