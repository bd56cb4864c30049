"""Keeps one shard of a mirror up to date: its primary pulls pages of changes and writes them as its own.

So they reach the replicas as any write does, and a former primary is fenced as any is. A new one goes on from the checkpoint in the
cluster state. If there is none, or the source cannot go on from it, all rows are copied again over those that are there; rows that
this did not touch are gone at the source, and are deleted. Readers see a whole table meanwhile.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from typing import Literal

import msgspec
import pyarrow as pa
import trio

from cratepy import limits
from cratepy.errors import BadRequest, CrateError, DiskFull, StaleRouting
from cratepy.execution.mirroring.change_requests import ReadChanges, ShardChanges
from cratepy.execution.writes.primary import PrimaryWriter
from cratepy.execution.writes.requests import decode_rows
from cratepy.model.arrow import stored_type
from cratepy.model.mirrors import HashRange, MirrorCheckpoint, MirrorSource
from cratepy.model.schema import TableDefinition
from cratepy.model.subcolumns import subcolumns_of
from cratepy.model.types import DOUBLE, innermost
from cratepy.records import dataclass
from cratepy.storage.blocks import ID, VERSION
from cratepy.storage.change_feed import DOUBLE_LEAVES
from cratepy.storage.ids import IdArray
from cratepy.storage.operations import WriteBatch
from cratepy.storage.shard import Shard

logger = logging.getLogger(__name__)
replace = msgspec.structs.replace


@dataclass(frozen=True, slots=True, kw_only=True)
class MirrorServices:
    """What the mirrors of a node share."""

    #: Raises CrateError.
    fetch: Callable[[MirrorSource, ReadChanges], Awaitable[ShardChanges]]
    writer: PrimaryWriter
    show_everywhere: Callable[[Shard], Awaitable[bool]]
    #: The master should hear of a checkpoint at once.
    report: Callable[[], None]
    poll_s: Callable[[], float]


class ShardMirror:
    """See the module."""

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
        """``pages`` is held while one is in memory."""
        self.copy = copy
        self.source = source
        self.primary_term = primary_term
        self._scope = trio.CancelScope()
        self._has_stopped = trio.Event()
        self._pages = pages
        self._services = services
        self._woken = trio.Event()
        own = copy.definition
        self._range = HashRange.of_shard(copy.shard, shards=own.shards, routing_shards=own.routing_shards)
        self._source_shards = [
            shard
            for shard in range(source.shards)
            if self._range.may_overlap(
                HashRange.of_shard(shard, shards=source.shards, routing_shards=source.routing_shards)
            )
        ]
        if checkpoint is None or not self._can_resume(checkpoint):
            checkpoint = self._beginning()
        #: All that it tells of is on the disks of the complete copies.
        self.checkpoint = checkpoint
        #: The step of the resize, as far as this node knows.
        self._step = 0

    def _can_resume(self, checkpoint: MirrorCheckpoint) -> bool:
        """Not if a cursor is missing: rows of that shard may have been written since, and nobody would hear of their deletes."""
        has_cursors = checkpoint.source_uuid == self.source.uuid and len(checkpoint.cursors) == len(self._source_shards)
        return has_cursors and self.copy.changes.has(checkpoint.written)

    def _beginning(self) -> MirrorCheckpoint:
        end = self.copy.changes.end
        return MirrorCheckpoint(source_uuid=self.source.uuid, written=end, stale_until=end.seq_no)

    def expect(self, step: int) -> None:
        """The resize is in this step: clients may be waiting for the mirror to catch up with it."""
        if step != self._step:
            self._step = step
            self._woken.set()

    async def run(self) -> None:
        """Until it is stopped."""
        retry_s = limits.MIRROR_RETRY_FIRST_S
        with self._scope:
            while True:
                self._woken = trio.Event()
                try:
                    has_more = await self._pull()
                except (CrateError, StaleRouting) as error:
                    pause_s = retry_s = min(2 * retry_s, limits.MIRROR_RETRY_MAX_S)
                    self._note_problem(error, is_lasting=retry_s == limits.MIRROR_RETRY_MAX_S)
                else:
                    retry_s = limits.MIRROR_RETRY_FIRST_S
                    is_behind = self.checkpoint.caught_up < self._step
                    pause_s = 0.0 if has_more else retry_s if is_behind else self._services.poll_s()
                with trio.move_on_after(pause_s):
                    await self._woken.wait()
        self._has_stopped.set()

    async def stop(self) -> None:
        """Return when it writes no more."""
        self._scope.cancel()
        await self._has_stopped.wait()

    def _note_problem(self, error: Exception, *, is_lasting: bool) -> None:
        is_flooded = self.copy.definition.settings.get("blocks.read_only_allow_delete") is True
        lacks_space = isinstance(error, DiskFull) or is_flooded
        if (is_lasting or lacks_space) and str(error) != self.checkpoint.problem:
            logger.warning("%s cannot copy changes: %s", self.copy, error)
            self.checkpoint = replace(self.checkpoint, problem=str(error), lacks_space=lacks_space)
            self._services.report()

    async def _pull(self) -> bool:
        """A page from each shard of the source; whether there are more."""
        steps = []
        for shard in self._source_shards:
            async with self._pages:
                steps.append(await self._pull_page(shard))
        if self.checkpoint.problem:
            self.checkpoint = replace(self.checkpoint, problem="", lacks_space=False)
            self._services.report()
        if None in steps:
            return True
        await self._delete_stale_rows()
        step = min(step for step in steps if step is not None)
        if step > self.checkpoint.caught_up:
            # Searches that come here next must see no less than those of the source.
            await trio.to_thread.run_sync(self.copy.refresh)
            if not await self._services.show_everywhere(self.copy):
                raise StaleRouting(f"{self.copy} leads no more")
            self.checkpoint = replace(self.checkpoint, caught_up=step)
            self._services.report()
        return False

    async def _pull_page(self, shard: int) -> int | None:
        """The step in which this was the last page of that shard; None if it was not."""
        cursor = self.checkpoint.cursors.get(shard)
        request = ReadChanges(table_uuid=self.source.uuid, shard=shard, cursor=cursor, wanted=self._range)
        page = await self._services.fetch(self.source, request)
        if page.cursor is None:
            logger.warning("%s has missed changes of its source, and copies all rows again", self.copy)
            self.checkpoint = self._beginning()
            self._services.report()
            return None
        if cursor is None:
            # If the page is written and then fails, deletes of its rows must still be heard of.
            cursors = {**self.checkpoint.cursors, shard: replace(page.cursor, rows=-1)}
            self.checkpoint = replace(self.checkpoint, cursors=cursors)
        if page.deleted:
            await self._write(self._batch("delete", page.deleted))
        if page.rows is not None:
            await self._write(await trio.to_thread.run_sync(self._rows, page.rows))
        cursors = {**self.checkpoint.cursors, shard: page.cursor}
        done = sum((c.rows + 2) / (c.seen.seq_no + 2) for c in cursors.values()) / len(self._source_shards)
        self.checkpoint = replace(self.checkpoint, cursors=cursors, percent=round(100 * done, 1))
        if not page.is_last:
            return None
        if self.source.subscription:
            return 0
        return page.resize.step if page.resize is not None and page.resize.mirror_uuid == self.copy.table_uuid else -1

    def _rows(self, encoded: bytes) -> WriteBatch:
        """Raises StaleRouting if the source has other columns: one of the two has not heard of a change yet."""
        try:
            page = decode_rows(encoded)
            page.validate(full=True)
            ids, versions, rows = page.column(ID), page.column(VERSION), page.drop_columns([ID, VERSION])
            doubles = msgspec.json.decode((page.schema.metadata or {}).get(DOUBLE_LEAVES, b"[]"), type=frozenset[str])
        except (pa.ArrowException, msgspec.DecodeError, OSError, KeyError, StopIteration) as error:
            raise BadRequest(f"the source has sent rows that cannot be read: {error}") from error
        if (ids.type, versions.type) != (pa.string(), pa.int64()) or ids.null_count or versions.null_count or not ids:
            raise BadRequest("the source has sent rows without ids or versions")
        types = {f"c{column.oid}": stored_type(column.type) for column in self.copy.definition.columns}
        # A segment that is written before a key is widened here would cut the fractions of its sub-column for good.
        lacks_doubles = doubles and not doubles <= _double_leaves(self.copy.definition)
        if lacks_doubles or any(types.get(field.name) != field.type for field in rows.schema):
            raise StaleRouting(f"the source has other columns than {self.copy.definition.name}")
        return self._batch("index", IdArray(ids), rows.replace_schema_metadata(None), versions.to_numpy().tolist())

    def _batch(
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
        result = await self._services.writer.write(self.copy, batch)
        await self._services.writer.wait_durable([(self.copy, result.position)])
        self.checkpoint = replace(self.checkpoint, written=self.copy.changes.end)

    async def _delete_stale_rows(self) -> None:
        until = self.checkpoint.stale_until
        if until >= 0:
            while ids := await trio.to_thread.run_sync(lambda: self.copy.changes.oldest_ids(until=until)):
                await self._write(self._batch("delete", ids))
            self.checkpoint = replace(self.checkpoint, stale_until=-1)


def _double_leaves(definition: TableDefinition) -> set[str]:
    leaves = (leaf for column in definition.columns for leaf in subcolumns_of(column))
    return {leaf.source for leaf in leaves if innermost(leaf.type) == DOUBLE}
