"""Keeps one shard of a mirror table up to date. Its primary pulls pages of changes from the source and applies them as
ordinary writes.

A *mirror* is the target of a resize, a rewrite or a subscription. A resize goes through numbered *steps*, and in the
odd ones writes to the source wait, so that the mirror can catch up and replace it. Start at ``ShardMirror._pull``.

The changes reach the replicas like any write, and a former primary is fenced in the usual way. A new primary
resumes from the checkpoint in the cluster state. If there is no checkpoint, or the source cannot resume from it, all
rows are copied again over the existing ones. Rows that this pass did not overwrite no longer exist at the source and
are deleted. A subscribed shard that was complete stops instead, because a failover would find a mix of old and new
rows. The master then has a staging table filled (:mod:`cratepy.cluster.metadata.replacements`).

In a rewrite that gives rows other ids, deletes name rows by their ids in the source, and two rows may claim one id
(:mod:`cratepy.shards.mirroring.moved_rows`).
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from http import HTTPStatus
from typing import Final, Literal

import msgspec
import pyarrow as pa
import trio

from cratepy import limits
from cratepy.errors import BadRequest, CrateError, DiskFull, DuplicateKey, ResizeFailed, StaleRouting, error_to_wire
from cratepy.model.catalog.expiry import Removal, TableExpiry
from cratepy.model.catalog.mirrors import ChangeCursor, HashRange, MirrorCheckpoint, MirrorSource
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.rewrites import ORIGIN, list_endangered_indexes
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.subcolumns import subcolumns_of
from cratepy.runtime.background import Pause, Task, TaskSupervisor, describe_error
from cratepy.runtime.tasks import run_in_thread
from cratepy.shards.mirroring.change_requests import ReadChanges, ShardChanges
from cratepy.shards.mirroring.moved_rows import duplicate_key_error, find_duplicate, find_ids_by_origin
from cratepy.shards.primary.write_requests import decode_rows
from cratepy.shards.primary.writer import PrimaryWriter
from cratepy.storage.operations import WriteBatch
from cratepy.storage.replica.change_feed import DOUBLE_SUBCOLUMNS
from cratepy.storage.rows.ids import IdArray
from cratepy.storage.segment.blocks import ID, VERSION
from cratepy.storage.shard import Shard
from cratepy.support.decoders import make_json_decoder
from cratepy.support.records import dataclass
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import stored_type
from cratepy.types.data_types import DOUBLE, innermost

logger = logging.getLogger(__name__)

#: The first and the longest delay after a mirror's error. A mirror retries for as long as it exists.
MIRROR_RETRY_FIRST_S: Final = 0.02
MIRROR_RETRY_MAX_S: Final = 2.0
replace = msgspec.structs.replace


@dataclass(frozen=True, slots=True, kw_only=True)
class MirrorServices:
    """The dependencies that all shard mirrors of a node share."""

    #: Fetches a page of changes from the source. Raises CrateError.
    fetch: Callable[[MirrorSource, ReadChanges], Awaitable[ShardChanges]]
    writer: PrimaryWriter
    wait_visible_on_replicas: Callable[[Shard], Awaitable[bool]]
    #: Requests that changed checkpoints be reported to the master immediately.
    request_report: Callable[[], None]
    #: Returns True if all nodes know the staging tables that replace subscribed ones.
    may_stage: Callable[[], bool]
    #: Returns True if rollups take over the rows that expire in the table of this name.
    keeps_history: Callable[[RelationName], bool]
    poll_s: Callable[[], float]


class _RewriteFailed(Exception):
    """Raised when a rewrite cannot succeed. ``error`` is the class name and message of the error for its statement."""

    def __init__(self, error: tuple[str, str]) -> None:
        self.error = error


class _ReplacementNeeded(Exception):
    """Raised when a subscribed shard has to keep its rows as they are until the master replaces it."""


class ShardMirror:
    """The task that copies the changes of the overlapping source shards into one local primary."""

    def __init__(
        self,
        copy: Shard,
        source: MirrorSource,
        *,
        primary_term: int,
        checkpoint: MirrorCheckpoint | None,
        pages: trio.CapacityLimiter,
        services: MirrorServices,
    ) -> None:
        """Create a mirror that resumes from ``checkpoint`` if possible.

        A slot of ``pages`` is held while a page is in memory.
        """
        self.copy = copy
        self.source = source
        self.primary_term = primary_term
        self._scope = trio.CancelScope()
        self._retry_s = MIRROR_RETRY_FIRST_S
        self._has_stopped = trio.Event()
        self._page_limiter = pages
        self._services = services
        self._woken = trio.Event()
        #: When the last pull began that left nothing to copy, or else when this task was created.
        self._complete_at = trio.current_time()
        self._has_been_complete = False
        definition = copy.definition
        self._range = HashRange.of_shard(copy.shard, shards=definition.shards, routing_shards=definition.routing_shards)
        self._is_rewrite = definition.rewrite is not None
        self._moves_rows = definition.rewrite is not None and definition.rewrite.moves_rows
        self._source_shards = [
            shard
            for shard in range(source.shards)
            if self._moves_rows
            or self._range.may_overlap(
                HashRange.of_shard(shard, shards=source.shards, routing_shards=source.routing_shards)
            )
        ]
        if checkpoint is None:
            checkpoint = self._make_initial_checkpoint()
        elif not self._can_resume(checkpoint):
            checkpoint = self._start_over(checkpoint)
        #: The progress so far. Everything that it covers is durable on all in-sync copies.
        self.checkpoint = checkpoint
        #: The latest step of the resize that this node knows of.
        self._step = 0

    def _can_resume(self, checkpoint: MirrorCheckpoint) -> bool:
        """Return True if the checkpoint has a cursor for every source shard and its writes are in this copy's history.

        If a cursor is missing, rows of that source shard may have been written since, and their deletes would be
        missed.
        """
        has_cursors = checkpoint.source_uuid == self.source.uuid and len(checkpoint.cursors) == len(self._source_shards)
        return has_cursors and self.copy.changes.has(checkpoint.written)

    def _start_over(self, last: MirrorCheckpoint) -> MirrorCheckpoint:
        """Return the checkpoint with which all rows are copied again, into this shard or into a staging table."""
        is_standby = bool(self.source.subscription) and not self.copy.definition.is_staging
        if is_standby and last.caught_up >= 0 and self._services.may_stage():
            return replace(last, needs_replacement=True)
        return self._make_initial_checkpoint()

    def _make_initial_checkpoint(self) -> MirrorCheckpoint:
        """Return a checkpoint that copies everything from the start and treats all existing rows as stale."""
        end = self.copy.changes.end
        return MirrorCheckpoint(source_uuid=self.source.uuid, written=end, stale_until=end.seq_no)

    def record_lag(self, now_ms: int) -> None:
        """Note in the checkpoint since when a subscribed shard lags, or that it has stopped lagging.

        A lag of a few seconds is normal, and is left out so that the checkpoint of an idle shard does not change.
        """
        lag_s, since_ms = trio.current_time() - self._complete_at, self.checkpoint.behind_since_ms
        if lag_s <= limits.MIRROR_CHECKPOINT_S + self._services.poll_s():
            since_ms = None if self._has_been_complete else since_ms
        elif since_ms is None and self.source.subscription:
            since_ms = now_ms - round(lag_s * 1000)
        self.checkpoint = replace(self.checkpoint, behind_since_ms=since_ms)

    def set_resize_step(self, step: int) -> None:
        """Record the resize's current step and wake the mirror if it changed, because clients may be waiting for it to
        catch up.
        """
        if step != self._step:
            self._step = step
            self._woken.set()

    async def run(self, tasks: TaskSupervisor) -> None:
        """Copy the changes of the source table into this shard until :meth:`stop` is called."""
        with self._scope:
            await tasks.repeat(Task.MIRROR_COPY, self._copy_page, subject=f"{self.copy}")
        self._has_stopped.set()

    async def _copy_page(self) -> Pause:
        """Copy the next page of changes. Failures are retried with exponential backoff."""
        self._woken, started = trio.Event(), trio.current_time()
        try:
            if not (has_more := await self._pull()):
                self._complete_at, self._has_been_complete = started, True
        except _RewriteFailed as failed:
            self.checkpoint = replace(self.checkpoint, error=failed.error)
            self._services.request_report()
            return Pause(until=self._woken.wait)
        except _ReplacementNeeded:
            self._services.request_report()
            return Pause(until=self._woken.wait)
        except Exception as error:
            self._retry_s = min(2 * self._retry_s, MIRROR_RETRY_MAX_S)
            is_reported = self._record_problem(error, is_lasting=self._retry_s == MIRROR_RETRY_MAX_S)
            is_routine = not is_reported and isinstance(error, CrateError | StaleRouting)
            return Pause(self._retry_s, self._woken.wait, None if is_routine else error)
        self._retry_s = MIRROR_RETRY_FIRST_S
        is_behind = self.checkpoint.caught_up < self._step
        return Pause(0.0 if has_more else self._retry_s if is_behind else self._services.poll_s(), self._woken.wait)

    async def stop(self) -> None:
        """Stop copying changes into the shard, and wait until its last write has ended."""
        self._scope.cancel()
        await self._has_stopped.wait()

    def _record_problem(self, error: Exception, *, is_lasting: bool) -> bool:
        """Record the error in the checkpoint and return True, if it is persistent or caused by a full disk."""
        is_flooded = self.copy.definition.settings.get("blocks.read_only_allow_delete") is True
        lacks_space = isinstance(error, DiskFull) or is_flooded
        if (is_lasting or lacks_space) and (problem := describe_error(error)) != self.checkpoint.problem:
            self.checkpoint = replace(self.checkpoint, problem=problem, lacks_space=lacks_space)
            self._services.request_report()
        return is_lasting or lacks_space

    async def _pull(self) -> bool:
        """Apply one page of changes from each shard of the source table. Return True if more pages are waiting.

        Otherwise delete the rows that the source no longer has. On catching up with a new step, also make the rows
        visible on all copies and request a report to the master. Raises StaleRouting if this copy is no longer the
        primary.
        """
        steps = []
        for shard in self._source_shards:
            async with self._page_limiter:
                steps.append(await self._pull_page(shard))
        if self.checkpoint.problem:
            self.checkpoint = replace(self.checkpoint, problem="", lacks_space=False)
            self._services.request_report()
        if None in steps:
            return True
        await self._delete_stale_rows()
        step = min(step for step in steps if step is not None)
        if step > self.checkpoint.caught_up:
            if step % 2 and len(set(steps)) == 1:
                await self._check_unique_indexes()
            # Queries that switch to this shard must see at least what queries on the source saw.
            await run_in_thread(self.copy.refresh)
            if not await self._services.wait_visible_on_replicas(self.copy):
                raise StaleRouting(f"{self.copy} is no longer the primary")
            self.checkpoint = replace(self.checkpoint, caught_up=step)
            self._services.request_report()
        return False

    async def _check_unique_indexes(self) -> None:
        """Raise _RewriteFailed if a rewrite has made two keys equal, as rounding may.

        The source has to be sealed. Until then, the rows of a mirror are from different moments.
        """
        for index in list_endangered_indexes(self.copy.definition):
            try:
                key = await run_in_thread(self.copy.find_duplicate, index)
            except CrateError as error:
                if error.http_status != HTTPStatus.BAD_REQUEST:
                    raise
                raise _RewriteFailed(error_to_wire(error)) from error  # An expression fails on a new value.
            if key is not None:
                message = f'the new values violate unique constraint "{index.name}": Key {key} is duplicated'
                raise _RewriteFailed(error_to_wire(DuplicateKey(message)))

    async def _pull_page(self, shard: int) -> int | None:
        """Fetch and apply one page of a source shard. Return None if more pages follow.

        After the last page, return the resize step that the source was in: 0 for a subscription, and -1 if the source
        does not know of this resize.
        """
        if self.checkpoint.needs_replacement:
            raise _ReplacementNeeded
        if self._moves_rows:
            await self._delete_stale_rows()  # Their ids may belong to other rows by now.
        page = await self._fetch(shard)
        if page.cursor is None:
            return None
        if page.removal is not None and not page.removal.by_partitions and self._waits_for_rollups(page.removal):
            raise StaleRouting(f"the rollups of {self.copy.definition.name} have yet to take over its expired rows")
        await self._apply_deletes(shard, page.deleted, page.cursor)
        if page.rows is not None:
            rows = await run_in_thread(self._decode_rows, page.rows)
            if self._moves_rows:
                rows = await self._resolve_duplicates(rows)
            if rows.num_rows:
                ids, versions = IdArray(rows.column(ID)), rows.column(VERSION).to_numpy().tolist()
                await self._write(self._make_batch("index", ids, rows.drop_columns([ID, VERSION]), versions))
        cursors = {**self.checkpoint.cursors, shard: replace(self.checkpoint.cursors[shard], rows=page.cursor.rows)}
        # Both sequence numbers can be -1, so 2 is added to keep them positive.
        done = sum((c.rows + 2) / (c.seen.seq_no + 2) for c in cursors.values()) / len(self._source_shards)
        self.checkpoint = replace(self.checkpoint, cursors=cursors, percent=round(100 * done, 1))
        if not page.is_last:
            return None
        if self.source.subscription:
            return 0
        return page.resize.step if page.resize is not None and page.resize.mirror_uuid == self.copy.table_uuid else -1

    def _waits_for_rollups(self, removal: Removal) -> bool:
        """Return True if a page may have deletes of the publisher's retention, whose rows a rollup here must keep."""
        table = self.copy.definition
        is_behind = bool(self.source.subscription) and (table.expiry or TableExpiry()).is_behind(removal)
        return is_behind and not table.is_staging and self._services.keeps_history(table.name)

    async def _fetch(self, shard: int, *, skips_rows: bool = False) -> ShardChanges:
        """Fetch the next page of a source shard.

        If it has no cursor, the checkpoint is reset to copy everything again.
        """
        request = ReadChanges(
            table_uuid=self.source.uuid,
            shard=shard,
            cursor=self.checkpoint.cursors.get(shard),
            wanted=self._range,
            mirror_uuid=self.copy.table_uuid if self._is_rewrite else "",
            skips_rows=skips_rows,
        )
        page = await self._services.fetch(self.source, request)
        if page.error is not None:
            raise _RewriteFailed(page.error)
        if page.cursor is None:
            if self._moves_rows and self.checkpoint.caught_up > 0:
                # Starting over deletes the rows, and the master may be about to make this shard part of the table.
                raise _RewriteFailed(error_to_wire(ResizeFailed("A shard of the table has lost changes; try again")))
            logger.warning("%s missed changes of its source and will copy all rows again", self.copy)
            self.checkpoint = self._start_over(self.checkpoint)
            self._services.request_report()
        return page

    async def _apply_deletes(self, shard: int, deleted: list[str], cursor: ChangeCursor) -> None:
        """Delete the rows with these ids in the source, and advance the shard's cursor past the deletes only.

        The cursor is saved before rows are written: if that fails halfway, later deletes of them must still arrive.
        """
        if deleted and self._moves_rows:
            deleted = await run_in_thread(find_ids_by_origin, self.copy, deleted)
        if deleted:
            await self._write(self._make_batch("delete", deleted))
        known = self.checkpoint.cursors.get(shard)
        cursors = {**self.checkpoint.cursors, shard: replace(cursor, rows=-1 if known is None else known.rows)}
        self.checkpoint = replace(self.checkpoint, cursors=cursors)

    async def _resolve_duplicates(self, rows: pa.RecordBatch) -> pa.RecordBatch:
        """Return the rows of a page to write, once none has the new id of another row. Raises _RewriteFailed.

        The other row may have been deleted or updated since it was copied, so the deletes of all source shards are
        applied first. If both rows remain, they had the same key when the page was read.
        """
        if await run_in_thread(find_duplicate, self.copy, rows) is None:
            return rows
        for shard in list(self.checkpoint.cursors):
            is_last = False
            while not is_last:
                page = await self._fetch(shard, skips_rows=True)
                if page.cursor is None:
                    raise StaleRouting(f"{self.copy} starts over")
                await self._apply_deletes(shard, page.deleted, page.cursor)
                rows = rows.filter(pc.invert(pc.is_in(rows.column(ORIGIN), pa.array(page.deleted, pa.string()))))
                is_last = page.is_last
        position = await run_in_thread(find_duplicate, self.copy, rows) if rows.num_rows else None
        if position is not None:
            raise _RewriteFailed(error_to_wire(duplicate_key_error(self.copy.definition, rows.slice(position, 1))))
        return rows

    def _decode_rows(self, encoded: bytes) -> pa.RecordBatch:
        """Decode and validate the rows of a page.

        Raises StaleRouting if the source has different columns, which means that one side has not applied a schema
        change yet.
        """
        try:
            page = decode_rows(encoded)
            page.validate(full=True)
            ids, versions, rows = page.column(ID), page.column(VERSION), page.drop_columns([ID, VERSION])
            doubles = make_json_decoder(frozenset[str]).decode(
                (page.schema.metadata or {}).get(DOUBLE_SUBCOLUMNS, b"[]")
            )
        except (pa.ArrowException, msgspec.DecodeError, OSError, KeyError, StopIteration) as error:
            raise BadRequest(f"the source has sent rows that cannot be read: {error}") from error
        if (ids.type, versions.type) != (pa.string(), pa.int64()) or ids.null_count or versions.null_count or not ids:
            raise BadRequest("the source has sent rows without ids or versions")
        types = {f"c{column.oid}": stored_type(column.type) for column in self.copy.definition.columns}
        # A segment written before an object key is widened to double here would truncate that sub-column's fractions
        # permanently.
        lacks_doubles = doubles and not doubles <= _find_double_subcolumns(self.copy.definition)
        if lacks_doubles or any(types.get(field.name) != field.type for field in rows.schema):
            raise StaleRouting(f"the source has other columns than {self.copy.definition.name}")
        return page.replace_schema_metadata(None)

    def _make_batch(
        self,
        kind: Literal["index", "delete"],
        ids: list[str] | IdArray,
        rows: pa.RecordBatch | None = None,
        versions: list[int] | None = None,
    ) -> WriteBatch:
        return WriteBatch(
            kind=kind, ids=ids, rows=rows, primary_term=self.primary_term, is_mirrored=True, versions=versions
        )

    async def _write(self, batch: WriteBatch) -> None:
        """Write a batch, wait until it is durable, and advance the checkpoint's write position."""
        result = await self._services.writer.write(self.copy, batch)
        await self._services.writer.wait_durable([(self.copy, result.position)])
        self.checkpoint = replace(self.checkpoint, written=self.copy.changes.end)

    async def _delete_stale_rows(self) -> None:
        """Delete the rows that a full copy did not overwrite, because the source no longer has them."""
        until = self.checkpoint.stale_until
        if until >= 0:
            while ids := await run_in_thread(lambda: self.copy.changes.oldest_ids(until=until)):
                await self._write(self._make_batch("delete", ids))
            self.checkpoint = replace(self.checkpoint, stale_until=-1)


def _find_double_subcolumns(definition: TableDefinition) -> set[str]:
    """Return the physical names of the table's sub-columns that hold doubles."""
    leaves = (leaf for column in definition.columns for leaf in subcolumns_of(column))
    return {leaf.source for leaf in leaves if innermost(leaf.type) == DOUBLE}
