"""Tracks the temporary tables and views of one session, to notice when something else removes one.

A temporary relation hides a permanent one of the same name. If it disappeared without the session's knowledge, the
session's next statement would read or change the permanent relation. That happens when the master drops the temporary
tables of a node that was paused or cut off, or when another session drops, renames or swaps one.

The temporary tables of sessions that have ended are dropped here too. Each node handles its own sessions, and the
master handles those of departed nodes.
"""

from __future__ import annotations

from typing import Final

from cratepy.cluster.service import ClusterService
from cratepy.errors import RelationUnknown, TemporaryRelationLost
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.temporary_schemas import belongs_to, is_temporary, process_prefix
from cratepy.model.cluster.commands import (
    Command,
    CreateTable,
    CreateView,
    DropSchema,
    DropTable,
    DropView,
    RenameTable,
    SwapTables,
)
from cratepy.model.cluster.state import ClusterState
from cratepy.model.cluster.table_changes import skip_partitions
from cratepy.runtime.background import Task
from cratepy.statements.session.registry import SessionRegistry

#: How often a node looks for temporary tables whose session has ended.
TEMPORARY_SWEEP_S: Final = 1.0
#: Stands for the oid of a relation that was removed before this node saw it in a cluster state.
_NEVER_SEEN: Final = -1


class TemporaryRelations:
    """The relations that a session expects in its temporary schemas. Used on the event loop."""

    def __init__(self) -> None:
        #: One schema for each role as which the session has created relations, because a schema's name says its owner.
        self.schemas: list[str] = []
        self._expected_oids: dict[RelationName, int] = {}
        self._checked_version = -1
        #: The version of the cluster state in which the session itself last removed or renamed a relation.
        self._removal_version = -1

    def keep_used_schemas(self, user: str) -> list[str]:
        """Forget the schemas without relations, and return the others, with that of the new current user first."""
        used = {name.schema for name in self._expected_oids}
        self.schemas = sorted(used, key=lambda schema: (not belongs_to(schema, user), schema))
        return self.schemas

    def check(self, state: ClusterState) -> None:
        """Raise TemporaryRelationLost if an expected relation is not in the state."""
        if state.version == self._checked_version:
            return
        oids = self._find_oids(state)
        for name, oid in self._expected_oids.items():
            if oids.get(name) != oid:
                raise TemporaryRelationLost(
                    f'terminating connection because its temporary relation "{name.name}" was removed, by another '
                    "session or because this node lost contact with the cluster"
                )
        self._expected_oids, self._checked_version = oids, state.version

    def check_retry(self, state: ClusterState, *, compiled_version: int) -> None:
        """Raise a CrateError if the names in a statement compiled at that version may now mean other relations."""
        self.check(state)
        if compiled_version < self._removal_version:
            raise RelationUnknown("A temporary relation was dropped or renamed after the statement was planned")

    def record(self, command: Command, state: ClusterState) -> None:
        """Update the expected relations after a command of the session succeeded. ``state`` contains its effect."""
        removed, added = self._find_changed_names(command)
        for name in removed:
            if self._expected_oids.pop(name, None) is not None:
                self._removal_version = state.version
        for name in added:
            if name.schema in self.schemas:
                self._expected_oids.setdefault(name, self._find_oids(state).get(name, _NEVER_SEEN))
        self._checked_version = -1

    def follow_undo(self, state: ClusterState) -> None:
        """Expect the relations that an undo of the session's DDL has left."""
        if (oids := self._find_oids(state)) != self._expected_oids:
            self._expected_oids, self._removal_version = oids, state.version

    def _find_changed_names(self, command: Command) -> tuple[tuple[RelationName, ...], tuple[RelationName, ...]]:
        """Return the relation names that the command removes, and those that it adds."""
        match command:
            case CreateTable():
                return (), (command.definition.name,)
            case CreateView():
                return (), (command.view.name,)
            case DropTable():
                return (command.name,), ()
            case DropView():
                return command.names, ()
            case DropSchema():
                return tuple(name for name in self._expected_oids if name.schema in command.names), ()
            case RenameTable():
                return (command.name,), (RelationName(command.name.schema, command.new_name),)
            case SwapTables():
                both = (command.source, command.target)
                return both, (command.target,) if command.drops_source else both
            case _:
                return (), ()

    def _find_oids(self, state: ClusterState) -> dict[RelationName, int]:
        """Return the oids of the tables and views in the session's temporary schemas, by name."""
        definitions = (table.definition for table in state.tables.values())
        oids = {
            definition.name: definition.oid
            for definition in definitions
            if definition.name.schema in self.schemas and definition.is_relation
        }
        return oids | {view.name: view.oid for view in state.views.values() if view.name.schema in self.schemas}


async def sweep_temporary_tables(cluster: ClusterService, sessions: SessionRegistry) -> None:
    """Periodically drop the temporary schemas whose session has ended, until cancelled.

    Each node drops those of its own sessions. The master also drops those of node processes that are no longer in the
    cluster.
    """
    version, schemas = -1, set[str]()

    async def sweep() -> None:
        nonlocal version, schemas
        state = cluster.state
        if state.version != version:
            version, schemas = state.version, _temporary_schemas(state)
        if not schemas or cluster.node_id not in state.nodes:
            return
        local_prefix = process_prefix(state.nodes[cluster.node_id].ephemeral_id)
        living = tuple(process_prefix(node.ephemeral_id) for node in state.nodes.values())
        unused = sorted(schemas.difference(*(session.settings.temporary_schemas for session in sessions)))
        ended = tuple(
            name
            for name in unused
            if name.startswith(local_prefix) or (cluster.is_master and not name.startswith(living))
        )
        if ended:
            await cluster.submit(DropSchema(names=ended, if_exists=True, cascade=True))

    await cluster.tasks.run_every(Task.TEMPORARY_TABLES, TEMPORARY_SWEEP_S, sweep)


def _temporary_schemas(state: ClusterState) -> set[str]:
    """Return the names of all temporary schemas that contain a table or a view."""
    names = {table.definition.name.schema for table in skip_partitions(state.tables)}
    return set(filter(is_temporary, names | {view.name.schema for view in state.views.values()}))
