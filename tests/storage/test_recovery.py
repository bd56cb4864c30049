"""Checks that opening truncates unacknowledged torn data, and refuses other corruption with the file's name."""

from __future__ import annotations

import os
import random
import shutil
import struct
from pathlib import Path

import google_crc32c
import pytest

from cratepy.errors import ShardFailed
from cratepy.storage import manifest as manifests
from cratepy.storage.translog.translog_file import HEADER_BYTES
from tests.crash.disk import SimulatedDisk
from tests.named_limits import limits
from tests.storage.shards import delete, insert, open_shard, scanned


def written(directory: Path) -> Path:
    """Create a shard with five synced writes, abandon it as in a crash, and return the path of its translog.

    The preallocated space is truncated, so that the file ends with the last record.
    """
    shard = open_shard(directory)
    for i in range(5):
        shard.write(insert({f"k{i}": (i, "x" * 50)}))
        shard.sync()
    os.truncate(directory / "translog-1", shard.translog_bytes)
    return directory / "translog-1"


def copied(directory: Path, translog: bytes) -> Path:
    """Copy the shard with this translog, and return the new directory. Opening a shard consumes its translog."""
    again = directory.with_name("again")
    shutil.rmtree(again, ignore_errors=True)
    shutil.copytree(directory, again)
    (again / "translog-1").write_bytes(translog)
    return again


def test_the_translog_ends_where_its_preallocated_space_begins(tmp_path: Path) -> None:
    whole = written(tmp_path / "s").read_bytes()
    for zeros in (1, 511, 4096, 1 << 20):
        shard = open_shard(copied(tmp_path / "s", whole + bytes(zeros)), create=False)
        assert len(scanned(shard)) == 5


def test_opening_flushes_the_replayed_operations_and_removes_the_old_translog(tmp_path: Path) -> None:
    """If its fsync failed in the previous process, the page cache shows data that is not on disk (``crash-sim``)."""
    path = written(tmp_path / "s")
    shard = open_shard(tmp_path / "s", create=False)
    assert not path.exists()
    assert shard.stats().translog_operations == 0
    assert all(segment.is_committed for segment in shard.stats().segments)


def test_opening_syncs_the_names_that_a_killed_process_created(tmp_path: Path) -> None:
    """The process was killed between renaming the manifest and syncing the directory, and later the power fails."""
    disk = SimulatedDisk()
    open_shard(Path("/d/s"), files=disk)
    disk.faults.forgotten_names = ("/manifest",)
    first = open_shard(Path("/d/s"), files=disk, create=False)
    first.write(insert({"a": (1, "")}))
    first.flush()
    disk.faults.forgotten_names = ()
    second = open_shard(Path("/d/s"), files=disk, create=False)
    second.write(insert({"b": (1, "")}))
    second.sync()
    left = SimulatedDisk(disk.image().settled(0, random.Random(0)))
    assert scanned(open_shard(Path("/d/s"), files=left, create=False), ("_id",)) == [("a",), ("b",)]


def test_translog_space_is_preallocated_and_released_by_flush_and_close(tmp_path: Path) -> None:
    shard = open_shard(tmp_path / "s")
    first, second = tmp_path / "s" / "translog-1", tmp_path / "s" / "translog-2"
    shard.write(insert({"a": (1, "")}))
    size = first.stat().st_size
    assert size > limits.TRANSLOG_RESERVE_BYTES_MIN > shard.translog_bytes
    shard.write(insert({"b": (1, "")}))
    assert first.stat().st_size == size
    shard.flush()
    shard.write(insert({"c": (1, "")}))
    assert second.stat().st_size > shard.translog_bytes
    shard.close()
    # The clean-stop mark is a record too.
    assert shard.translog_bytes == second.stat().st_size
    assert len(scanned(open_shard(tmp_path / "s", create=False))) == 3


def test_a_torn_last_record_is_truncated_and_writing_continues(tmp_path: Path) -> None:
    whole = written(tmp_path / "s").read_bytes()
    for cut in range(1, 250, 7):
        directory = copied(tmp_path / "s", whole[:-cut])
        shard = open_shard(directory, create=False)
        found = [row[0] for row in scanned(shard)]
        assert found == [f"k{i}" for i in range(len(found))]
        assert len(found) in (3, 4)
        shard.write(insert({"new": (9, "")}))
        shard.close()
        again = open_shard(directory, create=False)
        assert [row[0] for row in scanned(again)] == [*found, "new"]


