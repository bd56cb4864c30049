"""Executes DDL, KILL and EXPLAIN.

DDL is submitted to the master as a command. The row count follows CrateDB: 1 or 0 for CREATE and DROP, depending on
whether anything changed, and -1 for ALTER. CREATE TABLE waits until the primaries have started, so that the next INSERT
does not have to.
"""

from __future__ import annotations

import logging
import math
import re
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Final, assert_never

import trio

from cratepy import limits
from cratepy.cluster.metadata.resizes import is_being_replaced
from cratepy.cluster.service import lowest_protocol_level
from cratepy.errors import (
    CrateError,
    MissingPrivilege,
    Obstacle,
    PeerUnavailable,
    RequestTimeout,
    ResourceUnknown,
    ShardUnavailable,
    SQLParseError,
    StaleRouting,
    UnsupportedFeature,
    VersionConflict,
    error_from_wire,
    upgrade_needed,
)
from cratepy.execution.distributed import messages
from cratepy.execution.distributed.messages import Killed, KillJobs
from cratepy.execution.engine.constants import compute_constants
from cratepy.execution.jobs import REPLICATION, JobRegistry
from cratepy.execution.results import UNKNOWN_ROWS, Result
from cratepy.execution.writes.schema_evolution import has_older_nodes
from cratepy.model.catalog.catalog_objects import Receiver, RuleGroup
from cratepy.model.catalog.kept_conflicts import KEEP_CONFLICTS
from cratepy.model.catalog.names import SUPERUSER
from cratepy.model.catalog.retention import COLD_AFTER, COLD_REPOSITORY, MAX_LOCAL_SIZE, MAX_SIZE
from cratepy.model.catalog.roles import Role
from cratepy.model.catalog.shard_growth import AUTO_SHARDS
from cratepy.model.cluster.commands import (
    AbortSnapshot,
    AddColumns,
    AdjustShards,
    AdvanceMoves,
    AdvanceResize,
    AllocateDelayed,
    AlterPublication,
    AlterRole,
    AlterSnapshotPolicy,
    AlterTableSettings,
    AnnounceWrite,
    BeginPolicyRun,
    BeginRefresh,
    BeginResize,
    BeginRestore,
    BeginRewrite,
    BeginSnapshot,
    ChangePrivileges,
    ChangeTable,
    ChangeUndoLog,
    Command,
    CopiesFound,
    CopyStale,
    CorrectLastGood,
    CreateAnalyzer,
    CreatePartitions,
    CreatePublication,
    CreateRole,
    CreateSchema,
    CreateSequence,
    CreateSnapshotPolicy,
    CreateSubscription,
    CreateTable,
    CreateToken,
    CreateView,
    DiskFilled,
    DropAnalyzer,
    DropMaterializedViews,
    DropObjects,
    DropPartitions,
    DropPublication,
    DropRepository,
    DropRole,
    DropSchema,
    DropSequences,
    DropSnapshotPolicy,
    DropSubscription,
    DropTable,
    DropToken,
    DropUnfilledTable,
    DropView,
    EnableSubscription,
    EndRefresh,
    EndRestore,
    EndSnapshot,
    EndVerification,
    ExpireRows,
    ForgetDeletions,
    GrantRoles,
    KeepTable,
    MarkTransactional,
    MoveCopies,
    MovePartition,
    PrimariesOutdated,
    PutObjects,
    PutRepository,
    RecordColdFiles,
    RecordDataAge,
    RecordedCommand,
    RecordIntent,
    RecordRetention,
    RecordUpkeep,
    RenameTable,
    RenameType,
    ReportMirrors,
    ReportRepositoryWait,
    ReportShardMove,
    RerouteShard,
    ReserveNumbers,
    RestoreHistory,
    RetireNodes,
    RetryFailedShards,
    RollBackSteps,
    SealRows,
    SetClusterSettings,
    SetCounter,
    SetDumpHolds,
    ShardFailed,
    ShardsStarted,
    StoreConsoleLogin,
    SwapTables,
    SyncSubscription,
    UpdateColdOwner,
)
from cratepy.model.cluster.machines import count_data_machines
from cratepy.model.cluster.partitions import tables_with_shards
from cratepy.model.cluster.state import ClusterState, TableState
from cratepy.model.cluster.table_health import has_active_copies, wanted_replicas
from cratepy.model.plan.plans import (
    ChangeHistoryPlan,
    CommandPlan,
    CopyFromPlan,
    CopyToPlan,
    CreateMaterializedViewPlan,
    CreateSnapshotPlan,
    CreateTableAsPlan,
    DeletePlan,
    DropSnapshotPlan,
    ExtendViewPlan,
    InsertPlan,
    KeyUpdatePlan,
    KillPlan,
    MultiStepPlan,
    Plan,
    PutRepositoryPlan,
    QueryPlan,
    ReadPublicationPlan,
    RefreshViewPlan,
    ReleaseLostClusterPlan,
    ResizePlan,
    RestoreSnapshotPlan,
    RewritePlan,
    RolePlan,
    StatementContext,
    SubscribePlan,
    UpdatePlan,
)
from cratepy.model.settings.cluster_settings import INGEST_MAX_LOCAL_SIZE, INGEST_MAX_SIZE
from cratepy.model.settings.no_effect import find_no_effect_warnings
from cratepy.protocols.node.capabilities import Capability
from cratepy.shards.primary.primary_routing import wait_until_reopened

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService

