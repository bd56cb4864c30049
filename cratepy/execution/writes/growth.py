"""Adds new columns and new keys of dynamic objects to the schema, and widens types, before a row needs them.

Whoever waits here for the master has to look at its rows again: another writer may have given the column or key another type.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import Final

import trio

from cratepy import limits
from cratepy.cluster.service import ClusterService
from cratepy.cluster.transport import Transport
from cratepy.errors import (
    ColumnValidation,
    CrateError,
    PeerUnavailable,
    RelationUnknown,
    RequestTimeout,
    SQLParseError,
    StaleRouting,
)
from cratepy.execution.writes.requests import LARGE_INTEGERS, LargeIntegers
from cratepy.model.commands import AddColumns, CreatePartitions, NewPartition
from cratepy.model.guesses import find_widened
from cratepy.model.partitions import PartitionValues, tables_with_shards
from cratepy.model.schema import ColumnDefinition, Keys, TableDefinition
from cratepy.model.search import part_path
from cratepy.model.types import DataType
from cratepy.storage.shard import Shard
from cratepy.storage.store import ShardStore

#: The level of messages from which on a node widens guessed types and keeps their marks.
_MESSAGES_NEEDED: Final = 4


def definition_of(cluster: ClusterService, table_uuid: str, name: object) -> TableDefinition:
    """The newest definition known here. Raises RelationUnknown."""
    table = cluster.state.current(table_uuid)
    if table is None:
        raise RelationUnknown(f"Relation '{name}' unknown")
    return table.definition


def has_older_nodes(cluster: ClusterService) -> bool:
    """Tell whether the cluster has a node that cannot widen guessed types. A node that is gone does not count."""
    transport = cluster.transport
    return any(
        transport.messages(node) < _MESSAGES_NEEDED and transport.connected(node) for node in cluster.state.nodes
    )


async def make_partitions(
    cluster: ClusterService, definition: TableDefinition, missing: Sequence[PartitionValues], new_id: Callable[[], str]
) -> None:
    """Have the master make partitions: one change of the cluster state for all of them. Raises BadRequest if they are too many."""
    await cluster.submit(
        CreatePartitions(
            table_uuid=definition.uuid, partitions=tuple(NewPartition(new_id(), values) for values in missing)
        )
    )


class SchemaGrowth:
    """Asks the master for new columns, new keys and wider types."""

    def __init__(self, *, cluster: ClusterService, store: ShardStore, transport: Transport) -> None:
        self._cluster = cluster
        self._store = store
        self._transport = transport

    async def grow(
        self,
        definition: TableDefinition,
        grown: dict[str, DataType],
        large_integers: Collection[tuple[str, Keys]] = (),
    ) -> TableDefinition:
        """Return the definition that has the types of ``grown``, or what other writers have made of those columns.

        All changes are one change of the cluster state. The caller has to fit its rows to the result again. If a stored
        integer prevents a widening, only that is recorded, and the rows that need the widening are refused next time.
        """
        columns = {column.name: column for column in definition.columns}
        widened = [
            (name, keys) for name in grown if name in columns for keys in find_widened(columns[name].type, grown[name])
        ]
        sources = {part_path(f"c{columns[name].oid}", *keys): (name, keys) for name, keys in widened}
        if sources and (found := await self._find_large_integers(definition, list(sources))):
            large_integers = [sources[source] for source in found]
            grown, widened = {name: columns[name].type for name, _ in large_integers}, []
        return await grow(self._cluster, definition, grown, widened=widened, large_integers=large_integers)

    async def _find_large_integers(self, definition: TableDefinition, sources: list[str]) -> set[str]:
        """Return the sources in which a shard stores a large integer that the schema does not know of.

        Earlier versions did not announce such integers. Every copy is asked, so that a node may be missing.
        """
        request, found = LargeIntegers(table_uuid=definition.uuid, sources=sources), set[str]()

        async def ask(node_id: str) -> None:
            if node_id == self._cluster.node_id:
                reply = await self.on_large_integers(node_id, request)
            else:
                try:
                    reply = await self._transport.request(
                        node_id, LARGE_INTEGERS, request, reply_type=LargeIntegers, timeout_s=limits.REQUEST_TIMEOUT_S
                    )
                except (PeerUnavailable, RequestTimeout):
                    return
            found.update(reply.sources)

        async with trio.open_nursery() as nursery:
            for node_id in sorted(self._cluster.state.nodes):
                nursery.start_soon(ask, node_id)
        return found

    async def on_large_integers(self, _source: str, request: LargeIntegers) -> LargeIntegers:
        """Answer for the shard copies of this node."""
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


def _stores_large_integer(copy: Shard, source: str) -> bool:
    try:
        return copy.stores_large_integer(source)
    except (CrateError, StaleRouting):
        return False  # The copy has failed or moved away. The other copies of its shard answer.


async def grow(
    cluster: ClusterService,
    definition: TableDefinition,
    grown: dict[str, DataType],
    *,
    widened: Collection[tuple[str, Keys]] = (),
    large_integers: Collection[tuple[str, Keys]] = (),
) -> TableDefinition:
    """Submit new columns and types, which count as guessed, and return the definition afterwards.

    If another writer was faster with another type, this returns its definition. Only :class:`SchemaGrowth` may widen.
    """
    wanted = [ColumnDefinition(oid=0, name=name, type=kind, is_guessed=True) for name, kind in grown.items()]
    known = {column.name for column in definition.columns}
    command = AddColumns(
        table_uuid=definition.uuid,
        columns=tuple(column for column in wanted if column.name not in known),
        object_fields=tuple(column for column in wanted if column.name in known),
        is_guessed=True,
        widened=tuple(widened),
        large_integers=tuple(sorted(large_integers)),
    )
    try:
        state = await cluster.submit(command)
    except (ColumnValidation, SQLParseError):  # The second means that other writers have used up the limit on columns.
        newest = definition_of(cluster, definition.uuid, definition.name)
        if newest.version == definition.version:
            raise
        return newest
    table = state.current(definition.uuid)
    if table is None:
        raise RelationUnknown(f"Relation '{definition.name}' unknown")
    return table.definition
