"""Implements ``cratepy node export-kept``, which prints the rows of a kept shard copy for COPY FROM.

A node never uses a kept copy (:mod:`cratepy.storage.kept_copies`), so it may be running meanwhile.

A copy is *kept* aside if it has acknowledged writes that its primary has lost.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Final

import msgspec

from cratepy import limits
from cratepy.cluster.state.tools import ToolError
from cratepy.model.plan.relations import OutputColumn
from cratepy.protocols.http.replies import JsonLines
from cratepy.runtime.clock import Clock
from cratepy.storage.chunks.column_cache import ColumnCache
from cratepy.storage.io.filesystem import FileSystem
from cratepy.storage.kept_copies import read_kept_definition
from cratepy.storage.recovery import read_current_manifest
from cratepy.storage.shard import Shard

#: Each block is read once, so a small cache is enough.
_CACHE_BYTES: Final = 16 * limits.MIB


def export_kept_rows(files: FileSystem, directory: Path, clock: Clock) -> Iterator[bytes]:
    """Yield one line of JSON for each row of a kept copy. Raises CrateError and OSError."""
    try:
        definition = read_kept_definition(files, directory)
    except (FileNotFoundError, NotADirectoryError, msgspec.MsgspecError) as error:
        raise ToolError(f"{directory} is not the directory of a kept shard copy: {error}") from error
    manifest = read_current_manifest(files, directory)
    columns = definition.visible_columns
    lines = JsonLines(
        [OutputColumn(column.oid, column.name, column.type) for column in columns],
        [column.name for column in columns],
        # A NULL is written out only for a column with a default, which COPY FROM would otherwise fill in.
        omitted_nulls=frozenset(column.name for column in columns if column.default_sql is None),
    )
    copy = Shard(
        definition,
        manifest.shard,
        manifest.allocation_id,
        directory=directory,
        files=files,
        clock=clock,
        cache=ColumnCache(_CACHE_BYTES),
        primary_term=manifest.primary_term,
        create=False,
    )
    with closing(copy):
        for block in copy.blocks():
            yield from (line + b"\n" for line in lines.encode(block.batch([f"c{column.oid}" for column in columns])))
