"""Runs a batch of UPDATEs by key in a few round trips, with the results of running them in turn.

    reserve the rows ─► read them ─► apply the items in order, in memory ─► write all new versions

The items are computed here and not on their primaries, because one that fails must stop the later ones on other shards.
A *group* of items ends before the first that fails or is declined, and that one runs as a single statement.

The reservation keeps other writers from changing a row before the group is written. If it is lost, as in a failover,
the write finds another version, and the items of that row run again one by one. So do all items from the first
that violates a unique index.

A repeated key gets a version for each item. Each of those may replace only the one before it in the same record, so a
conflict refuses them all. Sending each primary its items would take only two round trips instead of four, but no
primary would know where to stop.

An *item* is one execution of the UPDATE, with one row of parameters. Its outcome is a ``BulkItem``: a row count or an
error. To *decline* is to return ``Declined``, which ``run_path_async`` turns into None, so that the item runs alone on
the *general path*. A ``BoundChange`` computes the new row from the stored one (:mod:`.rows.key_change`). A row's
*version* is its sequence number and primary term, and a write is *refused* unless the row still has the ``expected``
one. ``spend_work`` announces nanoseconds of work, so that long work moves from the event loop to a thread.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import field
from typing import Any, Final

import pyarrow as pa
import trio

from cratepy import limits
from cratepy.cluster.service import lowest_protocol_level
from cratepy.errors import CrateError, OutcomeUnknown, PartitionUnknown, StaleRouting, TooManyRequests, VersionConflict
from cratepy.execution.engine.engine import Engine
from cratepy.execution.inline_work import compute_inline_or_in_thread
from cratepy.execution.results import BulkItem, Result
from cratepy.execution.scan.row_reader import Row
from cratepy.execution.writes.inserts import execute_one_by_one
from cratepy.execution.writes.refused_rows import find_refused_updates
from cratepy.execution.writes.routing.reserving import RESERVED_ROWS_MAX
from cratepy.execution.writes.routing.router import WriteReport
from cratepy.execution.writes.routing.shard_batches import RowWrites
from cratepy.execution.writes.rows.key_change import (
    NEEDS_GENERAL_PATH,
    BoundChange,
    NewRow,
    as_batch,
    find_key_change,
)
from cratepy.execution.writes.rows.program import update_changes
from cratepy.execution.writes.schema_evolution import definition_of
from cratepy.execution.writes.services import WriteServices
from cratepy.execution.writes.single_changes import HAS_OLDER_NODES
from cratepy.execution.writes.unique_conflicts import make_update_rule
from cratepy.model.plan.derived import derive
from cratepy.model.plan.plans import StatementContext, UpdatePlan
from cratepy.model.settings.access_paths import AccessPath, Declined, run_path_async
from cratepy.protocols.node.capabilities import Capability
from cratepy.resources import bulk
from cratepy.resources.work_budget import spend_work
from cratepy.shards.transactions.handler import get_transaction
from cratepy.storage.operations import EARLIER_IN_BATCH
from cratepy.storage.rows.tuple_rows import TupleRow, tuples_to_batch
from cratepy.support.records import dataclass
from cratepy.types.value_sizes import value_bytes

#: The items of a batch's first group, when the size of its rows is not known yet.
CHANGE_GROUP_ITEMS_FIRST: Final = 32
#: The items of any group, and the bytes of its rows. Other writers of these rows wait while it is computed.
CHANGE_GROUP_ITEMS_MAX: Final = RESERVED_ROWS_MAX
CHANGE_GROUP_BYTES_MAX: Final = 8 * limits.MIB
#: Roughly how long it takes to turn the parameters of an item into its id and shard.
_KEY_NS: Final = 15_000

RunUpdate = Callable[[UpdatePlan, StatementContext], Awaitable[Result]]
_CHANGED, _UNCHANGED = BulkItem(1), BulkItem(0)


@dataclass(slots=True)
class _Group:
    """Consecutive items that have been computed, and the new versions of their rows."""

    count: int = 0
    #: For each new version: the index of its item, and the version that it replaces.
    items: list[int] = field(default_factory=list)
    expected: list[tuple[int, int]] = field(default_factory=list)
    rows: pa.RecordBatch | None = None


class BatchedChanges:
    """Executes one UPDATE for many rows of parameters."""

    def __init__(self, services: WriteServices) -> None:
        self._services = services
        self._cluster = services.cluster

    async def update(
        self,
        run_alone: RunUpdate,
        plan: UpdatePlan,
        context: StatementContext,
        parameter_rows: Sequence[Sequence[Any]],
        *,
        stops_at_error: bool,
    ) -> list[BulkItem]:
        """Do what `execute_one_by_one` does with ``run_alone``, and write in groups where that is possible."""
        items: list[BulkItem] = []
        # The items to try as the next group, and those to run as single statements if that is declined.
        size, alone = CHANGE_GROUP_ITEMS_FIRST, 1
        while len(items) < len(parameter_rows):
            await trio.lowlevel.checkpoint()
            rows = parameter_rows[len(items) : len(items) + size]
            outcomes = await run_path_async(AccessPath.KEY_CHANGES, context, self._write_group, plan, context, rows)
            if outcomes is not None:
                items += await _repeat_lost_items(run_alone, plan, context, rows, outcomes, stops_at_error)
                # The next group may be four times as large as this one turned out to be.
                size, alone = min(4 * len(outcomes), CHANGE_GROUP_ITEMS_MAX), 1
            else:
                rows = parameter_rows[len(items) : len(items) + alone]
                items += await execute_one_by_one(
                    run_alone, plan, context, rows, stops_at_error=stops_at_error, done=items
                )
                alone *= 2  # If all items are declined, few of them pay for an attempt.
            if stops_at_error and items[-1].error is not None:
                break
        return items

    async def _write_group(
        self, plan: UpdatePlan, context: StatementContext, parameter_rows: Sequence[Sequence[Any]]
    ) -> list[BulkItem | None] | Declined | None:
        """Write one or more of the leading items. Return the outcome of each, or None for one that has to run again."""
        if len(parameter_rows) == 1 or (change := self._bind(plan)) is None:
            return None
        if lowest_protocol_level(self._cluster) < Capability.KEY_CHANGES:
            return HAS_OLDER_NODES
        definition = change.layout.definition
        with self._services.reserver.open() as reservation:
            try:
                # Each await may let the table change, and then `_bind` returns another object.
                ids, shards = await compute_inline_or_in_thread(context, self._find_keys, plan, context, parameter_rows)
                shard_of = dict(zip(ids, shards, strict=True))
                if self._bind(plan) is not change:
                    return NEEDS_GENERAL_PATH  # The shards may be those of a resized table.
                await reservation.reserve(definition.uuid, list(shard_of), duration_s=limits.RESERVATION_S)
                # The read returns only durable versions, so an item that changes nothing can be answered from it.
                found = await self._services.reader.read(
                    definition,
                    list(shard_of),
                    list(shard_of.values()),
                    change.sources,
                    waits_for_definition=True,
                    bytes_max=bulk.round_bytes_max(),
                )
                if self._bind(plan) is not change:
                    return NEEDS_GENERAL_PATH  # A row may have a column that was not read.
                stored = dict(zip(shard_of, found, strict=False))
                group = await compute_inline_or_in_thread(
                    context, _compute_group, change, ids, stored, parameter_rows, self._services.engine, context
                )
            except CrateError, StaleRouting:
                return NEEDS_GENERAL_PATH  # Single statements find the item that the error belongs to.
            # There is nothing to write: either no item has changed its row, or the very first was declined.
            if group.rows is None:
                return [_UNCHANGED] * group.count if group.count else NEEDS_GENERAL_PATH
            writes = RowWrites(
                definition=definition,
                kind="index",
                ids=[ids[item] for item in group.items],
                shards=[shards[item] for item in group.items],
                rows=group.rows,
                expected=group.expected,
                # With "rest", a row that violates a unique index also leaves all later rows unwritten.
                rule=make_update_rule(update_changes(plan), change.layout, "rest"),
            )
            try:
                report = await self._services.router.write(writes)
            except PartitionUnknown, TooManyRequests:
                return NEEDS_GENERAL_PATH  # Nothing was written.
        return _list_outcomes(group, ids, report)

    def _bind(self, plan: UpdatePlan) -> BoundChange | None:
        """Return the plan's change for the current version of its table, if it has one."""
        if (table := self._cluster.state.current(plan.table_uuid)) is None:
            return None
        layout = self._services.layouts.of(table.definition)
        change = derive(plan, find_key_change, layout)
        return None if change is None else derive(change, BoundChange, layout)

    def _find_keys(
        self, plan: UpdatePlan, context: StatementContext, parameter_rows: Sequence[Sequence[Any]]
    ) -> tuple[list[str], list[int]]:
        """Return the ids and shard keys of the items before the first whose partition refuses changes."""
        spend_work(_KEY_NS * len(parameter_rows))
        ids, shards = self._services.key_reads.keys_of_rows(plan.find, context, parameter_rows)
        definition = definition_of(self._cluster, plan.table_uuid, plan.table)
        count = min(find_refused_updates(self._cluster.state, definition, dict(enumerate(shards))), default=len(ids))
        if "" in ids[:count]:
            # "" is ambiguous: it is a valid id, and also marks a key that matches nothing. So that item runs alone.
            count = ids.index("")
        return ids[:count], shards[:count]


