"""Tests that work which takes longer than every timeout succeeds on a thin link, and costs no node and no replica."""

from __future__ import annotations

import base64
from collections.abc import Awaitable, Callable
from random import Random

import pyarrow as pa
import pytest
import trio

from cratepy.shards.replication.link import ReplicaLink
from cratepy.shards.replication.replicator import Replicator
from tests.named_limits import limits
from tests.simulation.nodes import world as simulated
from tests.simulation.nodes.node import Process
from tests.simulation.nodes.scenarios import find_master, find_table, run_scenario, wait_all_started
from tests.simulation.nodes.scripts import fetch
from tests.simulation.nodes.world import World

_RATE = 20_000
#: These rows take 40 seconds.
_ROWS = 100


@pytest.fixture(autouse=True)
def stale_reports(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Use pieces of the real size, and collect the reasons for which primaries give up replicas."""
    monkeypatch.delitem(simulated._LIMITS, "CHANGE_PAGE_BYTES")
    monkeypatch.delitem(simulated._LIMITS, "RECOVERY_PIECE_BYTES")
    reasons, report = list[str](), Replicator._report_stale
    monkeypatch.setattr(Replicator, "_report_stale", lambda *given: reasons.append(given[-1]) or report(*given))
    return reasons


def _run(script: Callable[[World, list[Process]], Awaitable[None]], *, replicas: int) -> None:
    """Call the script with the nodes, beginning with that of the table's only primary and those of its replicas."""

    async def prepare_and_run(world: World) -> None:
        world.network.delay_s = (0.0002, 0.003)
        await world.living[0].sql(
            "CREATE TABLE t (id INT, body TEXT INDEX OFF) CLUSTERED INTO 1 SHARDS"
            f" WITH (number_of_replicas = {replicas})"
        )
        await wait_all_started(world)
        ranks = {copy.node_id: int(not copy.is_primary) for copy in find_table(world.living[0], "t").routing[0].copies}
        lost: list[set[str]] = []
        for node in world.living:
            node.cluster.transport.on_disconnect(lambda peer, node=node: lost.append({node.cluster.node_id, peer}))
        with trio.fail_after(600):
            await script(world, sorted(world.living, key=lambda node: ranks.get(node.cluster.node_id, 2)))
        assert not any(pair <= {node.cluster.node_id for node in world.living} for pair in lost)

    run_scenario(prepare_and_run)


def _limit_links(world: World, *nodes: Process) -> None:
    world.network.rates = {(one.name, other.name): _RATE for one in nodes for other in nodes}


async def _insert(node: Process, rows: int = _ROWS) -> None:
    chance = Random(rows)
    values = ", ".join(f"({n}, '{base64.b64encode(chance.randbytes(6000)).decode()}')" for n in range(rows))
    assert await node.sql(f"INSERT INTO t VALUES {values}") == rows


@pytest.mark.parametrize("replicas", [1, 2])
def test_a_forwarded_write_and_a_refresh_wait_for_a_replica(replicas: int, stale_reports: list[str]) -> None:
    async def script(world: World, nodes: list[Process]) -> None:
        _limit_links(world, *nodes[:2])
        begun = world.now()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_insert, nodes[2])
            await trio.sleep(2)
            nursery.start_soon(nodes[2].sql, "REFRESH TABLE t")
            for _ in range(30):
                nursery.start_soon(nodes[2].sql, "INSERT INTO t (id) VALUES (0)")
                await trio.sleep(0.24)
        assert not stale_reports
        assert world.now() - begun > limits.REQUEST_TIMEOUT_S

    _run(script, replicas=replicas)


def test_a_write_succeeds_if_its_replica_dies_late_in_the_transfer(stale_reports: list[str]) -> None:
    async def script(world: World, nodes: list[Process]) -> None:
        _limit_links(world, *nodes[:2])
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_insert, nodes[0], 2 * _ROWS)
            await trio.sleep(35)
            assert not stale_reports
            world.crash(nodes[1].name, is_power_cut=False)

    _run(script, replicas=1)


def test_a_load_a_large_result_a_recovery_and_a_resize_succeed(stale_reports: list[str]) -> None:
    async def script(world: World, nodes: list[Process]) -> None:
        _limit_links(world, *nodes)
        await _insert(nodes[1])
        await nodes[1].sql("OPTIMIZE TABLE t")
        await nodes[1].sql("REFRESH TABLE t")
        assert len(await fetch(nodes[2], "SELECT body FROM t")) == _ROWS
        await nodes[1].sql("ALTER TABLE t SET (number_of_replicas = 1)")
        await wait_all_started(world)
        await nodes[1].sql("ALTER TABLE t SET (number_of_shards = 2)")
        assert await fetch(nodes[2], "SELECT count(*) FROM t") == [(_ROWS,)]
        assert not stale_reports

    _run(script, replicas=0)


def test_a_large_cluster_state_costs_neither_the_master_nor_a_member() -> None:
    async def script(world: World, nodes: list[Process]) -> None:
        master, begun = find_master(world), world.now()
        term = master.cluster.state.coordination.term
        world.network.rates = {(master.name, node.name): _RATE / 4 for node in nodes}
        await master.sql(f"CREATE VIEW v AS SELECT '{Random(1).randbytes(50_000).hex()}' AS a")
        assert world.now() - begun > 8
        await trio.sleep(5)
        assert master.cluster.state.coordination.term == term

    _run(script, replicas=0)


def test_a_replica_link_waits_for_a_congested_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "TRANSPORT_QUEUED_BYTES_MAX", limits.KIB)

    async def script(world: World, nodes: list[Process]) -> None:
        problems: list[Exception] = []
        monkeypatch.setattr(ReplicaLink, "_record_problem", lambda _, error: problems.append(error))
        _limit_links(world, *nodes[:2])
        async with trio.open_nursery() as nursery:
            for rows in (20, 21):
                nursery.start_soon(_insert, nodes[0], rows)
                await trio.sleep(1)
            other_work = await nodes[0].cluster.transport.open_stream(nodes[1].cluster.node_id, "other/work")
            await other_work.send(pa.record_batch({"c": [bytes(10 * _RATE)]}))
            await other_work.finish()
        assert not problems

    _run(script, replicas=1)
