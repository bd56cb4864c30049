"""Applies commands about snapshot policies, and records the outcomes of snapshots, in the cluster state.

An execution of a policy begins in the same change as its snapshot, and ends in the same change too. A new master
therefore neither loses an execution nor repeats one.

A policy takes snapshots on a schedule, such as ``'1 hour'``. A *slot* is a time at which an execution is due. *Upkeep*
is verifying the policy's snapshots and dropping old ones.
"""

from __future__ import annotations

from typing import Final, assert_never

from msgspec.structs import replace

from cratepy.cluster.metadata.snapshots import change_snapshots, get_repository
from cratepy.errors import DependentObjects, DuplicateObject, RepositoryFailed, ResourceUnknown, SQLParseError
from cratepy.model.catalog.names import SUPERUSER
from cratepy.model.cluster.commands import (
    AlterSnapshotPolicy,
    BeginPolicyRun,
    CorrectLastGood,
    CreateSnapshotPolicy,
    DropRepository,
    DropSnapshotPolicy,
    EndSnapshot,
    RecordUpkeep,
)
from cratepy.model.cluster.schedules import advance_slot
from cratepy.model.cluster.snapshot_policies import BackupOutcomes, GoodSnapshot, SnapshotPolicy
from cratepy.model.cluster.state import ClusterState

#: The snapshot policies of a cluster.
SNAPSHOT_POLICIES_MAX: Final = 100


def change_policies(
    state: ClusterState,
    command: CreateSnapshotPolicy
    | AlterSnapshotPolicy
    | DropSnapshotPolicy
    | BeginPolicyRun
    | RecordUpkeep
    | CorrectLastGood,
) -> ClusterState:
    """Apply a command about a snapshot policy, and return the new state."""
    match command:
        case CreateSnapshotPolicy():
            return _create(state, command)
        case AlterSnapshotPolicy():
            return _alter(state, command)
        case DropSnapshotPolicy():
            if command.if_exists and command.name not in state.snapshot_policies:
                return state
            dropped = _get_policy(state, command.name)
            kept = {name: policy for name, policy in state.snapshot_policies.items() if policy is not dropped}
            return replace(state, snapshot_policies=kept)
        case BeginPolicyRun():
            return _begin_execution(state, command)
        case RecordUpkeep():
            return _record_upkeep(state, command)
        case CorrectLastGood():
            return _correct_last_good(state, command)
        case _:
            assert_never(command)


def drop_repository(state: ClusterState, command: DropRepository) -> ClusterState:
    """Drop a repository and forget its outcomes. Raises DependentObjects if a policy uses it."""
    for policy in state.snapshot_policies.values():
        if policy.repository == command.name:
            raise DependentObjects(
                f"Repository '{command.name}' cannot be dropped. "
                f"Snapshot policy '{policy.name}' needs to be dropped first."
            )
    backups = {name: outcomes for name, outcomes in state.backups.items() if name != command.name}
    return replace(change_snapshots(state, command), backups=backups)


def end_snapshot(state: ClusterState, command: EndSnapshot) -> ClusterState:
    """End a snapshot, and record its outcome for its repository and for the policy that took it."""
    snapshot = state.snapshots.get(command.id)
    state = change_snapshots(state, command)
    if snapshot is None or not snapshot.is_running:
        return state

    def record(outcomes: BackupOutcomes) -> BackupOutcomes:
        if command.state == "ABORTED":
            return outcomes
        if command.state == "SUCCESS":
            return outcomes.with_success(GoodSnapshot(snapshot.name, snapshot.started_ms))
        return outcomes.with_failure(f"Snapshot {snapshot.name} is {command.state}: {command.reason}", command.ended_ms)

    for policy in state.snapshot_policies.values():
        if policy.running_id == snapshot.id:
            state = _with_policy(state, replace(policy, running_id=None, outcomes=record(policy.outcomes)))
    outcomes = record(state.backups.get(snapshot.repository, BackupOutcomes()))
    return replace(state, backups={**state.backups, snapshot.repository: outcomes})


