"""Counts the messages and the changes of state that one request of an agent causes, and checks what it stores.

A message is what a node hands to a socket in one call, and so wakes the other node once.
"""

from __future__ import annotations

import json
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Sequence
from contextlib import closing, suppress
from typing import Any
from urllib.parse import urlencode

import msgspec
import pytest
import trio

from cratepy.cluster.transport.connections import IncomingConnection
from cratepy.cluster.transport.transport import Transport
from cratepy.cluster.transport.wire import Wire
from cratepy.execution.distributed import messages
from cratepy.execution.promql import stages
from cratepy.protocols.node.capabilities import Capability
from cratepy.protocols.node.frames import Frame, Kind
from cratepy.protocols.node.messages import decode_request
from cratepy.shards.primary.remote_writes import RemoteWrites
from cratepy.shards.primary.write_requests import WRITE, WRITE_BATCHES, NodeWrite
from cratepy.shards.replication.replica_messages import REPLICATE_OPERATIONS, ReplicateOperations
from tests import effort
from tests.named_limits import limits
from tests.simulation.database.cluster import Cluster
from tests.simulation.database.disks import Disks
from tests.simulation.nodes import faults
from tests.simulation.nodes import world as simulated
from tests.simulation.nodes.node import ConnectionLost
from tests.simulation.nodes.protocol_clients import HttpClient, Refused
from tests.simulation.nodes.scenarios import wait_all_started
from tests.simulation.nodes.serving import ServingProcess
from tests.simulation.nodes.world import FIRST_WALL_MS, World

