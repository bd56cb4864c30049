"""Rereads the durable files of a shard copy to detect disk corruption before the data is needed.

Segments are checked against the manifest's checksums, the manifest against its own, and translogs record by record up
to the synced offset. Corruption fails the copy. Files are read with system calls, so that an I/O error raises an
exception instead of a signal.

No lock is held while a file is read. A flush may remove it meanwhile, so a bad file counts only if the copy still needs
it afterwards. Limitation: reads go through the page cache, so cached data always looks intact.
"""

from __future__ import annotations

import contextlib
from typing import Final

import google_crc32c

from cratepy.errors import DiskFull, ShardFailed
from cratepy.limits import MIB
from cratepy.storage.core.shard_core import ShardCore
from cratepy.storage.io.filesystem import is_disk_full
from cratepy.storage.maintenance.merger import Pause
from cratepy.storage.manifest import FileEntry, read_manifest
from cratepy.storage.segment.segment import files_of
from cratepy.storage.translog.translog_file import TranslogReader, translog_name

#: The size of one read of a scrub.
SCRUB_CHUNK_BYTES: Final = 1 * MIB


def scrub(core: ShardCore, *, pause: Pause) -> int:
    """Verify the checksums of the copy's durable files and return the number of bytes verified.

    Files that cannot be read for lack of disk space or file descriptors are skipped. Corruption marks the copy as
    failed. Raises ShardFailed on corruption or if the copy is closing.
    """
    with core.maintenance_lock:
        core.raise_if_unusable()
        with (
            contextlib.suppress(DiskFull),
            core.health.fail_on_error(),
        ):  # out of file descriptors: the next scrub will check it
            if core.manifest.revision > 1:  # The first manifest is a translog record.
                read_manifest(core.files, core.directory)
        manifest = core.manifest
        if core.cold is not None:
            return 0  # Its files are in a repository, where the scrub of cold partitions reads them.
    total = sum(_scrub_file(core, name, file, pause) for name, file in files_of(manifest))
    generation, synced = core.log.durable_end()
    for older in range(core.manifest.translog_generation, generation):
        total += _scrub_translog(core, older, None, pause)
    return total + _scrub_translog(core, generation, synced, pause)


def _checksum_file(core: ShardCore, name: str, pause: Pause) -> tuple[int, int]:
    """Read a file in the copy's directory and return its size and checksum."""
    size = checksum = 0
    for chunk in core.files.chunks(core.directory / name, SCRUB_CHUNK_BYTES):
        core.health.raise_if_stopping()
        checksum = google_crc32c.extend(checksum, chunk)
        size += len(chunk)
        pause(len(chunk))
    return size, checksum


def _scrub_file(core: ShardCore, name: str, file: FileEntry, pause: Pause) -> int:
    """Verify a file's size and checksum, and fail the shard copy if it is damaged and still in the manifest.

    Return the file's size, or 0 if a full disk prevented the check.
    """
    try:
        if _checksum_file(core, name, pause) == (file.size, file.checksum):
            return file.size
        problem = "its checksum does not match"
    except OSError as error:
        if is_disk_full(error):
            return 0
        problem = str(error)
    with core.maintenance_lock:
        if (name, file) in files_of(core.manifest):
            _fail_as_corrupt(core, name, problem)
    return file.size


def _scrub_translog(core: ShardCore, generation: int, synced: int | None, pause: Pause) -> int:
    """Verify a translog's records up to offset ``synced`` (None for all), and return the bytes verified.

    If the file is damaged and still needed, mark the copy as failed and raise ShardFailed. Return 0 if a lack of disk
    space or file descriptors prevented the check.
    """
    name = translog_name(generation)
    path = core.directory / name
    problem = ""
    end = 0
    try:
        _checksum_file(core, name, pause)
        data = memoryview(core.files.map(path))
        reader = TranslogReader(data, path=str(path), generation=generation)
        wanted = len(data) if synced is None else synced
        for _ in reader:
            if reader.end >= wanted:
                break
        end = reader.end
        if end < wanted:
            problem = f"the record at byte {end} is bad although it had been written safely"
    except OSError as error:
        if is_disk_full(error):
            return 0
        problem = str(error)
    except ShardFailed as error:
        if core.health.is_stopping:
            raise
        problem = error.message
    if problem:
        with core.maintenance_lock:
            if generation >= core.manifest.translog_generation:
                _fail_as_corrupt(core, name, problem)
    return end


def _fail_as_corrupt(core: ShardCore, name: str, problem: str) -> None:
    """Mark the shard copy as failed because of a damaged file, and raise the error."""
    raise core.health.fail_with(f"{core.directory / name} is damaged: {problem}")
