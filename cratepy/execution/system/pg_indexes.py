"""Provides ``pg_index`` and ``pg_indexes``, and tells the other catalogs about the indexes and their columns.

A ``ListedIndex`` is an index with its oid, name and table. Its ``declared`` is what CREATE INDEX or a constraint has
defined, or None for the primary key, and its ``definition`` describes either. A ``source`` such as ``c7`` is the name
in storage of the column with that oid.
"""

from __future__ import annotations

from collections.abc import Iterator

from cratepy.execution.system.information_schema import user_tables
from cratepy.execution.system.pg_types import OPERATOR_CLASS_OID
from cratepy.execution.system.view import Row, SystemView
from cratepy.functions.catalog.pg_functions import is_dumping, shows_postgres_sql
from cratepy.model.catalog.index_text import IndexPrinter, ListedIndex, list_indexes, name_index_columns
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.subcolumns import get_key_column, split_path
from cratepy.storage.index.allowances import find_failure
from cratepy.types.data_types import DataType


def list_selected_indexes(view: SystemView) -> Iterator[ListedIndex]:
    """Yield the indexes that the query may ask about by their own names or oids."""
    for table in user_tables(view.state):
        yield from (index for index in list_indexes(table) if view.selects(index.oid, index.name))


def list_index_columns(view: SystemView, listed: ListedIndex) -> list[tuple[str, DataType]]:
    """Return the name and the type of each column of an index."""
    table, index = listed.table, listed.declared
    if index is None:
        return [(name, get_key_column(table, name).type) for name in table.primary_key]
    types = {f"c{c.oid}": c.declared_type if view.has_postgres_types else c.type for c in table.columns}
    pairs = zip(name_index_columns(index), index.columns, strict=True)
    return [(name, types.get(key.source, key.type)) for name, key in pairs]


def number_key_columns(table: TableDefinition) -> list[int]:
    """Return the 1-based numbers of the primary key's columns. A sub-column has the number of its top-level column."""
    numbers = {column.name: number for number, column in enumerate(table.columns, start=1)}
    return [numbers[name if name in numbers else split_path(name)[0]] for name in table.primary_key]


def number_index_columns(listed: ListedIndex) -> list[int]:
    """Return the number in its table of each column of an index, or 0 for an expression."""
    if listed.declared is None:
        return number_key_columns(listed.table)
    numbers = {f"c{column.oid}": number for number, column in enumerate(listed.table.columns, start=1)}
    return [numbers.get(key.source, 0) for key in listed.declared.columns]


def pg_index(view: SystemView) -> Iterator[Row]:
    printer = IndexPrinter(shows_postgres_sql(view.context))
    for listed in (listed for table in view.list_selected_tables() for listed in list_indexes(table)):
        index, numbers = listed.definition, number_index_columns(listed)
        expressions = (key for key, number in zip(index.columns, numbers, strict=True) if not number)
        yield {
            "indexrelid": listed.oid,
            "indrelid": listed.table.oid,
            "indnatts": len(numbers),
            "indnkeyatts": len(index.keys),
            "indisunique": index.is_unique,
            "indisenforced": index.refuses_duplicates,
            "indnullsnotdistinct": index.nulls_are_equal,
            "indisprimary": listed.declared is None,
            "indisexclusion": False,
            "indimmediate": not index.deferral,
            "indisclustered": False,
            "indisvalid": _is_valid(view, listed),
            "indcheckxmin": False,
            "indisready": index.is_ready,
            "indislive": True,
            "indisreplident": False,
            "indkey": numbers,
            "indcollation": [0] * len(index.keys),
            "indclass": [OPERATOR_CLASS_OID] * len(index.keys),
            # PostgreSQL's bits are 1 for DESC and 2 for NULLS FIRST.
            "indoption": [key.is_descending + 2 * key.has_nulls_first for key in index.keys],
            "indexprs": ", ".join(map(printer.format_expression, expressions)) or None,
            "indpred": index.condition and printer.format_expression(index.condition),
        }


def _is_valid(view: SystemView, listed: ListedIndex) -> bool:
    """Return ``indisvalid``. It is False while the old rows are checked, and for a failed or violated index."""
    index = listed.definition
    if not listed.table.is_verified(index):
        return False
    if is_dumping(view.context):
        # pg_dump leaves out an invalid index. We use that to hide an index that is recorded but not enforced, because
        # creating it would make the restore fail.
        return index.is_enforced
    return not (index.may_have_duplicates or find_failure(listed.table, index))


def pg_stat_user_indexes(view: SystemView) -> Iterator[Row]:
    """Yield the names of the indexes, without statistics. drizzle-kit finds the indexes of constraints here."""
    for listed in list_selected_indexes(view):
        yield {
            "relid": listed.table.oid,
            "indexrelid": listed.oid,
            "schemaname": listed.name.schema,
            "relname": listed.table.name.name,
            "indexrelname": listed.name.name,
        }


def pg_indexes(view: SystemView) -> Iterator[Row]:
    printer = IndexPrinter(shows_postgres_sql(view.context))
    for listed in list_selected_indexes(view):
        yield {
            "schemaname": listed.name.schema,
            "tablename": listed.table.name.name,
            "indexname": listed.name.name,
            "indexdef": printer.format_statement(listed),
        }
