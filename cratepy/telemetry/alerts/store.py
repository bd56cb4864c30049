"""Keeps a copy of every group's state on every node: in memory, and on the disk as far as that has room.

The node that evaluates a group sends each new state to all others. A node that takes over first asks all others for a
newer state than its own. Neither step needs a disk or a change of the cluster state.
"""

from __future__ import annotations

import contextlib
from collections.abc import Set
from typing import Final

import msgspec
import trio
from msgspec.structs import replace

from cratepy import limits
from cratepy.cluster.service import ClusterService
from cratepy.errors import Condition, CrateError
from cratepy.model.cluster.rule_states import NO_GROUP_STATE, GroupState
from cratepy.model.cluster.state import ClusterState
from cratepy.runtime.background import Pause
from cratepy.telemetry.alerts.state_files import StateFiles

#: The wait for another node's state of a group.
RULE_STATE_TIMEOUT_S: Final = 5.0

PUT_STATE: Final = "rules/put"
GET_STATE: Final = "rules/get"


class PutState(msgspec.Struct, frozen=True):
    """A new state. A short one lacks the history and the resolved alerts, which only a durable version changes."""

    group_id: str
    state: GroupState
    is_short: bool


class PutReply(msgspec.Struct, frozen=True):
    needs_whole: bool


class GetState(msgspec.Struct, frozen=True):
    group_id: str
    newer_than: tuple[int, int]


class GetReply(msgspec.Struct, frozen=True):
    state: GroupState | None


class StateStore:
    """One node's copies. Only the event loop changes ``states``, in which other threads look up single groups."""

    def __init__(self, cluster: ClusterService, states: dict[str, GroupState], files: StateFiles) -> None:
        self._cluster = cluster
        self._states = states
        self._files = files
        #: Counts the events after which another node may have evaluated a group of this one.
        self.epoch = 0
        self._is_loaded = trio.Event()
        self._unsaved: set[str] = set()
        self._has_unsaved = trio.Event()
        #: Is set once the changes so far have been saved, or could not be.
        self._save_ended = trio.Event()

    def start(self) -> None:
        """Register the handlers for other nodes' requests."""
        self._cluster.transport.register(PUT_STATE, PutState, self._on_put)
        self._cluster.transport.register(GET_STATE, GetState, self._on_get)

    async def load(self) -> None:
        """Read the states that the node had saved."""
        for group_id, state in (await trio.to_thread.run_sync(self._files.load)).items():
            if state.version > self.get(group_id).version:
                self._states[group_id] = state
        self._is_loaded.set()
        self._cluster.add_applier(self._count_epoch)

    def _count_epoch(self, old: ClusterState, new: ClusterState) -> None:
        # A node that has skipped a version may have been out of the cluster without noticing.
        if new.version > old.version + 1 or new.master_id != old.master_id or new.nodes != old.nodes:
            self.epoch += 1

    def get(self, group_id: str) -> GroupState:
        return self._states.get(group_id, NO_GROUP_STATE)

    def keep_only(self, group_ids: Set[str]) -> None:
        """Forget the dropped groups. A state from a newer cluster state may belong to a group that is yet to come."""
        for group_id in self._states.keys() - group_ids:
            if self._states[group_id].version[0] <= self._cluster.state.version:
                del self._states[group_id]
                self._mark_unsaved(group_id)

    async def fetch_newest(self, group_id: str) -> bool:
        """Take over the newest state that any member has. Return False if one of them has not answered."""
        for node_id in self._list_peers():
            request = GetState(group_id, self.get(group_id).version)
            try:
                reply = await self._cluster.transport.request(
                    node_id, GET_STATE, request, reply_type=GetReply, timeout_s=RULE_STATE_TIMEOUT_S
                )
            except CrateError, Condition:
                return False
            if reply.state is not None:
                self._accept(group_id, reply.state)
        return True

    async def commit(self, group_id: str, state: GroupState, *, is_durable: bool) -> None:
        """Make this the newest state at once, and wait a short time for the other nodes and the disk to have it."""
        last = self.get(group_id)
        version = max(self._cluster.state.version, last.version[0]), last.version[1] + 1
        durable_version = version if is_durable else last.durable_version
        state = replace(state, version=version, durable_version=durable_version, node_id=self._cluster.node_id)
        self._accept(group_id, state)
        with trio.move_on_after(limits.RULE_COMMIT_WAIT_S):
            async with trio.open_nursery() as nursery:
                if is_durable:
                    nursery.start_soon(self._save_ended.wait)
                for node_id in self._list_peers():
                    nursery.start_soon(self._send, node_id, group_id, state)

    async def save_changes(self) -> Pause:
        """Write the changed states to the disk. This is one round of a task."""
        changed = {group_id: self._states.get(group_id) for group_id in sorted(self._unsaved)}
        ended = self._save_ended
        self._save_ended = trio.Event()
        self._unsaved = set()
        self._has_unsaved = trio.Event()
        try:
            if changed:
                await trio.to_thread.run_sync(self._files.save, changed)
        except OSError as error:
            self._unsaved.update(changed)
            failure = Condition(f"the state of alerts is kept in memory only: {error}")
            return Pause(limits.RULE_RETRY_MAX_S, until=self._has_unsaved.wait, error=failure)
        finally:
            ended.set()
        return Pause(until=self._has_unsaved.wait)

    def _list_peers(self) -> list[str]:
        return [node_id for node_id in self._cluster.state.nodes if node_id != self._cluster.node_id]

    async def _send(self, node_id: str, group_id: str, state: GroupState) -> None:
        """Send a state to a node. If that fails, the node gets the next one, or asks for it."""
        transport = self._cluster.transport
        with contextlib.suppress(CrateError, Condition):
            if state.version != state.durable_version:
                short = PutState(group_id, replace(state, history=(), resolved=()), is_short=True)
                if not (await transport.request(node_id, PUT_STATE, short, reply_type=PutReply)).needs_whole:
                    return
            await transport.request(node_id, PUT_STATE, PutState(group_id, state, is_short=False), reply_type=PutReply)

    def _on_put(self, _source: str, request: PutState) -> PutReply:
        state = request.state
        known = self.get(request.group_id)
        if request.is_short:
            if known.durable_version != state.durable_version:
                return PutReply(needs_whole=True)
            state = replace(state, history=known.history, resolved=known.resolved)
        self._accept(request.group_id, state)
        return PutReply(needs_whole=False)

    async def _on_get(self, _source: str, request: GetState) -> GetReply:
        await self._is_loaded.wait()
        state = self.get(request.group_id)
        return GetReply(state if state.version > request.newer_than else None)

    def _accept(self, group_id: str, state: GroupState) -> None:
        if state.version > (known := self.get(group_id)).version:
            self._states[group_id] = state
            # After a restart of all nodes, the evaluations since the saved one are repeated, so it must not get old.
            minutes = {(version.evaluated_ms or 0) // limits.RULE_GAP_MS for version in (state, known)}
            if state.durable_version != known.durable_version or len(minutes) > 1:
                self._mark_unsaved(group_id)

    def _mark_unsaved(self, group_id: str) -> None:
        self._unsaved.add(group_id)
        self._has_unsaved.set()
