"""Creates snapshots on the master: asks each primary to upload its shard, writes the snapshot's metadata, and records
the outcome in the cluster state.

All progress is in the cluster state and the repository, so a new master starts over, finds the files already uploaded
and quickly catches up. A shard whose node is lost is uploaded by its next primary. A shard that cannot be uploaded at
all makes the snapshot PARTIAL, with the reason.

The cluster state lists the running snapshots but not their progress, so a snapshot takes two publications however many
shards it has. A new master simply starts again, and finds nearly all files in place. During an outage, only the failed
step is repeated. A damaged file gets a mark, and the next snapshot that needs it overwrites it. Deleting it instead
would let one wrong reply destroy a good file.
"""

from __future__ import annotations

import contextlib
import logging
import math
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

import trio
from msgspec.structs import replace

from cratepy import CRATEDB_VERSION, limits
from cratepy.cluster.service import until_state
from cratepy.errors import (
    CrateError,
    PeerUnavailable,
    RepositoryFailed,
    RequestTimeout,
    SnapshotAlreadyExists,
    StaleRouting,
)
from cratepy.model.cluster.commands import EndSnapshot, MarkTransactional
from cratepy.model.cluster.references import find_references
from cratepy.model.cluster.snapshots import RunningSnapshot, SnapshotState
from cratepy.model.cluster.state import ClusterState
from cratepy.runtime.background import Pause, Task, describe_error
from cratepy.runtime.clock import Clock
from cratepy.runtime.tasks import run_in_turns
from cratepy.shards.primary.primary_routing import wait_until_reopened
from cratepy.shards.snapshots.cleanups import RepositoryCleaner
from cratepy.shards.snapshots.contents import SnapshotHistory, gather_contents
from cratepy.shards.snapshots.cuts import make_cut
from cratepy.shards.snapshots.identities import RepositoryIdentities
from cratepy.shards.snapshots.outages import Outages
from cratepy.shards.snapshots.repositories import Repositories
from cratepy.shards.snapshots.sending import SEND_ACTION, SendShard, ShardSent
from cratepy.shards.snapshots.unchanged_shards import find_unchanged_shards
from cratepy.shards.transactions.barriers import list_shards
from cratepy.shards.transactions.messages import ShardId
from cratepy.shards.transactions.primaries import describe_shard, find_primary, wait_for_state
from cratepy.storage.manifest import Manifest
from cratepy.storage.repository.claims import Claim
from cratepy.storage.repository.layout import SnapshotHead, SnapshotLibrary, SnapshotPart, head_key
from cratepy.storage.repository.object_store import ObjectMissing
from cratepy.support.records import dataclass

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService

logger = logging.getLogger(__name__)

#: How long a snapshot waits for a repository that is being cleaned, and how often it checks.
REPOSITORY_CLEANING_WAIT_S: Final = 600.0
REPOSITORY_CLAIM_LOOK_S: Final = 1.0
#: Shards of a snapshot that are uploaded concurrently, and the attempts for one shard across nodes.
SNAPSHOT_SHARDS_IN_FLIGHT: Final = 16
SNAPSHOT_SHARD_ATTEMPTS: Final = 5
#: How long a snapshot waits for a missing primary.
SNAPSHOT_PRIMARY_WAIT_S: Final = 30.0

#: The manifest of each shard, or the reason why it has not been uploaded.
_Outcomes = dict[ShardId, Manifest | str]


@dataclass(slots=True)
class _UploadResult:
    """The outcome of uploading the shards of a snapshot."""

    manifests: list[Manifest]
    #: Pairs of a table's or partition's uuid and the failure message.
    failures: list[tuple[str, str]]
    total: int
    #: The tables and partitions, including those that have joined the snapshot in time for its cut.
    entries: tuple[str, ...]


