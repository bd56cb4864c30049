"""Builds manifests of tiny shards for the repository tests."""

from __future__ import annotations

import uuid
from collections.abc import Sequence

import google_crc32c

from cratepy.storage.manifest import FileEntry, Manifest, SegmentEntry
from cratepy.storage.repository.layout import SnapshotHead
from cratepy.storage.repository.transfer import ShardFile


def id_of(name: str) -> str:
    """Return the UUID that stands for a table, snapshot or attempt in the tests."""
    return str(uuid.uuid5(uuid.NAMESPACE_OID, name))


def content(table: str, segment: int, name: str) -> bytes:
    """Return the contents of a fake segment file."""
    return f"{table}/{segment}/{name}".encode()


def _entry(table: str, segment: int, name: str) -> FileEntry:
    data = content(table, segment, name)
    return FileEntry(name, len(data), google_crc32c.value(data))


def manifest(table: str, segments: Sequence[int]) -> Manifest:
    """Return the manifest of a shard with these segments."""
    return Manifest(
        table_uuid=id_of(table),
        shard=0,
        allocation_id="a",
        revision=1,
        primary_term=3,
        max_seq_no=9,
        local_checkpoint=5,
        translog_generation=2,
        next_segment=max(segments, default=0) + 1,
        segments=tuple(
            SegmentEntry(
                number=number, rows=1, files=tuple(_entry(table, number, name) for name in ("columns", "meta", "ids"))
            )
            for number in segments
        ),
    )


def pieces(table: str, file: ShardFile) -> list[bytes]:
    """Return a file's chunks as the shard's disk would provide them."""
    folder, _, name = file.name.partition("/")
    return [content(table, int(folder.removeprefix("seg-")), name)]


def head(name: str, contents: str, size: int) -> SnapshotHead:
    """Return the head of a snapshot without tables."""
    return SnapshotHead(
        id=id_of(name),
        name=name,
        version="1",
        cluster_uuid="c",
        started_ms=0,
        ended_ms=0,
        state="SUCCESS",
        relations=(),
        parts=(),
        total_shards=1,
        failures=(),
        has_global_state=False,
        contents=contents,
        contents_bytes=size,
    )
