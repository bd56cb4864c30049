"""Keeps shard copies that hold acknowledged writes which the cluster has lost, until an operator deletes them.

Such a copy is moved out of the reach of recoveries and cleanups. It gets the definition of its table, so that its rows
can be read without a cluster:

  kept/<table uuid>-<shard>-<number>/    the files of the copy, and ``table.json``
"""

from __future__ import annotations

import itertools
from contextlib import closing
from pathlib import Path
from typing import Final

import msgspec

from cratepy.model.catalog.schema import TableDefinition
from cratepy.storage.io.filesystem import FileSystem
from cratepy.support.decoders import make_json_decoder

TABLES_DIRECTORY: Final = "indices"
KEPT_DIRECTORY: Final = "kept"
_DEFINITION: Final = "table.json"


def find_copy_path(node_path: Path, table_uuid: str, shard: int, allocation_id: str) -> Path:
    """Return the directory that a copy has while the cluster uses it."""
    return node_path / TABLES_DIRECTORY / table_uuid / str(shard) / allocation_id


def write_kept_file(files: FileSystem, path: Path, data: bytes) -> None:
    """Create or overwrite a file durably. Raises OSError."""
    with closing(files.create(path)) as file:
        file.write(data)
        file.sync()
    files.sync_directory(path.parent)


def keep_copy(files: FileSystem, node_path: Path, definition: TableDefinition, shard: int, allocation_id: str) -> Path:
    """Durably move a closed copy among the kept ones, and return its new directory. Raises OSError."""
    directory, kept = find_copy_path(node_path, definition.uuid, shard, allocation_id), node_path / KEPT_DIRECTORY
    write_kept_file(files, directory / _DEFINITION, msgspec.json.encode(definition))
    files.make_directory(kept)
    paths = (kept / f"{definition.uuid}-{shard}-{number}" for number in itertools.count(1))
    target = next(path for path in paths if not files.exists(path))
    files.rename(directory, target)
    files.sync_directory(kept)
    files.sync_directory(directory.parent)
    return target


def read_kept_definition(files: FileSystem, directory: Path) -> TableDefinition:
    """Return the definition that the table of a kept copy had. Raises OSError and msgspec.MsgspecError."""
    return make_json_decoder(TableDefinition).decode(files.read(directory / _DEFINITION))
