"""Tests transports on a simulated link with a limited rate: what may overtake what, and what times out."""

from __future__ import annotations

import errno
from collections.abc import Awaitable, Callable
from functools import partial
from random import Random

import msgspec
import pyarrow as pa
import pytest
import trio
import trio.testing

from cratepy.cluster.transport.coordination_actions import (
    COMPLAINT_ACTION,
    DECISION_ACTION,
    LEAVE_ACTION,
    PACKET_ACTION,
    PEERS_ACTION,
    QUERY_ACTION,
    REPORT_ACTION,
)
from cratepy.cluster.transport.handshakes import Handshakes
from cratepy.cluster.transport.transport import Transport
from cratepy.errors import PeerUnavailable, RequestTimeout
from cratepy.protocols.node import frames
from cratepy.runtime.clock import SystemClock
from tests.named_limits import limits
from tests.simulation.nodes.scenarios import wait_until
from tests.simulation.nodes.sockets import HostNetwork, Network, Stream

_COORDINATION = (
    PACKET_ACTION,
    LEAVE_ACTION,
    PEERS_ACTION,
    COMPLAINT_ACTION,
    DECISION_ACTION,
    QUERY_ACTION,
    REPORT_ACTION,
)
_RATE = 500_000
#: This takes ten seconds.
_LARGE = bytes(10 * _RATE)


class Message(msgspec.Struct, frozen=True):
    data: bytes = b""
    reply_bytes: int = 0


class Nodes:
    """Three connected transports. The link between a and b is thin."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self.nursery = nursery
        self.network = Network(Random(1))
        self.network.rates = {("a", "b"): _RATE, ("b", "a"): _RATE}
        self.a, self.b, self.c = self.all = [
            Transport(
                node_id=name,
                cluster_name="c",
                clock=SystemClock(),
                bind_host=name,
                network=HostNetwork(self.network, name),
            )
            for name in "abc"
        ]
        #: The size of each request that b has handled, and the peers that a has lost.
        self.handled: list[int] = []
        self.lost: list[str] = []
        self.a.on_disconnect(self.lost.append)
        for action in ("work", *_COORDINATION):
            self.b.register(action, Message, self._answer)
        self.b.register("hang", Message, lambda *_: trio.Event().wait())
        self.ask = partial(self.a.request, "b", reply_type=Message, timeout_s=1)

    def _answer(self, _: str, request: Message) -> Message:
        self.handled.append(len(request.data))
        return Message(bytes(request.reply_bytes))

    def find_socket(self, wire: str) -> Stream:
        """Return a's end of a wire of its connection to b."""
        stream = getattr(self.a._peers["b"].connection.wires, wire)._stream
        return getattr(stream, "_stream", stream)

    def delay_next_frames(self, socket: Stream, seconds: float) -> None:
        socket.peer._last_arrival = trio.current_time() + seconds


def _run(check: Callable[[Nodes], Awaitable[None]]) -> None:
    async def main() -> None:
        with trio.fail_after(300):
            async with trio.open_nursery() as nursery:
                nodes = Nodes(nursery)
                for node in nodes.all:
                    await nursery.start(node.run)
                for node in nodes.all:
                    for other in nodes.all:
                        node.add_peer(other.node_id, (other.node_id, other.port))
                await wait_until(lambda: all(node.connection_count == 4 for node in nodes.all))
                await check(nodes)
                nursery.cancel_scope.cancel()

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


@pytest.mark.parametrize("has_single_queues", [False, True])
@pytest.mark.parametrize("bulk", ["request", "reply", "stream"])
def test_bulk_data_fills_the_link_without_timing_out_or_delaying_other_messages(
    bulk: str, has_single_queues: bool
) -> None:
    async def check(nodes: Nodes) -> None:
        nodes.network.has_single_queues = has_single_queues

        async def stream(key: str, data: bytes) -> None:
            await (await nodes.a.open_stream("b", key)).send(pa.record_batch({"c": [data]}))
            await nodes.b.accept_stream(key).receive()

        with trio.fail_after(33):
            async with trio.open_nursery() as transfers:
                for key in "xyz":
                    if bulk == "stream":
                        transfers.start_soon(stream, key, _LARGE)
                    else:
                        transfers.start_soon(
                            nodes.ask, "work", Message(_LARGE) if bulk == "request" else Message(b"", len(_LARGE))
                        )
                for number in range(5):
                    await trio.sleep(2)
                    for send in (
                        partial(nodes.ask, PACKET_ACTION, Message()),
                        partial(nodes.ask, "work", Message()),
                        partial(stream, str(number), b""),
                    ):
                        with trio.fail_after(0.5):
                            await send()
        assert not nodes.lost

    _run(check)


def test_a_distant_fast_link_is_not_held_to_the_smallest_window() -> None:
    async def check(nodes: Nodes) -> None:
        nodes.network.rates, nodes.network.delay_s, nodes.network.has_single_queues = {}, (0.1, 0.1), True
        with trio.fail_after(4):  # The smallest window would take 30 seconds.
            await nodes.ask("work", Message(_LARGE * 4))

    _run(check)


@pytest.mark.parametrize("action", _COORDINATION)
def test_coordination_is_answered_while_all_handlers_are_busy(action: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "TRANSPORT_HANDLERS_MAX", 1)

    async def check(nodes: Nodes) -> None:
        nodes.a.notify("b", "hang", Message())
        for _ in range(25):
            assert nodes.a.ping("b") == 0
            await nodes.ask(action, Message())
            await trio.sleep(1)
        assert not nodes.lost

    _run(check)


