"""Collects decoded records as rows of tables whose columns a protocol fixes, as Prometheus and OTLP do.

A `FixedTable` declares each column once, with its SQL type and its Arrow type. Both the table's template and its
batches are derived from that.
"""

from __future__ import annotations

import operator
from collections.abc import Mapping, Sequence
from dataclasses import field
from itertools import compress, repeat
from typing import Any, Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.errors import BadRequest, BodyTooLarge, CrateError
from cratepy.model.catalog.names import quoted_name
from cratepy.protocols.decoding.allowances import Allowance
from cratepy.protocols.decoding.batches import (
    PARTITION_COLUMN,
    PLACEMENT_COLUMN,
    Batch,
    FlatRows,
    OnDuplicate,
    Outcome,
    TableBatch,
    TableTemplate,
    TupleBatch,
    json_column,
    table_name,
)
from cratepy.protocols.decoding.decoded_rows import DecodedSeries, Rows, divide_columns, expand_rows
from cratepy.resources.work_budget import is_on_event_loop, spend_work
from cratepy.support.records import dataclass

#: The memory of a decoded request of remote write or OTLP whose few records may be written as tuples.
INGEST_TUPLES_BYTES_MAX: Final = 512 * limits.KIB
#: The values of one record by column name. A column that is missing is NULL.
Row = dict[str, Any]

#: The primary keys of the tables that exist, by their names.
TableKeys = Mapping[str, Sequence[str]]

