"""Tracks the shard copies of new tables that are opened speculatively, before the cluster state that creates the table
is committed.

Making a new copy's files durable takes as long as publishing the state, so the two overlap. If the table is committed,
the results of opening its copies are used. Otherwise its files are deleted. This is the only place that creates
something for a table that is not visible yet.

Only copies without any data are opened early. A table's fate is known as soon as a state of the same or a later version
is applied: committed states form a single sequence, so either that state has the table or no earlier one had it.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import field

from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.state import TableState
from cratepy.support.records import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class Assignment:
    """A shard copy that the cluster state assigns to this node."""

    table_uuid: str
    shard: int
    allocation_id: str
    primary_term: int
    must_exist: bool


@dataclass(frozen=True, slots=True)
class OpenResult:
    """The result of an attempt to open a copy: the definition that was used (None if the copy is no longer wanted), and
    the reason if it failed.
    """

    definition: TableDefinition | None
    failure: str | None = None


def find_assigned_primaries(table: TableState, node_id: str) -> list[Assignment]:
    """Return the table's initializing primaries on this node, in shard order.

    Replicas are opened later, when their primary contacts them.
    """
    return [
        Assignment(
            table_uuid=table.definition.uuid,
            shard=routing.shard,
            allocation_id=copy.allocation_id,
            primary_term=routing.primary_term,
            must_exist=copy.allocation_id in routing.in_sync,
        )
        for routing in table.routing
        for copy in routing.copies
        if copy.node_id == node_id and copy.is_primary and copy.state == "initializing"
    ]


@dataclass(slots=True)
class _UncommittedTable:
    """A table whose creation is not committed yet, with the results of opening its copies."""

    definition: TableDefinition
    version: int
    wanted: int
    outcomes: list[tuple[Assignment, OpenResult]] = field(default_factory=list)


class EarlyCopies:
    """The uncommitted tables whose copies are being opened.

    Use on the event loop, except for :meth:`get_definition`.
    """

    def __init__(self) -> None:
        self._tables: dict[str, _UncommittedTable] = {}
        #: Tables that were never committed, until their files are deleted.
        self._abandoned: set[str] = set()

    def __contains__(self, table_uuid: str) -> bool:
        """Return True if the table is tracked here, in which case no other code may open or remove its copies."""
        return table_uuid in self._tables or table_uuid in self._abandoned

    def get_definition(self, table_uuid: str) -> TableDefinition | None:
        """Return the definition of an uncommitted table, or None. Thread-safe."""
        early = self._tables.get(table_uuid)
        return None if early is None else early.definition

    def track_table(
        self, table: TableState, definition: TableDefinition, version: int, node_id: str
    ) -> list[Assignment]:
        """Track a table that the uncommitted state ``version`` creates, and return the copies to open early.

        ``definition`` is the table's full definition. The list is empty, and nothing is done, if the table is already
        tracked, has no initializing primary on the node, or its copies start with data.
        """
        uuid = table.definition.uuid
        wanted = find_assigned_primaries(table, node_id)
        is_empty = definition.restored_from is None and not any(assignment.must_exist for assignment in wanted)
        if uuid in self or not wanted or not is_empty:
            return []
        self._tables[uuid] = _UncommittedTable(definition, version, len(wanted))
        return wanted

    def store_result(self, assignment: Assignment, outcome: OpenResult) -> bool:
        """Store the result of opening a copy of an uncommitted table. Return False if the table is not tracked here."""
        early = self._tables.get(assignment.table_uuid)
        if early is None:
            return False
        early.outcomes.append((assignment, outcome))
        return True

    def take_committed(self, version: int, tables: Mapping[str, object]) -> list[tuple[Assignment, OpenResult]]:
        """Stop tracking the tables that were committed, and return the results of opening their copies.

        The arguments describe the applied cluster state. A table with a copy that is still being opened is left for a
        later call.
        """
        return [
            opened
            for uuid in self._find_resolved(version, lambda uuid: uuid in tables)
            for opened in self._tables.pop(uuid).outcomes
        ]

    def take_abandoned(self, version: int, tables: Mapping[str, object]) -> list[tuple[str, list[Assignment]]]:
        """Remove and return the tables whose creation was never committed, with their opened copies.

        The arguments describe the applied cluster state. A table with a copy that is still being opened is left for a
        later call. The returned tables stay reserved until :meth:`forget` is called.
        """
        gone = self._find_resolved(version, lambda uuid: uuid not in tables)
        self._abandoned.update(gone)
        return [(uuid, [assignment for assignment, _ in self._tables.pop(uuid).outcomes]) for uuid in gone]

    def forget(self, table_uuid: str) -> None:
        """Release an abandoned table once its files are deleted."""
        self._abandoned.discard(table_uuid)

    def _find_resolved(self, version: int, predicate: Callable[[str], bool]) -> list[str]:
        """Return the tables that match the predicate, have no copy still being opened, and whose fate is known at
        ``version``.
        """
        return [
            uuid
            for uuid, early in self._tables.items()
            if len(early.outcomes) == early.wanted and predicate(uuid) and (version >= early.version)
        ]
