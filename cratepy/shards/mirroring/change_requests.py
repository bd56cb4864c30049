"""Fetches a page of a shard's changes from its primary, which may be on another node, and serves such requests."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

import msgspec
import pyarrow as pa

from cratepy import limits
from cratepy.errors import (
    CircuitBreaking,
    Condition,
    CrateError,
    InternalError,
    JobKilled,
    ShardUnavailable,
    StaleRouting,
    error_to_wire,
)
from cratepy.model.catalog.expiry import Removal
from cratepy.model.catalog.mirrors import ChangeCursor, HashRange, Resize
from cratepy.model.catalog.rewrites import apply_rewrite
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.state import ShardCopy
from cratepy.resources.scheduler import TableThreads
from cratepy.runtime.abandonment import Abandoned, abandoned_if
from cratepy.runtime.tasks import run_stoppable
from cratepy.shards.primary.local_primary import may_decide_writes, primary_nowait
from cratepy.shards.primary.write_requests import encode_rows
from cratepy.shards.reading.searchable_copies import SearchableCopies
from cratepy.shards.transactions.barriers import wait_for_local_commits
from cratepy.storage.replica.change_feed import DOUBLE_SUBCOLUMNS, find_rows_in_range
from cratepy.storage.translog.log_batches import HistoryTrimmed

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService
    from cratepy.storage.shard import Shard
    from cratepy.storage.store import ShardStore

logger = logging.getLogger(__name__)

CHANGES: Final = "shard/changes"
_ALL_HASHES: Final = HashRange(1, 0, 1)

#: Converts a page of a table's rows for its running rewrite (``execution.writes.rows.conversion.convert_rows``).
ConvertRows = Callable[[TableDefinition, pa.RecordBatch], pa.RecordBatch]


class ReadChanges(msgspec.Struct, frozen=True, tag_field="$", tag="changes", kw_only=True):
    """A request for the next page of a shard's changes. :meth:`cratepy.storage.replica.change_feed.ChangeFeed.read`
    explains the fields.
    """

    table_uuid: str
    shard: int
    cursor: ChangeCursor | None
    wanted: HashRange
    #: For a rewrite, the mirror that asks. The rows are then converted, and ``wanted`` refers to their new routing.
    mirror_uuid: str = ""
    skips_rows: bool = False


class ShardChanges(msgspec.Struct, frozen=True, kw_only=True):
    """A page of changes, with its rows encoded as an Arrow stream.

    ``cursor`` is None if the requested cursor has expired because the shard's history was trimmed.
    """

    cursor: ChangeCursor | None
    deleted: list[str] = []
    rows: bytes | None = None
    is_last: bool = False
    #: The resize in the source shard's definition, as of a moment up to which the last page is complete.
    resize: Resize | None = None
    #: The class name and message of the error for a row that the rewrite cannot convert. The page is then empty.
    error: tuple[str, str] | None = None
    #: The last round of retention that the source shard knew of after it had read the page.
    removal: Removal | None = None


class ChangeRequests:
    """The client and the request handler of the ``shard/changes`` transport action."""

    def __init__(
        self, *, cluster: ClusterService, store: ShardStore, copies: SearchableCopies, convert: ConvertRows
    ) -> None:
        self._convert = convert
        self._cluster = cluster
        self._store = store
        self._copies = copies
        self._threads = TableThreads("published changes", limits.MIRROR_PAGES_IN_FLIGHT)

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
                resize = copy.definition.resize
                if copy.is_sealed:
                    await wait_for_local_commits(self._cluster, copy)
                threads = self._threads.for_table(copy.definition.name)
                page = await run_stoppable(_read_page, copy, request, self._convert, limiter=threads)
                # A node that was frozen or cut off may have an outdated primary, whose rows would set a mirror back.
                if copy.is_primary and may_decide_writes(self._cluster, copy):
                    # A seal that came during the read may still be passed by a commit.
                    return msgspec.structs.replace(page, resize=resize)
        except StaleRouting as error:
            raise ShardUnavailable(str(error)) from error
        raise ShardUnavailable(f"shard {request.shard} of the source has moved")


def _read_page(copy: Shard, request: ReadChanges, convert: ConvertRows) -> ShardChanges:
    """Read one page from the shard's change feed and encode it. The page has no cursor if the history was trimmed."""
    table = copy.definition
    rewrite = table.rewrite if request.mirror_uuid else None
    if request.mirror_uuid and (
        rewrite is None or table.resize is None or table.resize.mirror_uuid != request.mirror_uuid
    ):
        raise StaleRouting(f"{copy} does not know of this rewrite")
    moves_rows = rewrite is not None and rewrite.moves_rows
    try:
        page = copy.changes.read(
            request.cursor,
            _ALL_HASHES if moves_rows else request.wanted,
            lists_updates=rewrite is not None and moves_rows and _may_update_new_key(table, rewrite.target),
            skips_rows=request.skips_rows,
        )
    except HistoryTrimmed:
        return ShardChanges(cursor=None)
    rows = page.rows
    if rewrite is not None and rows is not None:
        # The rows have the columns that the table had when they were read, which may be more than it had before.
        table = msgspec.structs.replace(copy.definition, rewrite=rewrite)
        try:
            with abandoned_if(lambda: copy.is_closing or copy.definition.rewrite is None):
                rows = _convert_page(table, rows, request.wanted, convert)
        except Abandoned, JobKilled:
            raise StaleRouting(f"{copy} has stopped converting rows") from None
        except CircuitBreaking, StaleRouting:
            raise
        except CrateError as error:
            return ShardChanges(cursor=page.cursor, error=error_to_wire(error))
        except Exception:
            # The rewrite is in the cluster state, so a bug that stopped the node would stop it again after a restart.
            logger.exception("%s cannot convert rows for a rewrite", copy)
            bug = InternalError(f"internal error in the rewrite of {table.name}, which keeps its rows")
            return ShardChanges(cursor=page.cursor, error=error_to_wire(bug))
    return ShardChanges(
        cursor=page.cursor,
        deleted=page.deleted,
        rows=None if rows is None or not rows.num_rows else encode_rows(rows),
        is_last=page.is_last,
        removal=None if (expiry := copy.definition.expiry) is None else expiry.last,
    )


def _may_update_new_key(table: TableDefinition, target: TableDefinition) -> bool:
    """Return True if a row can get another place in a rewrite while it keeps its id, which the present key fixes."""
    return not table.primary_key or not set(target.primary_key) <= set(table.primary_key)


def _convert_page(
    table: TableDefinition, rows: pa.RecordBatch, wanted: HashRange, convert: ConvertRows
) -> pa.RecordBatch:
    """Convert rows for the table's running rewrite, and return those that belong to the ``wanted`` new shard."""
    assert table.rewrite is not None
    converted = convert(table, rows)
    if table.rewrite.moves_rows:
        converted = converted.filter(pa.array(find_rows_in_range(apply_rewrite(table), converted, wanted)))
    # The types of the columns that the rewrite uses cannot be widened while it runs.
    used = {f"c{column.oid}" for column in table.rewrite.used_columns}
    doubles = msgspec.json.decode((rows.schema.metadata or {}).get(DOUBLE_SUBCOLUMNS, b"[]"))
    others = [source for source in doubles if source.partition("[")[0] not in used]
    return converted.replace_schema_metadata({DOUBLE_SUBCOLUMNS: msgspec.json.encode(others)})
