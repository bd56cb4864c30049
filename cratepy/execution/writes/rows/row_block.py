"""Defines `RowBlock`, the columnar form of a write's rows while they are being completed.

*Completing* rows means adding defaults and generated columns, checking constraints, and computing ids and shards. Each
step changes the block in place. If the second of three rows violates NOT NULL, its error goes into ``errors[1]``, but
every column keeps three entries, so that positions stay valid. ``good_rows`` then returns ``[0, 2]``.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import field
from itertools import accumulate
from typing import Any, Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy.errors import CrateError
from cratepy.execution.writes.rows.known_objects import distinct_objects
from cratepy.execution.writes.rows.layout import TableLayout
from cratepy.model.catalog.schema import Keys, allowed_columns, total_columns
from cratepy.model.cluster.partitions import PartitionValues
from cratepy.model.series_rows import SeriesRows
from cratepy.model.settings.access_paths import PathScope, PlanningScope
from cratepy.protocols.node.capabilities import PROTOCOL_LEVEL
from cratepy.support.records import dataclass
from cratepy.types.null_arrays import shared_nulls

#: The values of one target column: a list of SQL values, or an array in the execution or storage representation.
type TargetValues = list[Any] | pa.Array

#: Encodes an object as the UTF-8 bytes of the JSON text that a column stores.
encode_json: Final = msgspec.json.Encoder().encode


@dataclass(frozen=True, slots=True, kw_only=True)
class PartitionedRows:
    """The partition of each row, ``values[codes[i]]``, and the routing hash that chooses its shard in
    that partition.
    """

    values: list[PartitionValues]
    codes: np.ndarray[Any, np.dtype[np.int64]]
    #: None if the table's new partitions have one shard, so that the hashes are usually not needed.
    hashes: np.ndarray[Any, np.dtype[np.int64]] | None


@dataclass(frozen=True, slots=True, kw_only=True)
class BlockSeries:
    """The series of a block's rows. Columns that describe a series, such as its labels, can be read on demand."""

    series_ids: np.ndarray
    #: All series columns of the table, in an order that is the same for every write. The block may have some of them.
    oids: tuple[int, ...]
    #: The names of the targets that the block lacks, and the function that returns them by oid for some rows (int64).
    unread: frozenset[str]
    read: Callable[[np.ndarray], dict[int, pa.Array]]
    #: Returns the fingerprint of each row, given the block's completed columns.
    finish_fingerprints: Callable[[dict[int, pa.Array]], np.ndarray]


