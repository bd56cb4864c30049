"""Collects decoded records as rows of tables whose columns a protocol fixes, as Prometheus and OTLP do.

A `FixedTable` declares each column once, with its SQL type and its Arrow type. Both the table's template and its
batches are derived from that.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.errors import BadRequest, BodyTooLarge, CrateError
from cratepy.model.catalog.names import quoted_name
from cratepy.protocols.ingest.allowances import Allowance
from cratepy.protocols.ingest.batches import (
    PARTITION_COLUMN,
    FlatRows,
    OnDuplicate,
    Outcome,
    TableBatch,
    TableTemplate,
    json_column,
    table_name,
)
from cratepy.records import dataclass

#: The values of one record by column name. A column that is missing is NULL.
Row = dict[str, Any]

#: The primary keys of the tables that exist, by their names.
TableKeys = Mapping[str, Sequence[str]]

#: The memory of a row apart from its texts and lists, for each of its columns.
_CELL_BYTES: Final = 64
#: The memory of an element of a list, and of a byte of JSON, in Python and in Arrow together.
ELEMENT_BYTES, JSON_FACTOR = 48, 2
#: Encodes a value as JSON with sorted keys, so that equal objects have equal texts.
encode_json: Final = msgspec.json.Encoder(order="sorted").encode


@dataclass(frozen=True, slots=True)
class ColumnType:
    """The definition of a column in SQL, and its Arrow type. The values of a column without one are JSON texts."""

    sql: str
    arrow: pa.DataType | None = None


TEXT: Final = ColumnType("TEXT", pa.string())
BOOLEAN: Final = ColumnType("BOOLEAN", pa.bool_())
INTEGER: Final = ColumnType("INTEGER", pa.int32())
BIGINT: Final = ColumnType("BIGINT", pa.int64())
DOUBLE: Final = ColumnType("DOUBLE PRECISION", pa.float64())
DOUBLES: Final = ColumnType("DOUBLE PRECISION[]", pa.list_(pa.float64()))
#: The values are microseconds since 1970.
TIME: Final = ColumnType("TIMESTAMPTZ(6)", pa.timestamp("us", "UTC"))
OBJECT: Final = ColumnType("OBJECT(DYNAMIC)")
UNTYPED_OBJECT: Final = ColumnType("OBJECT(IGNORED)")


@dataclass(frozen=True, slots=True, kw_only=True)
class FixedTable:
    """A table that a protocol writes to. It is partitioned by its column ``time``, if it has one."""

    name: str
    columns: Mapping[str, ColumnType]
    #: The primary key. Its first column decides the shard.
    key: tuple[str, ...] = ()
    sort_key: tuple[str, ...] = ()
    #: The columns that repeat what other columns say, so that a user's own table may lack them.
    derived: frozenset[str] = frozenset()
    on_duplicate: OnDuplicate = OnDuplicate.SKIP

    def find_key(self, keys: TableKeys) -> list[str]:
        """Return the primary key that the table has or will have, without the partition column."""
        return [name for name in keys.get(self.name, self.key) if name != PARTITION_COLUMN]

    def build_template(self) -> TableTemplate:
        """Return the template from which the table is created if it does not exist."""
        return TableTemplate(
            columns=", ".join(f"{quoted_name(name)} {kind.sql}" for name, kind in self.columns.items()),
            time_column="time" if "time" in self.columns else None,
            key=self.key,
            routing=self.key[0] if self.key else None,
            sort_key=self.sort_key,
            settings={"mapping.keep_conflicts": True},
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class ColumnRows:
    """The valid records of one table as a batch, with the position of each."""

    rows: pa.RecordBatch
    positions: np.ndarray
    #: The indexes of the rows that the table would skip although they differ from the first with their key.
    conflicts: np.ndarray
    flat: FlatRows | None = None


class InvalidRecord(Exception):
    """A record breaks a rule of its protocol. The other records of the request are written."""


class MalformedRecord(InvalidRecord):
    """A record cannot be parsed, or is another kind of message."""


class OversizedRecord(MalformedRecord):
    """A record cannot be parsed because it alone needs more memory than the node has for a request."""


class RecordCollector:
    """Numbers the records of one request from 1, and collects the rows of the valid ones for each table.

    Its methods raise BodyTooLarge if the request has too many records, and otherwise like ``Allowance.take``.
    """

    def __init__(self, schema: str, main_table: FixedTable, allowance: Allowance) -> None:
        #: The records that the decoder has refused.
        self.outcome = Outcome()
        self.allowance = allowance
        self._schema = schema
        self._main_name = table_name(schema, main_table.name)
        self._tables: dict[str, tuple[FixedTable, list[Row], list[int]]] = {}
        self._columns: list[tuple[FixedTable, ColumnRows]] = []
        #: The records so far, which is the position of the last one.
        self.count = 0
        self._first_damage: CrateError | None = None

    @property
    def is_empty(self) -> bool:
        """Whether no record has been added or refused."""
        return not self.count

    def add(self, table: FixedTable, row: Row, own_bytes: int = 0) -> None:
        """Add the next record as a row of the table. ``own_bytes`` is the memory of its unshared JSON and lists."""
        self.allowance.take(_CELL_BYTES * len(row) + own_bytes)
        _, rows, positions = self._tables.get(table.name) or self._tables.setdefault(table.name, (table, [], []))
        rows.append(row)
        positions.append(self.advance(1))

    def add_columns(self, table: FixedTable, rows: ColumnRows) -> None:
        """Add all records of a table at once. They have got their positions from :meth:`advance`."""
        self._columns.append((table, rows))

    def refuse(self, error: InvalidRecord, count: int = 1, *, table: FixedTable | None = None) -> None:
        """Count the next records as refused by the table, or by the protocol's main table if theirs is not known."""
        if self._first_damage is None and isinstance(error, MalformedRecord):
            kind = BodyTooLarge if isinstance(error, OversizedRecord) else BadRequest
            self._first_damage = kind(f"The body has no record that can be read. {error}")
        name = self._main_name if table is None else table_name(self._schema, table.name)
        self.outcome.refuse(range(self.count + 1, self.advance(count) + 1), BadRequest(str(error)), table=name)

    def build_batches(self, keys: TableKeys) -> list[TableBatch]:
        """Return a batch for each table that has rows.

        Raises CrateError if there are no rows but malformed records, because the body is then probably something else.
        """
        if not self._tables and not self._columns and self._first_damage is not None:
            raise self._first_damage
        built = list(self._columns)
        for table, rows, numbers in self._tables.values():
            conflicts = np.array(sorted(_find_conflicts(table, rows, table.find_key(keys))), np.int64)
            built.append(
                (table, ColumnRows(rows=_build_batch(table, rows), positions=np.array(numbers), conflicts=conflicts))
            )
        batches = []
        for table, own in sorted(built, key=lambda entry: entry[1].positions[0]):
            target, batch, positions = table_name(self._schema, table.name), own.rows, own.positions
            if len(own.conflicts):
                key = ", ".join(table.find_key(keys))
                reason = f"An earlier record of the request has the same key ({key}) but other values"
                self.outcome.refuse(positions[own.conflicts], BadRequest(reason), table=target)
                kept = np.delete(np.arange(len(positions)), own.conflicts)
                batch, positions = batch.take(kept), positions[kept]
                batch = batch.select([name for name in batch.schema.names if batch[name].null_count < len(kept)])
            batches.append(
                TableBatch(
                    table=target,
                    build_template=table.build_template,
                    rows=batch,
                    on_duplicate=table.on_duplicate,
                    positions=positions,
                    derived=table.derived,
                    flat=own.flat,
                )
            )
        return batches

    def advance(self, count: int) -> int:
        """Count more records, and return the position of the last one."""
        self.count += count
        if self.count > limits.INGEST_RECORDS_MAX:
            raise BodyTooLarge(f"A request may have {limits.INGEST_RECORDS_MAX:,} records. Send smaller batches.")
        return self.count


