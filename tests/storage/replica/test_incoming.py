"""Checks that a copy received from another node is installed completely or not at all."""

from __future__ import annotations

from pathlib import Path

import pytest

from cratepy.errors import ShardFailed
from cratepy.storage.io.filesystem import RealFileSystem
from cratepy.storage.replica.incoming import IncomingCopy
from cratepy.storage.shard import Shard
from tests.storage.shards import delete, insert, open_shard, scanned


def _source(path: Path) -> Shard:
    shard = open_shard(path)
    for first in range(0, 900, 300):
        shard.write(insert({f"r{n}": (n, "x" * 50) for n in range(first, first + 300)}))
        shard.build_segment()
    shard.write(delete("r5", "r400"))
    shard.flush()
    return shard


def _incoming(shard: Shard, directory: Path) -> IncomingCopy:
    return IncomingCopy(RealFileSystem(), directory, shard.replication.pin_files(), allocation_id="copy-1")


def _send(shard: Shard, incoming: IncomingCopy, name: str) -> None:
    for piece in shard.replication.file_chunks(name, 700):
        incoming.add(name, piece)


def test_a_received_copy_has_all_rows_and_intact_files_are_not_requested_again(tmp_path: Path) -> None:
    source, directory = _source(tmp_path / "1"), tmp_path / "2" / "copy-1"
    incoming = _incoming(source, directory)
    first, second, *rest = incoming.missing_files()
    _send(source, incoming, first)
    incoming.add(second, next(source.replication.file_chunks(second, 64)))
    incoming.close()
    again = _incoming(source, directory)
    assert again.missing_files() == [second, *rest]
    for name in (second, *rest):
        _send(source, again, name)
    again.finish(file_id=bytes(16))
    assert scanned(open_shard(directory, create=False)) == scanned(source)


def test_a_file_corrupted_in_transit_is_refused(tmp_path: Path) -> None:
    source = _source(tmp_path / "1")
    incoming = _incoming(source, tmp_path / "2" / "copy-1")
    (name, *_) = incoming.missing_files()
    data = bytearray(b"".join(source.replication.file_chunks(name, 1 << 20)))
    data[len(data) // 2] ^= 1
    with pytest.raises(ShardFailed, match="differs from the checksum at its source"):
        incoming.add(name, bytes(data))
    assert name in _incoming(source, tmp_path / "2" / "copy-1").missing_files()


def test_file_names_cannot_escape_the_directory(tmp_path: Path) -> None:
    source = _source(tmp_path / "1")
    manifest = source.replication.pin_files()
    (segment, *_) = manifest.segments
    bad = type(segment.files[0])(name="../../x", size=1, checksum=0)
    wrong = type(segment)(number=1, rows=1, files=(bad,))
    wrong_manifest = type(manifest)(
        table_uuid="t", shard=0, allocation_id="a", revision=1, primary_term=1, max_seq_no=0, local_checkpoint=0,
        translog_generation=1, next_segment=2, segments=(wrong,),
    )  # fmt: skip
    with pytest.raises(ShardFailed, match="not a valid name for a shard file"):
        IncomingCopy(RealFileSystem(), tmp_path / "2", wrong_manifest, allocation_id="a")
