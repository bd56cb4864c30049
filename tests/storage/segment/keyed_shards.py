"""Makes tables with random primary keys, and rows whose ids are computed as the write path computes them."""

from __future__ import annotations

import math
import random
from collections.abc import Callable, Sequence
from typing import Any, Literal

import pyarrow as pa

from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.routing import document_id
from cratepy.storage.chunks.encoding import Encoding
from cratepy.storage.operations import WriteBatch
from cratepy.storage.shard import Shard
from cratepy.types.arrow import to_arrow
from cratepy.types.data_types import (
    BIGINT,
    BOOLEAN,
    BYTE,
    DATE,
    DOUBLE,
    INTEGER,
    IP,
    NUMERIC,
    REAL,
    SMALLINT,
    TEXT,
    TIMESTAMP,
    TIMESTAMPTZ_MICROS,
    DataType,
    numeric,
)
from cratepy.types.temporal import TICKS_PER_DAY

_FLOATS = (0.0, -0.0, math.nan, -math.nan, math.inf, -math.inf, 2.0**-20, 2.0**40)
_TEXTS = ("", "0", "00", "a", "a\0", "é", "\U0010ffff" * 40, "x" * 127, "x" * 128, "y" * 17_000, "AQFh")

#: For each key type, ordinary values that rise with a number, and unusual ones.
KEY_TYPES: dict[DataType, tuple[Callable[[int], Any], Sequence[Any]]] = {
    BYTE: (lambda n: n % 256 - 128, (0,)),
    SMALLINT: (lambda n: n - 20, (-(2**15), 2**15 - 1)),
    INTEGER: (lambda n: 3 * n, (-(2**31), 2**31 - 1)),
    BIGINT: (lambda n: n, (-(2**63), 2**63 - 1, -1)),
    TIMESTAMP: (lambda n: 1_700_000_000_000 + 1_000 * n, (0, -1)),
    TIMESTAMPTZ_MICROS: (lambda n: 1_700_000_000_000_000 + n, (0, -1)),
    DATE: (lambda n: (n - 20) * TICKS_PER_DAY, (0,)),
    BOOLEAN: (lambda n: n % 2 == 0, (True,)),
    REAL: (lambda n: n / 4, _FLOATS),
    DOUBLE: (lambda n: n / 10, _FLOATS),
    TEXT: (lambda n: f"k{n:05}", _TEXTS),
    IP: (lambda n: f"10.0.{n // 256}.{n % 256}", ("::1",)),
    numeric(10, 2): (lambda n: f"{n}.50", ("-0.01",)),
    NUMERIC: (lambda n: f"{n}.5", ("0", "-1000")),
}


def id_of(row: Sequence[Any], definition: TableDefinition) -> str:
    """Return the id of a row that has a value for each column, and whose key columns come first."""
    return document_id(row[: len(definition.primary_key)], definition)


def batch_of(
    rows: Sequence[Sequence[Any]],
    definition: TableDefinition,
    *,
    kind: Literal["insert", "index"] = "insert",
    ids: Sequence[str] | None = None,
) -> WriteBatch:
    arrays = [
        to_arrow([row[at] for row in rows], column.type, for_storage=True)
        for at, column in enumerate(definition.columns)
    ]
    batch = pa.RecordBatch.from_arrays(arrays, names=[f"c{column.oid}" for column in definition.columns])
    ids = [id_of(row, definition) for row in rows] if ids is None else ids
    return WriteBatch(kind=kind, ids=ids, rows=batch, primary_term=1)


def random_value(data_type: DataType, number: int, chance: random.Random) -> Any:
    usual, unusual = KEY_TYPES[data_type]
    return chance.choice(unusual) if chance.random() < 0.02 else usual(number)


def id_encodings(shard: Shard) -> set[Encoding]:
    chunks = (block.chunk_metadata("_id") for segment in shard.segments() for block in segment.blocks)
    return {chunk.encoding for chunk in chunks if chunk is not None}


def id_bytes(shard: Shard) -> int:
    """Return the bytes that the chunks of ``_id`` and the ``ids`` files take."""
    chunks = (block.chunk_metadata("_id") for segment in shard.segments() for block in segment.blocks)
    files = (file for segment in shard.segments() for file in segment.entry.files if file.name == "ids")
    return sum(chunk.size for chunk in chunks if chunk is not None) + sum(file.size for file in files)
