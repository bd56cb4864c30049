"""Adds columns and keys of dynamic objects to a table's schema, and widens inferred types, before rows that need them
are written.

After waiting for the master, the caller must check its rows again, because a concurrent writer may have given the
column or key another type.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

import trio

from cratepy import limits
from cratepy.cluster.metadata.table_commands import add_columns
from cratepy.cluster.service import ClusterService, lowest_protocol_level
from cratepy.errors import (
    ColumnValidation,
    CrateError,
    PeerUnavailable,
    PublicationTimeout,
    RelationUnknown,
    RequestTimeout,
    SQLParseError,
    StaleRouting,
)
from cratepy.execution.writes.planned_keys import list_planned_keys
from cratepy.execution.writes.replaced_tables import submit_for_table
from cratepy.model.catalog.full_text import subcolumn_path
from cratepy.model.catalog.inferred_changes import Author, InferredChange
from cratepy.model.catalog.inferred_types import find_widened
from cratepy.model.catalog.schema import ColumnDefinition, Keys, TableDefinition
from cratepy.model.catalog.source_keys import choose_source_key
from cratepy.model.cluster.commands import AddColumns
from cratepy.model.cluster.partitions import tables_with_shards
from cratepy.model.cluster.state import ClusterState
from cratepy.protocols.node.capabilities import Capability
from cratepy.shards.primary.write_requests import LARGE_INTEGERS, LargeIntegers
from cratepy.storage.shard import Shard
from cratepy.storage.store import ShardStore
from cratepy.types.data_types import DataType, TypeKind, innermost


def definition_of(cluster: ClusterService, table_uuid: str, name: object) -> TableDefinition:
    """Return the latest definition of a table in this node's cluster state. Raises RelationUnknown."""
    table = cluster.state.current(table_uuid)
    if table is None:
        raise RelationUnknown(f"Relation '{name}' unknown")
    return table.definition


def has_older_nodes(cluster: ClusterService) -> bool:
    """Return True if a reachable node is too old to widen inferred types."""
    return lowest_protocol_level(cluster) < Capability.TYPE_WIDENING


class SchemaEvolution:
    """Asks the master for new columns, new keys and wider types."""

    def __init__(self, *, cluster: ClusterService, store: ShardStore) -> None:
        self._cluster = cluster
        self._store = store

    async def evolve(
        self,
        definition: TableDefinition,
        grown: dict[str, DataType],
        large_integers: Collection[tuple[str, Keys]] = (),
        *,
        author: Author,
    ) -> TableDefinition:
        """Add or widen columns to the types in ``grown`` in one cluster state change, and return the definition.

        ``large_integers`` names the columns and keys to register as holding integers too large for a double. A
        concurrent writer may have chosen other types, so the caller must fit its rows to the result again. If a stored
        large integer prevents a widening, only that fact is recorded, and the rows that need the widening are rejected
        on the next attempt.
        """
        columns = {column.name: column for column in definition.columns}
        widened = _list_widened(definition, grown)
        doubles = (widened_key for widened_key in widened if innermost(grown[widened_key[0]]).kind != TypeKind.NUMERIC)
        sources = {subcolumn_path(f"c{columns[name].oid}", *keys): (name, keys) for name, keys in doubles}
        if sources and (found := await self._find_large_integers(definition, list(sources))):
            large_integers = [sources[source] for source in found]
            grown, widened = {name: columns[name].type for name, _ in large_integers}, []
        return await submit_inferred_columns(
            self._cluster, definition, grown, author=author, widened=widened, large_integers=large_integers
        )

    async def _find_large_integers(self, definition: TableDefinition, sources: list[str]) -> set[str]:
        """Return those of the columns with storage names ``sources`` in which some shard stores a large integer.

        The schema may not record it, because earlier versions did not register such integers. Every shard copy is
        asked, so an unreachable node is tolerated.
        """
        request, found = LargeIntegers(table_uuid=definition.uuid, sources=sources), set[str]()

        async def ask(node_id: str) -> None:
            if node_id == self._cluster.node_id:
                reply = await self.on_large_integers(node_id, request)
            else:
                try:
                    reply = await self._cluster.transport.request(
                        node_id, LARGE_INTEGERS, request, reply_type=LargeIntegers, timeout_s=limits.REQUEST_TIMEOUT_S
                    )
                except PeerUnavailable, RequestTimeout:
                    return
            found.update(reply.sources)

        async with trio.open_nursery() as nursery:
            for node_id in sorted(self._cluster.state.nodes):
                nursery.start_soon(ask, node_id)
        return found

    async def on_large_integers(self, _source: str, request: LargeIntegers) -> LargeIntegers:
        """Reply with the requested columns that hold an integer beyond 2**53 in one of this node's shard copies."""
        state = self._cluster.state
        uuids = (
            tables_with_shards(state, state.current_uuid(request.table_uuid))
            if state.current(request.table_uuid)
            else ()
        )
        copies = [copy for uuid in uuids for copy in self._store.shards_of(uuid)]

        def look() -> list[str]:
            return [source for source in request.sources if any(_stores_large_integer(copy, source) for copy in copies)]

        sources = await trio.to_thread.run_sync(look, abandon_on_cancel=True)
        return LargeIntegers(table_uuid=request.table_uuid, sources=sources)


