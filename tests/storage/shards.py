"""Builds tables, batches and shards for the storage tests."""

from __future__ import annotations

import math
import zlib
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Literal

import pyarrow as pa

from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.schema import NEWEST_SEGMENT_FORMAT, ColumnDefinition, TableDefinition
from cratepy.storage.chunks.column_cache import ColumnCache
from cratepy.storage.chunks.packing import BALANCED
from cratepy.storage.io.filesystem import FileSystem, RealFileSystem
from cratepy.storage.operations import WriteBatch
from cratepy.storage.replica.follower import PrimaryHistory
from cratepy.storage.rows.tuple_rows import TupleRow
from cratepy.storage.shard import Shard
from cratepy.types.arrow import stored_type
from cratepy.types.data_types import BIGINT, TEXT, DataType
from tests.fake_clock import FakeClock

COLUMNS: tuple[tuple[str, DataType], ...] = (("n", BIGINT), ("t", TEXT))
#: Packs every column chunk that has bytes, so that few or random rows reach the packed forms too.
ALWAYS_PACK = replace(
    BALANCED,
    page_bytes=100,
    ratio_max=math.inf,
    mapped_ratio_max=math.inf,
    chunk_bytes_min=1,
    analyzes_tiny_blocks=True,
)


def table(columns: Sequence[tuple[str, DataType]] = COLUMNS, **extra: Any) -> TableDefinition:
    """Return a table definition whose columns have the oids 1, 2, …"""
    return TableDefinition(
        name=RelationName("doc", "t"),
        uuid="table-1",
        oid=1,
        columns=tuple(
            ColumnDefinition(oid=oid, name=name, type=data_type) for oid, (name, data_type) in enumerate(columns, 1)
        ),
        **{"segment_format": NEWEST_SEGMENT_FORMAT, **extra},
    )


def rows(values: Sequence[tuple[Any, ...]], columns: Sequence[tuple[str, DataType]] = COLUMNS) -> pa.RecordBatch:
    arrays = [pa.array([v[i] for v in values], stored_type(data_type)) for i, (_, data_type) in enumerate(columns)]
    return pa.RecordBatch.from_arrays(arrays, names=[f"c{i}" for i in range(1, len(columns) + 1)])


_SCHEMA = rows([]).schema


def insert(
    values: dict[str, tuple[Any, ...]],
    *,
    kind: Literal["insert", "index"] = "insert",
    primary_term: int = 1,
    expected: Sequence[tuple[int, int] | None] | None = None,
) -> WriteBatch:
    """Return a write batch. Half of all single rows, chosen by id, are tuple rows, so that tests cover both forms."""
    written: pa.RecordBatch | TupleRow = rows(list(values.values()))
    if len(values) == 1 and zlib.crc32(next(iter(values)).encode()) & 1:
        written = TupleRow(_SCHEMA, next(iter(values.values())))
    return WriteBatch(kind=kind, ids=list(values), rows=written, primary_term=primary_term, expected=expected)


def delete(*ids: str, primary_term: int = 1, expected: Sequence[tuple[int, int] | None] | None = None) -> WriteBatch:
    return WriteBatch(kind="delete", ids=list(ids), rows=None, primary_term=primary_term, expected=expected)


def open_shard(
    directory: Path,
    *,
    definition: TableDefinition | None = None,
    files: FileSystem | None = None,
    create: bool = True,
    seed: int = 0,
    clock: FakeClock | None = None,
    primary_term: int = 1,
    following: PrimaryHistory | None = None,
    allocation_id: str = "copy-1",
) -> Shard:
    disk: FileSystem = RealFileSystem() if files is None else files
    shard = Shard(
        table() if definition is None else definition,
        0,
        allocation_id,
        directory=directory,
        files=disk,
        clock=FakeClock(seed=seed) if clock is None else clock,
        cache=ColumnCache(),
        primary_term=primary_term,
        create=create,
        following=following,
    )
    if files is not None:
        # Normally the store syncs the directories above the copy.
        for above in directory.parents:
            disk.sync_directory(above)
    return shard


def scanned(shard: Shard, sources: Sequence[str] = ("_id", "c1", "c2")) -> list[tuple[Any, ...]]:
    """Return the rows of a scan as tuples, in scan order."""
    return [tuple(row.values()) for batch in shard.scan(sources) for row in batch.to_pylist()]