def _find_conflicts(table: FixedTable, rows: list[Row], key: Sequence[str]) -> set[int]:
    """Return the indexes of the rows that the table would skip although they differ from the first with their key."""
    if not key or table.on_duplicate is not OnDuplicate.SKIP or not table.columns.keys() >= set(key):
        return set()
    values = list(zip(*([row.get(name) for row in rows] for name in key), strict=True))
    try:
        if len(set(values)) == len(rows):
            return set()
    except TypeError:  # A user's table has an array in its key.
        return set()
    firsts: dict[tuple[Any, ...], Row] = {}
    return {index for index, row in enumerate(rows) if _differs(row, firsts.setdefault(values[index], row))}


def _differs(row: Row, other: Row) -> bool:
    """Return True if two rows have different values. A NaN equals a NaN."""
    if row == other:
        return False
    pairs = ((row.get(name), other.get(name)) for name in row.keys() | other.keys())
    return any(one != two and (not isinstance(one, float | list) or repr(one) != repr(two)) for one, two in pairs)


def name_enum(number: int, names: Sequence[str]) -> str:
    """Return the name of a member of a protobuf enum, or its number if a later version of the protocol has added it."""
    return names[number] if 0 <= number < len(names) else str(number)


def _build_batch(table: FixedTable, rows: list[Row]) -> pa.RecordBatch:
    """Return the rows as a batch, without the columns that are NULL in all of them."""
    arrays, given = {}, set[str]().union(*rows)
    assert given <= table.columns.keys(), given
    for name, kind in table.columns.items():
        if name in given and (values := [row.get(name) for row in rows]).count(None) < len(rows):
            is_text = kind.arrow in (None, TEXT.arrow)
            arrays[name] = _build_texts(values, kind) if is_text else pa.array(values, kind.arrow)
    return pa.RecordBatch.from_pydict(arrays)


def _build_texts(values: list[Any], kind: ColumnType) -> pa.Array:
    """Return strings or JSON texts as an array, which is a dictionary if several rows share one Python object.

    A small request can give one long text to very many rows, and the writer measures the rows before it expands them.
    """
    ids = np.fromiter(map(id, values), np.int64, len(values))
    is_null = ids == id(None)
    rows = np.flatnonzero(~is_null)
    distinct, firsts = np.unique(ids[rows], return_index=True)
    codes = None
    if len(distinct) < len(rows):
        codes = pa.array(np.searchsorted(distinct, ids), pa.int32(), mask=is_null)
        values = [values[row] for row in rows[firsts].tolist()]
    if kind.arrow is None:
        return json_column(values, codes)
    texts = pa.array(values, kind.arrow)
    return texts if codes is None else pa.DictionaryArray.from_arrays(codes, texts)
