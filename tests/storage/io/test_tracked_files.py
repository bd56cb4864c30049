"""Tests the count of deleted files that are in use, on the real file system and on a simulated disk."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from cratepy.storage.io.filesystem import RealFileSystem
from cratepy.storage.io.tracked_files import TrackedFiles
from tests.storage.simulated_disk import SimulatedDisk


@pytest.fixture(params=[RealFileSystem, SimulatedDisk])
def files(request: pytest.FixtureRequest, tmp_path: Path) -> TrackedFiles:
    tracked = TrackedFiles(request.param())
    tracked.make_directory(tmp_path / "a" / "b")
    return tracked


def _write(files: TrackedFiles, path: Path, size: int) -> Path:
    file = files.create(path)
    file.write(bytes(size))
    file.close()
    return path


def test_a_deleted_file_counts_once_until_the_last_array_in_its_maps_is_gone(
    files: TrackedFiles, tmp_path: Path
) -> None:
    path, kept = _write(files, tmp_path / "a/b/columns", 100), files.map(_write(files, tmp_path / "kept", 7))
    _write(files, tmp_path / "a/b/unread", 1000)
    arrays = [np.frombuffer(files.map(path).slice(10, 20), np.uint8) for _ in range(2)]
    assert not files.has_deleted
    files.remove_tree(tmp_path / "a")
    while arrays:
        assert files.list_deleted() == ((str(path),), 100)
        assert not arrays.pop().any()
    assert files.list_deleted() == ((), 0)
    assert not kept.is_mutable


def test_a_deleted_file_counts_until_it_is_closed(files: TrackedFiles, tmp_path: Path) -> None:
    file = files.append(path := _write(files, tmp_path / "log", 5))
    file.write(b"abc")
    files.unlink(path)
    assert files.list_deleted() == ((str(path),), 8)
    file.close()
    assert not files.has_deleted


def test_a_rename_deletes_its_target_and_not_its_source(files: TrackedFiles, tmp_path: Path) -> None:
    source, target = _write(files, tmp_path / "a/new", 3), _write(files, tmp_path / "a/b/old", 40)
    maps = [files.map(source), files.map(target)]
    files.rename(source, target)
    files.unlink(_write(files, source, 500))
    assert files.list_deleted() == ((str(target),), 40)
    files.unlink(target)
    assert files.list_deleted().size_bytes == 43
    maps.clear()
    assert not files.has_deleted
