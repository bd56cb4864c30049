"""Runs the background work for backups while this node is the master, and begins the snapshots of policies when due.

Each policy has two tasks, so that a long verification delays no snapshot. All progress is in the cluster state
(:mod:`cratepy.cluster.metadata.snapshot_policies`), so a new master simply continues.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

import trio
from msgspec.structs import replace

from cratepy.cluster.service import ClusterService, until_state
from cratepy.errors import CrateError, RelationUnknown
from cratepy.model.catalog.roles import Access
from cratepy.model.cluster.commands import BeginPolicyRun, BeginSnapshot, RecordDataAge
from cratepy.model.cluster.data_age import find_data_since_ms
from cratepy.model.cluster.partitions import partitions_of, unknown_partition_error
from cratepy.model.cluster.snapshot_policies import SnapshotPolicy
from cratepy.model.cluster.snapshots import RunningSnapshot
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.authorization import authorize_plan
from cratepy.model.plan.plans import CreateSnapshotPlan
from cratepy.protocols.node.capabilities import Capability
from cratepy.runtime.background import Pause, Task
from cratepy.shards.snapshots.snapshot_service import SnapshotService
from cratepy.statements.session.session import SessionServices
from cratepy.upkeep.backups.inventory import Inventory
from cratepy.upkeep.backups.upkeep import PolicyUpkeep

logger = logging.getLogger(__name__)

#: The longest time for which a policy sleeps without looking at the wall clock, which may be set meanwhile.
SNAPSHOT_POLICY_SLEEP_MAX_S: Final = 10.0
#: How long a policy that is due waits for a cleanup that earlier snapshots have postponed.
SNAPSHOT_POLICY_CLEANUP_WAIT_S: Final = 60.0
#: How often the master lists a repository's snapshots to keep the age of the last good one true.
REPOSITORY_SURVEY_S: Final = 60.0
#: How often the master looks whether the cluster has data.
DATA_AGE_LOOK_S: Final = 60.0


class BackupSchedule:
    """The background task that runs the snapshot policies and surveys the repositories."""

    def __init__(self, cluster: ClusterService, services: SessionServices, snapshots: SnapshotService) -> None:
        self._cluster, self._services, self._snapshots = cluster, services, snapshots
        self._clock = services.clock
        self._scopes: dict[tuple[Task, str], trio.CancelScope] = {}

    async def run(self) -> None:
        """Start and stop the tasks for the policies and repositories as the cluster state requires, until cancelled."""
        async with trio.open_nursery() as nursery:
            await self._cluster.tasks.repeat(Task.POLICY_SCHEDULE, partial(self._apply_state, nursery))

    async def _apply_state(self, nursery: trio.Nursery) -> Pause:
        wanted, scopes = self._list_work(self._cluster.state), self._scopes
        for key in [key for key in scopes if key not in wanted]:
            scopes.pop(key).cancel()
        for key, subject in wanted.items():
            if key not in scopes:
                scopes[key] = trio.CancelScope()
                nursery.start_soon(_run_in_scope, scopes[key], partial(self._work, *key, subject))
        await self._record_data_age()
        return until_state(self._cluster, lambda new: self._list_work(new).keys() != scopes.keys(), DATA_AGE_LOOK_S)

    async def _record_data_age(self) -> None:
        state = self._cluster.state
        if not self._cluster.is_master or not state.all_nodes_have(Capability.DATA_AGE):
            return
        since_ms = find_data_since_ms(state, self._clock.wall_ms())
        if since_ms != state.data_since_ms:
            await self._cluster.submit(RecordDataAge(since_ms))

    def _list_work(self, state: ClusterState) -> dict[tuple[Task, str], str]:
        """Return the subject of each task that should be running, by the task and its policy's id or repository."""
        if state.master_id != self._cluster.node_id:
            return {}
        policies = [(policy, f"snapshot policy [{policy.name}]") for policy in state.snapshot_policies.values()]
        writable = [name for name, repository in state.repositories.items() if not repository.is_read_only]
        return {
            **{(Task.POLICY_SNAPSHOTS, policy.id): subject for policy, subject in policies},
            **{(Task.POLICY_UPKEEP, policy.id): subject for policy, subject in policies if policy.options.enabled},
            **{(Task.REPOSITORY_SURVEY, name): f"repository [{name}]" for name in writable},
        }

    async def _work(self, task: Task, key: str, subject: str) -> None:
        inventory, tasks = Inventory(self._cluster, self._snapshots), self._cluster.tasks
        if task is Task.REPOSITORY_SURVEY:
            await tasks.run_every(task, REPOSITORY_SURVEY_S, partial(inventory.survey, key), subject=subject)
        elif task is Task.POLICY_UPKEEP:
            cluster, services, cleaner = self._cluster, self._services, self._snapshots.cleaner
            upkeep = PolicyUpkeep(
                cluster=cluster, services=services, inventory=inventory, cleaner=cleaner, policy_id=key
            )
            await tasks.repeat(task, upkeep.run_round, subject=subject)
        else:
            await tasks.repeat(task, partial(self._begin_execution_if_due, key), subject=subject)

    async def _begin_execution_if_due(self, policy_id: str) -> Pause:
        if (policy := self._cluster.state.find_policy(policy_id)) is None:
            return Pause()
        if (wait_s := self._compute_wait_s(policy)) <= 0:
            await self._begin_execution(policy)
            return Pause(0)
        wait_s = min(wait_s, SNAPSHOT_POLICY_SLEEP_MAX_S)
        return until_state(self._cluster, partial(_has_changed, policy), wait_s)

    def _compute_wait_s(self, policy: SnapshotPolicy) -> float:
        now_ms = self._clock.wall_ms()
        due_ms = policy.find_next_execution(now_ms)
        if due_ms is None or policy.running_id is not None:
            return math.inf
        return (due_ms - now_ms) / 1000

    async def _begin_execution(self, policy: SnapshotPolicy) -> None:
        """Begin the policy's next snapshot, or record why that is impossible."""
        # A cleanup needs a pause between snapshots, and a policy that is behind its schedule would never leave one.
        with trio.move_on_after(SNAPSHOT_POLICY_CLEANUP_WAIT_S):
            await self._snapshots.cleaner.wait_attempted(policy.repository)
        command = BeginPolicyRun(policy_id=policy.id, runs=policy.runs, now_ms=self._clock.wall_ms())
        try:
            await self._cluster.submit(
                replace(command, begin=plan_snapshot(self._cluster.state, policy, command.now_ms))
            )
        except CrateError as error:
            logger.warning("snapshot policy [%s] has failed: %s", policy.name, error.message)
            # If the snapshot has begun after all, the number of executions has changed and this has no effect.
            await self._cluster.submit(replace(command, error=error.message))