logger = logging.getLogger(__name__)

#: How long a statement waits for the copies that ``wait_for_active_shards`` asks for.
ACTIVE_SHARDS_WAIT_S: Final = 30.0

_COLD_SETTINGS: Final = (COLD_AFTER, COLD_REPOSITORY, "ingest.cold_after", "ingest.cold_repository")
_SIZE_SETTINGS: Final = (MAX_SIZE, MAX_LOCAL_SIZE, INGEST_MAX_SIZE, INGEST_MAX_LOCAL_SIZE)
_UUID: Final = re.compile(r"[0-9a-fA-F]{8}-(?:[0-9a-fA-F]{4}-){3}[0-9a-fA-F]{12}")


async def run_command(command: Command, cluster: ClusterService) -> Result:
    """Submit a DDL command to the master and return its row count and warnings.

    After creating a table, also wait a limited time for its primaries to start. Raise the master's error if it rejects
    the command, NoMaster or PublicationTimeout. StaleRouting means that the command was built for an outdated version
    of the table and must be recompiled.
    """
    before = cluster.state
    _check_supported_by_all_nodes(command, cluster)
    if isinstance(command, SwapTables):
        swapped = (before.table(command.source), before.table(command.target))
        await wait_until_reopened(cluster, [table.definition.uuid for table in swapped if table is not None])
        if command.active_shards:
            await _wait_active(command, cluster)
    try:
        after = await cluster.submit(command)
    except VersionConflict as conflict:
        if isinstance(command, ChangeTable | AddColumns | BeginRewrite):
            await _wait_for_rewrite(command, cluster)
            raise StaleRouting(conflict.message) from conflict
        raise
    if isinstance(command, CreateTable) and command.definition.uuid in after.tables:
        await _wait_started(command.definition.uuid, cluster)
    warnings = _warnings(command, after)
    for name in (COLD_REPOSITORY, "ingest.cold_repository"):
        if (repository := _list_settings(command).get(name)) and repository not in after.repositories:
            warnings = (*warnings, f"Repository [{repository}] does not exist, so no partition can become cold yet")
    return Result(rowcount=command_rowcount(command, before, after), warnings=warnings)


async def _wait_for_rewrite(command: ChangeTable | AddColumns | BeginRewrite, cluster: ClusterService) -> None:
    """Wait until the command's table is not being rewritten and, if the command begins a rewrite, not
    resized either.
    """

    def is_free(state: ClusterState) -> bool:
        if isinstance(command, BeginRewrite):
            return not is_being_replaced(state, command.rewrite.target.uuid)
        table = state.current(command.table_uuid if isinstance(command, AddColumns) else command.definition.uuid)
        return table is None or table.definition.rewrite is None

    await cluster.wait_for(is_free, timeout_s=math.inf)


