"""Gives a segment a file for each index of its table, and takes away those of dropped indexes.

No answer depends on these files, since a scan reads a segment without one as if there were no index.

A segment's *entry* is its record in the shard's manifest, and an index's *signature* is the hash that names its file.
Unique indexes get files of the hashes of their keys. An index ``has_failed`` if its expressions have exceeded their
limits, and is then no longer built.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

from cratepy.errors import ShardFailed
from cratepy.resources import bulk
from cratepy.resources.memory import LEDGER, Use
from cratepy.runtime.loop_priority import give_way
from cratepy.storage.index.allowances import BuildPostponed, PassingTerms, owning
from cratepy.storage.index.building import build_sections, estimate_build_bytes
from cratepy.storage.index.index_file import encode_index
from cratepy.storage.index.specs import IndexSpec, list_declared
from cratepy.storage.index.unique_keys import UniqueKey, list_hashed_keys
from cratepy.storage.io.filesystem import FileSystem, is_disk_full
from cratepy.storage.manifest import FileEntry, SegmentEntry
from cratepy.storage.read.segment_indexes import stores_indexes
from cratepy.storage.segment.blocks import Layout
from cratepy.storage.segment.segment import Segment, index_file_name, list_index_files, segment_name
from cratepy.storage.segment.segment_writing import sync_file, write_file

logger = logging.getLogger(__name__)

#: The assumed size of a file for each row and part, to tell whether the disk has space for it.
_ROW_BYTES: Final = 24


def list_wanted(entry: SegmentEntry, layout: Layout) -> dict[str, IndexSpec]:
    """Return the indexes for which a segment should have a file, by their signatures."""
    specs = (*list_declared(layout).values(), *list_hashed_keys(layout)) if stores_indexes(entry.rows) else ()
    return {spec.signature: spec for spec in specs}


def has_wanted_files(entry: SegmentEntry, layout: Layout) -> bool:
    """Return True if a segment lacks no file of an index, and has none to spare."""
    wanted, present = list_wanted(entry, layout), list_index_files(entry).keys()
    return present <= wanted.keys() and all(name in present or spec.has_failed for name, spec in wanted.items())


def list_missing(segment: Segment, layout: Layout) -> list[IndexSpec]:
    """Return the indexes whose files a segment lacks, without those that have exceeded their limits."""
    wanted = list_wanted(segment.entry, layout).values()
    return [spec for spec in wanted if spec.signature not in segment.index_files and not spec.has_failed]


def estimate_missing_bytes(segment: Segment, layout: Layout) -> int:
    """Estimate the size of the files that a segment lacks."""
    return _ROW_BYTES * segment.rows * sum(len(spec.parts) for spec in list_missing(segment, layout))


def list_kept(segment: Segment, layout: Layout) -> list[FileEntry]:
    """Return the files of a segment's indexes that are still wanted."""
    wanted = list_wanted(segment.entry, layout)
    return [stored.entry for signature, stored in segment.index_files.items() if signature in wanted]


def add_to_new_segment(
    files: FileSystem, directory: Path, segment: Segment, layout: Layout, *, check: Callable[[], None] | None
) -> None:
    """Give an unpublished segment its files, or else leave that to a later attempt, which reports its error.

    Neither a lack of space nor the rows nor a slow expression may keep a flush or a merge from ending. Faults of the
    disk are raised.
    """
    # Unique keys come first, because writes need their hashes.
    missing = sorted(list_missing(segment, layout), key=lambda spec: not isinstance(spec, UniqueKey))
    expressions = sum(part.expression is not None for spec in missing for part in spec.parts)
    has_unique_key = any(isinstance(spec, UniqueKey) and spec.allowance is not None for spec in missing)
    # Under these terms, a slow expression raises BuildPostponed instead of making its index invalid.
    terms = PassingTerms(check or (lambda: None), expressions=expressions, has_unique_key=has_unique_key)
    with closing(terms), owning(terms):
        for spec in missing:
            try:
                added = write_index(files, directory, segment, spec, layout, number=segment.number, check=check)
                segment.set_index_files([*(stored.entry for stored in segment.index_files.values()), added])
            except Exception as error:
                if isinstance(error, ShardFailed) or (isinstance(error, OSError) and not is_disk_full(error)):
                    raise
                if check is not None:
                    check()  # If the error came from ``check``, this raises it again and ends the work.
                place = segment.source.locate(segment.number)
                level = logging.DEBUG if isinstance(error, BuildPostponed) else logging.INFO
                logger.log(level, "%s gets an index later: %s", place, type(error).__name__)


def write_index(
    files: FileSystem,
    directory: Path,
    segment: Segment,
    spec: IndexSpec,
    layout: Layout,
    *,
    number: int,
    check: Callable[[], None] | None,
) -> FileEntry:
    """Write the file of an index of a segment, and return its entry. After an error, the file is gone.

    ``number`` is the segment's own while it is new, and otherwise an unused one. The file is then synced, because a
    flush syncs only new segments. ``check`` may raise to end the work. Without it, the work never waits for memory.
    """
    path, account = directory / segment_name(segment.number), LEDGER.accounts[Use.MERGES]
    name, size = index_file_name(spec.signature, number), estimate_build_bytes(segment.rows, spec)

    def pause() -> None:
        give_way()
        if check is not None:
            check()

    try:
        # Only a large build that ``check`` can interrupt waits for its memory.
        with account.hold_nowait(size) if check is None or size <= bulk.block_bytes() else account.hold(size, check):
            sections = build_sections(segment.blocks, spec, layout, pause)
            entry = write_file(files, path, name, encode_index(sections, has_elements=spec.has_elements))
        if number != segment.number:
            sync_file(files, path / name)
            files.sync_directory(path)
    except BaseException:
        with suppress(OSError):  # The next flush removes what is left.
            files.unlink(path / name)
        raise
    return entry
