"""Applies cluster states to this node's shards: opens the assigned primaries, reports them to the master, and deletes
dropped tables.

The applier only records what changed and passes new definitions to the store before the state becomes visible, so any
code that sees a new column can write it. All file access happens in tasks, on file threads. Only changed tables are
inspected, and copies that are opened together are reported together, so the cost of a change does not depend on the
number of shards. Copies of a new table are opened while its state is still being published
(:mod:`cratepy.shards.lifecycle.early_copies`).

A copy whose allocation id is in-sync has data. It must be found on this disk and is never created empty (rule M3 of the
replication model, see ``cluster.allocation.allocation``). A shard that fails while it is open is also reported, and the
master has it reopened from disk a limited number of times.

After a restart, the copies of old partitions (:mod:`cratepy.shards.lifecycle.old_partitions`) wait until the others
have started. They are then opened and verified in the background, the newest first, and become idle at once. Until then
they are initializing, so a statement that needs one waits for it.

Only primaries are opened here. :mod:`cratepy.shards.replication` handles replicas, relocations and the files of stale
copies.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final, Protocol

import trio

from cratepy import limits
from cratepy.errors import CrateError, DiskFull, RequestTimeout, StaleRouting
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.commands import Command, ShardFailed, ShardsStarted, StartedCopy
from cratepy.model.cluster.partitions import full_definition, tables_with_shards
from cratepy.model.cluster.state import ClusterState, TableState
from cratepy.model.cluster.table_changes import compare_tables
from cratepy.runtime.background import Pause, Task, describe_error
from cratepy.runtime.clock import Clock
from cratepy.runtime.loop_priority import give_way
from cratepy.shards.lifecycle.backfills import RetirementBacklog
from cratepy.shards.lifecycle.early_copies import Assignment, EarlyCopies, OpenResult, find_assigned_primaries
from cratepy.shards.lifecycle.old_partitions import OldPartitions
from cratepy.shards.lifecycle.open_queue import OpenQueue
from cratepy.shards.lifecycle.workers import Workers
from cratepy.shards.readers import ShardReaders

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService
    from cratepy.storage.shard import Shard
    from cratepy.storage.store import ShardStore

logger = logging.getLogger(__name__)

#: A node reports opened shard copies to the master when it has no more to open or after this delay, and reports at most
#: this many in one request.
SHARD_REPORT_GATHER_S: Final = 0.02
SHARD_REPORT_COPIES_MAX: Final = 1_000
#: The old partitions wait at most this long for the current ones, which may have long translogs to replay.
CURRENT_COPIES_WAIT_S: Final = 5.0
#: The threads that open old partitions. More would take the interpreter from the clients that are being served.
OLD_COPY_OPENERS_MAX: Final = 2
#: Opened copies of old partitions are reported this often, because each report is a change of the cluster state.
OLD_COPIES_REPORT_S: Final = 0.5
#: How often a primary that waits to be compared with other copies looks for them.
COMPARISON_RETRY_S: Final = 0.25

#: Downloads a copy from a snapshot. Raises StaleRouting if it is no longer wanted, and CrateError or OSError if that
#: fails.
FetchCopy = Callable[[TableDefinition, Assignment], Awaitable[None]]


class PrimaryGuard(Protocol):
    """Holds back primaries that may be outdated. See :mod:`cratepy.shards.replication.history_guard`."""

    def needs_comparison(self, assignment: Assignment) -> bool: ...

    def is_uncompared(self, allocation_id: str) -> bool: ...

    async def select_openable(self, assignments: Sequence[Assignment]) -> list[Assignment]: ...


class ShardLifecycle:
    """Opens and removes this node's shards to match the cluster state."""

    def __init__(
        self,
        *,
        cluster: ClusterService,
        store: ShardStore,
        workers: Workers,
        readers: ShardReaders,
        clock: Clock,
        fetch: FetchCopy,
        guard: PrimaryGuard,
    ) -> None:
        """Register as an applier of cluster states.

        ``fetch`` downloads the files of a copy that is restored from a snapshot.
        """
        self._cluster = cluster
        self._fetch = fetch
        self._store = store
        self._guard = guard
        self._workers = workers
        self._readers = readers
        self._changed = trio.Event()
        #: The tables to inspect again, because a cluster state or a finished opening has changed them.
        self._touched: dict[str, None] = {}
        #: The copies that are assigned here and whose outcome the master has not received yet.
        self._opening: set[Assignment] = set()
        #: The copies that are waiting to be opened, and the results that have not been handled yet.
        self._open_queue: OpenQueue[Assignment, OpenResult] = OpenQueue(
            tasks=cluster.tasks,
            workers=workers,
            open_one=self._try_open,
            on_outcome=self._on_outcome,
            threads_max=limits.SHARD_OPENERS_MAX,
        )
        self.backlog = RetirementBacklog()
        self._old_partitions = OldPartitions(clock)
        self._old_queue: OpenQueue[Assignment, OpenResult] = OpenQueue(
            tasks=cluster.tasks,
            workers=workers,
            open_one=self._try_open_old,
            on_outcome=self._on_old_outcome,
            threads_max=OLD_COPY_OPENERS_MAX,
        )
        self._are_old_opened = trio.Event()
        #: The copies of tables whose creation is not committed yet.
        self._early = EarlyCopies()
        self._early_assignments: list[Assignment] = []
        self._has_opened = trio.Event()
        self._ready: list[Assignment] = []
        self._is_ready = trio.Event()
        #: The tables whose local files may have to be deleted.
        self._gone: set[str] = set()
        #: True once the files from before the start have been compared with the first cluster state.
        self._is_swept = False
        #: The (allocation id, primary term) of each failure that is being reported.
        self._failing: set[tuple[str, int]] = set()
        self._failed: list[tuple[Assignment, str]] = []
        cluster.add_applier(self.on_state)
        cluster.on_new_tables(self.on_new_tables)

    def on_state(self, old: ClusterState, new: ClusterState) -> None:
        """Apply a committed cluster state: pass new definitions to the store and wake the main task. Never blocks."""
        if new.tables is old.tables and self._is_swept:
            return
        changes = compare_tables(old.tables, new.tables)
        for uuid in changes.changed:
            known, table = old.tables.get(uuid), new.tables[uuid]
            self._touched[uuid] = None
            if known is not None and known.definition is not table.definition and known.definition != table.definition:
                for entry in tables_with_shards(new, uuid):
                    self._store.update_definition(full_definition(new, new.tables[entry]))
                    if (resize := new.tables[entry].definition.running_resize) is not None:
                        self._store.update_definition(full_definition(new, new.tables[resize.mirror_uuid]))
        self._gone.update(changes.removed)
        self._changed.set()

    def on_new_tables(self, tables: Iterable[TableState], version: int) -> None:
        """Start opening the copies of tables that are created by a cluster state that this node is persisting, and that
        may never be committed.
        """
        state = self._cluster.state
        for table in tables:
            if table.definition.is_hidden:
                continue  # No client waits for its first write, and its source may be just as new.
            part = table.definition.partition
            if table.definition.uuid not in state.tables and (part is None or part.table_uuid in state.tables):
                definition = full_definition(state, table)
                wanted = self._early.track_table(table, definition, version, self._cluster.node_id)
                self._early_assignments.extend(wanted)
                self._opening.update(wanted)
        if self._early_assignments:
            self._changed.set()

    async def run(self) -> None:
        """Open, report and remove shards as the cluster state changes, until cancelled."""
        repeat = partial(self._cluster.tasks.repeat, Task.SHARD_LIFECYCLE)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(partial(repeat, partial(self._report_started, nursery), subject="opened copies"))
            await repeat(partial(self._handle_changes, nursery))

    def _start(self, nursery: trio.Nursery, subject: str, work: Callable[[], Awaitable[object]]) -> None:
        """Start a task that repeats ``work`` until it succeeds."""
        nursery.start_soon(self._cluster.tasks.complete, Task.SHARD_LIFECYCLE, work, subject)

    async def _handle_changes(self, nursery: trio.Nursery) -> Pause:
        """Start the work that new cluster states, failed copies and finished openings call for."""
        self._changed = trio.Event()
        for assignment, reason in self._failed:
            self._start(nursery, _describe(assignment), partial(self._report_runtime_failure, assignment, reason))
        self._failed.clear()
        for uuid in sorted(self._gone):
            self._start(nursery, f"dropped table {uuid}", partial(self._remove, uuid))
        self._gone.clear()
        if not self._is_swept and self._cluster.state.version:
            self._is_swept = True
            self._start(nursery, "dangling tables", self.remove_dangling)
        for assignment, outcome in self._open_queue.take_results():
            if not self._early.store_result(assignment, outcome):
                self._on_opened(assignment, outcome, nursery)
        self._resolve_early_copies(nursery)
        if not self._open_queue.pending:
            self._has_opened.set()
        openable = [*self._early_assignments, *self._start_restores(nursery)]
        self._early_assignments = []
        self._open_current_first(openable, nursery)
        return Pause(until=self._changed.wait)

    def _open_current_first(self, assignments: Sequence[Assignment], nursery: trio.Nursery) -> None:
        """Queue copies for opening, but leave the existing ones of old partitions to a task that follows the rest."""
        current = []
        ages: dict[Assignment, int] = {}
        for assignment in assignments:
            if assignment.must_exist:
                age_ms = self._old_partitions.find_age_ms(self._cluster.state, assignment.table_uuid)
                if age_ms:
                    ages[assignment] = age_ms
                    continue
            elif self.backlog.is_behind(self._get_definition(assignment)):
                self._start(nursery, _describe(assignment), partial(self._create_after_backlog, assignment, nursery))
                continue
            current.append(assignment)
        self._open_queue.add([each for each in current if not self._guard.needs_comparison(each)], nursery)
        if held := list(filter(self._guard.needs_comparison, current)):
            self._start(nursery, _describe(held[0]), partial(self._open_after_comparison, held, nursery))
        if ages:
            old = sorted(ages, key=ages.__getitem__)
            self._start(nursery, "old partitions", partial(self._open_old, old, current, nursery))

    async def _open_after_comparison(self, held: list[Assignment], nursery: trio.Nursery) -> None:
        while held:
            self._open_queue.add(await self._take_openable(held), nursery)
            await trio.sleep(COMPARISON_RETRY_S)

    async def _take_openable(self, held: list[Assignment]) -> list[Assignment]:
        """Remove and return the copies that need not wait, so that a repeated task does not open them again."""
        openable = await self._guard.select_openable(held)
        taken = set(openable)
        held[:] = [assignment for assignment in held if assignment not in taken]
        return openable

    async def _create_after_backlog(self, assignment: Assignment, nursery: trio.Nursery) -> None:
        await self.backlog.wait_caught_up(self._get_definition(assignment))
        self._open_queue.add([assignment], nursery)

    async def _open_old(self, old: list[Assignment], current: Sequence[Assignment], nursery: trio.Nursery) -> None:
        """Wait until the ``current`` copies have started or failed, and then open and report the ``old`` ones."""

        def have_started(_state: ClusterState) -> bool:
            return not any(map(self._get_definition_if_assigned, current))

        with suppress(RequestTimeout):
            await self._cluster.wait_for(have_started, timeout_s=CURRENT_COPIES_WAIT_S)
        while old or self._old_queue.pending:
            if old:
                self._old_queue.add(await self._take_openable(old), nursery)
            self._are_old_opened = trio.Event()
            with trio.move_on_after(OLD_COPIES_REPORT_S):
                await self._are_old_opened.wait()
            for assignment, outcome in self._old_queue.take_results():
                self._on_opened(assignment, outcome, nursery)

    def _on_old_outcome(self) -> None:
        if self._old_queue.has_all_results:
            self._are_old_opened.set()

    def _start_restores(self, nursery: trio.Nursery) -> list[Assignment]:
        """Return the new assignments that can be opened immediately, and start a download for each one that is restored
        from a snapshot.
        """
        openable = []
        for assignment in self._take_new_assignments():
            definition = self._get_definition_if_assigned(assignment)
            if definition is None or definition.restored_from is None or assignment.must_exist:
                openable.append(assignment)
            else:
                nursery.start_soon(self._restore, definition, assignment, nursery)
        return openable

    async def _restore(self, definition: TableDefinition, assignment: Assignment, nursery: trio.Nursery) -> None:
        """Fetch a shard's files from its snapshot and queue it for opening, or record the failure."""

        async def download() -> None:
            try:
                await self._fetch(definition, assignment)
            except StaleRouting:
                self._finish_assignment(assignment)
            else:
                self._open_queue.add([assignment], nursery)

        subject = f"shard [{definition.name}][{assignment.shard}]"
        if (error := await self._cluster.tasks.try_once(Task.RESTORE_DOWNLOAD, download, subject)) is not None:
            self._on_opened(assignment, OpenResult(definition, describe_error(error)), nursery)

    def _resolve_early_copies(self, nursery: trio.Nursery) -> None:
        """Handle the copies that were opened early: report them if their table was committed, and delete them if it was
        not.
        """
        state = self._cluster.state
        for assignment, outcome in self._early.take_committed(state.version, state.tables):
            self._touched[assignment.table_uuid] = None
            self._on_opened(assignment, outcome, nursery)
        for uuid, opened in self._early.take_abandoned(state.version, state.tables):
            self._start(nursery, f"uncommitted table {uuid}", partial(self._discard_early_copies, uuid, opened))

    async def _discard_early_copies(self, table_uuid: str, opened: Sequence[Assignment]) -> None:
        """Delete the early copies of a table whose creation was never committed. They never held any data."""
        try:
            await self._workers.run_file_io(self._store.remove_table, table_uuid)
        except OSError as error:
            logger.error("cannot delete the files of table %s, whose creation was not committed: %s", table_uuid, error)
        self._opening.difference_update(opened)
        self._early.forget(table_uuid)
        self._touched[table_uuid] = None
        self._changed.set()

    def _take_new_assignments(self) -> list[Assignment]:
        """Return the assignments of the changed tables that are not being opened yet, and mark them as being opened."""
        touched, self._touched = self._touched, {}
        tables = self._cluster.state.tables
        found = [
            assignment
            for uuid in touched
            if uuid in tables and uuid not in self._early
            for assignment in find_assigned_primaries(tables[uuid], self._cluster.node_id)
            if assignment not in self._opening
        ]
        self._opening.update(found)
        return found

    def on_failed(self, shard: Shard) -> None:
        """Queue a report to the master that an open shard has failed. The master may then have it reopened.

        Nothing is done if the copy is not started on this node, or a report about it is under way.
        """
        table = self._cluster.state.tables.get(shard.table_uuid)
        if table is None:
            return
        routing = table.routing[shard.shard]
        key = (shard.allocation_id, routing.primary_term)
        is_here = any(
            copy.allocation_id == shard.allocation_id
            and copy.node_id == self._cluster.node_id
            and copy.state == "started"
            for copy in routing.copies
        )
        if is_here and key not in self._failing:
            self._failing.add(key)
            assignment = Assignment(
                table_uuid=shard.table_uuid,
                shard=shard.shard,
                allocation_id=shard.allocation_id,
                primary_term=routing.primary_term,
                must_exist=True,
            )
            self._failed.append((assignment, shard.failure or "failed"))
            self._changed.set()

    async def _report_runtime_failure(self, assignment: Assignment, reason: str) -> None:
        """Report the failure of an open shard to the master once.

        If that fails, pause before a later call of :meth:`on_failed` may report it again.
        """
        if not await self._submit_failure(assignment, reason):
            await trio.sleep(limits.SHARD_RETRY_S)
        self._failing.discard((assignment.allocation_id, assignment.primary_term))

    def _on_outcome(self) -> None:
        """Wake the lifecycle loop because an attempt to open a shard has finished."""
        self._changed.set()

    def _on_opened(self, assignment: Assignment, outcome: OpenResult, nursery: trio.Nursery) -> None:
        """Handle the result of opening a copy.

        A success is reported in the next batch and a failure immediately. A copy that is no longer wanted is not
        reported.
        """
        if outcome.definition is None:
            self._finish_assignment(assignment)
        elif outcome.failure is not None:
            self._start(nursery, _describe(assignment), partial(self._report_open_failure, assignment, outcome.failure))
        else:
            table = self._cluster.state.tables.get(assignment.table_uuid)
            definition = None if table is None else full_definition(self._cluster.state, table)
            if definition is not None and definition is not outcome.definition:
                self._store.update_definition(definition)  # it changed while the shard was being opened
            logger.debug("opened shard [%s][%d]", outcome.definition.name, assignment.shard)
            self._ready.append(assignment)
            self._is_ready.set()

    async def _report_open_failure(self, assignment: Assignment, reason: str) -> None:
        """Report that a copy could not be opened, and retry until the cluster state no longer waits for it."""
        while self._get_definition_if_assigned(assignment) is not None:
            is_submitted = await self._submit_failure(assignment, reason)
            if is_submitted and self._get_definition_if_assigned(assignment) is None:
                break
            await trio.sleep(limits.SHARD_RETRY_S)
        self._finish_assignment(assignment)

    async def _report_started(self, nursery: trio.Nursery) -> Pause:
        """Report the opened copies to the master in batches, after a brief wait for those that are being opened."""
        with trio.move_on_after(SHARD_REPORT_GATHER_S):
            while self._ready and self._open_queue.pending:
                self._has_opened = trio.Event()
                await self._has_opened.wait()
        self._is_ready = trio.Event()
        ready, self._ready = self._ready, []
        for start in range(0, len(ready), SHARD_REPORT_COPIES_MAX):
            batch = ready[start : start + SHARD_REPORT_COPIES_MAX]
            self._start(nursery, _describe(batch[0]), partial(self._submit_started, batch))
        return Pause(until=self._is_ready.wait)

    async def _submit_started(self, opened: list[Assignment]) -> None:
        """Report copies as started, and retry until the cluster state no longer waits for any of them."""
        while wanted := [
            assignment for assignment in opened if self._get_definition_if_assigned(assignment) is not None
        ]:
            is_submitted = await self._submit(
                ShardsStarted(
                    tuple(
                        StartedCopy(
                            table_uuid=assignment.table_uuid,
                            shard=assignment.shard,
                            allocation_id=assignment.allocation_id,
                            primary_term=assignment.primary_term,
                            is_empty=self._is_new_and_empty(assignment),
                            is_uncompared=self._guard.is_uncompared(assignment.allocation_id),
                        )
                        for assignment in wanted
                    )
                )
            )
            if not is_submitted or any(
                self._get_definition_if_assigned(assignment) is not None for assignment in wanted
            ):
                await trio.sleep(limits.SHARD_RETRY_S)
        for assignment in opened:
            self._finish_assignment(assignment)

    def _is_new_and_empty(self, assignment: Assignment) -> bool:
        """Return True if all rows of the copy will come from its translog, and none from a snapshot or a resize."""
        copy = self._store.shard(assignment.table_uuid, assignment.shard)
        if copy is None or assignment.must_exist:
            return False
        return copy.was_created and copy.definition.restored_from is None and not copy.definition.is_hidden

    def _finish_assignment(self, assignment: Assignment) -> None:
        """Stop tracking an assignment, and have its table inspected again against the newest cluster state."""
        self._opening.discard(assignment)
        if assignment.table_uuid in self._cluster.state.tables:
            self._touched[assignment.table_uuid] = None
        else:
            self._gone.add(assignment.table_uuid)
        self._changed.set()

    def _get_definition_if_assigned(self, assignment: Assignment) -> TableDefinition | None:
        """Return the table's full definition if the copy is still initializing on this node in the same primary term,
        otherwise None.
        """
        state = self._cluster.state
        table = state.tables.get(assignment.table_uuid)
        if table is None:
            return None
        routing = table.routing[assignment.shard]
        if routing.primary_term != assignment.primary_term:
            return None
        for copy in routing.copies:
            if copy.allocation_id == assignment.allocation_id:
                is_here = copy.node_id == self._cluster.node_id and copy.state == "initializing"
                return full_definition(state, table) if is_here else None
        return None

    def _get_definition(self, assignment: Assignment) -> TableDefinition | None:
        """Return the definition with which to open a copy, or None if it is no longer wanted. Thread-safe."""
        return self._early.get_definition(assignment.table_uuid) or self._get_definition_if_assigned(assignment)

    def _try_open_old(self, assignment: Assignment) -> OpenResult:
        give_way()
        return self._try_open(assignment, is_old=True)

    def _try_open(self, assignment: Assignment, *, is_old: bool = False) -> OpenResult:
        """Open a copy and return the result instead of raising. Runs on a file thread."""
        definition = self._get_definition(assignment)
        if definition is None:
            return OpenResult(None)
        try:
            copy = self._open_shard(definition, assignment)
            if is_old:
                with suppress(DiskFull):
                    copy.make_idle(is_early=True)
        except StaleRouting:
            return OpenResult(None)
        except Exception as error:  # the master and the operator must learn of any error here
            if not self._is_wanted(assignment):
                return OpenResult(None)  # its table was dropped meanwhile and is being deleted
            logger.error("cannot open shard [%s][%d]", definition.name, assignment.shard, exc_info=error)
            return OpenResult(
                definition, error.message if isinstance(error, CrateError) else f"{type(error).__name__}: {error}"
            )
        return OpenResult(definition)

    def _is_wanted(self, assignment: Assignment) -> bool:
        """Return True if the copy belongs to an uncommitted table or the cluster state still waits for it.

        Thread-safe.
        """
        return self._get_definition(assignment) is not None

    def _open_shard(self, definition: TableDefinition, assignment: Assignment) -> Shard:
        return self._store.open_shard(
            definition,
            assignment.shard,
            assignment.allocation_id,
            primary_term=assignment.primary_term,
            create=not assignment.must_exist and (definition.restored_from is None or definition.is_remote),
            is_wanted=lambda: self._is_wanted(assignment),
        )

    async def _submit_failure(self, assignment: Assignment, reason: str) -> bool:
        """Send a shard failure to the master once. Return False if that failed."""
        return await self._submit(
            ShardFailed(
                table_uuid=assignment.table_uuid,
                shard=assignment.shard,
                allocation_id=assignment.allocation_id,
                primary_term=assignment.primary_term,
                reason=reason,
            )
        )

    async def _submit(self, command: Command) -> bool:
        """Submit a command to the master. Return False, after logging the error, if that fails."""
        try:
            await self._cluster.submit(command)
        except CrateError as error:
            # A report can list a thousand copies.
            logger.warning("could not submit %.400s to the master: %s", command, error.message)
            return False
        return True

    async def remove_dangling(self) -> int:
        """Delete the local files of tables that were dropped while this node was away, and return the number of those
        tables.

        The directory of an unknown table is deleted only if the state records that it was dropped, because the cluster
        may have been bootstrapped again from a node that never knew the table. Any other such directory is logged and
        kept.
        """
        on_disk = await self._workers.run_file_io(self._store.table_uuids_on_disk)
        # read after the listing, so every new directory belongs to a table in it or to an uncommitted one
        state = self._cluster.state
        unknown = [uuid for uuid in on_disk if uuid not in state.tables and uuid not in self._early]
        return sum([await self._remove(uuid) for uuid in unknown])

    async def _remove(self, table_uuid: str) -> bool:
        """Delete a dropped table's local files, after a limited wait for its readers. Return True if they were deleted.

        A table that exists or is being created is left alone. If the cluster state has no record that it was dropped,
        its shards are only closed, and a warning says that the files are kept.
        """
        with trio.move_on_after(limits.TABLE_READERS_WAIT_S):
            await self._readers.wait_table_released(table_uuid)
        state = self._cluster.state
        if table_uuid in state.tables or table_uuid in self._early:
            return False
        try:
            if table_uuid in state.dropped:
                await self._workers.run_file_io(self._store.remove_table, table_uuid)
                return True
            await self._workers.run_file_io(self._store.close_table, table_uuid)
        except OSError as error:
            logger.error("cannot delete the files of table %s: %s", table_uuid, error)
            return False
        logger.warning(
            (
                "the files of table %s are kept in %s: this cluster has no such table, "
                "but also no record that it was dropped. Delete the directory by hand if it is not needed"
            ),
            table_uuid,
            self._store.table_path(table_uuid),
        )
        return False


def _describe(assignment: Assignment) -> str:
    return f"shard [{assignment.table_uuid}][{assignment.shard}]"
