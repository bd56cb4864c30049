"""A query ends when one of its streams is lost with a connection, even if the sending node has finished its work."""

from __future__ import annotations

import pytest
import trio

from cratepy.errors import NodeUnavailable
from cratepy.execution.distributed.unroutable import Unroutable
from cratepy.model.plan.expressions import Column, SortKey
from cratepy.model.plan.plans import Gather, HashPartition, Phase, QueryPlan
from cratepy.model.plan.relations import ExchangeInput, Sort
from cratepy.types.data_types import BIGINT
from tests.execution import fakes
from tests.execution.fakes import COLUMN, TABLE_UUID, FakeShard, drain, gathered, local, nodes, wait_until
from tests.named_limits import limits

IDS = ("n1", "n2", "n3")
SORTED_INPUT = Sort(ExchangeInput(0, (COLUMN,)), (SortKey(Column(1, "a", BIGINT)),))
GATHERED = gathered(IDS, "n1", last=SORTED_INPUT)
#: Node n3 only scans, so it finishes without waiting for another node.
PARTITIONED = QueryPlan(
    phases=(
        fakes.scan_phase(IDS, HashPartition(1, (1,))),
        Phase(id=1, nodes=("n1", "n2"), relation=SORTED_INPUT, output=Gather(2)),
        Phase(id=2, nodes=("n1",), relation=ExchangeInput(1, (COLUMN,)), output=None),
    ),
    columns=(COLUMN,),
)


@pytest.fixture
def run(tmp_path, monkeypatch):
    monkeypatch.setattr(limits, "QUERY_WATCH_S", 0.05)

    async def main(test):
        with trio.fail_after(20):
            async with nodes(3, tmp_path) as made:
                for number, node in enumerate(made):
                    node.store.add(FakeShard(TABLE_UUID, number, range(number * 10, number * 10 + 10)))
                await test(made)

    return lambda test: trio.run(main, test)


@pytest.mark.parametrize("lost_frames", ["STREAM", "STREAM_END"])
@pytest.mark.parametrize(("plan", "receiver"), [(GATHERED, "n1"), (PARTITIONED, "n2")], ids=["handler", "peer"])
def test_a_query_fails_when_a_finished_stream_never_arrives(run, monkeypatch, plan, receiver, lost_frames):
    """The sender's connection times out, and the receiver notices nothing. The opposite connection stays healthy."""
    monkeypatch.setattr(limits, "JOB_TOMBSTONES_MAX", 2)

    async def test(made):
        sender = made[2]
        connection = sender.transport._peers[receiver].connection
        send, ended = connection.wires.requests.send, trio.Event()

        def drop(kind, *rest, **options):
            if kind.name == "STREAM_END":
                ended.set()
            if not ended.is_set() and not kind.name.startswith(lost_frames):
                send(kind, *rest, **options)

        async def time_out():
            await ended.wait()
            await wait_until(lambda: sender.is_idle)
            for _ in range(3):  # Later queries replace the tombstone of the first.
                await drain(await sender.query(local("n3")))
            connection.wires.requests.close("timed out")

        monkeypatch.setattr(connection.wires.requests, "send", drop)
        # A second descriptor keeps the socket open, so the receiver never sees the connection end.
        with connection.wires.requests._stream._socket.dup():
            async with trio.open_nursery() as nursery:
                nursery.start_soon(time_out)
                with pytest.raises((Unroutable, NodeUnavailable), match=f"name-{receiver}.* disconnected"):
                    await drain(await made[0].query(plan))
            await wait_until(lambda: all(node.is_idle for node in made))

    run(test)


def test_a_connection_that_breaks_after_its_streams_were_confirmed_fails_no_query(run):
    async def test(made):
        gate = trio.Event()
        made[1].engine.gate = gate.wait
        connection = made[2].transport._peers["n1"].connection

        async def break_the_connection():
            await wait_until(lambda: bool(connection._ended_streams))  # A ping confirms only streams that ended.
            connection.confirm_streams()
            await wait_until(lambda: not connection._unconfirmed_streams)
            connection.wires.requests.close("timed out")
            await trio.sleep(4 * limits.QUERY_WATCH_S)
            gate.set()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(break_the_connection)
            assert sorted(await drain(await made[0].query(GATHERED))) == list(range(30))

    run(test)