def plan_snapshot(state: ClusterState, policy: SnapshotPolicy, now_ms: int) -> BeginSnapshot:
    """Return the command that begins the policy's next snapshot, of the tables that have its names now.

    Raises a CrateError if a table is missing, or if the owner could not run the same CREATE SNAPSHOT.
    """
    relations: dict[str, None] = {}
    partitions, whole_tables = [], []
    if policy.tables is None:
        relations = {uuid: None for uuid, table in state.tables.items() if table.definition.is_permanent}
    for chosen in policy.tables or ():
        table = state.table(chosen.name)
        if table is None:
            if not policy.options.ignore_unavailable:
                raise RelationUnknown(f"Relation '{chosen.name}' unknown")
            continue
        uuid = table.definition.uuid
        if chosen.partition is None:
            whole_tables.append(uuid)
        elif (partition := partitions_of(state, uuid).by_values.get(chosen.partition)) is not None:
            partitions.append(partition)
        elif policy.options.ignore_unavailable:
            continue
        else:
            raise unknown_partition_error(chosen.name, chosen.partition)
        relations[uuid] = None
    if policy.tables is not None and not relations:
        # Empty snapshots would displace those that still have the rows.
        raise RelationUnknown("None of the policy's tables and partitions exists")
    name = policy.name_next_snapshot(now_ms)
    plan = CreateSnapshotPlan(
        repository=policy.repository,
        name=name,
        entries=tuple(partitions),
        relations=tuple(relations),
        has_global_state=policy.tables is None,
        waits=False,
    )
    authorize_plan(plan, state, Access(state.roles, policy.owner))
    snapshot = RunningSnapshot(
        id=policy.derive_snapshot_id(name, cluster_uuid=state.coordination.cluster_uuid),
        name=name,
        repository=policy.repository,
        started_ms=now_ms,
        entries=plan.entries,
        relations=plan.relations,
        has_global_state=plan.has_global_state,
    )
    return BeginSnapshot(snapshot, tuple(whole_tables))


def _has_changed(policy: SnapshotPolicy, state: ClusterState) -> bool:
    return state.snapshot_policies.get(policy.name) != policy


async def _run_in_scope(scope: trio.CancelScope, work: Callable[[], Awaitable[None]]) -> None:
    with scope:
        await work()
