"""Describes the indexes of a table, including that of its primary key, as PostgreSQL's catalogs do.

An index of ``lower(email)`` is printed as ``CREATE INDEX users_idx ON doc.users USING btree (lower(email))``, for
example. Its keys are stored as SQL, which may have a *mark*: a comment that says whether the SQL has CrateDB's or
PostgreSQL's meaning. A session with the other compatibility is shown that comment, so that it can run the text again.

``print_bare_expression`` returns a pair: the SQL without outer parentheses, and the name of its column or function.
That name is empty for any other expression, such as ``a + b``.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from cratepy.model.catalog.keywords import format_identifier
from cratepy.model.catalog.names import RelationName, quoted_name
from cratepy.model.catalog.oids import PRIMARY_KEY_INDEX_OFFSET, index_oid
from cratepy.model.catalog.schema import TableDefinition, primary_key_name
from cratepy.model.catalog.sorted_indexes import IndexKey, SortedIndexDefinition
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.model.catalog.stored_compatibility import is_postgres_sql, mark_expression, without_mark
from cratepy.model.catalog.stored_sql import print_bare_expression


class ListedIndex(NamedTuple):
    """An index as a relation of the catalogs."""

    oid: int
    name: RelationName
    table: TableDefinition
    #: None for the index of the primary key.
    declared: SortedIndexDefinition | None

    @property
    def definition(self) -> SortedIndexDefinition:
        """The declared index, or one that describes the primary key."""
        if self.declared is not None:
            return self.declared
        keys = tuple(IndexKey(sql=quoted_name(name), is_neutral=True) for name in self.table.primary_key)
        return SortedIndexDefinition(name=self.name.name, keys=keys, is_unique=True, is_constraint=True)


def list_indexes(table: TableDefinition) -> Iterator[ListedIndex]:
    """Yield the index of a table's primary key, and then those of CREATE INDEX and UNIQUE."""
    schema = table.name.schema
    if table.primary_key:
        yield ListedIndex(
            table.oid + PRIMARY_KEY_INDEX_OFFSET, RelationName(schema, primary_key_name(table)), table, None
        )
    for index in table.sorted_indexes:
        yield ListedIndex(index_oid(table.oid, index.number), RelationName(schema, index.name), table, index)


def list_unique_constraints(table: TableDefinition) -> Iterator[ListedIndex]:
    """Yield the UNIQUE constraints for PostgreSQL's catalogs, where one on a sub-column is only an index."""
    for listed in list_indexes(table):
        index = listed.declared
        # A key's source is its name in storage: "c5" for a column, "c5['a']" for a sub-column, and "" for an
        # expression. Only the first is alphanumeric.
        if index is not None and index.is_constraint and all(key.source.isalnum() for key in index.keys):
            yield listed


def name_index_columns(index: SortedIndexDefinition) -> list[str]:
    """Return a distinct name for each column of an index: that of its column or function, or ``expr``."""
    names: list[str] = []
    for key in index.columns:
        stem = print_bare_expression(without_mark(key.sql))[1] or "expr"
        # These are "lower", "lower1", "lower2" and so on.
        candidates = (f"{stem}{number or ''}" for number in range(len(names) + 1))
        names.append(next(name for name in candidates if name not in names))
    return names


class IndexPrinter(NamedTuple):
    """Prints SQL for a session with PostgreSQL's compatibility or without it. Pretty SQL has fewer parentheses."""

    is_postgres: bool
    is_pretty: bool = False

    def format_statement(self, listed: ListedIndex, table_sql: str = "") -> str:
        """Return the CREATE INDEX statement. It has the qualified name of the table unless another is given."""
        index, table = listed.definition, listed.table.name
        text = (
            f"CREATE {'UNIQUE INDEX' if index.is_unique else 'INDEX'} {format_identifier(index.name)} "
            f"ON {table_sql or format_identifier(table.schema, table.name)} "
            f"USING {index.method} ({', '.join(map(self._format_key, index.keys))})"
        )
        text += self._format_included(index) + _format_nulls(index) + _format_options(index)
        return text if index.condition is None else f"{text} WHERE {self.format_expression(index.condition)}"

    def format_constraint(self, index: SortedIndexDefinition, *, has_options: bool = False) -> str:
        """Return a constraint without its name, such as ``UNIQUE (a, b)``."""
        keys = ", ".join(print_bare_expression(without_mark(key.sql))[0] for key in index.keys)
        text = f"UNIQUE{_format_nulls(index)} ({keys}){self._format_included(index)}"
        return f"{text}{_format_options(index) if has_options else ''} {index.deferral}".rstrip()

    def format_column(self, key: IndexKey) -> str:
        """Return a key without its order. Anything but a column or a call needs parentheses of its own."""
        _, name = print_bare_expression(without_mark(key.sql))
        return self.format_expression(key) if name else f"({self.format_expression(key)})"

    def format_expression(self, key: IndexKey) -> str:
        """Return a key or a condition as SQL, with its mark if this session would otherwise misread it."""
        text, name = print_bare_expression(without_mark(key.sql))
        # A neutral key means the same with either compatibility.
        if not key.is_neutral and is_postgres_sql(key.sql) != self.is_postgres:
            return mark_expression(text, is_postgres=not self.is_postgres)
        return text if name or self.is_pretty else f"({text})"

    def _format_key(self, key: IndexKey) -> str:
        words = [self.format_column(key), key.modifiers, "DESC" if key.is_descending else ""]
        # The default is not printed. It is NULLS FIRST for DESC, and NULLS LAST otherwise.
        if key.has_nulls_first != key.is_descending:
            words.append("NULLS FIRST" if key.has_nulls_first else "NULLS LAST")
        return " ".join(filter(None, words))

    def _format_included(self, index: SortedIndexDefinition) -> str:
        return f" INCLUDE ({', '.join(map(self.format_column, index.included))})" if index.included else ""


def _format_nulls(index: SortedIndexDefinition) -> str:
    return " NULLS NOT DISTINCT" if index.nulls_are_equal else ""


def _format_options(index: SortedIndexDefinition) -> str:
    options = (f"{format_identifier(name)}={quote_literal(value)}" for name, value in index.options)
    return f" WITH ({', '.join(options)})" if index.options else ""
