"""Dispatches the plan of every statement other than a query to the service that executes it."""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Protocol, assert_never

import msgspec
import trio

from cratepy import limits
from cratepy.cluster.service import lowest_protocol_level
from cratepy.errors import CrateError, NoMaster, PublicationTimeout, RequestTimeout, StaleRouting, VersionConflict
from cratepy.execution.commands.alter_cluster import AlterClusterExecutor
from cratepy.execution.commands.cold_moves import run_move
from cratepy.execution.commands.duplicates import DuplicateSearch
from cratepy.execution.commands.index_builds import owning_builds, warn_of_invalid
from cratepy.execution.commands.key_updates import run_key_update
from cratepy.execution.commands.passwords import run_role_command
from cratepy.execution.commands.receivers import ReceiverTests
from cratepy.execution.commands.repositories import RepositoryStatements
from cratepy.execution.commands.resizes import run_resize, run_rewrite, wait_for_shrinking
from cratepy.execution.commands.snapshots import SnapshotStatements
from cratepy.execution.commands.statements import KillExecutor, find_error_if_rows, run_command
from cratepy.execution.distributed.distributed_copy import DistributedCopy
from cratepy.execution.distributed.freshness import Freshness
from cratepy.execution.external.files.copy_to import CopyToExecutor
from cratepy.execution.external.service import ExternalData
from cratepy.execution.multi_step import RunEarly, run_multi_step
from cratepy.execution.results import Result
from cratepy.execution.writes.routing.first_writer import FILLED_TABLE
from cratepy.execution.writes.write_service import WriteService
from cratepy.model.catalog.catalog_objects import UserFunction
from cratepy.model.catalog.names import AUDIT_LOG, RelationName
from cratepy.model.catalog.roles import Access
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.unique_placement import check_shrinkable
from cratepy.model.cluster.commands import (
    AddColumns,
    ChangeTable,
    Command,
    CreateTable,
    DropRepository,
    DropSubscription,
    EnableSubscription,
    ForgetDeletions,
    KeepTable,
    MovePartition,
    PutObjects,
    SetClusterSettings,
    SwapTables,
)
from cratepy.model.cluster.partitions import check_all_blocks
from cratepy.model.cluster.references import find_references
from cratepy.model.cluster.retention_losses import warn_of_new_losses
from cratepy.model.cluster.rollup_sources import is_older_copy
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.expressions import Expression
from cratepy.model.plan.hidden_values import hiding_sources
from cratepy.model.plan.plans import (
    AddColumnsPlan,
    ChangeHistoryPlan,
    ClosePlan,
    ClusterPlan,
    CommandPlan,
    CompiledStatement,
    ConstraintPlan,
    CopyFromPlan,
    CopyStreamPlan,
    CopyToPlan,
    CreateMaterializedViewPlan,
    CreateSnapshotPlan,
    CreateTableAsPlan,
    DeallocatePlan,
    DeclarePlan,
    DeletePlan,
    DropSnapshotPlan,
    ExecutePlan,
    ExplainPlan,
    ExtendViewPlan,
    FetchPlan,
    ImportSchemaPlan,
    InsertPlan,
    KeyUpdatePlan,
    KillPlan,
    MultiStepPlan,
    NoOperationPlan,
    OptimizePlan,
    Plan,
    PreparePlan,
    PutRepositoryPlan,
    QueryPlan,
    ReadPublicationPlan,
    ReceiverTestPlan,
    RefreshPlan,
    RefreshViewPlan,
    ReleaseLostClusterPlan,
    ResetPlan,
    ResizePlan,
    RestoreSnapshotPlan,
    RewritePlan,
    RolePlan,
    RoutinePlan,
    ScriptPlan,
    SessionCallsPlan,
    SetPlan,
    ShowPlan,
    StatementContext,
    SubscribePlan,
    TransactionPlan,
    UniquePlan,
    UpdatePlan,
    VerifySnapshotPlan,
)
from cratepy.model.plan.relations import RowCount
from cratepy.model.plan.scanned_tables import find_scanned_tables
from cratepy.model.settings.cluster_settings import AUDIT_ENABLED
from cratepy.outbound.access_policy import ExternalAccessPolicy
from cratepy.protocols.node.capabilities import Capability
from cratepy.runtime.clock import Clock
from cratepy.shards.mirroring.mirror_service import MirrorService
from cratepy.shards.primary.write_barrier import wait_for_earlier_writes
from cratepy.shards.snapshots.snapshot_service import SnapshotService
from cratepy.shards.transactions.barriers import wait_for_blocked_tables, wait_for_table_commits
from cratepy.shards.transactions.handler import ACTIVE_STATEMENT, truncating

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService

