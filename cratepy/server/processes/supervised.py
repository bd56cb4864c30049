"""Provides what a node does in addition when it is one of several processes of a machine."""

from __future__ import annotations

import logging
import math
from collections.abc import Collection
from pathlib import Path
from typing import Final

import trio

from cratepy import limits
from cratepy.cluster.allocation.balance import get_drain_status
from cratepy.cluster.service import ClusterService
from cratepy.cluster.state.tools import shards_on_disk
from cratepy.model.cluster.machines import find_machine_nodes
from cratepy.model.cluster.state import ClusterState
from cratepy.server.processes.older_nodes import OlderNodes
from cratepy.server.processes.supervisor import Assignment, FirstProcess, Report

log = logging.getLogger(__name__)

#: How long a starting process keeps clients waiting until the other processes of its machine have joined.
PROCESSES_JOIN_S: Final = 15.0
#: How often process 0 looks at the versions of the other nodes while new processes wait for their upgrade.
UPGRADE_POLL_S: Final = 0.2
#: How often a surplus process checks whether its shards have moved, and how often it logs that they have not.
SURPLUS_POLL_S: Final = 0.5
SURPLUS_LOG_INTERVAL_S: Final = 60.0


class SupervisedProcess:
    """A node's side of the connection to its supervisor. ``path`` is the directory that holds the node's shards."""

    def __init__(self, assignment: Assignment, cluster: ClusterService, path: Path) -> None:
        self.assignment = assignment
        self._cluster, self._path = cluster, path
        self._is_handed_over = False
        #: True once a node of an earlier version has kept the new processes from starting.
        self._is_mixed = False
        self._exiting = trio.Lock()

    def report(self, message: Report | FirstProcess) -> None:
        self.assignment.connection.send(message)

    async def send_heartbeats(self) -> None:
        """Show the supervisor that the event loop runs, until cancelled."""
        try:
            while True:
                self.assignment.heartbeat.beat()
                await trio.sleep(limits.HEARTBEAT_INTERVAL_S)
        finally:
            self.assignment.heartbeat.end()

    async def admit_new_processes(self) -> None:
        """In process 0, let the supervisor start the processes that have never run, once all nodes know machines."""
        if self.assignment.number or not self.assignment.held_back:
            return
        cluster, older = self._cluster, OlderNodes()
        await cluster.wait_for(lambda state: cluster.node_id in state.nodes and cluster.has_master, timeout_s=math.inf)
        while True:
            transport = cluster.transport
            levels = {
                node: transport.message_version(node) if transport.is_connected(node) else None
                for node in cluster.state.nodes
            }
            if older.observe(levels, now_s=trio.current_time()) and cluster.has_master:
                break
            if older.exist and not self._is_mixed:
                self._is_mixed = True
                log.info(
                    "%d more processes start when all nodes are upgraded: earlier versions take each for a machine",
                    self.assignment.held_back,
                )
            await trio.sleep(UPGRADE_POLL_S)
        self.report(Report.MAY_GROW)

    async def wait_for_all_processes(self) -> None:
        """Wait a limited time until all processes of the machine have joined, so that clients meet a whole server.

        Processes that wait for the upgrade of other nodes are not waited for.
        """
        assignment = self.assignment
        machine_id = self._cluster.node_id if assignment.first is None else assignment.first.node_id

        def have_joined(state: ClusterState) -> bool:
            missing = assignment.held_back if self._is_mixed or assignment.number else 0
            return len(find_machine_nodes(state, machine_id)) >= assignment.total - missing

        with trio.move_on_after(PROCESSES_JOIN_S):
            while not have_joined(self._cluster.state):
                with trio.move_on_after(UPGRADE_POLL_S):
                    await self._cluster.wait_for(have_joined, timeout_s=math.inf)

    async def wait_for_permission_to_exit(self) -> None:
        """Report that this node's statements have finished, and wait until no other process needs its shards."""
        async with self._exiting:  # A signal can arrive while a surplus process is stopping by itself.
            self.report(Report.IDLE)
            await trio.lowlevel.wait_readable(self.assignment.connection.fileno())

    async def wait_until_handed_over(self) -> None:
        """Wait until the cluster needs nothing on the disk of this surplus process, and log what it waits for."""
        next_log_s = trio.current_time()
        while (reason := await trio.to_thread.run_sync(self._find_reason_to_stay)) is not None:
            if trio.current_time() >= next_log_s:
                next_log_s = trio.current_time() + SURPLUS_LOG_INTERVAL_S
                log.info("this process is surplus, and runs until its shards have moved: %s", reason)
            await trio.sleep(SURPLUS_POLL_S)
        self._is_handed_over = True

    def report_closed(self) -> None:
        """Let the supervisor delete the directory of a surplus process, now that the node can take no more writes.

        The check is repeated, because a master of an earlier version may have assigned a shard in the meantime.
        """
        if self._is_handed_over and self._find_reason_to_stay() is None:
            self.report(Report.EMPTIED)

    def _find_reason_to_stay(self) -> str | None:
        stored = {(path.parent.parent.name, path.parent.name) for path in shards_on_disk(self._path)}
        return find_reason_to_stay(self._cluster.state, self._cluster.node_id, stored)


def find_reason_to_stay(state: ClusterState, node_id: str, stored: Collection[tuple[str, str]]) -> str | None:
    """Return why a node's directory may not be deleted, or None if it may.

    ``stored`` has the table uuid and the shard number of each copy on the node's disk. A copy that is not assigned to
    the node still counts while its shard has no primary, because it may be the last one.
    """
    if node_id not in state.nodes:
        return "it is not a member of the cluster"
    left = get_drain_status(state, node_id)
    if left.stuck:
        return f"no node may take {left.stuck[0]}"
    assigned = sum(
        copy.node_id == node_id for table in state.tables.values() for shard in table.routing for copy in shard.copies
    )
    if assigned:
        return f"{assigned} are left"
    for uuid, number in sorted(stored):
        table = state.tables.get(uuid)
        if table is None:
            if uuid not in state.dropped:
                return f"it has files of the unknown table {uuid}; delete them if they are not needed"
        elif any(str(shard.shard) == number and shard.primary is None for shard in table.routing):
            return f"shard [{table.definition.name}][{number}] has no primary"
    return None