_NOTHING_SHARED: Final[Row] = {}
#: The memory of a row apart from its texts and lists, for each of its columns.
_CELL_BYTES: Final = 64
#: The work for a record, beyond what its memory stands for.
_RECORD_NS: Final = 8_000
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
#: The option of an index for the words of logs. A table is created without it while the cluster cannot use it.
LOG_WORDS: Final = " WITH (analyzer = 'logs')"
#: The line of a log record.
LOG_TEXT: Final = ColumnType(f"TEXT INDEX USING FULLTEXT{LOG_WORDS}", pa.string())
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
    #: See `TableTemplate`.
    target: tuple[str, str] | None = None
    #: The columns that repeat what other columns say, so that a user's own table may lack them.
    derived: frozenset[str] = frozenset()
    #: In a table of time series, the columns that describe a series instead of one of its points.
    series_columns: frozenset[str] = frozenset()
    on_duplicate: OnDuplicate = OnDuplicate.SKIP
    #: See `TableBatch`.
    is_repeated: bool = False

    def find_key(self, keys: TableKeys) -> list[str]:
        """Return the primary key that the table has or will have, without its generated columns."""
        return [name for name in keys.get(self.name, self.key) if name not in (PARTITION_COLUMN, PLACEMENT_COLUMN)]

    def build_template(self) -> TableTemplate:
        """Return the template from which the table is created if it does not exist."""
        return TableTemplate(
            columns=", ".join(f"{quoted_name(name)} {kind.sql}" for name, kind in self.columns.items()),
            time_column="time" if "time" in self.columns else None,
            key=self.key,
            routing=self.key[0] if self.key else None,
            sort_key=self.sort_key,
            target=self.target,
            settings={"mapping.keep_conflicts": True},
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class ColumnRows:
    """The valid records of one table as a batch, with the position of each."""

    rows: Rows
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


@dataclass(frozen=True, slots=True)
class _TableRows:
    """The records of one table. Each has its own values, and those that it shares with its neighbours."""

    table: FixedTable
    unshared: list[Row] = field(default_factory=list)
    shared: list[Row] = field(default_factory=list)
    positions: list[int] = field(default_factory=list)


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
        self._tables: dict[str, _TableRows] = {}
        self._columns: list[tuple[FixedTable, ColumnRows]] = []
        #: The records so far, which is the position of the last one.
        self.count = 0
        self._first_damage: CrateError | None = None

    @property
    def is_empty(self) -> bool:
        """Whether no record has been added or refused."""
        return not self.count

    def add(self, table: FixedTable, row: Row, extra_bytes: int = 0, *, shared: Row = _NOTHING_SHARED) -> None:
        """Add the next record as a row of the table. ``extra_bytes`` is the memory of its unshared JSON and lists.

        ``shared`` has further columns, which no row of the table has itself. Neighbours pass the same object.
        """
        self.allowance.take(_CELL_BYTES * (len(row) + len(shared)) + extra_bytes)
        rows = self._tables.get(table.name) or self._tables.setdefault(table.name, _TableRows(table))
        rows.unshared.append(row)
        rows.shared.append(shared)
        rows.positions.append(self.advance(1))

    def add_all(self, table: FixedTable, rows: Sequence[Row], *, shared: Row) -> None:
        """Do what :meth:`add` does for each of some rows. The caller counts the memory of their JSON and lists."""
        # Four more cells allow for values that the caller sets later.
        self.allowance.take(_CELL_BYTES * (sum(map(len, rows)) + len(rows) * (len(shared) + 4)))
        table_rows = self._tables.get(table.name) or self._tables.setdefault(table.name, _TableRows(table))
        table_rows.unshared.extend(rows)
        table_rows.shared.extend([shared] * len(rows))
        table_rows.positions.extend(range(self.count + 1, self.advance(len(rows)) + 1))

    def get_shared_rows(self, table: FixedTable) -> list[Row]:
        """Return the ``shared`` columns of each row that has been added. The caller may replace the list's items."""
        return self._tables[table.name].shared

    def add_rows(self, table: FixedTable, rows: list[Row], positions: list[int]) -> None:
        """Add all records of a table at once as rows. They have got their positions from :meth:`advance`."""
        self._tables[table.name] = _TableRows(table, rows, [_NOTHING_SHARED] * len(rows), positions)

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

    def is_small(self, tuples_max: int) -> bool:
        """Return True if the records are few and small enough for tuples."""
        # The memory includes what is set aside for parsing protobuf, which exceeds the limit for a few kilobytes.
        is_light = is_on_event_loop() or self.allowance.used_bytes <= INGEST_TUPLES_BYTES_MAX
        return is_light and self.count <= tuples_max

    def build_batches(self, keys: TableKeys, *, tuples_max: int = 0) -> list[Batch]:
        """Return a batch for each table that has rows. Up to ``tuples_max`` small rows may be a `TupleBatch`.

        Raises CrateError if there are no rows but malformed records, because the body is then probably something else.
        """
        if not self._tables and not self._columns and self._first_damage is not None:
            raise self._first_damage
        is_small = self.is_small(tuples_max)
        built: list[tuple[int, Batch]] = []
        for table, columns in self._columns:
            built.append((int(columns.positions[0]), self._make_batch(table, columns, keys)))
        for rows in self._tables.values():
            conflicts = np.array(sorted(_find_conflicts(rows, rows.table.find_key(keys))), np.int64)
            batch: Batch | None = self._try_tuples(rows) if is_small and not len(conflicts) else None
            built.append(
                (rows.positions[0], batch or self._make_batch(rows.table, _build_columns(rows, conflicts), keys))
            )
        return [batch for _, batch in sorted(built, key=lambda entry: entry[0])]

    def _make_batch(self, table: FixedTable, columns: ColumnRows, keys: TableKeys) -> TableBatch:
        """Return the batch of a table's rows, and refuse those that conflict with an earlier one."""
        target, batch, positions = table_name(self._schema, table.name), columns.rows, columns.positions
        if len(columns.conflicts):
            key = ", ".join(table.find_key(keys))
            reason = f"An earlier record of the request has the same key ({key}) but other values"
            self.outcome.refuse(positions[columns.conflicts], BadRequest(reason), table=target)
            self.outcome.repeated += len(columns.conflicts)
            kept: np.ndarray = np.delete(np.arange(len(positions)), columns.conflicts)
            rest, positions = expand_rows(batch).take(kept), positions[kept]
            batch = rest.select([name for name in rest.schema.names if rest[name].null_count < len(kept)])
        if table.series_columns and not isinstance(batch, DecodedSeries):
            batch = divide_columns(batch, table.series_columns)
        return TableBatch(
            table=target,
            build_template=table.build_template,
            rows=batch,
            on_duplicate=table.on_duplicate,
            positions=positions,
            derived=table.derived,
            flat=columns.flat,
            is_repeated=table.is_repeated,
        )

    def _try_tuples(self, rows: _TableRows) -> TupleBatch | None:
        """Return a table's rows as tuples, or None if they are merged or hold a NaN, whose bits may have a meaning."""
        table = rows.table
        if table.on_duplicate is not OnDuplicate.SKIP:
            return None
        parts = rows.shared, rows.unshared
        columns = {name: _list_values(part, name) for part in parts for name in set[str]().union(*part)}
        for name, values in columns.items():
            if table.columns[name] is DOUBLE and any(map(operator.ne, values, values)):
                return None
            if table.columns[name].arrow is TEXT.arrow and bytes in map(type, values):
                columns[name] = [value.decode() if type(value) is bytes else value for value in values]
        return self.make_tuples(table, columns, rows.positions)

    def make_tuples(self, table: FixedTable, columns: Mapping[str, list[Any]], positions: list[int]) -> TupleBatch:
        """Return a few records as tuples, given the values of each column. No key of theirs may conflict."""
        names = tuple(
            [name for name in table.columns if name in columns and columns[name].count(None) < len(positions)]
        )
        tuples = list(zip(*map(columns.__getitem__, names), strict=True))

        def to_batch(indexes: Sequence[int]) -> TableBatch:
            values = [dict(zip(names, tuples[index], strict=True)) for index in indexes]
            rows = _TableRows(table, values, [_NOTHING_SHARED] * len(values), [positions[index] for index in indexes])
            return self._make_batch(table, _build_columns(rows, np.arange(0)), {})

        return TupleBatch(
            table=table_name(self._schema, table.name),
            shape=(table.name, names),
            list_columns=lambda: {name: table.columns[name].arrow for name in names},
            rows=tuples,
            to_batch=to_batch,
            derived=table.derived,
            positions=positions,
        )

    def advance(self, count: int) -> int:
        """Count more records, and return the position of the last one."""
        spend_work(_RECORD_NS * count)
        self.count += count
        if self.count > limits.INGEST_RECORDS_MAX:
            raise BodyTooLarge(f"A request may have {limits.INGEST_RECORDS_MAX:,} records. Send smaller batches.")
        return self.count


def _find_conflicts(rows: _TableRows, key: Sequence[str]) -> set[int]:
    """Return the indexes of the rows that the table would skip although they differ from the first with their key."""
    if not key or rows.table.on_duplicate is not OnDuplicate.SKIP or not rows.table.columns.keys() >= set(key):
        return set()
    columns = (_list_values(rows.shared if name in rows.shared[0] else rows.unshared, name) for name in key)
    values = list(zip(*columns, strict=True))
    try:
        if len(set(values)) == len(values):
            return set()
    except TypeError:  # A user's table has an array in its key.
        return set()
    firsts: dict[tuple[Any, ...], int] = {}
    pairs = ((index, firsts.setdefault(value, index)) for index, value in enumerate(values))
    return {
        row for row, first in pairs if any(_differs(part[row], part[first]) for part in (rows.unshared, rows.shared))
    }


def _list_values(rows: Sequence[Row], name: str) -> list[Any]:
    return list(map(dict.get, rows, repeat(name)))


def _differs(row: Row, other: Row) -> bool:
    """Return True if two rows have different values. A NaN equals a NaN."""
    if row == other:
        return False
    pairs = ((row.get(name), other.get(name)) for name in row.keys() | other.keys())
    return any(
        first != two and (not isinstance(first, float | list) or repr(first) != repr(two)) for first, two in pairs
    )


def name_enum(number: int, names: Sequence[str]) -> str:
    """Return the name of a member of a protobuf enum, or its number if a later version of the protocol has added it."""
    return names[number] if 0 <= number < len(names) else str(number)


def _build_columns(rows: _TableRows, conflicts: np.ndarray) -> ColumnRows:
    return ColumnRows(rows=_build_batch(rows), positions=np.array(rows.positions), conflicts=conflicts)


def _build_batch(rows: _TableRows) -> pa.RecordBatch:
    """Return the rows as a batch, without the columns that are NULL in all of them."""
    is_first = np.diff(np.fromiter(map(id, rows.shared), np.int64, len(rows.shared)), prepend=0) != 0
    shared, indexes = list(compress(rows.shared, is_first.tolist())), np.cumsum(is_first) - 1
    arrays = build_arrays(rows.table, shared, indexes) | build_arrays(rows.table, rows.unshared, None)
    return pa.RecordBatch.from_pydict({name: arrays[name] for name in rows.table.columns if name in arrays})


def build_arrays(table: FixedTable, rows: Sequence[Row], indexes: np.ndarray | None) -> dict[str, pa.Array]:
    """Return the columns of the rows at the indexes, or of all rows, without those that are NULL in every row."""
    arrays, names = {}, set[str]().union(*rows)
    assert names <= table.columns.keys(), names
    for name, kind in table.columns.items():
        if name in names and (values := _list_values(rows, name)).count(None) < len(values):
            if kind.arrow in (None, TEXT.arrow):
                arrays[name] = build_texts(values, kind, indexes)
            else:
                array = pa.array(values, kind.arrow)
                arrays[name] = array if indexes is None else array.take(indexes)
    return arrays


def build_texts(values: list[Any], kind: ColumnType, indexes: np.ndarray | None) -> pa.Array:
    """Return strings or JSON texts as an array, in which row ``i`` has ``values[indexes[i]]`` if there are indexes.

    Texts that are equal are a dictionary. A small request can give one long text to very many rows, and the writer
    measures the rows before it expands them.
    """
    numbers = {
        value: number for number, value in enumerate(value for value in dict.fromkeys(values) if value is not None)
    }
    codes = None
    if indexes is not None or len(numbers) < len(values) - values.count(None):
        found = np.fromiter(map(numbers.get, values, repeat(-1)), np.int32, len(values))
        found = found if indexes is None else found[indexes]
        codes, values = pa.array(found, mask=found < 0), list(numbers)
    if kind.arrow is None:
        return json_column(values, codes)
    texts = pa.array(values, kind.arrow)
    return texts if codes is None else pa.DictionaryArray.from_arrays(codes, texts)
