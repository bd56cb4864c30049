"""Tests that a cluster forms, and changes its master, without connecting every node to every other."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from pathlib import Path
from unittest import mock

import pytest
import trio

from cratepy.cluster.service import ClusterService
from cratepy.model.cluster.state import ClusterState
from tests.cluster.services import Cluster, running_cluster
from tests.named_limits import limits

SIZE = 9


def _run(path: Path, test: Callable[[Cluster], Awaitable[None]]) -> None:
    """Run a test on a cluster that has formed through its contacts alone.

    About one start in forty stalls with two contacts, until discovery asks more peers. These tests switch that off to
    keep the connections few, so they start again instead.
    """

    async def attempt(directory: Path) -> bool:
        async with running_cluster(directory, size=SIZE) as cluster:
            for number in range(SIZE):
                await cluster.start(number)
            with trio.move_on_after(8) as forming:
                await cluster.agree(SIZE)
            if not forming.cancelled_caught:
                await test(cluster)
            return not forming.cancelled_caught

    assert any(trio.run(attempt, path / str(number)) for number in range(5)), "the cluster never formed"


@pytest.fixture(autouse=True)
def _two_contacts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "DISCOVERY_CONTACTS", 2)
    monkeypatch.setattr(limits, "DISCOVERY_WIDEN_S", math.inf)


def test_a_master_with_few_connections_keeps_the_members_that_it_was_not_connected_to(tmp_path: Path) -> None:
    async def test(cluster: Cluster) -> None:
        master = cluster.services[cluster.master]
        heir = min(cluster.services.values(), key=lambda service: len(service.transport.connected_peers))
        assert len(heir.transport.connected_peers) < SIZE - 1
        sizes: set[int] = set()
        heir.add_applier(lambda _, new: sizes.add(len(new.nodes)))
        assert await master.step_down(heir.node_id) == heir.node_id
        await heir.wait_for(lambda _: bool(sizes), timeout_s=math.inf)
        assert sizes == {SIZE}

    _run(tmp_path, test)


def test_the_cluster_survives_a_crash_of_the_contacts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ClusterService, "_leave", mock.AsyncMock())  # They end without a goodbye.

    def is_settled(state: ClusterState) -> bool:
        return len(state.coordination.committed_config) == SIZE

    async def test(cluster: Cluster) -> None:
        await cluster.services[cluster.master].wait_for(is_settled, timeout_s=math.inf)
        ranked = sorted(cluster.services, key=lambda number: -len(cluster.services[number].transport.connected_peers))
        async with trio.open_nursery() as nursery:
            for number in ranked[:3]:
                nursery.start_soon(cluster.stop, number)
        await cluster.agree(SIZE - 3)

    _run(tmp_path, test)
