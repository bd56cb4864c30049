"""The master's part in a snapshot: has every shard sent, then writes down what there is.

In: snapshots of the cluster state that are in progress. Out: a snapshot in its repository, and in the state how it has ended. All that a
master knows is in the state and the repository: the next one begins anew, finds what was sent, and goes on in a moment. A shard whose node is
lost is sent by its next primary; one that nobody can send makes the snapshot PARTIAL, with the reason.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

import trio

from cratepy import CRATEDB_VERSION, limits
from cratepy.clock import Clock
from cratepy.errors import CrateError, PeerUnavailable, RepositoryFailed, RequestTimeout
from cratepy.execution.snapshots.access import Repositories
from cratepy.execution.snapshots.contents import SnapshotHistory, gather_contents
from cratepy.execution.snapshots.sending import SEND_ACTION, SendShard, ShardSent
from cratepy.model.commands import EndSnapshot
from cratepy.model.snapshots import RunningSnapshot, SnapshotState
from cratepy.model.state import ClusterState
from cratepy.records import dataclass
from cratepy.storage.manifest import Manifest
from cratepy.storage.repository.cleaning import Claim, clean
from cratepy.storage.repository.layout import (
    SnapshotHead,
    SnapshotLibrary,
    SnapshotPart,
    head_key,
)

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService

logger = logging.getLogger(__name__)


@dataclass(slots=True)
class _Sent:
    """What has become of the shards."""

    manifests: list[Manifest]
    #: The uuid of the table or partition, and the message.
    failures: list[tuple[str, str]]
    total: int


class SnapshotMaker:
    """See the module."""

    def __init__(self, *, cluster: ClusterService, repositories: Repositories, clock: Clock) -> None:
        self._cluster = cluster
        self._repositories = repositories
        self._clock = clock
        #: Of the snapshots that are worked on here, by id; ABORTED ones are other work.
        self._working: dict[tuple[str, SnapshotState], trio.CancelScope] = {}
        #: Of the snapshots that are in progress, by id.
        self._histories: dict[str, SnapshotHistory] = {}
        cluster.add_applier(self._on_state)

    def _on_state(self, old: ClusterState, new: ClusterState) -> None:
        """Follow what happens to the tables of running snapshots."""
        running = [snapshot for snapshot in new.snapshots.values() if snapshot.state == "IN_PROGRESS"]
        self._histories = {one.id: self._histories.get(one.id) or SnapshotHistory(new) for one in running}
        for snapshot in running:
            self._histories[snapshot.id].note_drops(snapshot, old, new)

    async def run(self) -> None:
        """Until cancelled."""
        async with trio.open_nursery() as nursery:
            while True:
                state = self._cluster.state
                wanted = {
                    (snapshot.id, snapshot.state): snapshot
                    for snapshot in (state.snapshots.values() if self._cluster.is_master else ())
                    if snapshot.is_running
                }
                for key in [key for key in self._working if key not in wanted]:
                    self._working.pop(key).cancel()
                for key, snapshot in wanted.items():
                    if key not in self._working:
                        scope = self._working[key] = trio.CancelScope()
                        work = self._make if snapshot.state == "IN_PROGRESS" else self._remove
                        nursery.start_soon(self._work, scope, work, snapshot)
                await self._cluster.wait_for(other_than(state), timeout_s=float("inf"))

    async def _work(
        self, scope: trio.CancelScope, work: Callable[[RunningSnapshot], Awaitable[None]], snapshot: RunningSnapshot
    ) -> None:
        with scope:
            await work(snapshot)

    # --- ends --------------------------------------------------------------------------------------------------------

    async def _end(self, snapshot: RunningSnapshot, state: SnapshotState, reason: str = "") -> None:
        """Tell the cluster; this node may stop being master meanwhile, and then is cancelled."""
        logger.info("snapshot [%s:%s]: %s %s", snapshot.repository, snapshot.name, state, reason)
        command = EndSnapshot(id=snapshot.id, state=state, ended_ms=self._clock.wall_ms(), reason=reason)
        while True:
            try:
                await self._cluster.submit(command)
                return
            except CrateError as error:
                logger.warning("cannot tell how snapshot [%s] has ended: %s", snapshot.name, error.message)
            await trio.sleep(limits.SNAPSHOT_RETRY_S)

    async def _remove(self, snapshot: RunningSnapshot) -> None:
        """It was stopped: remove what was sent for it."""
        try:
            library = await self._repositories.ask(self._repositories.named, snapshot.repository)
            await self._repositories.ask(self._remove_now, library, snapshot)
        except CrateError as error:
            logger.warning("files of snapshot [%s] stay until another one is dropped: %s", snapshot.name, error.message)
        await self._end(snapshot, "ABORTED")

    def _remove_now(self, library: SnapshotLibrary, snapshot: RunningSnapshot) -> None:
        # It may have been finished just before.
        library.store.delete([head_key(snapshot.name, snapshot.id)])
        cleaned = clean(library, id=self._clock.new_id(), clock=self._clock)
        if cleaned.hindrance:
            logger.info("repository [%s] is cleaned later: %s", snapshot.repository, cleaned.hindrance)

    # --- making one --------------------------------------------------------------------------------------------------

    async def _make(self, snapshot: RunningSnapshot) -> None:
        logger.info("snapshot [%s:%s] begins", snapshot.repository, snapshot.name)
        history = self._histories.get(snapshot.id)
        if history is None:
            return  # It has ended before this task began.
        problem = ""
        for _ in range(limits.SNAPSHOT_SHARD_ATTEMPTS):
            try:
                state, reason = await self._attempt(snapshot, history)
            except RepositoryFailed as error:
                problem = error.message
                logger.warning("snapshot [%s:%s]: %s", snapshot.repository, snapshot.name, problem)
                await trio.sleep(limits.SNAPSHOT_RETRY_S)
            except CrateError as error:
                problem = error.message
                break
            else:
                await self._end(snapshot, state, reason)
                return
        await self._end(snapshot, "FAILED", problem)

    async def _attempt(self, snapshot: RunningSnapshot, history: SnapshotHistory) -> tuple[SnapshotState, str]:
        """How it has ended, and why not well. Raises RepositoryFailed if it may be tried again, or another CrateError."""
        ask = self._repositories.ask
        library = await ask(self._repositories.named, snapshot.repository)
        key = head_key(snapshot.name, snapshot.id)
        if key in await ask(library.head_keys):
            head = await ask(library.head, key)  # An earlier master could not tell any more that it was done.
            return ("PARTIAL" if head.failures else "SUCCESS"), "; ".join(head.failures)
        attempt = self._clock.new_id()
        claim = Claim(library.store, "snapshot", id=f"{snapshot.id}-{attempt}", clock=self._clock)
        try:
            await self._wait_uncleaned(claim)
            sent = await self._sent(snapshot, attempt, claim)
            return await self._write(snapshot, history, library, attempt, claim, sent)
        finally:
            with trio.CancelScope(shield=True):
                await ask(_release, claim)

    async def _wait_uncleaned(self, claim: Claim) -> None:
        """Until nobody removes files from the repository."""
        deadline = trio.current_time() + limits.REPOSITORY_CLEANING_WAIT_S
        while others := await self._repositories.ask(claim.others, "cleaning"):
            if trio.current_time() > deadline:
                raise RepositoryFailed(f"the repository is still being cleaned ({others[0]}); try again later")
            await trio.sleep(limits.REPOSITORY_CLAIM_LOOK_S)

    async def _sent(self, snapshot: RunningSnapshot, attempt: str, claim: Claim) -> _Sent:
        """Have all shards sent, some at a time, while the claim is kept."""
        state = self._cluster.state
        waiting = [
            SendShard(snapshot.id, attempt, entry, routing.shard)
            for entry in snapshot.entries
            if entry in state.tables
            for routing in state.tables[entry].routing
        ]
        sent = _Sent([], [], len(waiting))
        remaining = iter(waiting)

        async def send() -> None:
            for request in remaining:
                name = _shard_name(state, request)
                outcome = await self._send(request)
                if isinstance(outcome, Manifest):
                    sent.manifests.append(outcome)
                else:
                    sent.failures.append((request.table_uuid, f"{name}: {outcome}"))

        async def keep_claim() -> None:
            while True:
                await trio.sleep(limits.REPOSITORY_CLAIM_LOOK_S)
                if claim.is_due:
                    try:
                        await self._repositories.ask(claim.renew)
                    except RepositoryFailed as error:
                        logger.warning("%s", error.message)  # If it does not work in time, ``check`` finds that out.

        async with trio.open_nursery() as keepers:
            keepers.start_soon(keep_claim)
            async with trio.open_nursery() as senders:
                for _ in range(min(limits.SNAPSHOT_SHARDS_IN_FLIGHT, len(waiting))):
                    senders.start_soon(send)
            keepers.cancel_scope.cancel()
        return sent

    async def _send(self, request: SendShard) -> Manifest | str:
        """What the repository has of the shard now, or why it has not."""
        problem = ""
        for number in range(limits.SNAPSHOT_SHARD_ATTEMPTS):
            if number:
                await trio.sleep(limits.SNAPSHOT_RETRY_S)
            node_id = await self._primary_node(request)
            if node_id is None:
                return (
                    "primary shard is not allocated" if request.table_uuid in self._cluster.state.tables else "dropped"
                )
            try:
                while True:
                    reply: ShardSent = await self._cluster.transport.request(
                        node_id, SEND_ACTION, request, reply_type=ShardSent
                    )
                    if reply.manifest is not None:
                        return reply.manifest
                    if reply.problem:
                        problem = reply.problem
                        break
            except (PeerUnavailable, RequestTimeout, CrateError) as error:
                problem = str(error)
        return problem

    async def _primary_node(self, request: SendShard) -> str | None:
        """Where the shard's primary is, now or soon."""

        def is_known(state: ClusterState) -> bool:
            table = state.tables.get(request.table_uuid)
            return table is None or table.routing[request.shard].primary is not None

        try:
            state = await self._cluster.wait_for(is_known, timeout_s=limits.SNAPSHOT_PRIMARY_WAIT_S)
        except RequestTimeout:
            return None
        table = state.tables.get(request.table_uuid)
        primary = None if table is None else table.routing[request.shard].primary
        return None if primary is None else primary.node_id

    async def _write(
        self,
        snapshot: RunningSnapshot,
        history: SnapshotHistory,
        library: SnapshotLibrary,
        attempt: str,
        claim: Claim,
        sent: _Sent,
    ) -> tuple[SnapshotState, str]:
        state = self._cluster.state
        contents, failures = gather_contents(snapshot, history, state, sent.manifests)
        kept = {definition.uuid for definition in contents.tables}
        failures = sorted([*failures, *(message for uuid, message in sent.failures if uuid in kept)])
        reason = "; ".join(failures)
        if failures and not contents.shards:
            return "FAILED", reason
        parts = tuple(
            SnapshotPart(
                definition.name,
                definition.uuid,
                None if definition.partition is None else definition.partition.values,
            )
            for definition in contents.tables
            if not definition.partitioned_by or definition.partition is not None
        )

        def describe(name: str, size: int) -> SnapshotHead:
            return SnapshotHead(
                id=snapshot.id,
                name=snapshot.name,
                version=CRATEDB_VERSION,
                cluster_uuid=state.coordination.cluster_uuid,
                started_ms=snapshot.started_ms,
                ended_ms=self._clock.wall_ms(),
                state="PARTIAL" if failures else "SUCCESS",
                relations=tuple(definition.name for definition in contents.tables if definition.partition is None),
                parts=parts,
                total_shards=sent.total,
                failures=tuple(failures),
                has_global_state=snapshot.has_global_state,
                contents=name,
                contents_bytes=size,
            )

        def write() -> None:
            library.write(contents, snapshot_id=snapshot.id, attempt=attempt, describe=describe, check=claim.check)
            library.write_index()

        await self._repositories.ask(claim.renew)
        await self._repositories.ask(write)
        return ("PARTIAL" if failures else "SUCCESS"), reason


def other_than(state: ClusterState) -> Callable[[ClusterState], bool]:
    """Whether a state is another one, if only because there is another master."""
    return lambda other: other is not state


def _shard_name(state: ClusterState, request: SendShard) -> str:
    return f"[{state.tables[request.table_uuid].definition.name}][{request.shard}]"


def _release(claim: Claim) -> None:
    try:
        claim.release()
    except RepositoryFailed as error:
        logger.info("a claim on a repository is left to end by itself: %s", error.message)
