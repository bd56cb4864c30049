"""Fixes the files of the shards that transactions write, so that a snapshot has all of each commit or nothing of it.

    flush ─► pause commits ─► apply those that are decided ─► flush the rest, and pin the files ─► resume

The pinned manifests are a *cut*. They exist only on their primaries, so the loss of one takes a new cut of all shards.

A pause of commits ends by itself. The cut is taken again if a commit was decided meanwhile, if a further table was
marked, or if a primary with pinned files is lost. A new partition joins a running snapshot when it is marked.

Rejected alternatives: Pausing prepares on the primaries would make one node wait for a commit that another holds back.

The node that runs the snapshot calls :func:`make_cut`, and :class:`LocalCuts` answers on the nodes of the primaries.
They flush twice, so that the second flush, for which commits wait, has little to write. A table is *marked* once it has
used the commit table, and *pinned* files are not deleted after a merge.

The *commit table* decides a commit by storing its changes, which the shards then *apply*. A *manifest* lists the files
of a shard after a flush.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

import msgspec
import trio

from cratepy.cluster.service import ClusterService
from cratepy.errors import CrateError, StaleRouting
from cratepy.model.cluster.state import ClusterState
from cratepy.runtime.background import describe_error
from cratepy.runtime.tasks import run_concurrently, run_in_turns
from cratepy.shards.lifecycle.workers import Workers
from cratepy.shards.transactions.barriers import group_by_primary, wait_for_local_commits
from cratepy.shards.transactions.commit_pauses import PAUSE, RESUME, PauseCommits
from cratepy.shards.transactions.commit_table import ask_decided, send_to_commit_table
from cratepy.shards.transactions.messages import Ids, ShardId
from cratepy.shards.transactions.primaries import PASSING_ERRORS, get_leased_primary, wait_for_state
from cratepy.storage.manifest import Manifest
from cratepy.storage.shard import Shard
from cratepy.storage.store import ShardStore

CUT_ACTION: Final = "snapshot/cut"
#: The longest pause of commits for a snapshot's first cut. Each further cut doubles it, up to ``CUT_PAUSE_MAX_S``.
CUT_PAUSE_FIRST_S: Final = 2.0
CUT_PAUSE_MAX_S: Final = 8.0
#: How long a node may take to flush its shards, and how many it flushes at a time.
CUT_FLUSH_S: Final = 600.0
CUT_FLUSHES_MAX: Final = 4


class CutShards(msgspec.Struct, frozen=True, kw_only=True):
    """Asks a node to flush some primaries, and during the pause to pin their files too. The reply is `ShardsCut`."""

    snapshot_id: str
    cut_id: str
    shards: list[ShardId]
    state_version: int
    #: The committed transactions that may not be applied yet. It is None before the pause.
    decided: list[str] | None


class ShardsCut(msgspec.Struct, frozen=True):
    """The shards that have failed, with the reasons, and the version of the node's cluster state afterwards."""

    problems: list[tuple[ShardId, str]]
    state_version: int


async def make_cut(
    cluster: ClusterService, shards: Sequence[ShardId], *, snapshot_id: str, cut_id: str, earlier_cuts: int
) -> dict[ShardId, str]:
    """Have the primaries pin a cut, and return the shards that it lacks, with the reasons.

    Afterwards this node's cluster state marks every table that a commit in the cut has written.
    """
    problems: dict[ShardId, str] = {}
    # ``versions`` has the version of this node's cluster state, and then those of the replies.
    by_node, versions = group_by_primary(cluster.state, shards), [cluster.state.version]

    async def ask(node_id: str, decided: list[str] | None) -> None:
        if not (wanted := [shard for shard in by_node[node_id] if shard not in problems]):
            return
        request = CutShards(
            snapshot_id=snapshot_id, cut_id=cut_id, shards=wanted, state_version=versions[0], decided=decided
        )
        try:
            reply = await cluster.transport.request(
                node_id, CUT_ACTION, request, reply_type=ShardsCut, timeout_s=CUT_FLUSH_S
            )
        except (*PASSING_ERRORS, CrateError) as error:
            problems.update(dict.fromkeys(wanted, str(error)))
        else:
            problems.update(reply.problems)
            versions.append(reply.state_version)

    limit_s = min(CUT_PAUSE_FIRST_S * 2**earlier_cuts, CUT_PAUSE_MAX_S)
    pause = PauseCommits(id=cut_id, table_uuids=sorted({uuid for uuid, _ in shards}), limit_s=limit_s)
    try:
        await ask_decided(cluster, ())  # This waits for the table's primary.
        # The first round only flushes. The second, during the pause, also pins the files.
        await run_concurrently(sorted(by_node), lambda node_id: ask(node_id, None))
        decided = await send_to_commit_table(cluster, PAUSE, pause, Ids)
        await run_concurrently(sorted(by_node), lambda node_id: ask(node_id, decided.ids))
        await send_to_commit_table(cluster, RESUME, pause, Ids)
        await wait_for_state(cluster, max(versions))
    except (*PASSING_ERRORS, CrateError) as error:
        return dict.fromkeys(shards, str(error))
    return problems


