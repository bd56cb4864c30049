"""Creates databases, and checks that dropping one destroys nothing else.

A database is a schema that ``ClusterState.databases`` lists. Only a schema that did not exist can get onto that list,
so DROP DATABASE never deletes the tables of an application that merely connects with the schema's name.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from cratepy.cluster.metadata.foreign_keys import update_foreign_keys
from cratepy.errors import DatabaseAlreadyExists, DatabaseUnknown, DependentObjects, SchemaAlreadyExists
from cratepy.model.catalog.names import CATALOG_NAME, DEFAULT_SCHEMA, PUBLIC_SCHEMA, SYSTEM_SCHEMAS
from cratepy.model.catalog.temporary_schemas import PG_TEMP
from cratepy.model.cluster.dependencies import find_tables_with_default
from cratepy.model.cluster.state import ClusterState
from cratepy.model.cluster.view_dependencies import find_protected_views

#: The names with which clients connect in order to work with the whole cluster.
_STANDARD_DATABASES: Final = frozenset({CATALOG_NAME, "postgres", "template0", "template1"})
#: The schemas that applications use without creating them.
_STANDARD_SCHEMAS: Final = SYSTEM_SCHEMAS | {DEFAULT_SCHEMA, PUBLIC_SCHEMA}


def create_database(state: ClusterState, name: str) -> ClusterState:
    """Return the state with a new, empty database."""
    if name in state.databases or name in _STANDARD_DATABASES:
        raise DatabaseAlreadyExists(f'database "{name}" already exists')
    if name in _STANDARD_SCHEMAS or name.startswith(PG_TEMP) or _has_schema(state, name):
        # This must not be DatabaseAlreadyExists. A test runner such as Django's would then take the schema for its own
        # old test database, and empty its tables.
        raise SchemaAlreadyExists(f'Cannot create the database "{name}", because a schema has that name')
    schemas, databases = sorted({*state.schemas, name}), sorted({*state.databases, name})
    return replace(state, schemas=tuple(schemas), databases=tuple(databases))


def check_droppable(state: ClusterState, name: str) -> None:
    """Raise an error unless the name is that of a database, on which nothing in another schema depends."""
    if name not in state.databases:
        is_known = name in _STANDARD_DATABASES or _has_schema(state, name)
        hint = ". Only those that CREATE DATABASE has made can be dropped" if is_known else ""
        raise DatabaseUnknown(f'database "{name}" does not exist{hint}')
    sequences = [sequence for sequence in state.sequences.values() if sequence.name.schema == name]
    readers = find_protected_views(state, state.list_relation_names(name))
    dependents = [*readers, *find_tables_with_default(state, sequences)]
    if any(dependent.name.schema != name for dependent in dependents):
        raise DependentObjects(f'Cannot drop the database "{name}", because objects in other schemas depend on it')
    others = {uuid: table for uuid, table in state.tables.items() if table.definition.name.schema != name}
    # This is called only for its error, which it raises if an enforced foreign key refers to a table of the database.
    update_foreign_keys(state, replace(state, tables=others), cascade=False)


def _has_schema(state: ClusterState, name: str) -> bool:
    named = (*state.sequences.values(), *state.objects.values(), *state.views.values())
    return (
        name in state.schemas
        or any(known.name.schema == name for known in named)
        or any(table.definition.name.schema == name for table in state.tables.values())
    )
