"""Lets snapshots, restores and verifications wait for a repository that is unavailable.

Only the step that failed is repeated, and no thread is held in between. The cluster state shows why a snapshot or
restore waits.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Final

import trio

from cratepy import limits
from cratepy.cluster.service import lowest_protocol_level
from cratepy.errors import CrateError, RepositoryFailed, StaleRouting, StoreUnavailable
from cratepy.model.cluster.commands import ReportRepositoryWait
from cratepy.model.cluster.snapshots import RunningRestore, RunningSnapshot
from cratepy.model.cluster.state import ClusterState
from cratepy.protocols.node.capabilities import Capability

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService

logger = logging.getLogger(__name__)

#: How long one step of a snapshot, restore or verification waits for a repository that is unavailable.
REPOSITORY_OUTAGE_S: Final = 900.0


class OutageRetries:
    """Repeats the steps of one operation on this node while its repository is unavailable.

    ``operation_id`` is the id of a snapshot or restore in the cluster state, or None for the work of a statement.
    """

    def __init__(self, cluster: ClusterService, operation_id: str | None = None) -> None:
        self._cluster = cluster
        self._id = operation_id
        self._waiting = 0
        self._is_reporting = False
        #: Once one step has waited in vain, the others do not each wait as long again.
        self._has_given_up = False

    async def run[*Args, R](self, step: Callable[[*Args], Awaitable[R]], *args: *Args) -> R:
        """Return the result of ``step``, which is called again whenever it raises StoreUnavailable.

        Raises RepositoryFailed if the outage lasts too long, and StaleRouting if the operation ends meanwhile.
        """
        try:
            return await step(*args)
        except StoreUnavailable as error:
            problem = error.message
        if not self._waiting and not self._has_given_up:
            logger.warning("waiting for a repository: %s", problem)
        began = trio.current_time()
        self._waiting += 1
        try:
            while not self._has_given_up and (waited_s := trio.current_time() - began) < REPOSITORY_OUTAGE_S:
                await self._report(f"waiting for the repository: {problem}")
                await trio.sleep(
                    min(max(waited_s / 4, limits.REPOSITORY_OUTAGE_PAUSE_MIN_S), limits.REPOSITORY_OUTAGE_PAUSE_MAX_S)
                )
                if self._id is not None and _find_running(self._cluster.state, self._id) is None:
                    raise StaleRouting(f"{self._id} has ended")
                try:
                    result = await step(*args)
                except StoreUnavailable as error:
                    problem = error.message
                else:
                    break
            else:
                self._has_given_up = True
                raise RepositoryFailed(f"the repository was unavailable for {REPOSITORY_OUTAGE_S:g} s: {problem}")
        finally:
            self._waiting -= 1
        if not self._waiting:
            await self._report("")
        return result

    async def _report(self, reason: str) -> None:
        """Publish that the operation waits, or with an empty reason that it continues, unless that is known."""
        operation = None if self._id is None else _find_running(self._cluster.state, self._id)
        if operation is None or bool(operation.reason) == bool(reason) or (reason and self._is_reporting):
            return
        if lowest_protocol_level(self._cluster) >= Capability.REPOSITORY_WAITS:
            self._is_reporting = True
            try:
                with contextlib.suppress(CrateError), trio.move_on_after(limits.SNAPSHOT_WORD_S):
                    await self._cluster.submit(ReportRepositoryWait(operation.id, reason))
            finally:
                self._is_reporting = False


class Outages:
    """The retries of the running snapshots and restores, each shared by all its tasks on this node."""

    def __init__(self, cluster: ClusterService) -> None:
        self._cluster = cluster
        self._retries: dict[str, OutageRetries] = {}

    def retries_of(self, operation_id: str) -> OutageRetries:
        """Return the retries of a snapshot or restore, and forget those of the operations that have ended."""
        state = self._cluster.state
        self._retries = {
            snapshot_id: kept
            for snapshot_id, kept in self._retries.items()
            if _find_running(state, snapshot_id) is not None
        }
        return self._retries.setdefault(operation_id, OutageRetries(self._cluster, operation_id))


def _find_running(state: ClusterState, operation_id: str) -> RunningSnapshot | RunningRestore | None:
    operation = state.snapshots.get(operation_id) or state.restores.get(operation_id)
    return operation if operation is not None and operation.is_running else None
