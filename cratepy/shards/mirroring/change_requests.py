"""Fetches a page of a shard's changes from its primary, which may be on another node, and serves such requests."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import msgspec
import trio

from cratepy import limits
from cratepy.errors import Condition, ShardUnavailable, StaleRouting
from cratepy.model.catalog.mirrors import ChangeCursor, HashRange, Resize
from cratepy.model.cluster.state import ShardCopy
from cratepy.shards.lifecycle.searchable_copies import SearchableCopies
from cratepy.shards.primary.local_primary import primary_nowait
from cratepy.shards.primary.write_requests import encode_rows
from cratepy.storage.translog.log_batches import HistoryTrimmed

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService
    from cratepy.storage.shard import Shard
    from cratepy.storage.store import ShardStore

CHANGES: Final = "shard/changes"


class ReadChanges(msgspec.Struct, frozen=True, tag_field="$", tag="changes", kw_only=True):
    """A request for the next page of a shard's changes. :meth:`cratepy.storage.replica.change_feed.ChangeFeed.read`
    explains the fields.
    """

    table_uuid: str
    shard: int
    cursor: ChangeCursor | None
    wanted: HashRange


class ShardChanges(msgspec.Struct, frozen=True, kw_only=True):
    """A page of changes, with its rows encoded as an Arrow stream.

    ``cursor`` is None if the requested cursor has expired because the shard's history was trimmed.
    """

    cursor: ChangeCursor | None
    deleted: list[str] = []
    rows: bytes | None = None
    is_last: bool = False
    #: The resize in the source shard's definition, as of the moment up to which the last page is complete.
    resize: Resize | None = None


class ChangeRequests:
    """The client and the request handler of the ``shard/changes`` transport action."""

    def __init__(self, *, cluster: ClusterService, store: ShardStore) -> None:
        self._cluster = cluster
        self._store = store
        self._copies = SearchableCopies(cluster=cluster, store=store)
        self._threads = trio.CapacityLimiter(limits.MIRROR_PAGES_IN_FLIGHT)

    def register(self) -> None:
        """Register the request handler that serves the changed rows of local primaries to other nodes."""
        self._cluster.transport.register(CHANGES, ReadChanges, self._on_read)

    async def read(self, request: ReadChanges) -> ShardChanges:
        """Fetch one page of changes from the shard's primary, without retrying. Raises CrateError."""
        node_id = self._find_primary(request).node_id
        assert node_id is not None
        if node_id == self._cluster.node_id:
            return await self._on_read(node_id, request)
        try:
            return await self._cluster.transport.request(
                node_id, CHANGES, request, reply_type=ShardChanges, timeout_s=limits.REQUEST_TIMEOUT_S
            )
        except Condition as error:
            raise ShardUnavailable(f"shard {request.shard} of the source cannot be read: {error}") from error

    def _find_primary(self, request: ReadChanges) -> ShardCopy:
        table = self._cluster.state.tables.get(request.table_uuid)
        primary = None if table is None else table.routing[request.shard].primary
        if primary is None:
            raise ShardUnavailable(f"shard {request.shard} of the source has no started primary")
        return primary

    async def _on_read(self, _source: str, request: ReadChanges) -> ShardChanges:
        """Read a page of changes from the local primary. Raises ShardUnavailable if it is not on this node."""
        allocation_id = self._find_primary(request).allocation_id
        copy = primary_nowait(self._cluster, self._store, request.table_uuid, request.shard, allocation_id)
        try:
            if copy is not None:
                await self._copies.wait_until_replicated((copy,))
                page = await trio.to_thread.run_sync(_read_page, copy, request, limiter=self._threads)
                if copy.is_primary:
                    return page
        except StaleRouting as error:
            raise ShardUnavailable(str(error)) from error
        raise ShardUnavailable(f"shard {request.shard} of the source has moved")


def _read_page(copy: Shard, request: ReadChanges) -> ShardChanges:
    """Read one page from the shard's change feed and encode it. The page has no cursor if the history was trimmed."""
    try:
        page = copy.changes.read(request.cursor, request.wanted)
    except HistoryTrimmed:
        return ShardChanges(cursor=None)
    return ShardChanges(
        cursor=page.cursor,
        deleted=page.deleted,
        rows=None if page.rows is None else encode_rows(page.rows),
        is_last=page.is_last,
        resize=page.definition.resize,
    )
