"""Verifies the snapshots of a policy and drops the expired ones, by running statements as the policy's owner.

Snapshots share files, so damage to one casts doubt on the others. After a failed verification, nothing is dropped until
a snapshot has passed one.
"""

from __future__ import annotations

import logging
import math
from contextlib import aclosing
from functools import partial
from typing import Final

from msgspec.structs import replace

from cratepy import limits
from cratepy.cluster.clocks.cluster_time import CLOCK_WATCH_S
from cratepy.cluster.service import ClusterService, until_state
from cratepy.errors import CrateError, RepositoryFailed
from cratepy.model.catalog.names import quoted_name
from cratepy.model.cluster.commands import RecordUpkeep
from cratepy.model.cluster.snapshot_policies import (
    OwnSnapshot,
    SnapshotPolicy,
    Upkeep,
    compute_retry_delay_ms,
    correct_starts,
    find_last_good,
    list_last_few,
    select_expired,
)
from cratepy.model.cluster.state import ClusterState
from cratepy.runtime.background import Pause
from cratepy.shards.snapshots.cleanups import RepositoryCleaner
from cratepy.statements.session.nested_statements import run_text
from cratepy.statements.session.session import Session, SessionServices
from cratepy.support.stored_times import is_in_future
from cratepy.upkeep.backups.inventory import Inventory

logger = logging.getLogger(__name__)

#: The longest time between two looks at a policy's snapshots.
SNAPSHOT_POLICY_UPKEEP_MAX_MS: Final = 15 * 60_000
#: The same while the time for deleting is held back, because it can catch up at any moment.
SNAPSHOT_POLICY_HELD_UPKEEP_MS: Final = 60_000
#: One of the last few good snapshots expires no sooner than this after another, or ``keep_for`` if that is shorter.
LAST_SNAPSHOTS_PAUSE_MS: Final = 12 * 3_600_000


