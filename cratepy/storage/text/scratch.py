"""Provides scratch directories for data that can be recreated: text indexes under construction, and shard views.

tantivy writes files itself, bypassing the FileSystem interface, so nothing here is durable or trusted. Built files are
verified and then copied through that interface, and views consist of hard links.

Small builds use ``/dev/shm``, because a build syncs 19 times, which is slow on a disk. Each process locks its own
directory there. The next process to start removes any directory whose lock is free, since its owner was killed.
"""

from __future__ import annotations

import atexit
import contextlib
import errno
import fcntl
import functools
import itertools
import os
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from cratepy.limits import MIB
from cratepy.storage.io.filesystem import FileSystem

#: A text index of a segment with up to this many bytes of columns is built in memory (``/dev/shm``), a bigger one on
#: disk.
TEXT_BUILD_MEMORY_BYTES_MAX: Final = 64 * MIB

_MEMORY: Final = Path("/dev/shm")
_PREFIX: Final = "cratepy-text-"
_LOCK: Final = "lock"
#: The name of the directory inside a shard that large builds use.
BUILD: Final = "text-build"
#: The name of the directory inside a shard that holds its views.
VIEW: Final = "view"
#: The number of attempts to create the process's directory, which a process starting at the same moment may remove.
_ATTEMPTS: Final = 8
_names: Final = itertools.count(1)


@contextlib.contextmanager
def build_directory(files: FileSystem, directory: Path, *, bytes_expected: int) -> Iterator[Path]:
    """Yield an empty scratch directory for an index build and remove it afterwards.

    ``directory`` is the shard's directory. If ``bytes_expected`` is small, the scratch directory is in ``/dev/shm``
    where possible.
    """
    root = _root_for(files.real_path(directory), bytes_expected)
    path = root / f"{next(_names)}"
    path.mkdir(parents=True)
    try:
        yield path
    finally:
        shutil.rmtree(path, ignore_errors=True)


def view_directory(files: FileSystem, directory: Path) -> Path:
    """Create and return an empty directory in which a shard's segments can be linked into one tantivy index.

    ``directory`` is the shard's directory. The caller removes the result.
    """
    real = files.real_path(directory)
    root = (_temporary_root(None) if real is None else real) / VIEW
    path = root / f"{next(_names)}"
    path.mkdir(parents=True)
    return path


def remove_left_overs(files: FileSystem, directory: Path) -> None:
    """Remove the build and view directories that an earlier process left in the shard's directory."""
    real = files.real_path(directory)
    if real is not None:
        for name in (BUILD, VIEW):
            shutil.rmtree(real / name, ignore_errors=True)


def _root_for(real: Path | None, bytes_expected: int) -> Path:
    """Return the parent directory for a build: ``/dev/shm`` if the build is small and there is space, otherwise one on
    disk.
    """
    if bytes_expected <= TEXT_BUILD_MEMORY_BYTES_MAX:
        memory = _memory_root()
        # An index is at most about as large as its text.
        if memory is not None and shutil.disk_usage(memory).free > 4 * TEXT_BUILD_MEMORY_BYTES_MAX:
            return memory
    return _temporary_root(None) if real is None else real / BUILD


@functools.cache
def _memory_root() -> Path | None:
    """Return this process's directory in ``/dev/shm``, or None if that is unavailable.

    Removes those of dead processes first.
    """
    if not _MEMORY.is_dir() or not os.access(_MEMORY, os.W_OK):
        return None
    for stale in sorted(_MEMORY.glob(f"{_PREFIX}*")):
        _remove_if_free(stale)
    return _temporary_root(_MEMORY)


@functools.cache
def _temporary_root(parent: Path | None) -> Path:
    """Create and return this process's scratch directory, which stays locked while the process lives.

    A process that starts at the same moment may remove the directory before it is locked, so this retries.
    """
    for _ in range(_ATTEMPTS):
        path = Path(tempfile.mkdtemp(prefix=_PREFIX, dir=parent))
        descriptor = os.open(path / _LOCK, os.O_CREAT | os.O_RDWR | os.O_CLOEXEC, 0o600)
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        if (path / _LOCK).exists():
            atexit.register(shutil.rmtree, path, ignore_errors=True)
            return path
        os.close(descriptor)
    raise OSError(
        errno.EAGAIN, f"other processes removed {_ATTEMPTS} new directories in {parent or tempfile.gettempdir()}"
    )


def _remove_if_free(path: Path) -> None:
    """Remove another process's scratch directory if its lock is free, which means that the process has ended."""
    try:
        descriptor = os.open(path / _LOCK, os.O_RDWR | os.O_CLOEXEC)
    except OSError:
        return  # It belongs to another user, or is being created.
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        shutil.rmtree(path, ignore_errors=True)
    except OSError:
        return  # Its process is still running.
    finally:
        os.close(descriptor)
