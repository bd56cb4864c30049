"""Tests the real file system: freeing large files in the background, preallocation, and running out of descriptors."""

from __future__ import annotations

import ctypes
import errno
import os
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest
from msgspec.structs import replace

from cratepy.cluster.state.state_log import StateLog
from cratepy.errors import DiskFull
from cratepy.runtime import portability
from cratepy.storage.io import background_files
from cratepy.storage.io.background_files import BackgroundFiles
from cratepy.storage.io.filesystem import RealFileSystem
from tests.named_limits import limits
from tests.storage.shards import insert, open_shard, scanned

BIG = 5 * limits.MIB


def _descriptors_of(path: Path) -> list[str]:
    """Return this process's open descriptors for a path, even if the file was unlinked."""
    found = []
    for name in os.listdir("/proc/self/fd"):
        try:
            target = os.readlink(f"/proc/self/fd/{name}")
        except FileNotFoundError:
            continue
        if target.startswith(str(path)):
            found.append(name)
    return found


def test_an_unlinked_large_file_disappears_immediately_and_is_closed_in_the_background(tmp_path: Path) -> None:
    path = tmp_path / "big"
    path.write_bytes(bytes(BIG))
    files = RealFileSystem()
    mapped = files.map(path)
    files.unlink(path)
    assert files.names(tmp_path) == []
    background_files.file_work.wait()
    assert _descriptors_of(path) == []
    assert mapped.size == BIG
    assert not any(mapped.slice(BIG - 10).to_pybytes())


def test_a_removed_tree_disappears_immediately(tmp_path: Path) -> None:
    tree = tmp_path / "tree"
    (tree / "inner").mkdir(parents=True)
    (tree / "small").write_bytes(b"small")
    (tree / "inner" / "big").write_bytes(bytes(BIG))
    (tree / "link").symlink_to(tmp_path)
    files = RealFileSystem()
    files.remove_tree(tree)
    assert files.names(tmp_path) == []
    files.remove_tree(tree)  # removing it again is not an error
    background_files.file_work.wait()
    assert _descriptors_of(tree) == []


def test_unlinking_a_missing_file_raises(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError):
        RealFileSystem().unlink(tmp_path / "nothing")


def test_a_file_can_be_written_and_synced_after_write_back_was_started(tmp_path: Path) -> None:
    path = tmp_path / "file"
    files = RealFileSystem()
    file = files.create(path)
    file.write(bytes(BIG))
    files.begin_writing(path)
    background_files.file_work.wait()
    file.write(b"more")
    file.sync()
    file.close()
    assert files.size(path) == BIG + 4
    assert _descriptors_of(path) == []


def test_descriptors_are_closed_immediately_when_the_queue_is_full(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "FILE_ERRANDS_MAX", 1)
    file_work = BackgroundFiles()
    # The thread never starts, so the queue stays full.
    monkeypatch.setattr(threading.Thread, "start", lambda thread: None)
    paths = [tmp_path / "first", tmp_path / "second"]
    for path in paths:
        path.write_bytes(b"x")
        file_work.close(os.open(path, os.O_RDONLY))
    assert len(_descriptors_of(paths[0])) == 1
    assert _descriptors_of(paths[1]) == []
    os.close(int(_descriptors_of(paths[0])[0]))