def _compute_group(
    change: BoundChange,
    ids: Sequence[str],
    stored: dict[str, Row | None],
    parameter_rows: Sequence[Sequence[Any]],
    engine: Engine,
    context: StatementContext,
) -> _Group:
    """Apply the leading items to the stored rows, each to the result of the earlier ones."""
    group, size_bytes = _Group(), 0
    rows: list[NewRow] = []
    changed: dict[str, NewRow] = {}
    for row_id, parameters in zip(ids, parameter_rows, strict=False):
        if row_id not in stored:
            break  # The read has reached its limit of bytes before this row.
        is_repeated = row_id in changed
        # A computed row has only the table's columns. If the condition also reads a sub-column or a system column, a
        # second item for the same row has to read it from storage again.
        if size_bytes > CHANGE_GROUP_BYTES_MAX or (is_repeated and not change.needs_only_columns):
            break
        values = change.list_values(changed[row_id]) if is_repeated else stored[row_id]
        # ``values`` is None if the row does not exist, and ``row`` is None if it fails the condition.
        if values is not None:
            row = change.apply(values, (), engine, context.with_parameters(parameters))
            if isinstance(row, Declined):
                break
            if row is None or isinstance(row, TupleRow):
                row_bytes = sum(map(value_bytes, values if row is None else row.values))
            else:
                row_bytes = row.get_total_buffer_size()
            spend_work(row_bytes)  # This assumes a nanosecond for each byte.
            size_bytes += row_bytes
            if row is not None:
                rows.append(row)
                changed[row_id] = row
                group.items.append(group.count)
                # The last two values of a stored row are its version.
                group.expected.append(EARLIER_IN_BATCH if is_repeated else (values[-2], values[-1]))
        group.count += 1
    if rows and all(isinstance(row, TupleRow) for row in rows):
        group.rows = tuples_to_batch(change.layout.schema, [row.values for row in rows])
    elif rows:
        group.rows = pa.concat_batches(list(map(as_batch, rows)))
    return group