def test_after_a_torn_record_writing_continues_in_a_new_file(tmp_path: Path) -> None:
    """The sectors of a valid record after it could reappear later (found by ``crash-sim``)."""
    shard = open_shard(tmp_path / "s")
    shard.write(insert({"a": (1, "")}))
    shard.sync()
    torn = shard.translog_bytes
    shard.write(insert({"b": (1, "")}))
    shard.write(insert({"c": (1, "")}))
    path = tmp_path / "s" / "translog-1"
    whole = path.read_bytes()
    path.write_bytes(whole[:torn] + bytes(30) + whole[torn + 30 :])
    shard = open_shard(tmp_path / "s", create=False)
    found = scanned(shard)
    shard.write(insert({"new": (9, "")}))
    shard.sync()
    assert not path.exists()
    again = open_shard(tmp_path / "s", create=False)
    assert scanned(again) == [*found, ("new", 9, "")]


def test_an_interrupted_truncation_is_detected_at_the_next_start(tmp_path: Path) -> None:
    path = written(tmp_path / "s")
    path.write_bytes(path.read_bytes()[:-3])
    (tmp_path / "s" / "translog-2").write_bytes(b"")
    shard = open_shard(tmp_path / "s", create=False)
    shard.write(insert({"new": (9, "")}))
    shard.close()
    assert len(scanned(open_shard(tmp_path / "s", create=False))) == 5


def test_a_bad_record_that_had_been_durable_is_refused(tmp_path: Path) -> None:
    path = written(tmp_path / "s")
    whole = path.read_bytes()
    for position in range(HEADER_BYTES, len(whole) - 600, 97):
        path.write_bytes(whole[:position] + bytes([whole[position] ^ 1]) + whole[position + 1 :])
        with pytest.raises(ShardFailed, match=r"translog-1 is damaged"):
            open_shard(tmp_path / "s", create=False)


def test_after_a_clean_stop_every_flipped_bit_in_a_record_is_detected(tmp_path: Path) -> None:
    written(tmp_path / "s")
    shard = open_shard(tmp_path / "s", create=False)
    for number in (5, 6, 7):
        shard.write(insert({f"k{number}": (number, "")}))
    end = shard.translog_bytes
    path = tmp_path / "s" / f"translog-{shard.stats().translog_generation}"
    shard.close()
    whole = path.read_bytes()
    for position in range(0, end, 11):
        path.write_bytes(whole[:position] + bytes([whole[position] ^ 1]) + whole[position + 1 :])
        with pytest.raises(ShardFailed):
            open_shard(tmp_path / "s", create=False)
    path.write_bytes(whole)
    assert open_shard(tmp_path / "s", create=False).row_count() == 8


def test_a_newest_translog_that_holds_only_a_stale_header_counts_as_blank(tmp_path: Path) -> None:
    """After a crash during creation, the file has its size but holds the disk's previous bytes (``crash-sim``)."""
    whole = written(tmp_path / "s").read_bytes()
    directory = copied(tmp_path / "s", whole)
    (directory / "translog-2").write_bytes(whole[:HEADER_BYTES])
    assert len(scanned(open_shard(directory, create=False))) == 5
    directory = copied(tmp_path / "s", whole)
    (directory / "translog-2").write_bytes(whole)
    with pytest.raises(ShardFailed, match="not generation 2"):
        open_shard(directory, create=False)


def test_a_missing_translog_is_refused(tmp_path: Path) -> None:
    written(tmp_path / "s").unlink()
    with pytest.raises(ShardFailed, match="missing"):
        open_shard(tmp_path / "s", create=False)


def flushed(directory: Path) -> None:
    shard = open_shard(directory)
    shard.write(insert({"a": (1, "")}))
    shard.flush()
    shard.close()


def test_every_flipped_byte_of_the_manifest_is_refused(tmp_path: Path) -> None:
    flushed(tmp_path / "s")
    path = tmp_path / "s" / "manifest"
    whole = path.read_bytes()
    for position in range(len(whole)):
        path.write_bytes(whole[:position] + bytes([whole[position] ^ 0x10]) + whole[position + 1 :])
        with pytest.raises(ShardFailed, match=r"manifest is damaged"):
            open_shard(tmp_path / "s", create=False)
    for length in range(len(whole)):
        path.write_bytes(whole[:length])
        with pytest.raises(ShardFailed, match=r"manifest is damaged"):
            open_shard(tmp_path / "s", create=False)


def test_a_newer_manifest_format_is_refused_with_a_version_error(tmp_path: Path) -> None:
    flushed(tmp_path / "s")
    path = tmp_path / "s" / "manifest"
    payload = path.read_bytes()[24:]
    checksum = google_crc32c.extend(google_crc32c.value(struct.pack("<IQ", 99, len(payload))), payload)
    path.write_bytes(struct.pack("<8sIQI", b"CRPYMANI", 99, len(payload), checksum) + payload)
    with pytest.raises(ShardFailed, match="format 99; this version reads formats up to 1"):
        open_shard(tmp_path / "s", create=False)


