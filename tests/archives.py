"""Unpacks the archives of data directories that the tests keep as fixtures."""

from __future__ import annotations

import tarfile
from pathlib import Path


def unpack(archive: Path, directory: Path) -> None:
    """Extract a tar archive into the directory."""
    with tarfile.open(archive) as files:
        files.extractall(directory, filter="data")