def test_a_partial_preallocation_on_a_full_disk_is_released(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A failed fallocate on ext4 keeps all the free space it found, which refreshes and other translogs need."""

    def in_part(descriptor: int, size: int) -> bool:
        os.ftruncate(descriptor, size // 2)
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(portability, "allocate", in_part)
    files = RealFileSystem()
    file = files.create(tmp_path / "log")
    file.write(b"record")
    assert not file.reserve(limits.MIB)
    assert files.size(tmp_path / "log") == 6
    file.write(b"another")
    assert files.read(tmp_path / "log") == b"recordanother"
    file.close()


# --- file systems without fallocate ---


@pytest.fixture
def plain_disk(tmp_path: Path) -> Iterator[Path]:
    """A file system without fallocate: a ramfs, or else the normal one with fallocate patched out."""
    path = tmp_path / "plain"
    path.mkdir()
    mount = ["mount", "-t", "ramfs", "ramfs", str(path)]
    if os.geteuid() != 0 or subprocess.run(mount, capture_output=True, check=False).returncode:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(portability, "allocate", lambda descriptor, size: False)
            yield path
        return
    yield path
    subprocess.run(["umount", "-l", str(path)], check=True)


def test_without_fallocate_space_is_reserved_only_by_writing_zeros(plain_disk: Path) -> None:
    files = RealFileSystem()
    path = plain_disk / "log"
    file = files.create(path)
    file.write(b"record")
    assert not file.reserve(limits.MIB), "a write may find the disk full"
    assert files.size(path) == 6
    assert file.reserve(100_000, is_written=True)
    assert files.read(path) == b"record" + bytes(99_994)
    file.write(b"another")
    file.sync()
    file.truncate(13)
    assert files.read(path) == b"recordanother"
    file.close()


def test_the_cluster_state_and_a_shard_work_without_fallocate(plain_disk: Path) -> None:
    (plain_disk / "state").mkdir()
    log = StateLog(plain_disk / "state", cluster_name="c")
    for version in range(1, 4):
        log.save(1, replace(log.state, version=version))
    assert log.reserved_bytes > 0
    log.close()
    again = StateLog(plain_disk / "state", cluster_name="c")
    assert (again.term, again.state.version) == (1, 3)
    again.close()
    rows = {f"k{i}": (i, "x" * 1_000) for i in range(200)}
    shard = open_shard(plain_disk / "shard", files=RealFileSystem())
    shard.write(insert(rows))
    shard.sync()
    shard.close()
    shard = open_shard(plain_disk / "shard", files=RealFileSystem(), create=False)
    assert len(scanned(shard)) == len(rows)
    shard.close()


@pytest.mark.parametrize("number", [errno.EOPNOTSUPP, errno.ENOSYS, errno.EINVAL])
def test_errors_that_mean_fallocate_is_unsupported_are_not_raised(
    number: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def unknown(*_: object) -> int:
        ctypes.set_errno(number)
        return -1

    monkeypatch.setattr(portability, "_fallocate", unknown)
    file = RealFileSystem().create(tmp_path / "log")
    assert not file.reserve(100)
    assert file.reserve(100, is_written=True)
    file.close()


# --- no file descriptor left -----------------------------------------------------------------------------------------


@pytest.fixture
def descriptors(monkeypatch: pytest.MonkeyPatch) -> Callable[[int], None]:
    """A function that makes the next ``count`` attempts to open a file fail with EMFILE."""
    missing = 0
    monkeypatch.setattr(time, "sleep", lambda _: None)

    def refusing(function: Callable[..., Any]) -> Callable[..., Any]:
        def call(*args: Any, **kwargs: Any) -> Any:
            nonlocal missing
            if missing > 0:
                missing -= 1
                raise OSError(errno.EMFILE, "Too many open files")
            return function(*args, **kwargs)

        return call

    for module, name in ((os, "open"), (os, "listdir"), (os, "scandir"), (pa, "memory_map")):
        monkeypatch.setattr(module, name, refusing(getattr(module, name)))

    def take_away(count: int) -> None:
        nonlocal missing
        missing = count

    return take_away


def test_opening_a_file_waits_for_a_free_descriptor(tmp_path: Path, descriptors: Callable[[int], None]) -> None:
    files = RealFileSystem()
    path = tmp_path / "file"

    def write() -> None:
        file = files.create(path)
        file.write(b"x")
        file.close()

    for use, expected in (
        (write, None),
        (lambda: files.append(path).close(), None),
        (lambda: files.read(path), b"x"),
        (lambda: files.map(path).to_pybytes(), b"x"),
        (lambda: list(files.chunks(path, 1)), [b"x"]),
        (lambda: list(files.names(tmp_path)), ["file"]),
        (lambda: files.sync_directory(tmp_path), None),
        (lambda: files.remove_tree(tmp_path), None),
    ):
        descriptors(3)
        assert use() == expected
        # This fails if the operation has not used up the three refusals.
        os.close(os.open(os.devnull, os.O_RDONLY))
    assert not tmp_path.exists()


def test_a_shard_without_free_descriptors_defers_maintenance_and_loses_nothing(
    tmp_path: Path, descriptors: Callable[[int], None]
) -> None:
    shard = open_shard(tmp_path / "shard", files=RealFileSystem())
    shard.write(insert({"a": (1, "x")}))
    for attempt in (shard.build_segment, shard.flush, shard.refresh):
        descriptors(10**9)
        with pytest.raises(DiskFull, match="Too many open files"):
            attempt()
        shard.write(insert({"b": (2, "y")}, kind="index"))
        shard.sync()
        assert shard.failure is None
        assert shard.get(["a", "b"], ["c1"]) == [(1,), (2,)]
    descriptors(0)
    shard.flush()
    descriptors(10**9)
    shard.scrub()
    assert shard.failure is None, "what cannot be opened is not damaged"
    descriptors(0)
    shard.close()
    again = open_shard(tmp_path / "shard", files=RealFileSystem(), create=False)
    assert scanned(again) == [("a", 1, "x"), ("b", 2, "y")]
    again.close()


def test_the_cluster_state_log_keeps_its_file_if_no_new_one_can_be_opened(
    tmp_path: Path, descriptors: Callable[[int], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "STATE_LOG_BYTES_MIN", 100)
    log = StateLog(tmp_path, cluster_name="c")
    descriptors(10**9)
    for version in range(1, 40):
        log.save(1, replace(log.state, version=version))
    descriptors(0)
    assert os.listdir(tmp_path) == ["state-1"]
    for version in range(40, 80):
        log.save(1, replace(log.state, version=version))
    log.close()
    assert os.listdir(tmp_path) != ["state-1"]
    assert StateLog(tmp_path, cluster_name="c").state.version == 79


def test_a_closed_file_cannot_reach_the_next_owner_of_its_descriptor(tmp_path: Path) -> None:
    files = RealFileSystem()
    closed = files.create(tmp_path / "closed")
    closed.close()
    successor = files.create(tmp_path / "successor")
    for late in (lambda: closed.write(b"stray"), closed.sync, lambda: closed.truncate(9), closed.close):
        with pytest.raises(OSError, match="Bad file descriptor"):
            late()
    successor.write(b"own")
    successor.close()
    assert files.read(tmp_path / "successor") == b"own"