def _list_widened(definition: TableDefinition, grown: dict[str, DataType]) -> list[tuple[str, Keys]]:
    """Return the columns and keys whose types are wider in ``grown``."""
    types = {column.name: column.type for column in definition.columns}
    return [(name, keys) for name in grown if name in types for keys in find_widened(types[name], grown[name])]


def preview_change(
    state: ClusterState,
    definition: TableDefinition,
    grown: dict[str, DataType],
    large_integers: Collection[tuple[str, Keys]],
    source_keys: Mapping[str, str | None] | None = None,
) -> ClusterState:
    """Return the state that the master would publish for this change of the table. Nothing is submitted."""
    widened = _list_widened(definition, grown)
    return add_columns(state, _build_command(definition, grown, widened, large_integers, source_keys or {}))


def _stores_large_integer(copy: Shard, source: str) -> bool:
    """Ask a shard copy whether the column holds a large integer. Return False if the copy failed or moved."""
    try:
        return copy.stores_large_integer(source)
    except CrateError, StaleRouting:
        return False  # The copy has failed or moved away. The other copies of its shard answer.


def has_source_keys(cluster: ClusterService) -> bool:
    """Return True if all nodes keep the keys that columns were made for."""
    return lowest_protocol_level(cluster) >= Capability.LOG_FILES


async def submit_inferred_columns(
    cluster: ClusterService,
    definition: TableDefinition,
    grown: dict[str, DataType],
    *,
    author: Author,
    widened: Collection[tuple[str, Keys]] = (),
    large_integers: Collection[tuple[str, Keys]] = (),
    source_keys: Mapping[str, str] | None = None,
) -> TableDefinition:
    """Submit new columns and changed types to the master, marked as inferred, and return the resulting definition.

    If a concurrent writer chose another type first, its definition is returned. Only `SchemaEvolution` may pass
    ``widened``. ``source_keys`` has the key that each new column is made for, if that is not its name.
    """
    keys = {name: choose_source_key((source_keys or list_planned_keys()).get(name, name), name) for name in grown}
    command = _build_command(definition, grown, widened, large_integers, keys if has_source_keys(cluster) else {})

    def report(*, is_confirmed: bool) -> None:
        for listener in cluster.on_inferred_change:
            listener(InferredChange(author=author, before=definition, wanted=grown, is_confirmed=is_confirmed))

    try:
        state = await submit_for_table(cluster, command, definition.uuid)
    except trio.Cancelled, PublicationTimeout:
        report(is_confirmed=False)
        raise
    except ColumnValidation, SQLParseError:  # The second means that other writers have used up the limit on columns.
        newest = definition_of(cluster, definition.uuid, definition.name)
        if newest.version == definition.version:
            raise
        return newest
    report(is_confirmed=True)
    table = state.current(definition.uuid)
    if table is None:
        raise RelationUnknown(f"Relation '{definition.name}' unknown")
    return table.definition


def _build_command(
    definition: TableDefinition,
    grown: dict[str, DataType],
    widened: Collection[tuple[str, Keys]],
    large_integers: Collection[tuple[str, Keys]],
    source_keys: Mapping[str, str | None],
) -> AddColumns:
    wanted = [
        ColumnDefinition(oid=0, name=name, type=kind, is_inferred=True, source_key=source_keys.get(name))
        for name, kind in grown.items()
    ]
    known = {column.name for column in definition.columns}
    return AddColumns(
        table_uuid=definition.uuid,
        columns=tuple(column for column in wanted if column.name not in known),
        object_fields=tuple(column for column in wanted if column.name in known),
        is_inferred=True,
        widened=tuple(widened),
        large_integers=tuple(sorted(large_integers)),
    )
