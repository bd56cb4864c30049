"""Has the primaries of a table search their rows for two with the same key in a unique index.

They compare keys exactly as they do for a write, whereas a query would depend on the settings of its session.

Three statements need this: one that adds a unique index (``verify_new_index``), REINDEX (``verify_reindexed``), and
DROP SUBSCRIPTION, after which a subscriber's tables take writes of their own (``check_promoted``).

A *subscriber* copies its tables from another cluster, so its unique indexes are marked ``may_have_duplicates`` until a
search has found none. Each shard is searched on its own, which needs equal keys to be on one shard. A table may first
have to be *resized* to a single shard for that.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import msgspec
import trio

from cratepy import limits
from cratepy.errors import (
    CrateError,
    DuplicateKey,
    OutcomeUnknown,
    PeerUnavailable,
    PrimaryResigned,
    RequestTimeout,
    ResizeFailed,
    ShardFailed,
    ShardUnavailable,
    StaleRouting,
    VersionConflict,
)
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.sorted_indexes import SortedIndexDefinition
from cratepy.model.catalog.unique_placement import can_enforce, may_scatter
from cratepy.model.cluster.commands import ChangeTable
from cratepy.model.cluster.partitions import check_all_blocks, tables_with_shards
from cratepy.model.cluster.state import ClusterState
from cratepy.runtime.tasks import run_in_thread
from cratepy.shards.primary.durability import Durability
from cratepy.shards.primary.primary_routing import newer_than, wait_for_routing
from cratepy.storage.store import ShardStore

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService

FIND_DUPLICATE: Final = "shard/find_duplicate"
#: How long the search of one shard may take. It first hashes the segments that have no file of the index yet.
DUPLICATE_SEARCH_S: Final = 3600.0
#: How long the searches after DROP SUBSCRIPTION may take together, since a failover is waiting for that statement.
PROMOTED_SEARCH_S: Final = 10.0
_REMEDY: Final = "Find them with GROUP BY, delete the outdated rows, and run REINDEX"


class FindDuplicate(msgspec.Struct, frozen=True, kw_only=True):
    """Asks a primary for a duplicate, once its node has a cluster state."""

    table_uuid: str
    shard: int
    index: SortedIndexDefinition
    state_version: int


class FoundDuplicate(msgspec.Struct, frozen=True, kw_only=True):
    """The reply to :class:`FindDuplicate`. Only a primary that checks its writes against the index searches."""

    has_searched: bool
    #: A key such as ``(email)=(a@example.org)``, or None if there is no duplicate.
    key: str | None = None


def duplicate_error(index: SortedIndexDefinition, key: str) -> DuplicateKey:
    """Return the error for an index that cannot be added because several rows have this key."""
    return DuplicateKey(
        f'could not create unique index "{index.name}"', subject=index.name, detail=f"Key {key} is duplicated."
    )


class DuplicateSearch:
    """Sends and answers the requests for duplicates."""

    def __init__(self, *, cluster: ClusterService, store: ShardStore, durability: Durability) -> None:
        self._cluster = cluster
        self._store = store
        self._durability = durability

    def register(self) -> None:
        self._cluster.transport.register(FIND_DUPLICATE, FindDuplicate, self._on_find_duplicate)

    async def verify_new_index(self, table: TableDefinition, constraint_id: str) -> None:
        """Raise DuplicateKey if rows violate an index against which all running writes are checked."""
        index = next(index for index in table.unique_indexes if index.constraint_id == constraint_id)
        if (key := await self._search_table(table, index)) is not None:
            raise duplicate_error(index, key)

    async def verify_reindexed(self, before: ClusterState, table: TableDefinition) -> None:
        """Raise DuplicateKey if a new definition calls an index valid that still has duplicates.

        The error does not show the key, because REINDEX does not need the privilege to read.
        """
        old = before.current(table.uuid)
        valid = {index.number for index in table.unique_indexes if not index.may_have_duplicates}
        for index in () if old is None else old.definition.unique_indexes:
            if index.may_have_duplicates and index.number in valid and await self._search_table(table, index):
                raise DuplicateKey(f'{table.name} has duplicates in "{index.name}". {_REMEDY}', subject=index.name)

    async def check_promoted(self, before: ClusterState, subscription: str) -> list[str]:
        """Validate the unique indexes that a subscription had in the state ``before``. Warn of those that fail."""
        oids = {
            table.definition.oid for table in before.tables.values() if table.definition.subscription == subscription
        }
        tables = [table.definition for table in self._cluster.state.tables.values() if table.definition.oid in oids]
        warnings = []
        # The subscription is gone already, so a failed search can only cause a warning.
        deadline = trio.current_time() + PROMOTED_SEARCH_S
        for table in tables:
            for index in (index for index in table.unique_indexes if index.may_have_duplicates):
                try:
                    with trio.fail_at(deadline):
                        if await self._search_table(table, index) is None:
                            await self._mark_valid(table, index)
                            continue
                    finding = "has"
                except CrateError, trio.TooSlowError:
                    finding = "could not be checked for"
                warnings.append(
                    f'{table.name} {finding} duplicates in "{index.name}", which a subscriber has if it stops before '
                    f"it has caught up. {_REMEDY}"
                )
        return warnings

    async def _mark_valid(self, table: TableDefinition, index: SortedIndexDefinition) -> None:
        table, index = _get_current(self._cluster.state, table, index)
        await self._cluster.submit(ChangeTable(definition=table.mark_duplicates([index.number], are_possible=False)))

    async def _search_table(self, table: TableDefinition, index: SortedIndexDefinition) -> str | None:
        """Search each shard once, following failovers and resizes. Raise ShardUnavailable if one stays unavailable."""
        searched: set[tuple[str, int]] = set()
        deadline = trio.current_time() + limits.ROUTING_WAIT_S
        while trio.current_time() < deadline:
            state = self._cluster.state
            table, index = _get_current(state, table, index)
            shards = {
                (uuid, routing.shard)
                for uuid in tables_with_shards(state, table.uuid)
                for routing in state.tables[uuid].routing
            }
            for uuid, shard in sorted(shards - searched):
                request = FindDuplicate(table_uuid=uuid, shard=shard, index=index, state_version=state.version)
                found = await self._ask_primary(state, request)
                if found.key is not None:
                    return found.key
                # The deadline limits only the time without progress.
                if found.has_searched:
                    searched.add((uuid, shard))
                    deadline = trio.current_time() + limits.ROUTING_WAIT_S
            if shards <= searched:
                return None
            await wait_for_routing(self._cluster, newer_than(state), timeout_s=limits.WRITE_RETRY_MAX_S)
        raise ShardUnavailable(f'Some shards of {table.name} could not be checked for duplicates in "{index.name}"')

    async def _ask_primary(self, state: ClusterState, request: FindDuplicate) -> FoundDuplicate:
        primary = state.tables[request.table_uuid].routing[request.shard].primary
        if primary is None or primary.node_id is None:
            return FoundDuplicate(has_searched=False)
        try:
            return await self._cluster.transport.request(
                primary.node_id, FIND_DUPLICATE, request, reply_type=FoundDuplicate, timeout_s=DUPLICATE_SEARCH_S
            )
        except PeerUnavailable, RequestTimeout:
            return FoundDuplicate(has_searched=False)

    async def _on_find_duplicate(self, _source: str, request: FindDuplicate) -> FoundDuplicate:
        await self._cluster.wait_for(
            lambda state: state.version >= request.state_version, timeout_s=limits.ROUTING_WAIT_S
        )
        copy = self._store.shard(request.table_uuid, request.shard)
        # Unless this copy checks new writes against the index, a duplicate could appear right after the search.
        if copy is None or not request.index.is_ready or request.index not in copy.definition.unique_indexes:
            return FoundDuplicate(has_searched=False)
        try:
            key = await run_in_thread(copy.find_duplicate, request.index, abandon_on_cancel=True)
            # The delete that removed a duplicate must not be lost in a failover.
            await self._durability.wait([(copy, copy.position)])
        except OutcomeUnknown, PrimaryResigned, ShardFailed, StaleRouting:
            return FoundDuplicate(has_searched=False)
        return FoundDuplicate(has_searched=True, key=key)


def _get_current(
    state: ClusterState, table: TableDefinition, index: SortedIndexDefinition
) -> tuple[TableDefinition, SortedIndexDefinition]:
    """Return a table and its index as they are now.

    Raise an error if the index is gone, or if equal keys may be on different shards because the table's resize to one
    shard has failed. The latter is allowed for an index that ``may_scatter``, because the statement that adds it also
    compares the shards with each other.
    """
    entry = state.current(table.uuid)
    indexes = () if entry is None else entry.definition.unique_indexes
    by_identity = {(known.number, known.constraint_id): known for known in indexes}
    current = by_identity.get((index.number, index.constraint_id))
    if entry is None or current is None:
        raise VersionConflict(f"The new constraint of '{table.name}' was removed while its rows were checked")
    table = entry.definition
    if not can_enforce(table, current) and not may_scatter(table, current):
        reason = table.resize.failure if table.resize else "its resize was cancelled"
        raise ResizeFailed(f'{table.name} could not get the one shard that "{index.name}" needs: {reason}')
    check_all_blocks(state, table, "READ")
    return table, current
