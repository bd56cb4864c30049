"""Defines sequences, both those of CREATE SEQUENCE and those of ``serial`` and identity columns.

A column's sequence is part of its table's definition, so it is renamed, copied and dropped with the table. The position
of a sequence is a :class:`Counter` in the cluster state.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterable, Iterator

import msgspec

from cratepy.model.catalog.names import RelationName, quote_identifier
from cratepy.model.catalog.schema import ColumnDefinition, SequenceOptions, TableDefinition


class SequenceDefinition(msgspec.Struct, frozen=True, gc=False, kw_only=True, omit_defaults=True):
    """A sequence's name and options. ``owner`` is None unless it belongs to a serial or identity column."""

    name: RelationName
    oid: int
    options: SequenceOptions
    #: For a column's sequence, the oids of the table and the column, followed by their names.
    owner: tuple[int, int] | None = None
    table: str = ""
    column: str = ""

    @property
    def key(self) -> str:
        """The key of the sequence's counter in the cluster state. It is never reused."""
        return str(self.oid) if self.owner is None else f"{self.owner[0]}.{self.owner[1]}"

    @property
    def privilege_target(self) -> tuple[str, str]:
        """The schema and relation whose privileges apply to the sequence: its table's if it belongs to a column."""
        return self.name.schema, self.table or self.name.name

    @property
    def sql_name(self) -> str:
        """Return the schema-qualified name, quoted for SQL."""
        return f"{quote_identifier(self.name.schema)}.{quote_identifier(self.name.name)}"

    @property
    def default_sql(self) -> str:
        """The ``nextval(…)`` expression that is the DEFAULT of a column which uses this sequence."""
        return "nextval('{}'::regclass)".format(self.sql_name.replace("'", "''"))


class Counter(msgspec.Struct, frozen=True, gc=False):
    """The position of a sequence. ``last`` is the last value that a node has reserved or, unless ``is_taken``, the next
    value.

    ``epoch`` rises when the counter is set explicitly, which makes nodes discard the ranges that they reserved earlier.
    """

    last: int
    is_taken: bool = True
    epoch: int = 0
    #: True until the first reservation after a restore, which also skips the values that the column has.
    is_restored: bool = False


class SavedSequence(msgspec.Struct, frozen=True, gc=False):
    """A sequence of CREATE SEQUENCE in a snapshot. It has no counter if it was never used."""

    name: RelationName
    options: SequenceOptions
    counter: Counter | None

    def is_continued_by(self, existing: SequenceDefinition) -> bool:
        """Return True if an existing sequence of this name counts in the same direction."""
        return existing.options.increment * self.options.increment > 0


def choose_farther(first: Counter, second: Counter, increment: int) -> Counter:
    """Return the counter whose next value comes later in a sequence with this increment, or else the first."""
    first_next = first.last + increment * first.is_taken
    second_next = second.last + increment * second.is_taken
    return second if (second_next - first_next) * increment > 0 else first


def own_sequence(table: TableDefinition, column: ColumnDefinition) -> SequenceDefinition:
    """Return the definition of the sequence that belongs to a ``serial`` or identity column."""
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
    """Yield the sequences of all ``serial`` and identity columns of these tables."""
    for table in tables:
        yield from (own_sequence(table, column) for column in table.columns if column.identity and table.is_relation)


def shown_default(table: TableDefinition, column: ColumnDefinition) -> str | None:
    """Return a column's DEFAULT as the catalogs show it. For a ``serial`` column this is a call of ``nextval``."""
    is_serial = column.identity is not None and column.identity.kind == "serial"
    return own_sequence(table, column).default_sql if is_serial else column.default_sql
