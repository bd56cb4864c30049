"""Turns a cold shard copy into a local one, while it goes on serving reads.

The files are written into the copy's own directory, where they mean nothing until a new manifest lists them as local.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from pathlib import Path

import google_crc32c
import msgspec

from cratepy import limits
from cratepy.storage import recovery
from cratepy.storage.cold.reader import ColdFile
from cratepy.storage.core.shard_core import ShardCore
from cratepy.storage.io.filesystem import is_disk_full
from cratepy.storage.manifest import write_manifest
from cratepy.storage.segment.mapped_segments import MappedSegments
from cratepy.storage.segment.segment import files_of, segment_name

#: Yields a file from its repository, and raises before the last piece if it does not match its checksum.
ReadFile = Callable[[ColdFile], Iterator[bytes]]


def download_segments(core: ShardCore, read_file: ReadFile) -> None:
    """Download the files that an earlier attempt has not left complete, and switch the copy to them.

    Nothing is done for a local copy. Only one thread at a time may call this. Raises DiskFull and ShardFailed.
    """
    if (cold := core.cold) is None:
        return
    files, entries = core.files, core.manifest.segments
    try:
        _check_space(core)
        for entry in entries:
            target = core.directory / segment_name(entry.number)
            with core.maintenance_lock:  # A directory that was removed with the copy must not come back.
                core.raise_if_failed_or_closed()
                files.make_directory(target)
            for file in entry.all_files:
                _download_file(core, cold.find_file(entry, file.name), target / file.name, read_file)
            files.sync_directory(target)
        with core.maintenance_lock:
            core.raise_if_failed_or_closed()
            manifest = msgspec.structs.replace(core.manifest, cold_id="", revision=core.manifest.revision + 1)
            local = MappedSegments(files, core.directory)
            segments = recovery.open_segments(local, manifest, core.cache)
            replacements = cold.open_replacements(local)
            write_manifest(files, core.directory, manifest)
            cold.hand_over(replacements)
            core.become_local(manifest, segments)
    except OSError as error:
        core.raise_if_failed_or_closed()
        if not is_disk_full(error):
            raise core.health.fail_with(error) from error
        for entry in entries:
            files.remove_tree(core.directory / segment_name(entry.number))
        raise core.health.on_insufficient_space(f"the disk has no space for the files of {core}") from error


def _check_space(core: ShardCore) -> None:
    """Raise DiskFull unless the missing files fit. Otherwise every attempt would fill the disk under other writers."""
    needed = sum(entry.size for name, entry in files_of(core.manifest) if not core.files.exists(core.directory / name))
    free, total = core.files.space(core.directory)
    spare = min(limits.MERGE_SPARE_BYTES, total // limits.MERGE_SPARE_FRACTION, needed)
    if needed + spare > free:
        raise core.health.on_insufficient_space(
            f"the disk needs {needed + spare - free} more free bytes for the files of {core}"
        )


def _download_file(core: ShardCore, file: ColdFile, path: Path, read_file: ReadFile) -> None:
    """Write and sync a file, unless it is there and intact, in which case it is only synced."""
    is_there = _is_intact(core, file, path)
    with contextlib.closing(core.files.append(path) if is_there else core.files.create(path)) as written:
        for piece in () if is_there else read_file(file):
            core.health.raise_if_stopping()
            written.write(piece)
        written.sync()


def _is_intact(core: ShardCore, file: ColdFile, path: Path) -> bool:
    if not core.files.exists(path) or core.files.size(path) != file.size:
        return False
    checksum = 0
    for piece in core.files.chunks(path, limits.REPOSITORY_PIECE_BYTES):
        checksum = google_crc32c.extend(checksum, piece)
    return checksum == file.checksum