def test_opening_does_not_create_a_missing_shard(tmp_path: Path) -> None:
    with pytest.raises(ShardFailed, match="does not exist"):
        open_shard(tmp_path / "s", create=False)
    assert not (tmp_path / "s").exists()


def test_the_directory_of_another_copy_is_refused(tmp_path: Path) -> None:
    flushed(tmp_path / "s")
    manifest = manifests.decode_manifest((tmp_path / "s" / "manifest").read_bytes(), "")
    assert (manifest.table_uuid, manifest.shard, manifest.allocation_id) == ("table-1", 0, "copy-1")
    import cratepy.storage.io.filesystem as filesystem
    from tests.storage.shards import table

    with pytest.raises(ShardFailed, match="another shard copy"):
        open_shard(
            tmp_path / "s",
            definition=type(table())(name=table().name, uuid="other", oid=2, columns=()),
            files=filesystem.RealFileSystem(),
            create=False,
        )


def test_leftovers_of_a_crash_are_removed(tmp_path: Path) -> None:
    shard = open_shard(tmp_path / "s")
    shard.write(insert({"a": (1, ""), "b": (2, "")}))
    shard.flush()
    shard.write(delete("a"))
    shard.build_segment()
    shard.write(insert({"c": (1, "")}))
    shard.build_segment()
    shard.close()
    (tmp_path / "s" / "manifest.tmp").write_bytes(b"half")
    (tmp_path / "s" / "seg-1" / "deletes-7").write_bytes(b"half")
    assert (tmp_path / "s" / "seg-2").exists()
    again = open_shard(tmp_path / "s", create=False)
    assert scanned(again, ("_id",)) == [("b",), ("c",)]
    names = sorted(str(path.relative_to(tmp_path / "s")) for path in (tmp_path / "s").rglob("*") if path.is_file())
    assert not [name for name in names if name.endswith((".tmp", "deletes-7"))]


def test_damaged_segment_files_are_found_by_opening_or_verifying(tmp_path: Path) -> None:
    shard = open_shard(tmp_path / "s")
    shard.write(insert({"a": (1, "x"), "b": (2, "y")}))
    shard.flush()
    shard.write(delete("a"))
    shard.flush()
    shard.close()
    for name in ("columns", "ids", "meta", "deletes-1"):
        path = tmp_path / "s" / "seg-1" / name
        whole = path.read_bytes()
        path.write_bytes(whole[: len(whole) // 2] + bytes([whole[len(whole) // 2] ^ 4]) + whole[len(whole) // 2 + 1 :])
        with pytest.raises(ShardFailed):
            open_shard(tmp_path / "s", create=False).verify()
        path.write_bytes(whole)
    open_shard(tmp_path / "s", create=False).verify()


def test_a_new_copy_is_one_file_and_its_corruption_is_refused_with_the_file_name(tmp_path: Path) -> None:
    open_shard(tmp_path / "s").close()
    path = tmp_path / "s" / "translog-1"
    assert [file.name for file in (tmp_path / "s").iterdir()] == ["translog-1"]
    whole = path.read_bytes()
    for at in range(len(whole)):
        path.write_bytes(whole[:at] + bytes([whole[at] ^ 0x10]) + whole[at + 1 :])
        with pytest.raises(ShardFailed, match="translog-1"):
            open_shard(tmp_path / "s", create=False)
        path.write_bytes(whole[:at])
        with pytest.raises(ShardFailed, match="translog-1"):
            open_shard(tmp_path / "s", create=False)
    path.write_bytes(whole)
    assert scanned(open_shard(tmp_path / "s", create=False)) == []


def test_only_an_interrupted_creation_is_redone(tmp_path: Path) -> None:
    open_shard(tmp_path / "s").close()
    path = tmp_path / "s" / "translog-1"
    whole = path.read_bytes()
    for found in (b"", whole[:10], whole[:HEADER_BYTES], whole[:-1], bytes(len(whole)), b"x" * len(whole)):
        path.write_bytes(found)
        shard = open_shard(tmp_path / "s", create=True)
        shard.write(insert({"a": (1, "")}))
        shard.close()
        assert scanned(open_shard(tmp_path / "s", create=True))
        shutil.rmtree(tmp_path / "s")
        open_shard(tmp_path / "s").close()
    written(tmp_path / "t")
    path = tmp_path / "t" / "translog-1"
    path.write_bytes(path.read_bytes()[:HEADER_BYTES] + bytes(40) + path.read_bytes()[HEADER_BYTES + 40 :])
    with pytest.raises(ShardFailed, match="translog-1"):
        open_shard(tmp_path / "t", create=True)