#: How long the statement that switches the audit log on waits for the table.
AUDIT_TABLE_WAIT_S: Final = 5.0


class MaterializedViews(Protocol):
    """Fills materialized views. The server implements it, because that takes the compiler."""

    async def create(self, command: CreateTable) -> Result:
        """Create a materialized view and fill it."""

    async def refresh(self, oid: int, *, has_data: bool) -> Result:
        """Bring a materialized view up to date, or empty it."""


class RollupHistory(Protocol):
    """Changes and protects the expired rows of rollups. The server implements it too."""

    async def change(
        self, plan: ChangeHistoryPlan, write: Callable[[InsertPlan | DeletePlan], Awaitable[Result]]
    ) -> Result:
        """Insert or delete expired rows by means of ``write``."""

    async def extend(self, plan: ExtendViewPlan) -> Result:
        """Add columns to a rollup."""

    async def keep_late_rows(self, names: Sequence[RelationName]) -> None:
        """Prepare the rollups of tables for a swap or a restore, which may bring back rows that they have counted."""

    async def copy_back(self, name: RelationName, insert: Callable[[], Awaitable[Result]]) -> Result:
        """Run an insert into a table from an older copy of it, without counting a row in its rollups again."""


class PlanExecutor:
    """Executes writes, DDL and administrative plans by delegating to the responsible service."""

    def __init__(
        self,
        *,
        cluster: ClusterService,
        clock: Clock,
        writes: WriteService,
        duplicates: DuplicateSearch,
        killer: KillExecutor,
        alter_cluster: AlterClusterExecutor,
        snapshots: SnapshotService,
        mirrors: MirrorService,
        readers: DistributedCopy,
        exporter: CopyToExecutor,
        external: ExternalData,
        outside: ExternalAccessPolicy,
        run_query: Callable[[QueryPlan, StatementContext], Awaitable[Result]],
        run_early: RunEarly,
        freshness: Freshness,
        count: Callable[[RowCount], Awaitable[int]],
        value_of: Callable[[Expression, StatementContext], Any],
    ) -> None:
        self._cluster = cluster
        self._clock = clock
        self._writes = writes
        self._duplicates = duplicates
        self._killer = killer
        self._alter_cluster = alter_cluster
        self._snapshots = SnapshotStatements(
            cluster=cluster, snapshots=snapshots, clock=clock, keep_late_rows=self._keep_late_rows
        )
        self._repositories = RepositoryStatements(cluster=cluster, snapshots=snapshots, clock=clock)
        self._mirrors = mirrors
        self._run_query = run_query
        self._run_early = run_early
        self._freshness = freshness
        self._count = count
        self._value_of = value_of
        self._exporter = exporter
        self._receiver_tests = ReceiverTests(outside)
        self._readers = readers
        self._external = external
        #: Set by the server once its sessions can run statements.
        self.views: MaterializedViews | None = None
        self.history: RollupHistory | None = None

    async def execute(self, plan: Plan, compiled: CompiledStatement, context: StatementContext) -> Result:
        """Execute a plan that is not a query and return its result.

        Call this within the scope of the statement's job, once that has been admitted.
        """
        state = self._cluster.state
        if isinstance(plan, CommandPlan) and isinstance(plan.command, SwapTables):
            await self._keep_late_rows((plan.command.source, plan.command.target))
        result = await self._dispatch(plan, compiled, context, state)
        if _is_finished_by_master(plan):
            # This node may be the first to learn of the end, but the client's next statement can go to any node. The
            # master answers a request only after it has published its earlier changes.
            with contextlib.suppress(NoMaster, PublicationTimeout):
                await self._cluster.catch_up()
        if isinstance(plan, CommandPlan | CreateMaterializedViewPlan | ResizePlan | RestoreSnapshotPlan):
            after = self._cluster.state
            result.warnings = (*result.warnings, *warn_of_new_losses(state, after, Access(after.roles, context.user)))
        return result

    async def _dispatch(
        self, plan: Plan, compiled: CompiledStatement, context: StatementContext, state: ClusterState
    ) -> Result:
        """Hand an authorized plan to the service that executes it."""
        match plan:
            case InsertPlan(query=QueryPlan()) if self.history is not None and _reads_older_copy(
                state, plan, plan.table
            ):
                return await self.history.copy_back(plan.table, partial(self._writes.insert, plan, context))
            case InsertPlan():
                return await self._writes.insert(plan, context)
            case UpdatePlan():
                return await self._writes.update(plan, context)
            case KeyUpdatePlan():
                return await run_key_update(
                    plan, context, cluster=self._cluster, clock=self._clock, writes=self._writes, count=self._count
                )
            case DeletePlan():
                if plan.drops_partitions and plan.find.tables_to_refresh:
                    await self._freshness.refresh((plan.table_uuid,))  # Only the row count depends on this.
                if not plan.refreshes:
                    return await self._writes.delete(plan, context)
                with truncating():
                    return await self._truncate(plan, context)
            case MultiStepPlan():
                run_steps = partial(self._run_multi_step, plan, compiled, context)
                if self.history is not None and (target := _find_copied_back_target(state, plan)) is not None:
                    return await self.history.copy_back(target, run_steps)
                return await run_steps()
            case CopyFromPlan():
                return await self._readers.copy_from(plan, compiled, context)
            case CopyToPlan():
                return await self._exporter.copy_to(plan, context)
            case RefreshPlan():
                return await self._writes.refresh(plan)
            case OptimizePlan():
                return await self._writes.optimize(plan)
            case ImportSchemaPlan():
                tables = await (await self._external.foreign_databases()).import_tables(plan, context.user)
                await run_command(PutObjects(objects=tuple(tables)), self._cluster)
                return Result(rowcount=len(tables))
            case CommandPlan(command=PutObjects(objects=(UserFunction() as function,))):
                from cratepy.functions.sandbox.calls import check_function

                await trio.to_thread.run_sync(check_function, function, abandon_on_cancel=True)
                return await run_command(plan.command, self._cluster)
            case CommandPlan(command=EnableSubscription(name=name, is_enabled=is_enabled)):
                command = EnableSubscription(name=name, is_enabled=is_enabled, now_ms=context.now_ms)
                return await run_command(command, self._cluster)
            case CommandPlan(command=MovePartition() as move):
                return await run_move(move, self._cluster, self._clock)
            case CommandPlan(command=DropRepository() as drop):
                return await self._repositories.drop(drop)
            case CommandPlan(command=ForgetDeletions() as forget):
                return await self._repositories.forget_deletions(forget)
            case CommandPlan(command=SetClusterSettings(settings=settings)) if settings.get(AUDIT_ENABLED):
                result = await self._run_command(plan)
                with contextlib.suppress(RequestTimeout):  # The next statement may grant a privilege on the table.
                    await self._cluster.wait_for(
                        lambda after: after.table(AUDIT_LOG) is not None, timeout_s=AUDIT_TABLE_WAIT_S
                    )
                return result
            case CommandPlan(command=ChangeTable(definition=table)) if plan.searched_index:
                result = await self._run_command(plan)
                await self._duplicates.verify_new_index(table, plan.searched_index)
                return result
            case CommandPlan(command=ChangeTable(definition=table)) if plan.awaits_indexes or _changes_indexes(
                state, table
            ):
                await self._duplicates.verify_reindexed(state, table)
                with _conflict_if_stale(compiled):
                    result = await self._run_command(plan)
                with owning_builds(state, table):
                    await wait_for_shrinking(self._cluster, table)
                    result.warnings = (*result.warnings, *await self._writes.update_indexes(table.uuid))
                result.warnings += await warn_of_invalid(self._cluster, state, table)
                return result
            case CommandPlan(command=DropSubscription(name)):
                result = await self._run_command(plan)
                result.warnings = (*result.warnings, *await self._duplicates.check_promoted(state, name))
                return result
            case CommandPlan():
                if isinstance(plan.command, AddColumns) and (error := find_error_if_rows(plan)) is not None:
                    await self._check_empty(plan.command.table_uuid, error)
                with _conflict_if_stale(compiled):
                    return await self._run_command(plan)
            case CreateTableAsPlan():
                return await self._create_table_as(plan, context)
            case CreateMaterializedViewPlan():
                assert self.views is not None
                return await self.views.create(plan.command)
            case RefreshViewPlan():
                assert self.views is not None
                with hiding_sources(plan.view, state, context.user):
                    return await self.views.refresh(plan.view_oid, has_data=plan.has_data)
            case ChangeHistoryPlan():
                assert self.history is not None
                return await self.history.change(plan, lambda write: self.execute(write, compiled, context))
            case ExtendViewPlan():
                assert self.history is not None
                return await self.history.extend(plan)
            case ClusterPlan():
                return await self._alter_cluster.run(plan, context)
            case PutRepositoryPlan():
                return await self._repositories.put(plan)
            case ReleaseLostClusterPlan():
                return await self._repositories.release_lost_cluster(plan)
            case CreateSnapshotPlan() | DropSnapshotPlan() | VerifySnapshotPlan() | RestoreSnapshotPlan():
                return await self._snapshots.execute(plan, context)
            case ResizePlan():
                return await run_resize(plan, self._cluster, self._clock)
            case RewritePlan(target=target):
                if plan.new_indexes and (source := state.current(target.uuid)) and source.definition.shards > 1:
                    await self._writes.refresh(RefreshPlan(tables=(target.uuid,)))
                    rows = await self._count(RowCount(table_uuid=target.uuid, table=target.name, columns=()))
                    index = next(index for index in target.sorted_indexes if index.number == plan.new_indexes[-1])
                    check_shrinkable(target, index, rows=rows)
                with _conflict_if_stale(compiled):
                    return await run_rewrite(plan, context, self._cluster, self._clock)
            case SubscribePlan():
                connection = self._value_of(plan.connection, context) or ""
                warnings = await self._mirrors.subscriber.subscribe(plan, connection, context.user)
                return Result(rowcount=1, warnings=warnings)
            case ReadPublicationPlan():
                answer = await self._mirrors.publisher.handle_request(
                    self._value_of(plan.request, context) or "", context.user
                )
                return Result(columns=compiled.columns, rows=[(answer,)])
            case ReceiverTestPlan():
                return await self._receiver_tests.run(plan, state, now_ms=context.now_ms)
            case KillPlan():
                return await self._killer.kill(plan, context)
            case RolePlan():
                return await run_role_command(plan, compiled, context, self._cluster, self._value_of)
            case NoOperationPlan():
                notices = () if plan.notice is None else (plan.notice,)
                return Result(columns=compiled.columns, rowcount=plan.rowcount, notices=notices)
            case QueryPlan():
                raise AssertionError("a query plan is not executed here: it needs its own cancel scopes")
            case (
                SetPlan()
                | ResetPlan()
                | ShowPlan()
                | TransactionPlan()
                | CopyStreamPlan()
                | DeallocatePlan()
                | DeclarePlan()
                | FetchPlan()
                | ClosePlan()
                | SessionCallsPlan()
                | ScriptPlan()
                | RoutinePlan()
                | ConstraintPlan()
                | UniquePlan()
                | AddColumnsPlan()
                | PreparePlan()
                | ExecutePlan()
                | ExplainPlan()
            ):
                raise AssertionError(f"{type(plan).__name__} must be executed by the session")
            case _:
                assert_never(plan)

    async def _create_table_as(self, plan: CreateTableAsPlan, context: StatementContext) -> Result:
        """Execute CREATE TABLE AS: create the table, insert the rows, and refresh so that they are visible at once.

        Nothing is inserted if no table was created. If the statement fails, the service drops the table.
        """
        if plan.insert.table_uuid not in self._cluster.state.tables:  # Otherwise an earlier attempt has created it.
            created = await run_command(msgspec.structs.replace(plan.command, is_unfilled=True), self._cluster)
            if created.rowcount == 0:
                return created
        uuid = plan.insert.table_uuid
        token = FILLED_TABLE.set(uuid)
        try:
            result = await self._writes.insert(plan.insert, context)
        finally:
            FILLED_TABLE.reset(token)
        await self._writes.refresh(RefreshPlan(tables=(uuid,)))
        if uuid in self._cluster.state.unfilled_tables:
            # Once this command is sent the table stays, so it is too late to cancel the statement. If the command
            # fails, the next write to the table sends it instead.
            await trio.lowlevel.checkpoint_if_cancelled()
            with trio.CancelScope(shield=True), contextlib.suppress(NoMaster, PublicationTimeout):
                await self._cluster.submit(KeepTable(uuid))
        return result

    async def _keep_late_rows(self, names: Sequence[RelationName]) -> None:
        if self.history is not None:
            await self.history.keep_late_rows(names)

    async def _run_multi_step(
        self, plan: MultiStepPlan, compiled: CompiledStatement, context: StatementContext
    ) -> Result:
        """Execute a multi-step write."""

        async def run(step: Plan, given: StatementContext) -> Result:
            return await (
                self._run_query(step, given) if isinstance(step, QueryPlan) else self.execute(step, compiled, given)
            )

        return await run_multi_step(
            plan, context, run, self._run_early, self._writes.reserver, self._writes.follow_rows
        )

    async def _truncate(self, plan: DeletePlan, context: StatementContext) -> Result:
        """Delete every row written so far, refreshing before and after so that queries see the effect immediately."""
        refresh = RefreshPlan(tables=(plan.table_uuid,))
        await self._writes.refresh(refresh)
        result = await self._writes.delete(plan, context)
        await self._writes.refresh(refresh)
        return result

    async def _run_command(self, plan: CommandPlan) -> Result:
        """Run a command. If it adds a constraint or a block, wait for the writes that began without it."""
        before, statement = self._cluster.state, ACTIVE_STATEMENT.get()
        result = await run_command(plan.command, self._cluster)
        session_id = None if statement is None else statement.context.session_id
        parents = _list_new_parents(plan.command, before, self._cluster.state)
        if plan.awaits_writes_to and lowest_protocol_level(self._cluster) >= Capability.TABLE_REWRITES:
            for uuid in dict.fromkeys((plan.awaits_writes_to, *parents)):
                await wait_for_earlier_writes(self._cluster, uuid, session_id=session_id)
                await wait_for_table_commits(self._cluster, [uuid])
        elif parents:
            # No row refers to a parent yet, so an open transaction may go on: a new child waits for its locks. The
            # primaries refuse the writes of a statement that is still running unchecked after this wait.
            with trio.move_on_after(limits.OPEN_TRANSACTION_WAIT_S):
                for uuid in parents:
                    await wait_for_earlier_writes(self._cluster, uuid, spares_transactions=True)
        await wait_for_blocked_tables(self._cluster, before)
        return result

    async def _check_empty(self, table_uuid: str, error: CrateError) -> None:
        """Refresh the table, and raise the error if it has rows, or another if some of them cannot be counted.

        Do nothing if the table does not exist. A concurrent write may still add rows after the check.
        """
        state = self._cluster.state
        table = state.current(table_uuid)
        if table is None:
            return
        await self._writes.refresh(RefreshPlan(tables=(table_uuid,)))
        if await self._count(RowCount(table_uuid=table_uuid, table=table.definition.name, columns=())) > 0:
            raise error
        check_all_blocks(state, table.definition, "READ")  # The count leaves out closed partitions.


