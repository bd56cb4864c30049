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
from cratepy.errors import BadRequest, BodyTooLarge
from cratepy.model.catalog.names import quoted_name
from cratepy.protocols.ingest.batches import OnDuplicate, Outcome, TableBatch, TableTemplate, json_column, table_name
from cratepy.records import dataclass

#: The values of one record by column name. A column that is missing is NULL.
Row = dict[str, Any]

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
    #: The columns that repeat what other columns say, so that a user's own table may lack them.
    derived: frozenset[str] = frozenset()
    on_duplicate: OnDuplicate = OnDuplicate.SKIP

    def build_template(self) -> TableTemplate:
        """Return the template from which the table is created if it does not exist."""
        return TableTemplate(
            columns=", ".join(f"{quoted_name(name)} {kind.sql}" for name, kind in self.columns.items()),
            time_column="time" if "time" in self.columns else None,
            key=self.key,
            routing=self.key[0] if self.key else None,
            settings={"mapping.keep_conflicts": True},
        )


class InvalidRecord(Exception):
    """A record breaks a rule of its protocol. The other records of the request are written."""


class RecordCollector:
    """Numbers the records of one request from 1, and collects the rows of the valid ones for each table."""

    def __init__(self, schema: str) -> None:
        #: The records that the decoder has refused.
        self.outcome = Outcome()
        self._schema = schema
        self._tables: dict[str, tuple[FixedTable, list[Row], list[int]]] = {}
        self._count = 0

    def add(self, table: FixedTable, row: Row) -> None:
        """Add the next record as a row of the table. Raises BodyTooLarge if the request has too many."""
        _, rows, positions = self._tables.get(table.name) or self._tables.setdefault(table.name, (table, [], []))
        rows.append(row)
        positions.append(self._advance(1))

    def refuse(self, error: InvalidRecord, count: int = 1) -> None:
        """Count the next records as refused. Raises BodyTooLarge if the request has too many."""
        self.outcome.refuse(range(self._count + 1, self._advance(count) + 1), BadRequest(str(error)))

    def build_batches(self) -> list[TableBatch]:
        """Return a batch for each table that has rows."""
        return [
            TableBatch(
                table=table_name(self._schema, table.name),
                build_template=table.build_template,
                rows=_build_batch(table, rows),
                on_duplicate=table.on_duplicate,
                positions=np.array(positions),
                derived=table.derived,
            )
            for table, rows, positions in self._tables.values()
        ]

    def _advance(self, count: int) -> int:
        """Count more records, and return the number of the last one."""
        self._count += count
        if self._count > limits.INGEST_RECORDS_MAX:
            raise BodyTooLarge(f"A request may have {limits.INGEST_RECORDS_MAX:,} records. Send smaller batches.")
        return self._count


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
