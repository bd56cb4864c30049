"""Tests that a primary's link to a replica survives any failure of the other node."""

from __future__ import annotations

from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import trio

from cratepy.errors import PeerUnavailable
from cratepy.protocols.node.capabilities import Capability
from cratepy.runtime.background import TaskSupervisor
from cratepy.shards.lifecycle.workers import Workers
from cratepy.shards.replication.group import ReplicationGroup
from cratepy.shards.replication.link import ReplicaLink
from cratepy.shards.replication.replica_messages import START_FILE_TRANSFER, START_RECOVERY, Reply
from cratepy.storage.segment.segment import files_of
from cratepy.storage.translog.translog_file import PREFIX
from tests.storage.shards import insert, open_shard
from tests.supervisors import make_supervisor


class _DiesWhileItGetsFiles:
    """A replica's node that asks for all files and becomes unreachable when they are sent."""

    async def request(self, node_id: str, action: str, request: Any, **_: Any) -> Reply:
        if action == START_RECOVERY:
            return Reply("files")
        if action == START_FILE_TRANSFER:
            return Reply("done", wanted=[name for name, _ in files_of(request.manifest)])
        raise PeerUnavailable(node_id, sent=True)


class _NoThrottle:
    """A recovery throttle without limits."""

    @asynccontextmanager
    async def acquire_slot(self) -> Any:
        yield

    async def pace(self, size: int) -> None:
        assert size >= 0


class _LosesItsTable:
    """A replica's node that answers while a DROP TABLE has deleted the primary's files, but not yet their directory."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    async def request(self, *_: Any, **__: Any) -> Reply:
        for path in self._directory.rglob(f"{PREFIX}*"):
            path.unlink()
        return Reply("done", last_seq_no=-1)

    def message_version(self, _: str) -> int:
        return max(Capability)


def _link(group: ReplicationGroup, transport: Any = None) -> ReplicaLink:
    return ReplicaLink(
        group,
        "b",
        "n2",
        transport=transport or _DiesWhileItGetsFiles(),
        workers=Workers(),
        recoveries=_NoThrottle(),
        on_complete=lambda link: None,
        on_failed=lambda link: None,
    )


def test_recovery_is_retried_when_a_node_dies_during_the_file_transfer(tmp_path: Path) -> None:
    async def main() -> None:
        shard = open_shard(tmp_path)
        shard.write(insert({f"r{n}": (n, "x" * 50) for n in range(300)}))
        shard.flush()
        link = _link(ReplicationGroup(shard, 1, confirmed=-1, on_wanted=lambda: None))
        await _run_first_attempt(link, make_supervisor())
        assert link.problem == str(PeerUnavailable("n2", sent=True))

    trio.run(main)


def test_closing_a_demoted_primary_ends_only_the_current_attempt(tmp_path: Path) -> None:
    """An error that escaped from the link would stop the node."""

    async def main() -> None:
        shard = open_shard(tmp_path)
        link = _link(ReplicationGroup(shard, 1, confirmed=-1, on_wanted=lambda: None))
        shard.replication.demote()
        shard.close()
        await _run_first_attempt(link, make_supervisor())
        assert "is no longer the primary" in link.problem

    trio.run(main)


async def _run_first_attempt(link: ReplicaLink, tasks: TaskSupervisor | None = None) -> None:
    before = link.problem
    async with trio.open_nursery() as nursery:
        nursery.start_soon(link.run, tasks or make_supervisor(TaskSupervisor))
        while link.problem == before:  # noqa: ASYNC110
            await trio.sleep(0.01)
        link.scope.cancel()


def test_dropping_the_table_during_a_recovery_ends_only_the_current_attempt(tmp_path: Path) -> None:
    async def main() -> None:
        shard = open_shard(tmp_path)
        shard.write(insert({"r": (1, "x")}))
        link = _link(ReplicationGroup(shard, 1, confirmed=-1, on_wanted=lambda: None), _LosesItsTable(tmp_path))
        await _run_first_attempt(link)
        assert link.problem.startswith("the replica is too far behind: the translogs in")

    trio.run(main)


def test_a_bug_is_logged_and_ends_only_the_current_attempt(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        link = _link(ReplicationGroup(open_shard(tmp_path), 1, confirmed=-1, on_wanted=lambda: None), object())
        await _run_first_attempt(link)
        assert link.problem.startswith("internal error: AttributeError")

    trio.run(main)
    assert "Traceback" in caplog.text
