"""Sequences: those of CREATE SEQUENCE, and those of ``serial`` and identity columns.

The sequence of a column is part of its table's definition, so it is renamed, copied and dropped with the table. How far a sequence has come
is a :class:`Counter` in the cluster state.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterable, Iterator

import msgspec

from cratepy.model.names import RelationName, quote_identifier
from cratepy.model.schema import ColumnDefinition, SequenceOptions, TableDefinition


class SequenceDefinition(msgspec.Struct, frozen=True, gc=False, kw_only=True, omit_defaults=True):
    name: RelationName
    oid: int
    options: SequenceOptions
    #: Oids of the table and the column whose own sequence it is, and their names.
    owner: tuple[int, int] | None = None
    table: str = ""
    column: str = ""

    @property
    def key(self) -> str:
        """Of its counter; never used again."""
        return str(self.oid) if self.owner is None else f"{self.owner[0]}.{self.owner[1]}"

    @property
    def guarded_as(self) -> tuple[str, str]:
        """The schema and relation whose privileges hold for it."""
        return self.name.schema, self.table or self.name.name

    @property
    def sql_name(self) -> str:
        return f"{quote_identifier(self.name.schema)}.{quote_identifier(self.name.name)}"

    @property
    def default_sql(self) -> str:
        """The DEFAULT of a column that takes its numbers."""
        return "nextval('{}'::regclass)".format(self.sql_name.replace("'", "''"))


class Counter(msgspec.Struct, frozen=True, gc=False):
    """``last`` is the last number that a node has reserved or, unless ``is_taken``, the first to come.

    ``epoch`` rises when somebody sets the counter: nodes give up the ranges that they have reserved before.
    """

    last: int
    is_taken: bool = True
    epoch: int = 0


def own_sequence(table: TableDefinition, column: ColumnDefinition) -> SequenceDefinition:
    assert column.identity is not None
    return SequenceDefinition(
        name=RelationName(table.name.schema, f"{table.name.name}_{column.name}_seq"),
        oid=0x6000_0000 | (zlib.crc32(f"sequence {table.oid}.{column.oid}".encode()) & 0x1FFF_FFFF),
        options=column.identity.options,
        owner=(table.oid, column.oid),
        table=table.name.name,
        column=column.name,
    )


def own_sequences(tables: Iterable[TableDefinition]) -> Iterator[SequenceDefinition]:
    for table in tables:
        yield from (own_sequence(table, column) for column in table.columns if column.identity and table.is_relation)


def shown_default(table: TableDefinition, column: ColumnDefinition) -> str | None:
    """The DEFAULT as catalogs tell it."""
    is_serial = column.identity is not None and column.identity.kind == "serial"
    return own_sequence(table, column).default_sql if is_serial else column.default_sql