def _check_supported_by_all_nodes(command: Command, cluster: ClusterService) -> None:
    """Raise UnsupportedFeature if the command sets an option of a table that older nodes of the cluster lack.

    An older node would cast the conflicting values to the types of their keys.
    """
    if any(_list_settings(command).get(name) is not None for name in _COLD_SETTINGS):
        if lowest_protocol_level(cluster) < Capability.COLD_PARTITIONS:
            raise upgrade_needed("Cold partitions")
    if any(_list_settings(command).get(name) is not None for name in _SIZE_SETTINGS):
        if lowest_protocol_level(cluster) < Capability.RETENTION_BY_SIZE:
            raise upgrade_needed("Limits on the size of tables")
    if _list_settings(command).get(AUTO_SHARDS) is not None and lowest_protocol_level(cluster) < Capability.AUTO_SHARDS:
        raise upgrade_needed(f'The setting "{AUTO_SHARDS}"')
    if isinstance(command, CreateTable):
        is_set = KEEP_CONFLICTS in command.definition.settings
    else:
        is_set = isinstance(command, AlterTableSettings) and command.settings.get(KEEP_CONFLICTS) is not None
    if is_set and has_older_nodes(cluster):
        raise UnsupportedFeature(
            f'"{KEEP_CONFLICTS}" cannot be set while the cluster has nodes of an older version',
            obstacle=Obstacle.UPGRADE,
        )


def _list_settings(command: Command) -> Mapping[str, object]:
    if isinstance(command, CreateTable):
        return command.definition.settings
    return command.settings if isinstance(command, AlterTableSettings | SetClusterSettings) else {}


async def _wait_active(command: SwapTables, cluster: ClusterService) -> None:
    """Wait until both tables of a swap have the requested number of active shard copies.

    Raises ShardUnavailable on timeout, before anything has been changed.
    """

    def lacking(state: ClusterState) -> str | None:
        for name in (command.source, command.target):
            table = state.table(name)
            for uuid in () if table is None else tables_with_shards(state, table.definition.uuid):
                for routing in state.tables[uuid].routing:
                    if not has_active_copies(routing, command.active_shards):
                        return f"[{name}][{routing.shard}]"
        return None

    try:
        await cluster.wait_for(lambda state: lacking(state) is None, timeout_s=ACTIVE_SHARDS_WAIT_S)
    except RequestTimeout:
        raise ShardUnavailable(
            f"{lacking(cluster.state)} has fewer started copies than wait_for_active_shards = "
            f"{command.active_shards} asks for, "
            f"waited {ACTIVE_SHARDS_WAIT_S:g}s; nothing was swapped"
        ) from None


def _warnings(command: Command, state: ClusterState) -> tuple[str, ...]:
    """Return the warnings for a DDL command: settings without effect, and replica count problems."""
    match command:
        case SetClusterSettings(settings=given):
            return find_no_effect_warnings(given, of_cluster=True)
        case AlterTableSettings(name=name, settings=given):
            table = state.table(name) if "number_of_replicas" in given else None
            return (
                *find_no_effect_warnings(given, of_cluster=False),
                *(_replica_count_warnings(table, state) if table else ()),
            )
        case CreateTable(definition=definition):
            table = state.tables.get(definition.uuid)
            missing = _replica_count_warnings(table, state) if table is not None else ()
            return (*find_no_effect_warnings(definition.settings, of_cluster=False), *missing)
        case _:
            return ()


def _replica_count_warnings(table: TableState, state: ClusterState) -> tuple[str, ...]:
    """Return a warning if the table needs more shard copies than there are data nodes, or an empty tuple.

    Such a table can still be read and written, but has less redundancy than its settings suggest.
    """
    data_nodes = count_data_machines(state)
    wanted = wanted_replicas(table.definition, data_nodes)
    if wanted < data_nodes:
        return ()
    return (
        f"number_of_replicas = {table.definition.replicas} needs {wanted + 1} data nodes, "
        f"and there are {data_nodes}: the "
        "missing copies are made when nodes join",
    )


def find_error_if_rows(plan: CommandPlan) -> CrateError | None:
    """Return the error that adding the plan's columns gives if the table has rows, or None if it may have rows."""
    if plan.error_if_rows is not None:
        return error_from_wire(*plan.error_if_rows)
    if not isinstance(plan.command, AddColumns) or not plan.command.needs_empty_table:
        return None
    hint = "Add an ordinary column and fill it with UPDATE, or copy the rows to a new table"
    return UnsupportedFeature(f"Cannot add a generated column to a table that isn't empty. {hint}")