def _create(state: ClusterState, command: CreateSnapshotPolicy) -> ClusterState:
    policy = command.policy
    if policy.name in state.snapshot_policies:
        if command.if_not_exists:
            return state
        raise DuplicateObject(f"Snapshot policy '{policy.name}' already exists")
    if get_repository(state, policy.repository).is_read_only:
        raise RepositoryFailed(f"[{policy.repository}] cannot create snapshot in a readonly repository")
    if policy.owner != SUPERUSER and policy.owner not in state.roles:
        raise ResourceUnknown(f"User '{policy.owner}' does not exist")
    if len(state.snapshot_policies) >= SNAPSHOT_POLICIES_MAX:
        raise SQLParseError(f"A cluster has at most {SNAPSHOT_POLICIES_MAX} snapshot policies")
    return _with_policy(state, policy)


def _alter(state: ClusterState, command: AlterSnapshotPolicy) -> ClusterState:
    """Change a policy's options or request an execution. A new schedule counts from the latest execution."""
    policy = _get_policy(state, command.name)
    old = policy.options
    options = replace(old, **{name: getattr(command.options, name) for name in command.changed})
    next_slot_ms = policy.next_slot_ms
    if (options.schedule, options.time_zone) != (old.schedule, old.time_zone):
        new_slot_ms = options.find_next_slot(policy.last_run_ms or 0)
        next_slot_ms = 0 if policy.last_run_ms is None else new_slot_ms
    is_requested = policy.is_run_requested or command.requests_run
    return _with_policy(
        state, replace(policy, options=options, next_slot_ms=next_slot_ms, is_run_requested=is_requested)
    )


def _begin_execution(state: ClusterState, command: BeginPolicyRun) -> ClusterState:
    """Begin an execution, or record why it cannot begin. Nothing changes if the sender's view is outdated."""
    policy = state.find_policy(command.policy_id)
    if policy is None or policy.runs != command.runs or policy.running_id is not None:
        return state
    options = policy.options
    if not (options.enabled or policy.is_run_requested):
        return state
    slot_ms = advance_slot(options.schedule, options.time_zone, slot_ms=policy.next_slot_ms, now_ms=command.now_ms)
    policy = replace(
        policy,
        runs=policy.runs + 1,
        is_run_requested=False,
        next_slot_ms=slot_ms,
        first_run_ms=policy.first_run_ms or command.now_ms,
        last_run_ms=command.now_ms,
    )
    if command.begin is None:
        return _with_policy(
            state, replace(policy, outcomes=policy.outcomes.with_failure(command.error, command.now_ms))
        )
    return _with_policy(change_snapshots(state, command.begin), replace(policy, running_id=command.begin.snapshot.id))


def _record_upkeep(state: ClusterState, command: RecordUpkeep) -> ClusterState:
    """Record the outcomes of a policy's upkeep. If its last good snapshot proves damaged, another one is taken."""
    policy = state.find_policy(command.policy_id)
    if policy is None:
        return state
    # Only the first finding requests a snapshot, so that a repository that damages every file is not written nonstop.
    old, new = policy.upkeep, command.upkeep
    is_new_damage = bool(new.verification_error) and not old.verification_error and new.verified_ms != old.verified_ms
    is_requested = policy.is_run_requested or (is_new_damage and policy.options.enabled)
    runs = max(policy.runs, command.found_runs)
    return _with_policy(state, replace(policy, runs=runs, upkeep=command.upkeep, is_run_requested=is_requested))


def _correct_last_good(state: ClusterState, command: CorrectLastGood) -> ClusterState:
    """Replace the last good snapshot of a policy or a repository, unless another one has been recorded meanwhile."""
    if command.policy_id is not None:
        policy = state.find_policy(command.policy_id)
        if policy is None or policy.outcomes.last_good != command.recorded:
            return state
        return _with_policy(state, replace(policy, outcomes=replace(policy.outcomes, last_good=command.found)))
    outcomes = state.backups.get(command.repository, BackupOutcomes())
    if command.repository not in state.repositories or outcomes.last_good != command.recorded:
        return state
    return replace(state, backups={**state.backups, command.repository: replace(outcomes, last_good=command.found)})


def _get_policy(state: ClusterState, name: str) -> SnapshotPolicy:
    policy = state.snapshot_policies.get(name)
    if policy is None:
        raise ResourceUnknown(f"Snapshot policy '{name}' does not exist")
    return policy


def _with_policy(state: ClusterState, policy: SnapshotPolicy) -> ClusterState:
    if state.snapshot_policies.get(policy.name) == policy:
        return state
    return replace(state, snapshot_policies={**state.snapshot_policies, policy.name: policy})
