"""Keeps shard copies that hold acknowledged writes which the cluster has lost, until an operator deletes them.

Such a copy is moved out of the reach of recoveries and cleanups. It gets the definition of its table, so that its rows
can be read without a cluster:

  kept/<table uuid>-<shard>-<number>/    the files of the copy, and ``table.json``
"""

from __future__ import annotations

import itertools
from pathlib import Path
from typing import Final

import msgspec

from cratepy.model.catalog.schema import TableDefinition
from cratepy.storage.io.filesystem import FileSystem

KEPT_DIRECTORY: Final = "kept"
_DEFINITION: Final = "table.json"


def keep_copy(files: FileSystem, directory: Path, kept: Path, definition: TableDefinition, shard: int) -> Path:
    """Durably move the directory of a closed copy into ``kept``, and return its new path. Raises OSError."""
    file = files.create(directory / _DEFINITION)
    try:
        file.write(msgspec.json.encode(definition))
        file.sync()
    finally:
        file.close()
    files.sync_directory(directory)
    files.make_directory(kept)
    paths = (kept / f"{definition.uuid}-{shard}-{number}" for number in itertools.count(1))
    target = next(path for path in paths if not files.exists(path))
    files.rename(directory, target)
    files.sync_directory(kept)
    files.sync_directory(directory.parent)
    return target


def read_kept_definition(files: FileSystem, directory: Path) -> TableDefinition:
    """Return the definition that the table of a kept copy had. Raises OSError and msgspec.MsgspecError."""
    return msgspec.json.decode(files.read(directory / _DEFINITION), type=TableDefinition)
