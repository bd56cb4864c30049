"""Finds and names indexes, which share the names of their schema with its tables, views and sequences.

The state also has entries for partitions and for the hidden targets of resizes. ``is_relation`` is false for those.
"""

from __future__ import annotations

from collections.abc import Collection

from msgspec.structs import replace

from cratepy.model.catalog.foreign_keys import list_foreign_keys
from cratepy.model.catalog.index_text import ListedIndex, list_indexes, name_index_columns
from cratepy.model.catalog.names import POSTGRES_NAME_BYTES_MAX, RelationName, truncate_name
from cratepy.model.catalog.schema import TableDefinition, primary_key_name, with_primary_key_name
from cratepy.model.cluster.state import ClusterState


def find_indexes(state: ClusterState, name: RelationName) -> list[ListedIndex]:
    """Return the indexes with a name. Statements that ran at the same time may have given it to several."""
    tables = (entry.definition for entry in state.tables.values() if entry.definition.name.schema == name.schema)
    return [index for table in tables if table.is_relation for index in list_indexes(table) if index.name == name]


def list_taken_names(state: ClusterState, schema: str, *, without_table: RelationName | None = None) -> set[str]:
    """Return the names that a new index of a schema cannot have, optionally without those of one table."""
    names = [*(view.name for view in state.views.values()), *(sequence.name for sequence in state.all_sequences())]
    for table in (entry.definition for entry in state.tables.values()):
        if table.name.schema == schema and table.is_relation and table.name != without_table:
            names += (table.name, *(index.name for index in list_indexes(table)))
    return {name.name for name in names if name.schema == schema}


def list_constraint_names(table: TableDefinition) -> set[str]:
    """Return the names of a table's checks, foreign keys and indexes, which include that of its primary key."""
    return {
        *(check.name for check in table.checks),
        *(index.name.name for index in list_indexes(table)),
        *(key.name for key in list_foreign_keys(table)),
    }


def name_indexes(state: ClusterState, table: TableDefinition) -> TableDefinition:
    """Give a name such as ``orders_day_idx`` to each index of a table whose name is missing or already taken."""
    if not table.sorted_indexes or not table.is_relation:
        return table
    taken = list_taken_names(state, table.name.schema, without_table=table.name)
    indexes = list(table.sorted_indexes)
    for position, index in enumerate(indexes):
        if not index.name or index.name in taken:
            siblings = {other.name for other in indexes}
            ending = "key" if index.is_constraint else "idx"
            name = choose_name(table.name.name, "_".join(name_index_columns(index)), ending, taken | siblings)
            indexes[position] = replace(index, name=name)
    return replace(table, sorted_indexes=tuple(indexes))


def name_primary_key(state: ClusterState, table: TableDefinition) -> TableDefinition:
    """Call an unnamed primary key ``t_pkey1`` if ``t_pkey`` is taken, as after an earlier ``t`` was renamed.

    The name of a table is shortened in it if that of the key would be too long for PostgreSQL.
    """
    if not table.primary_key or table.primary_key_name is not None:
        return table
    taken = list_taken_names(state, table.name.schema, without_table=table.name)
    name = primary_key_name(table)
    if name not in taken and name == truncate_name(name):
        return table
    return with_primary_key_name(table, choose_name(table.name.name, "", "pkey", taken))


def choose_name(table: str, columns: str, ending: str, taken: Collection[str]) -> str:
    """Return the name that PostgreSQL would generate for an index or a constraint, such as ``users_email_key1``."""
    # The endings are "key", "key1", "key2" and so on. With one more than there are taken names, one is free.
    names = (_join_name(table, columns, f"{ending}{number or ''}") for number in range(len(taken) + 1))
    return next(name for name in names if name not in taken)


def _join_name(table: str, columns: str, ending: str) -> str:
    """Join the parts of a name, and shorten the longer of the first two until it fits, as PostgreSQL does."""
    table, columns = table[:POSTGRES_NAME_BYTES_MAX], columns[:POSTGRES_NAME_BYTES_MAX]
    while True:
        name = "_".join(filter(None, (table, columns, ending)))
        if len(name.encode()) <= POSTGRES_NAME_BYTES_MAX:
            return name
        if len(table) > len(columns):
            table = table[:-1]
        else:
            columns = columns[:-1]