class PolicyUpkeep:
    """The task that looks after the existing snapshots of one enabled policy."""

    def __init__(
        self,
        *,
        cluster: ClusterService,
        services: SessionServices,
        inventory: Inventory,
        cleaner: RepositoryCleaner,
        policy_id: str,
    ) -> None:
        self._cluster, self._services, self._inventory, self._policy_id = cluster, services, inventory, policy_id
        self._cleaner, self._clock = cleaner, cluster.time
        self._failures = 0
        #: When a good snapshot was last dropped. The previous master may have dropped one just now.
        self._dropped_at = self._clock.monotonic()
        #: The monotonic time since which each snapshot has been seen to be dated in the future, by its name.
        self._noticed_at: dict[str, float] = {}

    async def run_round(self) -> Pause:
        """Look at the snapshots. That is due again after the policy's next execution, an expiry or a verification."""
        if (policy := self._cluster.state.find_policy(self._policy_id)) is None:
            return Pause()
        failure = None
        try:
            wait_ms = await self._look_after(policy)
            self._failures = 0
        except CrateError as error:
            self._failures += 1
            wait_ms, failure = compute_retry_delay_ms(self._failures), error
        wait_s = max(0, min(wait_ms, SNAPSHOT_POLICY_UPKEEP_MAX_MS)) / 1000
        return until_state(self._cluster, partial(_needs_another_look, policy), wait_s, error=failure)

    async def _look_after(self, policy: SnapshotPolicy) -> float:
        """Verify a snapshot if that is due, and drop the expired ones.

        Return the milliseconds until there is more to do. An error is recorded in the policy and raised.
        """
        try:
            snapshots = await self._inventory.list_own(policy)
        except CrateError as error:
            await self._record(replace(policy.upkeep, cleanup_error=_describe(error)))
            raise
        upkeep = policy.upkeep
        # On an older image of a disk, the policy would use numbers again, and drop each new snapshot as the oldest.
        if (found_runs := max((snapshot.number for snapshot in snapshots), default=0)) > policy.runs:
            await self._cluster.submit(RecordUpkeep(policy_id=policy.id, upkeep=upkeep, found_runs=found_runs))
        if policy.options.verify_interval is None:
            upkeep = replace(upkeep, verification_error="")
        last_good = find_last_good(snapshots)
        if last_good is not None and self._find_next_verification(policy, upkeep) <= self._clock.wall_ms():
            upkeep = await self._verify(policy, upkeep, last_good)
            if upkeep.verification_error:
                return 0
        try:
            wait_ms = math.inf if upkeep.verification_error else await self._drop_expired(policy, snapshots)
            # DROP SNAPSHOT only warns if the files stay, and nobody reads the warnings of a policy.
            if obstacle := await self._cleaner.find_obstacle(policy.repository):
                raise RepositoryFailed(f"The files of dropped snapshots cannot be deleted: {obstacle}")
        except CrateError as error:
            await self._record(replace(upkeep, cleanup_error=_describe(error)))
            raise
        await self._record(replace(upkeep, cleanup_error=""))
        if last_good is None:
            return wait_ms
        return min(wait_ms, self._find_next_verification(policy, upkeep) - self._clock.wall_ms())

    def _find_next_verification(self, policy: SnapshotPolicy, upkeep: Upkeep) -> float:
        interval_ms = policy.options.verify_interval_ms
        if interval_ms is None:
            return math.inf
        last_ms = upkeep.verified_ms
        if last_ms is None or upkeep.verification_error or is_in_future(last_ms, self._clock.wall_ms()):
            return 0
        return last_ms + interval_ms

    async def _verify(self, policy: SnapshotPolicy, upkeep: Upkeep, snapshot: OwnSnapshot) -> Upkeep:
        """Verify a snapshot, and record and return the outcome. Raises CrateError if there is no verdict."""
        try:
            await self._execute(policy, "VERIFY", snapshot)
            upkeep = replace(upkeep, verification_error="")
        except CrateError as error:
            upkeep = replace(upkeep, verification_error=_describe(error))
            if not await self._inventory.is_damaged(policy.repository, snapshot.name):
                await self._record(upkeep)
                raise
            logger.error("snapshot policy [%s]: %s", policy.name, error.message)
        upkeep = replace(upkeep, verified_ms=self._clock.wall_ms(), verified_name=snapshot.name)
        await self._record(upkeep)
        return upkeep

    async def _drop_expired(self, policy: SnapshotPolicy, snapshots: list[OwnSnapshot]) -> float:
        """Drop the expired snapshots that are not being restored. Return the milliseconds until the next expires."""
        if not self._clock.is_known:
            return CLOCK_WATCH_S * 1000
        now_ms, keep_for_ms = self._clock.expiry_ms(), policy.options.keep_for_ms
        snapshots = correct_starts(snapshots, self._note_future_starts(snapshots, now_ms))
        last_few = list_last_few(snapshots, policy.options)
        wait_ms = SNAPSHOT_POLICY_HELD_UPKEEP_MS if self._clock.find_problems().held_back_ms else math.inf
        for snapshot in select_expired(snapshots, policy.options, now_ms):
            current = self._cluster.state.find_policy(policy.id)
            if current is None or current.options != policy.options:
                return 0
            rested_ms = (self._clock.monotonic() - self._dropped_at) * 1000
            pause_ms = math.ceil(min(keep_for_ms or 0, LAST_SNAPSHOTS_PAUSE_MS) - rested_ms)
            if snapshot in last_few and pause_ms > 0:
                wait_ms = min(wait_ms, pause_ms)
                break
            if snapshot.name not in _list_restored(self._cluster.state, policy):
                await self._execute(policy, "DROP", snapshot)
                if snapshot.is_good:
                    self._dropped_at = self._clock.monotonic()
                logger.info("snapshot policy [%s] has dropped snapshot [%s]", policy.name, snapshot.name)
        expiries = () if keep_for_ms is None else (kept.started_ms + keep_for_ms + 1 for kept in snapshots)
        wait_ms = min([wait_ms, *(ms - self._clock.expiry_ms() for ms in expiries if ms > now_ms)])
        return min(wait_ms, compute_retry_delay_ms(1)) if _list_restored(self._cluster.state, policy) else wait_ms

    def _note_future_starts(self, snapshots: list[OwnSnapshot], now_ms: int) -> dict[str, int]:
        """Return for each snapshot that is dated in the future when that was noticed, counting back from ``now_ms``."""
        now, wall_ms = self._clock.monotonic(), self._clock.wall_ms()
        names = [snapshot.name for snapshot in snapshots if is_in_future(snapshot.started_ms, wall_ms)]
        self._noticed_at = {name: self._noticed_at.get(name, now) for name in names}
        return {name: now_ms - round((now - noticed_at) * 1000) for name, noticed_at in self._noticed_at.items()}

    async def _execute(self, policy: SnapshotPolicy, verb: str, snapshot: OwnSnapshot) -> None:
        session = Session(self._services, user=policy.owner, aborts_transactions=False, protocol="snapshot policy")
        async with aclosing(session):
            await run_text(session, f"{verb} SNAPSHOT {quoted_name(policy.repository, snapshot.name)}")

    async def _record(self, upkeep: Upkeep) -> None:
        policy = self._cluster.state.find_policy(self._policy_id)
        if policy is not None and policy.upkeep != upkeep:
            await self._cluster.submit(RecordUpkeep(policy_id=policy.id, upkeep=upkeep))


def _needs_another_look(seen: SnapshotPolicy, state: ClusterState) -> bool:
    """Return True if the policy's options have changed, or if one of its executions has ended."""
    policy = state.find_policy(seen.id)
    return policy is None or (policy.options, policy.ended_executions) != (seen.options, seen.ended_executions)


def _list_restored(state: ClusterState, policy: SnapshotPolicy) -> set[str]:
    """Return the names of the policy's snapshots that are being restored, under any name of the repository."""
    restores = state.restores.values()
    return {
        restore.snapshot
        for restore in restores
        if restore.is_running and restore.snapshot.startswith(f"{policy.name}-")
    }


def _describe(error: CrateError) -> str:
    return error.message[: limits.RECORDED_ERROR_CHARS_MAX]
