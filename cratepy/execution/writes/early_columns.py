"""Gives a table the columns that the rows of a file need before they can be read, such as that of a key with dots.

They are usually added at once. If a partition of the table refuses rows, it is not known yet whether any row that has
them will be written. They are then only planned: the file is read against a private copy of the table, and the write
adds a planned column when an accepted row has a value for it.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager

from msgspec.structs import replace

from cratepy.cluster.service import ClusterService
from cratepy.execution.writes.planned_keys import PLANNED_KEYS, is_taken
from cratepy.execution.writes.refused_rows import has_refusing_partition
from cratepy.execution.writes.schema_evolution import definition_of, preview_change, submit_inferred_columns
from cratepy.model.catalog.inferred_changes import Author
from cratepy.model.catalog.inferred_types import mark_as_inferred
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.source_keys import choose_source_key
from cratepy.types.data_types import DataType, Field


class EarlyColumns:
    """The columns that one import adds or plans. Use it on the event loop."""

    def __init__(self, cluster: ClusterService, table_uuid: str, name: RelationName, author: Author) -> None:
        self.cluster = cluster
        self._table_uuid, self._name, self._author = table_uuid, name, author
        #: The type of each planned column, and the key that it is made for.
        self._types: dict[str, DataType] = {}
        self._keys: dict[str, str] = {}

    @contextmanager
    def writing(self) -> Iterator[None]:
        """Let the writes in the block know which keys the planned columns are made for."""
        token = PLANNED_KEYS.set(self._keys)
        try:
            yield
        finally:
            PLANNED_KEYS.reset(token)

    def list_planned(self) -> tuple[Field, ...]:
        """Return the planned columns that the table does not have yet, or has for another key."""
        table = definition_of(self.cluster, self._table_uuid, self._name)
        return tuple(
            Field(name, kind)
            for name, kind in self._types.items()
            if table.column(name) is None or is_taken(table, name, self._keys)
        )

    def read_definition(self) -> TableDefinition:
        """Return the latest definition of the table, with the planned columns, also where their names are taken."""
        return self._preview({}, {})

    async def add(self, types: dict[str, DataType], keys: Mapping[str, str]) -> TableDefinition:
        """Add or plan new columns, and return the definition that has them, as `submit_inferred_columns` does."""
        table = definition_of(self.cluster, self._table_uuid, self._name)
        types = {name: kind for name, kind in types.items() if table.column(name) is None}
        if types and not self._types and not has_refusing_partition(self.cluster.state, table.uuid):
            return await submit_inferred_columns(self.cluster, table, types, author=self._author, source_keys=keys)
        definition = self._preview(types, keys)
        self._keys.update({name: keys[name] for name in types if name in keys and name not in self._types})
        self._types = types | self._types
        return definition

    def _preview(self, types: dict[str, DataType], keys: Mapping[str, str]) -> TableDefinition:
        table = definition_of(self.cluster, self._table_uuid, self._name)
        if not (planned := types | {field.name: field.type for field in self.list_planned()}):
            return table
        sources = {name: choose_source_key(self._keys.get(name, keys.get(name, name)), name) for name in planned}
        if missing := {name: kind for name, kind in planned.items() if table.column(name) is None}:
            table = preview_change(self.cluster.state, table, missing, (), sources).tables[table.uuid].definition
        columns = (
            mark_as_inferred(replace(column, type=planned[column.name], source_key=sources[column.name]))
            if column.name in planned.keys() - missing.keys()
            else column
            for column in table.columns
        )
        return replace(table, columns=tuple(columns)) if len(missing) < len(planned) else table
