"""Checks that each process gets its own build directory, even if others start at the same moment."""

from __future__ import annotations

import fcntl
from pathlib import Path

import pytest

from cratepy.storage.text import scratch


def test_a_directory_that_another_process_removes_before_it_is_locked_is_created_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    lock = fcntl.flock
    removed: list[Path] = []

    def late(descriptor: int, operation: int) -> None:
        """Simulate another process cleaning up just before the first lock is taken."""
        if not removed:
            removed.extend(tmp_path.iterdir())
            scratch._remove_if_free(removed[0])
        lock(descriptor, operation)

    monkeypatch.setattr(scratch.fcntl, "flock", late)
    made = scratch._temporary_root(tmp_path)
    assert removed
    assert not removed[0].exists()
    assert list(tmp_path.iterdir()) == [made]
    scratch._remove_if_free(made)
    assert made.exists(), "it is locked"