async def _wait_started(table_uuid: str, cluster: ClusterService) -> None:
    """Wait until all primaries of the table have started. A timeout is only logged."""

    def is_settled(state: ClusterState) -> bool:
        table = state.tables.get(table_uuid)
        return table is None or all(routing.primary is not None for routing in table.routing)

    try:
        await cluster.wait_for(is_settled, timeout_s=limits.SHARDS_STARTED_WAIT_S)
    except RequestTimeout:
        # The table exists. The next write waits for its shards again and reports what is wrong with them.
        logger.warning("the primaries of table %s are not started yet", table_uuid)


def command_rowcount(command: Command, before: ClusterState, after: ClusterState) -> int:
    """Return the row count that CrateDB reports for a command, given the cluster states before and after it."""
    match command:
        case CreateTable():
            return int(command.definition.uuid in after.tables)
        case DropTable():
            return int(before.table(command.name) is not None)
        case DropView():
            return sum(1 for name in command.names if str(name) in before.views)
        case DropMaterializedViews():
            return sum(before.table(name) is not None for name in command.names)
        case RerouteShard():
            return 1
        case ChangePrivileges() | GrantRoles():
            return sum(
                _count_role_changes(before.roles.get(name), after.roles.get(name)) for name in set(command.roles)
            )
        case CreateRole() | AlterRole() | CreateToken() | StoreConsoleLogin():
            return 1
        case DropToken():
            return int(command.user in before.roles and before.roles[command.user].has_token_or_login(command.name))
        case DropRole():
            return int(command.name in before.roles)
        case CreateSnapshotPolicy():
            return int(command.policy.name not in before.snapshot_policies)
        case DropSnapshotPolicy():
            return int(command.name in before.snapshot_policies)
        case (
            CreateView()
            | CreateSchema()
            | DropSchema()
            | CreateAnalyzer()
            | DropAnalyzer()
            | SetClusterSettings()
            | DropRepository()
            | ForgetDeletions()
            | AlterSnapshotPolicy()
            | AlterPublication()
            | CreatePublication()
            | DropPublication()
            | CreateSubscription()
            | DropSubscription()
            | EnableSubscription()
            | SyncSubscription()
        ):
            return 1
        case (
            SwapTables()
            | CreatePartitions()
            | DropPartitions()
            | DropUnfilledTable()
            | KeepTable()
            | MarkTransactional()
            | RecordedCommand()
            | RecordIntent()
            | RollBackSteps()
            | ChangeUndoLog()
            | AnnounceWrite()
            | AddColumns()
            | ChangeTable()
            | AlterTableSettings()
            | RenameTable()
            | RetireNodes()
            | RetryFailedShards()
            | ShardsStarted()
            | ShardFailed()
            | CopyStale()
            | AllocateDelayed()
            | CopiesFound()
            | PrimariesOutdated()
            | MoveCopies()
            | DiskFilled()
            | PutRepository()
            | BeginSnapshot()
            | AbortSnapshot()
            | ReportRepositoryWait()
            | EndSnapshot()
            | BeginPolicyRun()
            | RecordUpkeep()
            | CorrectLastGood()
            | RecordDataAge()
            | RecordRetention()
            | SetDumpHolds()
            | BeginRestore()
            | EndRestore()
            | BeginRefresh()
            | EndRefresh()
            | ExpireRows()
            | SealRows()
            | RestoreHistory()
            | BeginResize()
            | AdjustShards()
            | BeginRewrite()
            | AdvanceResize()
            | EndVerification()
            | MovePartition()
            | ReportShardMove()
            | AdvanceMoves()
            | UpdateColdOwner()
            | RecordColdFiles()
            | ReportMirrors()
        ):
            return UNKNOWN_ROWS
        case CreateSequence() | DropSequences():
            return int(before.sequences != after.sequences)
        case (
            PutObjects(objects=[RuleGroup() | Receiver() as changed])
            | DropObjects(objects=[RuleGroup() | Receiver() as changed])
        ):
            return int(before.objects.get(changed.key) != after.objects.get(changed.key))
        case PutObjects() | DropObjects() | RenameType():
            return 1
        case ReserveNumbers() | SetCounter():
            return UNKNOWN_ROWS
        case _:
            assert_never(command)


