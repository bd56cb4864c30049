"""Gives an idle partition's shard copy its summary (:mod:`cratepy.storage.summary`), without waking it."""

from __future__ import annotations

from typing import Final

from cratepy import limits
from cratepy.errors import ShardFailed
from cratepy.storage import recovery
from cratepy.storage.chunks.column_cache import ColumnCache
from cratepy.storage.core.shard_core import ShardCore
from cratepy.storage.segment.segment import DIRECTORY
from cratepy.storage.segment.word_filter_writing import holds_logs
from cratepy.storage.summary.summary_file import encode_summary, read_summary, write_summary

#: The size of the cache that the reads of one summary share. The node's own cache is left to queries.
SUMMARY_CACHE_BYTES_MAX: Final = 24 * limits.MIB


def can_summarize(core: ShardCore) -> bool:
    """Return True for a local copy of a partition that has series or logs."""
    definition = core.layout.definition
    segments = core.manifest.segments
    if definition.partition is None or core.cold is not None or not segments:
        return False
    return all(any(file.name == DIRECTORY for file in entry.files) for entry in segments) or holds_logs(definition)


def load_summary(core: ShardCore) -> None:
    """Read the stored summary of the copy's last flush, if there is one."""
    if can_summarize(core):
        core.summary = read_summary(core.files, core.directory, core.manifest, core.cache)


def summarize(core: ShardCore) -> None:
    """Write the summary of the copy's last flush and use it. Damage to a segment fails the copy.

    No lock is held while the rows are read. Without space or descriptors, the copy goes without a summary.
    """
    manifest = core.manifest
    cache = ColumnCache(SUMMARY_CACHE_BYTES_MAX)
    try:
        segments = recovery.open_segments(core.source, manifest, cache)
        parts = encode_summary(manifest, segments, core.layout)
        with core.maintenance_lock:
            # The directory of a closed copy may be deleted or replaced at any moment.
            if core.health.is_usable and core.manifest is manifest:
                write_summary(core.files, core.directory, parts)
                load_summary(core)
    except ShardFailed as error:
        with core.maintenance_lock:
            if core.health.is_usable and core.manifest is manifest:  # Otherwise the files were removed on purpose.
                core.health.fail(error)
    except OSError:
        return
    finally:
        cache.clear()
