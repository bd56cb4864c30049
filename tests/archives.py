"""Unpacks the archives of data directories that the tests keep as fixtures."""

from __future__ import annotations

import tarfile
from pathlib import Path


def unpack(archive: Path, directory: Path) -> None:
    """Extract a tar archive into the directory, with the safe filter on a Python that has one (3.11.4 and later)."""
    with tarfile.open(archive) as files:
        files.extraction_filter = getattr(tarfile, "data_filter", None)
        files.extractall(directory)