_DAY_S = 86_400
_START_S = (FIRST_WALL_MS // 1000 // _DAY_S - 5) * _DAY_S + 3_600
_CHECKPOINT = "checkpoint"
#: The rows of each table of a request that is decoded as tuples, and of one that has tuples and blocks of series.
_SMALL = (1, 2, 10, 10, 5, 1, 3)
_MIXED = (1, 2, 70, 10, 90, 1, 3)


class Traffic:
    """Counts the messages on each connection by the actions of the requests and replies that they carry."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.counts = defaultdict[str, Counter[Wire]](Counter)
        unsent = defaultdict[Wire, set[str]](set)
        received: dict[tuple[Wire, int], str] = {}
        send, write, on_request = Wire.send, Wire._write, IncomingConnection._on_request

        def note_request(connection: IncomingConnection, frame: Frame, *arguments: Any) -> None:
            for wire in connection.wires._wires:  # The reply may take any of them.
                received[wire, frame.number] = _name_request(frame.body)
            on_request(connection, frame, *arguments)

        def note_frame(wire: Wire, kind: Kind, number: int, body: Any = b"", **options: Any) -> None:
            if kind is Kind.REQUEST:
                unsent[wire].add(_name_request(body))
            elif kind is Kind.REPLY:
                unsent[wire].add(f"reply to {received.pop((wire, number))}")
            send(wire, kind, number, body, **options)

        def count_message(wire: Wire, buffers: list[memoryview]) -> list[memoryview]:
            for name in unsent.pop(wire, ()):
                self.counts[name][wire] += 1
            return write(wire, buffers)

        monkeypatch.setattr(IncomingConnection, "_on_request", note_request)
        monkeypatch.setattr(Wire, "send", note_frame)
        monkeypatch.setattr(Wire, "_write", count_message)


def _name_request(body: bytes) -> str:
    action, _, payload = decode_request(body)
    if action == REPLICATE_OPERATIONS and msgspec.msgpack.decode(payload, type=ReplicateOperations).frame is None:
        return _CHECKPOINT
    return action


def _run(script: Callable[[Cluster], Awaitable[None]], *, seed: int = 1, shards: int = 1, replicas: int = 1) -> None:
    async def start_and_run(world: World) -> None:
        cluster = Cluster(world, Disks())
        await cluster.start()
        await cluster.sql(
            f"SET GLOBAL ingest.number_of_shards = {shards}, ingest.number_of_replicas = {replicas},"
            " ingest.partition_interval = day"
        )
        await script(cluster)

    world = World(seed, make_process=ServingProcess)
    world.network.delay_s = (0.0002, 0.0005)
    world.sync_s = 0.0002
    world.run(start_and_run)


async def _post(process: ServingProcess, path: str, body: str, content_type: str = "text/plain") -> bytes:
    client = HttpClient(process, "crate")
    with closing(client.connection):
        return await client.post(path, body.encode(), {"Content-Type": content_type})


async def _flush(process: ServingProcess, sizes: Sequence[int], time_s: int) -> None:
    """Send a point of each of some hosts to each table. Neighbouring tables have different types."""
    lines = [
        f"m{table},host=h{host} v={host}{'i' * (table % 2)} {time_s}"
        for table, hosts in enumerate(sizes)
        for host in range(hosts)
    ]
    await _post(process, "/write?db=t&precision=s", "\n".join(lines))


async def _check_rows(cluster: Cluster, sizes: Sequence[int], *, flushes: int) -> None:
    for table, hosts in enumerate(sizes):
        await cluster.sql(f"REFRESH TABLE t.m{table}")
        values = await cluster.sql(f"SELECT v FROM t.m{table}")
        assert Counter(value for (value,) in values) == dict.fromkeys(range(hosts), flushes), table


@pytest.mark.parametrize(
    ("sizes", "shards"),
    [
        (_SMALL, 2),
        (_MIXED, 1),
        pytest.param(_MIXED, 3, marks=pytest.mark.long),
        pytest.param(_MIXED * 6, 1, marks=pytest.mark.long),
    ],
)
def test_a_request_takes_one_message_of_each_kind_and_one_change_of_state(
    sizes: Sequence[int], shards: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    traffic = Traffic(monkeypatch)
    # Simulated shards would become idle, and lose their series, between two requests.
    monkeypatch.setitem(simulated._LIMITS, "SHARD_INACTIVE_S", 600)
    monkeypatch.setitem(simulated._LIMITS, "SHARD_INACTIVE_CROWDED_S", 600)
    monkeypatch.setattr(limits, "TRANSPORT_REPLY_HOLD_S", 0.2)

    async def script(cluster: Cluster) -> None:
        handler = cluster.processes[0]
        for second in range(3):
            await _flush(handler, sizes, _START_S + second)
            await wait_all_started(cluster.world)
        actions = (WRITE_BATCHES, REPLICATE_OPERATIONS, _CHECKPOINT)
        names = [*actions, *(f"reply to {action}" for action in actions)]
        most_on_a_connection = []
        for second in range(3, 6):
            await trio.sleep(1.2)
            traffic.counts.clear()
            await _flush(handler, sizes, _START_S + second)
            await trio.sleep(0.1)
            assert (list(traffic.counts[WRITE_BATCHES].values()), traffic.counts[WRITE].total()) == ([1, 1], 0)
            most_on_a_connection.append({name: max(traffic.counts[name].values()) for name in names})
        # The refresh of a shard sends a checkpoint too, and can coincide with one of the requests.
        assert dict.fromkeys(names, 1) in most_on_a_connection, most_on_a_connection

        added: list[int] = []
        handler.cluster.add_applier(lambda old, new: added.append(len(new.tables) - len(old.tables)))
        await _flush(handler, sizes, _START_S + _DAY_S)
        assert [count for count in added if count] == [len(sizes)]
        await _check_rows(cluster, sizes, flushes=7)

    _run(script, shards=shards)


def test_a_node_of_an_earlier_version_gets_one_schema_in_a_message(monkeypatch: pytest.MonkeyPatch) -> None:
    received: list[NodeWrite] = []
    write_batches = RemoteWrites.write_batches

    def record(handler: RemoteWrites, request: NodeWrite) -> Any:
        received.append(request)
        return write_batches(handler, request)

    async def script(cluster: Cluster) -> None:
        monkeypatch.setattr(Transport, "message_version", lambda *_: Capability.SHARED_WRITES - 1)
        monkeypatch.setattr(RemoteWrites, "write_batches", record)
        for second in range(2):
            await _flush(cluster.processes[0], (1, 9, 9), _START_S + second)
        assert {(write.schema, write.batch_schema) for one in received for write in one.writes} == {(None, None)}
        await _check_rows(cluster, (1, 9, 9), flushes=2)

    _run(script, shards=3, replicas=0)


@pytest.mark.parametrize("seed", effort.seeds(short=1, long=30))
def test_every_table_keeps_its_acknowledged_rows_while_nodes_fail(seed: int) -> None:
    async def script(cluster: Cluster) -> None:
        world, chance = cluster.world, cluster.chance
        sizes = chance.choice([_SMALL, _MIXED])[:4]
        await _flush(cluster.processes[0], sizes, _START_S)
        await wait_all_started(world)
        world.network.delay_s = (0.0005, 0.02)
        end = world.now() + 4
        flushes = 1

        async def try_flush(time_s: int) -> bool:
            if ready := [process for process in cluster.processes if process.is_ready]:
                with trio.move_on_after(chance.choice([0.03, 20, 20])), suppress(Refused, ConnectionLost):
                    await _flush(chance.choice(ready), sizes, time_s)
                    return True
            return False

        async def keep_sending() -> None:
            nonlocal flushes
            while world.now() < end:
                flushes += 1
                time_s = _START_S + flushes + min(flushes // 6, 2) * _DAY_S
                while not await try_flush(time_s):  # noqa: ASYNC110
                    await trio.sleep(0.3)
                await trio.sleep(0.1)

        async with trio.open_nursery() as nursery:
            for _ in range(2):
                nursery.start_soon(keep_sending)
            await trio.sleep(chance.uniform(0, 1))
            world.crash(chance.choice(world.names), is_power_cut=True)
            await faults.inject_until(world, end)
            faults.heal(world)
        await cluster.start()
        await _check_rows(cluster, sizes, flushes=flushes)

    _run(script, seed=seed)


@pytest.mark.parametrize("is_large", [False, True])
def test_the_node_with_all_samples_evaluates_a_whole_panel(is_large: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    traffic = Traffic(monkeypatch)
    if is_large:
        monkeypatch.setattr(limits, "NEAR_ROWS_MAX", 10)

    async def ask(process: ServingProcess, query: str) -> dict[str, Any]:
        form = urlencode({"query": query, "start": _START_S, "end": _START_S + 60, "step": 30})
        try:
            return json.loads(await _post(process, "/api/v1/query_range", form, "application/x-www-form-urlencoded"))
        except Refused as refusal:
            return {"error": str(refusal)}

    async def script(cluster: Cluster) -> None:
        for time_s in (_START_S - _DAY_S, _START_S, _START_S + 30):
            await _flush(cluster.processes[0], (70,), time_s)
        await cluster.sql("REFRESH TABLE t.m0")
        await trio.sleep(10)  # The nodes report the sizes of their shards.
        monkeypatch.delattr(stages, "run_second_stage")
        for query, expected in {
            'm0_v{host="h7"} * 2': '"14"',
            "sum(m0_v)": '"2415"',
            "quantile(2, m0_v)": "warnings",
            "m0_v + on () m0_v": "duplicate series",
        }.items():
            traffic.counts.clear()
            first, *others = [await ask(process, query) for process in cluster.processes]
            assert expected in json.dumps(first)
            assert others == [first, first]
            assert (traffic.counts[messages.FRAGMENT].total(), traffic.counts[messages.START].total()) == (2, 0)

    _run(script, replicas=0)