def test_a_request_waits_for_a_slow_transfer_between_two_other_nodes() -> None:
    async def check(nodes: Nodes) -> None:
        nodes.a.register("forward", Message, lambda *_: nodes.ask("work", Message(_LARGE)))
        await nodes.c.request("a", "forward", Message(), timeout_s=1)
        await nodes.c.request_nowait("a", "forward", Message(), reply_type=Message, timeout_s=1).wait()

    _run(check)


def test_a_receiver_knows_how_long_a_request_may_have_been_on_its_way() -> None:
    async def check(nodes: Nodes) -> None:
        await nodes.ask("work", Message(_LARGE))
        assert nodes.b.progress.measure_backlog() == pytest.approx(10, abs=0.5)
        await trio.sleep(10)
        assert nodes.b.progress.measure_backlog() == 0

    _run(check)


def test_a_transfer_that_stops_times_out() -> None:
    async def check(nodes: Nodes) -> None:
        async def cut_later() -> None:
            await trio.sleep(3)
            nodes.network.set_cuts({("a", "b"): None})

        nodes.nursery.start_soon(cut_later)
        with trio.fail_after(4.5), pytest.raises(RequestTimeout):
            await nodes.ask("work", Message(_LARGE))

    _run(check)


def test_other_transfers_do_not_excuse_a_hanging_handler_for_ever(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "PROGRESS_EXTENSION_MAX_S", 3)

    async def check(nodes: Nodes) -> None:
        nodes.a.request_nowait("b", "work", Message(_LARGE), reply_type=Message)
        with trio.fail_after(4.5), pytest.raises(RequestTimeout):
            await nodes.ask("hang", Message())

    _run(check)


def test_an_abandoned_large_request_does_not_start_after_a_later_one() -> None:
    async def check(nodes: Nodes) -> None:
        with trio.move_on_after(1):
            await nodes.ask("work", Message(_LARGE))
        await nodes.ask("work", Message(b"x"))
        await nodes.ask("work", Message(bytes(_RATE)))
        assert nodes.handled == [1, _RATE]

    _run(check)


def test_bulk_data_overtakes_neither_notices_nor_the_start_of_its_stream() -> None:
    async def check(nodes: Nodes) -> None:
        nodes.delay_next_frames(nodes.find_socket("requests"), 3)
        nodes.a.notify("b", "work", Message(bytes(_RATE)))
        nodes.a.notify("b", "work", Message())
        sender, receiver = await nodes.a.open_stream("b", "k"), nodes.b.accept_stream("k")
        batches = [pa.record_batch({"c": [bytes(size)]}) for size in (1, _RATE, 2)]
        for batch in batches:
            await sender.send(batch)
        await sender.finish()
        assert [await receiver.receive() for _ in range(4)] == [*batches, None]
        assert nodes.handled == [_RATE, 0]

    _run(check)


def test_a_ping_that_overtakes_a_stream_does_not_confirm_it() -> None:
    async def check(nodes: Nodes) -> None:
        cut: list[str] = []
        nodes.a.on_stream_lost(lambda _, key: cut.append(key))
        sender = await nodes.a.open_stream("b", "k")
        await sender.send(pa.record_batch({"c": [_LARGE]}))
        await sender.finish()
        nodes.a.ping("b")
        await trio.sleep(7)
        nodes.network.reset("a", "b")
        await wait_until(lambda: cut == ["k"])

    _run(check)


def test_the_end_of_one_wire_does_not_overtake_the_last_reply_on_another() -> None:
    async def check(nodes: Nodes) -> None:
        nodes.delay_next_frames(nodes.find_socket("requests").peer, 0.08)
        reply = nodes.a.request_nowait("b", "work", Message(), reply_type=Message)
        await trio.sleep(0.02)
        nodes.network.hosts["b"].end(is_power_cut=False)
        assert await reply.wait() == Message()

    _run(check)


@pytest.mark.parametrize("wire", ["coordination", "requests", "bulk"])
@pytest.mark.parametrize("end", ["a", "b"])
@pytest.mark.parametrize(("fault", "within_s"), [("breaks", 0.5), ("hangs", 16)])
def test_the_failure_of_one_wire_replaces_the_whole_connection(
    wire: str, end: str, fault: str, within_s: float
) -> None:
    async def check(nodes: Nodes) -> None:
        await trio.sleep(30)
        sockets = len(nodes.network.streams)
        socket = nodes.find_socket(wire) if end == "a" else nodes.find_socket(wire).peer
        if fault == "breaks":
            socket.fail(errno.ECONNRESET)
        else:
            socket.is_hanging = True
        with trio.fail_after(within_s), pytest.raises(PeerUnavailable):
            await nodes.ask("hang", Message(), timeout_s=60)
        await trio.sleep(30)
        await nodes.ask("work", Message(bytes(_RATE), _RATE))
        assert (nodes.lost, len(nodes.network.streams)) == (["b"], sockets)

    _run(check)


def test_a_peer_with_one_wire_gets_only_the_frames_that_earlier_versions_know(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Handshakes, "_number_connection", lambda _: 0)
    monkeypatch.setattr(frames, "_KINDS", {int(kind): kind for kind in frames.Kind if kind <= frames.Kind.PONG})

    async def check(nodes: Nodes) -> None:
        with trio.move_on_after(1):
            await nodes.ask("hang", Message(_LARGE))
        await nodes.ask("work", Message(_LARGE, len(_LARGE)), timeout_s=60)
        assert not nodes.lost

    _run(check)