def _list_outcomes(group: _Group, ids: Sequence[str], report: WriteReport) -> list[BulkItem | None]:
    """Return the outcome of each item, or None for one that has to run again.

    Once the write of a row has failed or was refused, its later items that changed nothing get the same outcome,
    because they were computed from a version that was never written.
    """
    outcomes: list[BulkItem | None] = []
    row_of = {item: row for row, item in enumerate(group.items)}
    unwritten: dict[str, BulkItem | None] = {}
    for item, row_id in enumerate(ids[: group.count]):
        row = row_of.get(item)
        if row in report.errors:
            unwritten[row_id] = BulkItem(0, report.errors[row])
        elif row in report.refused:
            unwritten[row_id] = None
        outcomes.append(unwritten.get(row_id, _UNCHANGED if row is None else _CHANGED))
    return outcomes


async def _repeat_lost_items(
    run_alone: RunUpdate,
    plan: UpdatePlan,
    context: StatementContext,
    parameter_rows: Sequence[Sequence[Any]],
    outcomes: list[BulkItem | None],
    stops_at_error: bool,
) -> list[BulkItem]:
    """Run the items of a group that have no outcome, and return the items up to the one that stops the batch."""
    items: list[BulkItem] = []
    for index, item in enumerate(outcomes):
        if item is None:
            try:
                (item,) = await execute_one_by_one(run_alone, plan, context, [parameter_rows[index]])
            except StaleRouting as stale:  # Starting over from here would repeat later items.
                item = BulkItem(0, VersionConflict(str(stale)))
        if stops_at_error and item.error is not None:
            return [*items, explain_later_writes(item.error, filter(None, outcomes[index + 1 :]))]
        items.append(item)
    return items


def explain_later_writes(error: CrateError, later: Iterable[BulkItem]) -> BulkItem:
    """Return the outcome of the item that stops a batch with this error, given the outcomes of the later items.

    A client assumes that the later items were skipped, and would send them again. If some may have been written, and no
    transaction undoes them, the error therefore becomes OutcomeUnknown.
    """
    has_written = any(item.rowcount or isinstance(item.error, OutcomeUnknown) for item in later)
    if has_written and get_transaction() is None:
        return BulkItem(0, OutcomeUnknown(f"{error.message} (later statements of the batch may have been applied)"))
    return BulkItem(0, error)