@dataclass(slots=True)
class RowBlock:
    """The rows of a write, in columns.

    ``columns`` maps oids to stored arrays of ``count`` rows; a missing column is all NULL.
    """

    layout: TableLayout
    count: int
    columns: dict[int, pa.Array]
    errors: dict[int, CrateError] = field(default_factory=dict)
    #: For each column oid, the rows of a file that omit the column although other rows have it. Their NULL is not
    #: explicit.
    absent: dict[int, frozenset[int]] = field(default_factory=dict)
    ids: Sequence[str] = ()
    #: The routing hash of each row, if the ids were chosen before the rows were completed.
    routing_hashes: np.ndarray[Any, np.dtype[np.int64]] | None = None
    #: The shard key of each row; see :mod:`cratepy.model.cluster.partitions`.
    shards: np.ndarray[Any, np.dtype[np.int64]] = field(default_factory=lambda: np.zeros(0, dtype=np.int64))
    #: Set for a partitioned table. The shard keys are known once all of these partitions exist.
    partitioned: PartitionedRows | None = None
    #: The lowest protocol level in the cluster, which decides how inferred types may change.
    protocol_level: int = PROTOCOL_LEVEL
    #: The statement's switches and notes of access paths.
    paths: PathScope = field(default_factory=PlanningScope)
    #: The inferred integer columns and keys that get their first value beyond 2**53 from these rows.
    large_integers: set[tuple[str, Keys]] = field(default_factory=set)
    #: The rows with a value that was kept without a sub-column, by column name, keys and reason.
    conflicts: dict[tuple[str, Keys, str], list[int]] = field(default_factory=dict)
    #: The statement's warnings for its client, to which the conversion of these rows adds.
    warnings: dict[str, None] = field(default_factory=dict)
    #: The errors that RETURNING would raise for the rows of an upsert, which count only if those are inserted.
    returning_errors: dict[int, CrateError] = field(default_factory=dict)
    #: For each sub-column of a key, by oid and path: the objects that were last parsed for it, and its values.
    key_values: dict[tuple[int, Keys], tuple[pa.Array, pa.Array]] = field(default_factory=dict)
    #: Those of the errors that come from a partition which takes no rows. They do not make the other rows fail.
    refused: dict[int, CrateError] = field(default_factory=dict)
    #: False for a trial, which needs every column. Otherwise the reader of the columns may set ``series``.
    may_hold_series: bool = False
    series: BlockSeries | None = None
    #: How many more columns and keys the table may get; None until a row brings a new one.
    _free_columns: int | None = None

    @property
    def invalid(self) -> dict[int, CrateError]:
        """Return the errors of the rows with invalid values, without those that a partition refused."""
        return {row: error for row, error in self.errors.items() if row not in self.refused}

    def reserve_column(self) -> bool:
        """Count one more column or key against the table's limit. Return False if the limit has been reached."""
        if self._free_columns is None:
            self._free_columns = allowed_columns(self.layout.definition) - total_columns(self.layout.columns)
        if self._free_columns <= 0:
            return False
        self._free_columns -= 1
        return True

    def release_column(self) -> None:
        """Undo one call of `reserve_column`."""
        assert self._free_columns is not None
        self._free_columns += 1

    def good_rows(self) -> np.ndarray[Any, np.dtype[np.int64]] | None:
        """Return the indexes of the rows without an error, or None if no row has an error."""
        if not self.errors:
            return None
        keep: np.ndarray[Any, np.dtype[np.bool_]] = np.ones(self.count, dtype=bool)
        keep[list(self.errors)] = False
        return np.flatnonzero(keep)

    def batch(self) -> pa.RecordBatch:
        """Return the rows as a batch in the storage representation, with every column of the table."""
        columns, count = self.columns, self.count
        arrays = [
            array
            if (array := columns.get(column.oid)) is not None
            else shared_nulls(count, self.layout.schema.field(i).type)
            for i, column in enumerate(self.layout.columns)
        ]
        return pa.RecordBatch.from_arrays(arrays, schema=self.layout.schema)

    def series_rows(self) -> SeriesRows:
        """Return the rows of a block that has ``series``, in the storage representation."""
        series, columns = self.series, self.columns
        assert series is not None
        fields = dict(zip(self.layout.by_oid, self.layout.schema, strict=True))
        series_schema = pa.schema([fields[oid] for oid in series.oids])
        # Storage fills an omitted column with its ``missing_value``. If that is not NULL, the NULLs must be explicit.
        point_oids = [
            oid
            for oid, column in self.layout.by_oid.items()
            if oid not in series.oids and (oid in columns or column.missing_value)
        ]

        def collect(oids: Sequence[int], schema: pa.Schema, given: dict[int, pa.Array], count: int) -> pa.RecordBatch:
            arrays = [given[oid] if oid in given else pa.nulls(count, fields[oid].type) for oid in oids]
            return pa.RecordBatch.from_arrays(arrays, schema=schema)

        def read_series(indexes: np.ndarray) -> pa.RecordBatch:
            given = series.read(indexes) | {oid: columns[oid].take(indexes) for oid in series.oids if oid in columns}
            return collect(series.oids, series_schema, given, len(indexes))

        return SeriesRows(
            series_ids=series.series_ids,
            fingerprints=series.finish_fingerprints(columns),
            points=collect(point_oids, pa.schema([fields[oid] for oid in point_oids]), columns, self.count),
            read_series=read_series,
            series_schema=series_schema,
        )


def encode_json_column(values: Sequence[Any]) -> pa.Array:
    """Encode objects as an array of JSON strings, which is their storage representation."""
    distinct = distinct_objects(values)
    if len(distinct) == len(values) and id(None) not in distinct:
        texts: list[bytes | None] = list(map(encode_json, values))
    else:
        encoded = {key: None if value is None else encode_json(value) for key, value in distinct.items()}
        texts = list(map(encoded.__getitem__, map(id, values)))
    return make_string_array(texts)


def make_string_array(texts: Sequence[Any]) -> pa.Array:
    """Build a string array from UTF-8 bytes and Nones. Joining them is three times as fast as Arrow's conversion."""
    if all(texts) and len(data := b"".join(texts)) < 2**31:
        offsets = np.fromiter(accumulate(map(len, texts), initial=0), np.int32, len(texts) + 1)
        return pa.StringArray.from_buffers(len(texts), pa.py_buffer(offsets), pa.py_buffer(data))
    return pa.array(texts, type=pa.binary()).view(pa.string())
