"""Makes sure that no write to a primary escapes the checks of foreign keys.

The write of a transaction is told which columns to report. Any other write that could violate a key is refused.

To *report* is to return the old and new values of the key columns with the reply. The statement checks them at its end,
so a write without a transaction, which could not be taken back then, must not touch a validated key.

A key is *validated* once the existing rows have been checked. A table's *references* are its own foreign keys
(``to_parents``) and those that point to it (``from_children``). ``list_concerned`` returns those that a kind of write
could violate. A *mirrored* write repeats the rows of another table. ``batch.operation`` is the id of a request.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from cratepy.errors import VersionConflict
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.references import NO_REFERENCES, TableReferences, find_references, list_all_references
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.key_checks import list_concerned
from cratepy.storage.operations import KeyColumns, WriteBatch
from cratepy.storage.shard import Shard


class KeyGuard:
    """Compares writes with the keys in this node's cluster state. Thread-safe."""

    def __init__(self, get_state: Callable[[], ClusterState]) -> None:
        self._get_state = get_state
        #: The latest state that was found to have no enforced keys, which spares most clusters all further work.
        self._keyless: ClusterState | None = None
        #: The columns to report for each table, and the cluster state for which they were computed.
        self._columns: tuple[ClusterState | None, dict[str, KeyColumns]] = None, {}

    def find(self, table_uuid: str) -> TableReferences:
        """Return the enforced keys of a table or partition."""
        if (state := self._get_state()) is self._keyless:
            return NO_REFERENCES
        if not list_all_references(state):
            self._keyless = state
        return find_references(state, table_uuid)

    def has_parents(self, table_uuid: str) -> bool:
        return bool(self.find(table_uuid).to_parents)

    def admit(self, copy: Shard, batch: WriteBatch) -> WriteBatch:
        """Return the batch to write. Raises VersionConflict if it lacks a transaction that it needs.

        Statements that began before a key may go on until it is validated, because the validation waits for them.
        """
        references = self.find(copy.table_uuid)
        if references.is_empty or batch.is_mirrored:
            return batch
        if batch.transaction is not None:
            # A row that gets another primary key is deleted and inserted, so a parent's new rows are reported too.
            is_reported = batch.kind == "insert" or list_concerned(references, batch.kind)
            return replace(batch, key_columns=self._get_columns(copy.table_uuid)) if is_reported else batch
        if batch.operation and copy.replication.find_result(batch.operation) is not None:
            return batch  # A retry only learns its outcome.
        for reference in list_concerned(references, batch.kind):
            if reference.key.is_validated:
                raise VersionConflict(
                    f'The write to {copy.definition.name} was not checked against the foreign key "{reference.key.name}'
                    '", which may be new. Run the statement again'
                )
        return batch

    def _get_columns(self, table_uuid: str) -> KeyColumns:
        state, (known_state, known) = self._get_state(), self._columns
        if known_state is not state:
            known = {}
            self._columns = state, known
        if table_uuid not in known:
            known[table_uuid] = _list_columns(find_references(state, table_uuid), state.version)
        return known[table_uuid]


def _list_sources(table: TableDefinition, names: tuple[str, ...]) -> list[str]:
    """Return the names under which some columns of a table are stored."""
    return [f"c{column.oid}" for column in map(table.column, names) if column is not None]


def _list_columns(references: TableReferences, state_version: int) -> KeyColumns:
    sources = [source for link in references.to_parents for source in _list_sources(link.child, link.key.columns)]
    for link in references.from_children:
        sources += _list_sources(link.parent, link.key.target_columns)
    return KeyColumns(tuple(dict.fromkeys(sources)), state_version)