class SnapshotCreator:
    """The background task that creates running snapshots and cleans up aborted ones, while this node is the master."""

    def __init__(
        self,
        *,
        cluster: ClusterService,
        repositories: Repositories,
        identities: RepositoryIdentities,
        outages: Outages,
        cleaner: RepositoryCleaner,
        clock: Clock,
    ) -> None:
        self._outages = outages
        self._cleaner = cleaner
        self._cluster = cluster
        self._repositories = repositories
        self._identities = identities
        self._clock = clock
        #: The cancel scopes of the running tasks, by snapshot id and state. Aborting a snapshot starts a different
        #: task.
        self._tasks: dict[tuple[str, SnapshotState], trio.CancelScope] = {}
        #: For each snapshot whose creating task has not returned yet, an event that is set when it has.
        self._creating: dict[str, trio.Event] = {}
        #: The history of each snapshot in progress, by id.
        self._histories: dict[str, SnapshotHistory] = {}
        cluster.add_applier(self._on_state)

    def _on_state(self, old: ClusterState, new: ClusterState) -> None:
        """Keep a history for each snapshot in progress, and record in it the tables and counters that were dropped.

        The histories of all other snapshots are discarded.
        """
        running = [snapshot for snapshot in new.snapshots.values() if snapshot.state == "IN_PROGRESS"]
        self._histories = {
            running_snapshot.id: self._histories.get(running_snapshot.id) or SnapshotHistory(new)
            for running_snapshot in running
        }
        for snapshot in running:
            self._histories[snapshot.id].record_drops(snapshot, old, new)
            self._histories[snapshot.id].record_counters(old, new)
            self._histories[snapshot.id].record_lapsed_keys(old, new)
            self._histories[snapshot.id].marked.update(new.transactional_tables)

    async def run(self) -> None:
        """Run a task for each running snapshot while this node is the master, until cancelled."""
        async with trio.open_nursery() as nursery:
            await self._cluster.tasks.repeat(Task.SNAPSHOT_SCHEDULE, partial(self._apply_state, nursery))

    async def _apply_state(self, nursery: trio.Nursery) -> Pause:
        state = self._cluster.state
        wanted = {
            (snapshot.id, snapshot.state): snapshot
            for snapshot in (state.snapshots.values() if self._cluster.is_master else ())
            if snapshot.is_running
        }
        for key in [key for key in self._tasks if key not in wanted]:
            self._tasks.pop(key).cancel()
        for key, snapshot in wanted.items():
            if key not in self._tasks:
                scope = self._tasks[key] = trio.CancelScope()
                work = self._create if snapshot.state == "IN_PROGRESS" else self._clean_up_aborted
                nursery.start_soon(self._run_cancellable, scope, work, snapshot)
        return until_state(self._cluster, other_than(state))

    async def _run_cancellable(
        self, scope: trio.CancelScope, work: Callable[[RunningSnapshot], Awaitable[None]], snapshot: RunningSnapshot
    ) -> None:
        with scope:
            await self._cluster.tasks.complete(Task.SNAPSHOT_CREATION, partial(work, snapshot), _describe(snapshot))

    # --- ending a snapshot ---

    async def _record_outcome(self, snapshot: RunningSnapshot, state: SnapshotState, reason: str = "") -> None:
        """Record the snapshot's final state in the cluster state, and retry until that succeeds.

        The task is cancelled if this node stops being the master.
        """
        logger.info("snapshot [%s:%s]: %s %s", snapshot.repository, snapshot.name, state, reason)
        command = EndSnapshot(id=snapshot.id, state=state, ended_ms=self._clock.wall_ms(), reason=reason)
        while True:
            try:
                await self._cluster.submit(command)
                return
            except CrateError as error:
                logger.warning(
                    "could not record the outcome of snapshot [%s], will retry: %s", snapshot.name, error.message
                )
            await trio.sleep(limits.SNAPSHOT_RETRY_S)

    async def _clean_up_aborted(self, snapshot: RunningSnapshot) -> None:
        """Delete the uploaded files of an aborted snapshot, and record that it has ended.

        If the repository is slow or unavailable, the end is recorded first and the files are deleted later.
        """
        is_cleaned = trio.Event()

        async def clean() -> None:
            with trio.CancelScope(shield=True):  # The end of the snapshot cancels this task.
                if (has_returned := self._creating.get(snapshot.id)) is not None:
                    await has_returned.wait()  # It may be writing the head.
                self._cleaner.drop_aborted(snapshot.repository, head_key(snapshot.name, snapshot.id))
            await self._cleaner.clean(snapshot.repository)
            is_cleaned.set()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(clean)
            with trio.move_on_after(limits.SNAPSHOT_WORD_S):
                await is_cleaned.wait()
            await self._record_outcome(snapshot, "ABORTED")

    # --- creating a snapshot ---

    async def _create(self, snapshot: RunningSnapshot) -> None:
        """Create a snapshot, retrying after repository errors, and record its outcome."""
        logger.info("snapshot [%s:%s] begins", snapshot.repository, snapshot.name)
        history = self._histories.get(snapshot.id)
        if history is None:
            return  # The snapshot ended before this task started.
        has_returned = self._creating[snapshot.id] = trio.Event()
        try:
            state, reason = await self._create_with_retries(snapshot, history)
            if state != "FAILED":  # The end of the snapshot cancels this task before it returns.
                self._cluster.tasks.record_success(Task.SNAPSHOT_CREATION, _describe(snapshot))
            await self._record_outcome(snapshot, state, reason)
        except StaleRouting:
            pass  # The snapshot ended while it waited for the repository.
        finally:
            has_returned.set()
            if self._creating.get(snapshot.id) is has_returned:
                del self._creating[snapshot.id]

    async def _create_with_retries(
        self, snapshot: RunningSnapshot, history: SnapshotHistory
    ) -> tuple[SnapshotState, str]:
        """Return the snapshot's final state and a description of any failures.

        A long outage makes the claim expire. The next attempt then checks that the uploaded files are still there.
        """
        problem = ""
        for _ in range(SNAPSHOT_SHARD_ATTEMPTS):
            try:
                return await self._try_create(snapshot, history)
            except RepositoryFailed as error:
                problem = error.message
                logger.warning("snapshot [%s:%s]: %s", snapshot.repository, snapshot.name, problem)
                await trio.sleep(limits.SNAPSHOT_RETRY_S)
            except CrateError as error:
                return "FAILED", error.message
            except StaleRouting:
                raise
            except Exception as error:  # A snapshot that never ends would hold up retention and the next snapshots.
                self._cluster.tasks.record_failure(Task.SNAPSHOT_CREATION, error, _describe(snapshot))
                problem = describe_error(error)
                await trio.sleep(limits.SNAPSHOT_RETRY_S)
        return "FAILED", problem

    async def _ask[R](self, snapshot: RunningSnapshot, function: Callable[[], R]) -> R:
        """Call a function that uses the snapshot's repository on a thread, and repeat it during an outage."""
        return await self._outages.retries_of(snapshot.id).run(self._repositories.run_in_thread, function)

    async def _open(self, snapshot: RunningSnapshot) -> SnapshotLibrary:
        """Return the snapshot's repository after checking its identity, for which it waits during an outage."""
        return await self._outages.retries_of(snapshot.id).run(self._identities.open, snapshot.repository)

    async def _try_create(self, snapshot: RunningSnapshot, history: SnapshotHistory) -> tuple[SnapshotState, str]:
        """Make one attempt to create the snapshot. Return its final state and a description of any failures.

        Raises RepositoryFailed if the attempt may be retried, and another CrateError otherwise.
        """
        library = await self._open(snapshot)
        head = await self._ask(snapshot, lambda: _find_own_head(library, snapshot))
        if head is not None:
            return ("PARTIAL" if head.failures else "SUCCESS"), "; ".join(head.failures)
        attempt = self._clock.new_id()
        claim = Claim(library.store, "snapshot", id=f"{snapshot.id}-{attempt}", clock=self._clock)
        try:
            await self._cluster.wait_for(lambda state: not _has_expiring_rows(state, snapshot), timeout_s=math.inf)
            await self._wait_for_cleanup(snapshot, claim)
            sent = await self._upload_shards(snapshot, library, attempt, claim)
            return await self._write_metadata(snapshot, history, library, attempt, claim, sent)
        finally:
            await self._cleaner.release(snapshot.repository, claim)

    async def _wait_for_cleanup(self, snapshot: RunningSnapshot, claim: Claim) -> None:
        """Wait until no cleanup is deleting files from the repository. Raises RepositoryFailed on timeout."""
        deadline = trio.current_time() + REPOSITORY_CLEANING_WAIT_S
        while others := await self._ask(snapshot, lambda: claim.other_claims("cleaning")):
            if trio.current_time() > deadline:
                raise RepositoryFailed(f"the repository is still being cleaned ({others[0]}); try again later")
            await trio.sleep(REPOSITORY_CLAIM_LOOK_S)

    async def _upload_shards(
        self, snapshot: RunningSnapshot, library: SnapshotLibrary, attempt: str, claim: Claim
    ) -> _UploadResult:
        """Have all shards uploaded, several at a time, and keep renewing the claim on the repository meanwhile."""
        state = self._cluster.state
        waiting = list_shards(state, snapshot.entries)

        async def keep_claim() -> None:
            while True:
                await trio.sleep(REPOSITORY_CLAIM_LOOK_S)
                if claim.is_due:
                    with contextlib.suppress(RepositoryFailed):  # ``check`` detects a claim that was renewed too late.
                        await self._repositories.run_in_thread(claim.renew)

        async with trio.open_nursery() as keepers:
            keepers.start_soon(keep_claim)
            await wait_until_reopened(self._cluster, {uuid for uuid, _ in waiting})
            await self._mark_linked_tables(snapshot)
            marked = set(self._list_marked(snapshot))
            unmarked = [uuid for uuid in snapshot.entries if uuid not in marked]
            outcomes: _Outcomes = {**await find_unchanged_shards(self._cluster, self._repositories, library, unmarked)}
            changed = [shard for shard in waiting if shard[0] not in marked and shard not in outcomes]
            outcomes |= await self._upload_each([SendShard(snapshot.id, attempt, *shard) for shard in changed])
            # The cut comes last, and so includes every table that has been marked since its upload began.
            outcomes |= await self._upload_marked(snapshot, attempt)
            keepers.cancel_scope.cancel()
        entries = tuple(dict.fromkeys((*snapshot.entries, *(uuid for uuid, _ in outcomes))))
        sent = _UploadResult([], [], len({*waiting, *outcomes}), entries)
        for shard, outcome in outcomes.items():
            if isinstance(outcome, Manifest):
                sent.manifests.append(outcome)
            else:
                name = describe_shard(state if shard[0] in state.tables else self._cluster.state, shard)
                sent.failures.append((shard[0], f"{name}: {outcome}"))
        return sent

    async def _mark_linked_tables(self, snapshot: RunningSnapshot) -> None:
        """Put the tables with enforced foreign keys into the cut, so that no child is saved without its parent."""
        state = self._cluster.state
        linked = {uuid for uuid in snapshot.entries if not find_references(state, uuid).is_empty}
        if unmarked := sorted(linked.difference(state.transactional_tables)):
            command = MarkTransactional(table_uuids=tuple(unmarked), commit_table_uuid=self._clock.new_id())
            await wait_for_state(self._cluster, (await self._cluster.submit(command)).version)

    def _list_marked(self, snapshot: RunningSnapshot) -> list[str]:
        """Return the snapshot's tables and partitions that may have a part of a commit by now."""
        state, history = self._cluster.state, self._histories.get(snapshot.id)
        marked = {*state.transactional_tables, *(() if history is None else history.marked)}
        return [uuid for uuid in state.snapshots.get(snapshot.id, snapshot).entries if uuid in marked]

    async def _upload_marked(self, snapshot: RunningSnapshot, attempt: str) -> _Outcomes:
        """Upload the marked tables as of one cut, and make another if a shard fails that has a primary."""
        outcomes: _Outcomes = {}
        for number in range(SNAPSHOT_SHARD_ATTEMPTS if self._list_marked(snapshot) else 0):
            await trio.sleep(number * limits.SNAPSHOT_RETRY_S)
            with contextlib.suppress(RequestTimeout):
                has_primaries = partial(_has_primaries, self._list_marked(snapshot))
                await self._cluster.wait_for(has_primaries, timeout_s=SNAPSHOT_PRIMARY_WAIT_S)
            state, marked, cut_id = self._cluster.state, self._list_marked(snapshot), self._clock.new_id()
            shards = [shard for shard in list_shards(state, marked) if find_primary(state, shard) is not None]
            problems = await make_cut(
                self._cluster, shards, snapshot_id=snapshot.id, cut_id=cut_id, earlier_cuts=number
            )
            if (latest := self._list_marked(snapshot)) != marked:
                shards = list_shards(self._cluster.state, latest)
                problems = dict.fromkeys(shards, "transactions kept writing to further tables or partitions")
            # What was uploaded of a dropped table is not from this cut, and one failed shard leaves the table out.
            outcomes = {(uuid, 0): "dropped" for uuid in latest if uuid in snapshot.entries}
            outcomes.update(dict.fromkeys(list_shards(state, marked), "primary shard is not allocated") | problems)
            requests = [SendShard(snapshot.id, attempt, *shard, cut_id) for shard in shards if shard not in problems]
            outcomes |= await self._upload_each(requests)
            if all(isinstance(outcomes[shard], Manifest) for shard in shards):
                break
        return outcomes

    async def _upload_each(self, requests: Sequence[SendShard]) -> _Outcomes:
        outcomes: _Outcomes = {}

        async def upload(request: SendShard) -> None:
            outcomes[request.table_uuid, request.shard] = await self._upload_shard(request)

        await run_in_turns(requests, upload, tasks=min(SNAPSHOT_SHARDS_IN_FLIGHT, len(requests)))
        return outcomes

    async def _upload_shard(self, request: SendShard) -> Manifest | str:
        """Ask the primary to upload one shard and wait for it, with retries unless it belongs to a cut.

        Return the shard's manifest, or the reason for the failure.
        """
        problem = ""
        for number in range(1 if request.cut_id else SNAPSHOT_SHARD_ATTEMPTS):
            if number:
                await trio.sleep(limits.SNAPSHOT_RETRY_S)
            node_id = await self._wait_for_primary_node(request)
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

    async def _wait_for_primary_node(self, request: SendShard) -> str | None:
        """Return the id of the node with the shard's primary, waiting a limited time for one.

        Return None if there is none.
        """

        def is_known(state: ClusterState) -> bool:
            table = state.tables.get(request.table_uuid)
            return table is None or table.routing[request.shard].primary is not None

        try:
            state = await self._cluster.wait_for(is_known, timeout_s=SNAPSHOT_PRIMARY_WAIT_S)
        except RequestTimeout:
            return None
        table = state.tables.get(request.table_uuid)
        primary = None if table is None else table.routing[request.shard].primary
        return None if primary is None else primary.node_id

    async def _write_metadata(
        self,
        snapshot: RunningSnapshot,
        history: SnapshotHistory,
        library: SnapshotLibrary,
        attempt: str,
        claim: Claim,
        sent: _UploadResult,
    ) -> tuple[SnapshotState, str]:
        """Write the snapshot's metadata to the repository. Return its final state and a description of any failures.

        If there are failures and no shard was saved, write nothing and return FAILED.
        """
        state = self._cluster.state
        contents, failures = gather_contents(replace(snapshot, entries=sent.entries), history, state, sent.manifests)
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
            claim.renew()
            library.write(contents, snapshot_id=snapshot.id, attempt=attempt, describe=describe, check=claim.check)

        await self._open(snapshot)
        await self._ask(snapshot, write)
        await self._ask(snapshot, lambda: library.write_index(added=[head_key(snapshot.name, snapshot.id)]))
        await self._open(snapshot)  # The share may have gone while the head was written.
        return ("PARTIAL" if failures else "SUCCESS"), reason


