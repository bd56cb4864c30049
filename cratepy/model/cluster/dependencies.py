"""Finds the tables and catalog objects that depend on a type, a function, a foreign server or a sequence."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from cratepy.model.catalog.catalog_objects import (
    CatalogObject,
    ForeignServer,
    ForeignTable,
    UserFunction,
    UserMapping,
    UserType,
    user_types_in,
)
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.sequences import SequenceDefinition
from cratepy.model.cluster.state import ClusterState
from cratepy.types.data_types import DataType
from cratepy.types.registry import type_oid


def find_dependents(state: ClusterState, used: CatalogObject) -> Iterator[tuple[RelationName, str]]:
    """Yield the name of each table or object that uses the given object, with a description for error messages."""

    def is_in(outer: DataType) -> bool:
        return isinstance(used, UserType) and type_oid(used.type) in map(type_oid, user_types_in(outer))

    if isinstance(used, ForeignServer):
        for known in state.objects.values():
            if isinstance(known, UserMapping | ForeignTable) and known.server == used.name.name:
                yield known.name, known.key
    if not isinstance(used, UserType | UserFunction):
        return
    for table in (table.definition for table in state.tables.values() if table.definition.is_relation):
        places = [f"column '{column.name}'" for column in table.columns if is_in(column.type)]
        places += [place for place, text in list_expressions(table) if used.sql_name in text]
        yield from ((table.name, f"{place} of table '{table.name}'") for place in places)
    yield from ((known.name, key) for key, known in state.objects.items() if any(map(is_in, known.types)))


def find_tables_with_default(state: ClusterState, sequences: Iterable[SequenceDefinition]) -> list[TableDefinition]:
    """Return the tables and partitions in which a column default takes values from one of the sequences."""
    defaults = {sequence.default_sql for sequence in sequences}
    tables = (table.definition for table in state.tables.values())
    return [table for table in tables if any(column.default_sql in defaults for column in table.columns)]


def list_expressions(table: TableDefinition) -> Iterator[tuple[str, str]]:
    """Yield a description and the SQL text of each default, generated column, check and query of a table."""
    yield from ((f"column '{c.name}'", c.generated_sql or c.default_sql or "") for c in table.columns)
    yield from ((f"column '{part.path}'", part.sql) for part in table.part_defaults)
    yield from ((f"constraint '{check.name}'", check.sql) for check in table.checks)
    if table.materialized is not None:
        yield "the query", table.materialized.sql
