"""Gives the same access to a node's copy of a whole cold file, whether it is on the disk or in memory."""

from __future__ import annotations

import contextlib
import os
import weakref
from pathlib import Path
from typing import Protocol

import pyarrow as pa

from cratepy.runtime import portability
from cratepy.storage.io.filesystem import FileSystem, RealFileSystem


class WholeFile(Protocol):
    """A copy of a cold file. Its methods raise OSError."""

    def map(self) -> pa.Buffer:
        """Return a memory map, which stays valid after the copy is evicted."""

    def link(self, target: Path) -> None:
        """Make the file available at a path of the operating system, for as long as this object lives."""


class DiskFile:
    """A copy in the directory of the cache. It can be mapped and linked until it is evicted."""

    def __init__(self, files: FileSystem, path: Path) -> None:
        self._files, self.path = files, path

    def map(self) -> pa.Buffer:
        return self._files.map(self.path)

    def link(self, target: Path) -> None:
        """Make a hard link, or else a link to an open descriptor. A copy would take disk space that nothing counts."""
        if (real := self._files.real_path(self.path)) is None:
            target.write_bytes(self.map())  # The cache is on a simulated disk, and the target is not.
            return
        try:
            os.link(real, target)
        except OSError:
            descriptor = os.open(real, os.O_RDONLY | os.O_CLOEXEC)
            weakref.finalize(self, os.close, descriptor)
            target.symlink_to(f"/dev/fd/{descriptor}")


class MemoryFile:
    """A copy in memory. It is a file and not a buffer, because tantivy reads an index only from paths."""

    def __init__(self) -> None:
        opened = contextlib.ExitStack()
        self.path = opened.enter_context(portability.private_file(b""))
        weakref.finalize(self, opened.close)

    def map(self) -> pa.Buffer:
        return RealFileSystem().map(self.path)

    def link(self, target: Path) -> None:
        target.symlink_to(self.path)