@dataclass(slots=True)
class _Cut:
    """The manifests that this node has pinned for a snapshot."""

    id: str
    manifests: dict[Shard, Manifest] = field(default_factory=dict)
    replaced: trio.Event = field(default_factory=trio.Event)


class LocalCuts:
    """Keeps the files of each running snapshot's latest cut on this node."""

    def __init__(self, *, cluster: ClusterService, store: ShardStore, workers: Workers) -> None:
        self._cluster = cluster
        self._store = store
        self._workers = workers
        self._cuts: dict[str, _Cut] = {}
        cluster.add_applier(lambda _old, new: self._release_ended(new))

    def start(self, nursery: trio.Nursery) -> None:
        """Answer `CutShards`. The tasks that release the files run in ``nursery``."""
        self._nursery = nursery
        self._cluster.transport.register(CUT_ACTION, CutShards, self._on_cut)

    def get_manifest(self, copy: Shard, *, snapshot_id: str, cut_id: str) -> Manifest:
        """Return the manifest that a primary has in a cut. Raises StaleRouting."""
        cut = self._cuts.get(snapshot_id)
        if cut is None or cut.id != cut_id or copy not in cut.manifests:
            raise StaleRouting("the primary has changed during the snapshot")
        return cut.manifests[copy]

    def _release_ended(self, state: ClusterState) -> None:
        for snapshot_id in list(self._cuts):
            if (snapshot := state.snapshots.get(snapshot_id)) is None or snapshot.state != "IN_PROGRESS":
                self._cuts.pop(snapshot_id).replaced.set()

    async def _on_cut(self, _source: str, request: CutShards) -> ShardsCut:
        await wait_for_state(self._cluster, request.state_version)
        problems: list[tuple[ShardId, str]] = []
        flushed: list[Shard] = []

        async def flush(shard: ShardId) -> None:
            await trio.lowlevel.checkpoint()
            try:
                copy, _ = get_leased_primary(self._cluster, self._store, shard)
                await wait_for_local_commits(self._cluster, copy, transaction_ids=request.decided)
                # A copy has a complete manifest if a flush would change nothing.
                if copy.complete_manifest is None:
                    await self._workers.run_file_io(copy.flush)
                flushed.append(copy)
            except (*PASSING_ERRORS, CrateError, OSError) as error:
                problems.append((shard, describe_error(error)))

        await run_in_turns(request.shards, flush, tasks=CUT_FLUSHES_MAX)
        if request.decided is not None:
            await self._nursery.start(self._hold_files, request, flushed)
        return ShardsCut(problems, self._cluster.state.version)

    async def _hold_files(self, request: CutShards, copies: list[Shard], *, task_status: trio.TaskStatus[None]) -> None:
        """Pin the files of some primaries until their snapshot ends or has another cut."""
        if (earlier := self._cuts.get(request.snapshot_id)) is not None:
            earlier.replaced.set()
        cut = self._cuts[request.snapshot_id] = _Cut(request.cut_id)
        self._release_ended(self._cluster.state)
        try:
            await self._workers.run_file_io(_pin_files, cut, copies)
            task_status.started()
            await cut.replaced.wait()
        finally:
            with trio.CancelScope(shield=True):
                await self._workers.run_file_io(_unpin_files, cut)


def _pin_files(cut: _Cut, copies: Sequence[Shard]) -> None:
    for copy in copies:
        with suppress(CrateError, StaleRouting):  # The upload reports a copy that has been closed.
            cut.manifests[copy] = copy.replication.pin_files()


def _unpin_files(cut: _Cut) -> None:
    while cut.manifests:
        copy, _ = cut.manifests.popitem()
        with suppress(OSError):  # The next flush removes the files.
            copy.replication.unpin_files()