def _list_new_parents(command: Command, before: ClusterState, after: ClusterState) -> list[str]:
    """Return the uuids of the existing tables to which the foreign keys refer that a command has enforced."""
    if not isinstance(command, CreateTable | AddColumns | ChangeTable):
        return []
    uuid = command.table_uuid if isinstance(command, AddColumns) else command.definition.uuid
    old, new = find_references(before, uuid).to_parents, find_references(after, uuid).to_parents
    known = {reference.key.name for reference in old}
    added = (reference.parent.uuid for reference in new if reference.key.name not in known)
    return [parent for parent in dict.fromkeys(added) if before.current(parent)] if len(new) > len(old) else []


def _changes_indexes(state: ClusterState, definition: TableDefinition) -> bool:
    """Return True if a table's new definition has other sorted indexes than the one in the state."""
    table = state.current(definition.uuid)
    return table is not None and table.definition.sorted_indexes != definition.sorted_indexes


def _is_finished_by_master(plan: Plan) -> bool:
    """Return True if the statement only begins its work, and waits for the cluster state in which that has ended."""
    if isinstance(plan, CommandPlan):
        return isinstance(plan.command, MovePartition)
    return isinstance(plan, RewritePlan | KeyUpdatePlan | ResizePlan | RestoreSnapshotPlan)


@contextlib.contextmanager
def _conflict_if_stale(compiled: CompiledStatement) -> Iterator[None]:
    """Turn StaleRouting into VersionConflict for a step of a statement, which its session has to plan again."""
    try:
        yield
    except StaleRouting as stale:
        if compiled.may_recompile:
            raise
        raise VersionConflict(str(stale)) from stale


def _find_copied_back_target(state: ClusterState, plan: MultiStepPlan) -> RelationName | None:
    """Return the table into which a step inserts what another step has read from a restored copy of it, or None."""
    inserts = [step for step in plan.steps if isinstance(step, InsertPlan)]
    seen = {step.table for step in inserts if _reads_older_copy(state, step, step.table)}
    targets = (step.table for step in inserts if step.table not in seen)
    return next((name for name in targets if _reads_older_copy(state, plan, name)), None)


def _reads_older_copy(state: ClusterState, plan: Plan, name: RelationName) -> bool:
    """Return True if a plan reads a restored copy of a table, from before rows expired into a rollup."""
    sources = filter(None, (state.tables.get(uuid) for uuid, _ in find_scanned_tables(plan)))
    return any(is_older_copy(state, source.definition, name) for source in sources)