def _count_role_changes(before: Role | None, after: Role | None) -> int:
    """Return how many of a role's privileges and granted roles were added, changed or removed."""
    if before is None or after is None:
        return 0
    old = {privilege.key: privilege.is_denied for privilege in before.privileges}
    new = {privilege.key: privilege.is_denied for privilege in after.privileges}
    roles = {granted.name for granted in before.granted} ^ {granted.name for granted in after.granted}
    return len(roles) + sum(old.get(key) is not new.get(key) for key in old.keys() | new.keys())


class KillExecutor:
    """Executes KILL on this node and forwards it to all other nodes."""

    def __init__(self, *, cluster: ClusterService, jobs: JobRegistry) -> None:
        self._cluster = cluster
        self._jobs = jobs
        #: Ends the transactions and advisory locks that a KILL names. The server sets it.
        self.kill_holders: Callable[[KillJobs], Killed] = lambda _: Killed(0)

    def start(self) -> None:
        """Register the request handler for KILL messages from other nodes."""
        self._cluster.transport.register(messages.KILL, KillJobs, self._on_kill)

    async def kill(self, plan: KillPlan, context: StatementContext) -> Result:
        """Stop one job, or all jobs, across the cluster. The row count is the number of statements stopped.

        The KILL statement itself is spared, and a node that does not answer is only logged. Raise SQLParseError for a
        malformed job id.
        """
        job_id: str | None = None
        if plan.job_id is not None:
            value = compute_constants([plan.job_id], context)[0]
            if not isinstance(value, str) or _UUID.fullmatch(value) is None:
                raise SQLParseError(f"Can not parse job ID: '{value}'")
            job_id = value
        request = KillJobs(job_id=job_id, user=context.user, except_job_id=context.job_id)
        replies = [self._on_kill(self._cluster.node_id, request)]

        async def ask(node_id: str) -> None:
            try:
                killed: Killed = await self._cluster.transport.request(
                    node_id, messages.KILL, request, reply_type=Killed, timeout_s=limits.JOB_MESSAGE_TIMEOUT_S
                )
            except PeerUnavailable, RequestTimeout:
                logger.warning("KILL did not reach node %s", node_id)
            else:
                replies.append(killed)

        async with trio.open_nursery() as nursery:
            for node_id in self._cluster.state.nodes:
                if node_id != self._cluster.node_id:
                    nursery.start_soon(ask, node_id)
        result = Result(rowcount=sum(reply.count for reply in replies))
        if any(reply.is_refused for reply in replies):
            result.unraised_error = MissingPrivilege(f"Only '{SUPERUSER}' may stop the statements of other users")
            result.warnings = (result.unraised_error.message,)
        elif job_id is not None and not result.rowcount:
            result.unraised_error = ResourceUnknown("No statement was stopped")
        return result

    def _on_kill(self, source: str, request: KillJobs) -> Killed:
        """Kill the matching jobs and holders of locks on this node and reply with their number."""
        job = None if request.job_id is None else self._jobs.job(request.job_id)
        count = self._jobs.kill(request.job_id, user=request.user, except_job_id=request.except_job_id)
        holders = self.kill_holders(request)
        is_refused = job is not None and request.user not in (SUPERUSER, job.context.user)
        return Killed(count + holders.count, is_refused=is_refused or holders.is_refused)


def classify_plan(plan: Plan) -> str:
    """Return the statement type shown in sys.jobs_log and sys.jobs_metrics, following CrateDB's StatementClassifier."""
    match plan:
        case QueryPlan():
            return "SELECT"
        case InsertPlan():
            return "INSERT"
        case UpdatePlan() | KeyUpdatePlan() | MultiStepPlan():
            return "UPDATE"
        case DeletePlan():
            return "DELETE"
        case ChangeHistoryPlan():
            return "DELETE" if isinstance(plan.write, DeletePlan) else "INSERT"
        case CopyFromPlan() | CopyToPlan():
            return "COPY"
        case (
            CommandPlan()
            | CreateTableAsPlan()
            | CreateMaterializedViewPlan()
            | RefreshViewPlan()
            | ExtendViewPlan()
            | RolePlan()
            | ResizePlan()
            | RewritePlan()
            | SubscribePlan()
            | PutRepositoryPlan()
            | ReleaseLostClusterPlan()
            | CreateSnapshotPlan()
            | DropSnapshotPlan()
            | RestoreSnapshotPlan()
        ):
            return "DDL"
        case ReadPublicationPlan():
            return REPLICATION
        case _:
            return "MANAGEMENT"