def _has_expiring_rows(state: ClusterState, snapshot: RunningSnapshot) -> bool:
    """Return True while rows of one of the snapshot's tables are on their way into rollups. That ends by itself."""
    seals = (state.tables[uuid].definition.seal for uuid in snapshot.relations if uuid in state.tables)
    return any(seal is not None and not seal.is_lasting for seal in seals)


def _describe(snapshot: RunningSnapshot) -> str:
    return f"snapshot [{snapshot.repository}:{snapshot.name}]"


def other_than(state: ClusterState) -> Callable[[ClusterState], bool]:
    """Return a predicate that is true for any cluster state object other than ``state``, even if only the master
    differs.
    """
    return lambda other: other is not state


def _find_own_head(library: SnapshotLibrary, snapshot: RunningSnapshot) -> SnapshotHead | None:
    """Return the snapshot's head if an earlier master or attempt wrote it but could not record that.

    Raise SnapshotAlreadyExists if another snapshot has the name, which the statement cannot check during an outage.
    """
    key, keys = head_key(snapshot.name, snapshot.id), library.head_keys_named(snapshot.name)
    if key not in keys:
        if keys:
            raise name_taken(snapshot.repository, snapshot.name)
        return None
    try:
        head = library.head(key)
    except ObjectMissing:
        raise RepositoryFailed(f"{key} is listed in the repository, but cannot be read") from None
    library.write_index(added=[key])
    return head


def name_taken(repository: str, name: str) -> SnapshotAlreadyExists:
    """Return the error for a new snapshot whose name the repository already has."""
    return SnapshotAlreadyExists(
        f"[{repository}:{name}] Invalid snapshot name [{name}], snapshot with the same name already exists"
    )


def _has_primaries(table_uuids: Sequence[str], state: ClusterState) -> bool:
    return all(find_primary(state, shard) is not None for shard in list_shards(state, table_uuids))
