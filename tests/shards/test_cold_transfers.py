"""Tests what a node does about the files of an upload that was cancelled."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace

import trio
from trio.testing import MockClock

from cratepy.errors import StoreUnavailable
from cratepy.model.cluster.state import ClusterState
from cratepy.runtime.background import TaskSupervisor
from cratepy.shards.cold.transfers import ShardTransfers, _Transfer
from cratepy.storage.repository.directories import DirectoryStore
from tests.cluster.metadata.test_restores import REPOSITORY
from tests.fake_clock import FakeClock
from tests.storage.repository.manifests import id_of


def test_the_files_of_a_cancelled_upload_are_released_once_the_repository_answers(tmp_path: Path) -> None:
    outage, cleaned, cold_id = [StoreUnavailable("503")] * 3, list[str](), id_of("cold")

    async def open_repository(_name: str) -> SimpleNamespace:
        if outage:
            raise outage.pop()
        return SimpleNamespace(store=DirectoryStore(tmp_path, writer=id_of("writer")))

    async def call(function, *args):
        return function(*args)

    async def clean(name: str) -> None:
        cleaned.append(name)

    async def cancel_upload() -> None:
        tasks = TaskSupervisor(FakeClock(), is_master=lambda: False, wait_until=None)
        transfers = ShardTransfers(
            cluster=SimpleNamespace(tasks=tasks, state=ClusterState(repositories={"r": REPOSITORY})),
            store=SimpleNamespace(shard=lambda *_: None),
            workers=None,
            copies=SimpleNamespace(is_in_doubt=lambda _: False, may_release=lambda _: True),
            snapshots=SimpleNamespace(
                repositories=SimpleNamespace(run_read=call, run_in_thread=call),
                identities=SimpleNamespace(open=open_repository),
                damage=None,
                cleaner=SimpleNamespace(clean=clean),
                verifier=None,
            ),
        )
        await transfers._run(_Transfer("dropped", 0, "copy", "r", cold_id, is_upload=True), trio.move_on_after(0.1))

    trio.run(cancel_upload, clock=MockClock(autojump_threshold=0))
    assert (tmp_path / "released" / f"{cold_id}.{cold_id}").exists()
    assert cleaned == ["r"]
