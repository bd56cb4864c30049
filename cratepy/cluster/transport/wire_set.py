"""Joins three TCP connections into one connection to a peer: for coordination, for small requests and for bulk data.

A check that has one second must not wait behind the megabytes of a recovery, and neither should a lookup by key. The
three *wires* open and end together, so a peer is either connected or not. A node of an earlier version has one wire
for everything. docs/architecture/coordination.md#messages-between-nodes says which frames may overtake which.

Three mechanisms keep the wires together. A *barrier* is a numbered frame on two wires, which keeps bulk data from
overtaking an earlier request. *Heartbeats* find a wire that hangs while the others work. The bulk wire is *paced*
(:mod:`.pacing`), with acknowledgements on the coordination wire. The *opener* is the end that has connected.
"""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Final

import trio

from cratepy.cluster.transport.pacing import PacedStream
from cratepy.cluster.transport.wire import Wire, WireBroken
from cratepy.limits import KIB
from cratepy.protocols.node.frames import Frame, FrameError, Kind

#: The wires of a connection between nodes of this version.
WIRE_COUNT: Final = 3
#: A request, a reply or a stream with more bytes than this is bulk data.
SMALL_MESSAGE_BYTES_MAX: Final = 64 * KIB
#: How long the other wires are read after one has ended. The last replies of a node that stops may still be on them.
WIRE_DRAIN_S: Final = 0.1
#: A wire hangs if it stays silent for this many intervals between heartbeats while another one does not.
MISSED_HEARTBEATS_MAX: Final = 2


class WireSet:
    """The wires of one connection, at either of its ends."""

    def __init__(self, wires: Sequence[Wire], *, is_opener: bool) -> None:
        self._wires = wires
        self.is_separate = len(wires) == WIRE_COUNT
        self.coordination, self.requests, self.bulk = wires if self.is_separate else [wires[0]] * WIRE_COUNT
        #: Why the first wire ended.
        self.reason = ""
        #: Called with the wire whenever a slow transfer advances on this connection, in either direction.
        self.on_progress: Callable[[Wire], None] = lambda _: None
        #: The accepting end sends no heartbeat until it has received a frame, because the opener expects nothing but
        #: the replies to its handshakes until then.
        self._may_send_heartbeats = is_opener
        self._missed_heartbeats = dict.fromkeys(wires, 0)
        self._last_barrier = 0
        self._barrier_passed = trio.Event()
        self._paced: PacedStream | None = None
        if self.is_separate:
            self._paced = self.bulk.pace(partial(self.send_control, Kind.BYTES_READ))
        for position, wire in enumerate(wires):
            wire.has_received = False
            wire.meter.on_progress = partial(self._report_progress, position)

    async def run(self, read: Callable[[Wire], Awaitable[None]]) -> None:
        """Write to all wires, and call ``read`` for each, until one of them ends. The caller must then close them."""
        readers = len(self._wires)

        async def read_to_end(wire: Wire) -> None:
            nonlocal readers
            await read(wire)
            readers -= 1
            self.reason = self.reason or wire.reason
            scope.deadline = min(scope.deadline, trio.current_time() + WIRE_DRAIN_S)
            if not readers:
                scope.cancel()

        async with trio.open_nursery() as nursery:
            scope = nursery.cancel_scope
            for wire in self._wires:
                nursery.start_soon(wire.run_writer)
                nursery.start_soon(read_to_end, wire)

    def close(self, reason: str) -> None:
        """Close all wires immediately. This is idempotent."""
        self.reason = self.reason or reason
        for wire in self._wires:
            wire.close(reason)

    def send_control(self, kind: Kind, number: int = 0) -> None:
        """Send a frame about the wires themselves, unless the peer does not know those or the connection is broken."""
        if self.is_separate:
            with contextlib.suppress(WireBroken):
                self.coordination.send(kind, number)

    def on_control(self, frame: Frame) -> None:
        """Handle a frame about the wires themselves. Raise FrameError for any other."""
        if frame.kind is Kind.BYTES_READ and self._paced is not None:
            self._paced.on_acknowledged(frame.number)
        elif frame.kind is Kind.PROGRESS and frame.number < len(self._wires):
            self._record_progress(self._wires[frame.number])
        elif frame.kind is not Kind.HEARTBEAT:
            raise FrameError(f"unexpected {frame.kind.name} frame from this end of the connection")

    def _report_progress(self, position: int) -> None:
        self.send_control(Kind.PROGRESS, position)
        self._record_progress(self._wires[position])

    def _record_progress(self, wire: Wire) -> None:
        if wire is self.coordination:
            # A large cluster state holds up the acknowledgements without which the bulk wire falls silent.
            self._missed_heartbeats[self.bulk] = 0
        self.on_progress(wire)

    def send_barrier(self) -> None:
        """Keep the next bulk frame from overtaking what has been sent on the wire for requests. Raises WireBroken."""
        if self.is_separate:
            self._last_barrier += 1
            self.requests.send(Kind.BARRIER, self._last_barrier)
            self.bulk.send(Kind.BARRIER, self._last_barrier, is_deferred=True, waits_for_next=True)

    async def pass_barrier(self, wire: Wire, number: int) -> None:
        """Handle a barrier: the reader of bulk data waits until the reader of requests has come to the same one."""
        if wire is self.requests:
            self._last_barrier = number
            self._barrier_passed.set()
        while self._last_barrier < number:
            self._barrier_passed = trio.Event()
            await self._barrier_passed.wait()

    def exchange_heartbeats(self) -> None:
        """Send a heartbeat on each wire, and close all if one hangs, as it does when a proxy has lost track of it.

        A peer that is silent on all wires is left to the checks of the cluster.
        """
        if not self.is_separate:
            return
        is_alive = any(wire.has_received for wire in self._wires)
        self._may_send_heartbeats |= is_alive
        for wire in self._wires:
            if wire.has_received or wire.is_paused:
                self._missed_heartbeats[wire] = 0
            elif is_alive:
                self._missed_heartbeats[wire] += 1
            wire.has_received = False
            if self._may_send_heartbeats:
                with contextlib.suppress(WireBroken):
                    wire.send(Kind.HEARTBEAT, 0)
        if max(self._missed_heartbeats.values()) >= MISSED_HEARTBEATS_MAX:
            self.close("one of its TCP connections hangs")


class ArrivingWires:
    """Collects the accepted wires of each connection until all of them have finished their handshakes."""

    def __init__(self) -> None:
        #: By the id of the opening process and its number for the connection: the wires so far by position, and the
        #: event that is set once all have arrived.
        self._incomplete: dict[tuple[str, int], tuple[dict[int, Wire], trio.Event]] = {}

    async def collect(self, key: tuple[str, int], first: Wire) -> WireSet:
        """Wait for the other wires of a connection. If this is cancelled, those that have arrived are closed."""
        if key in self._incomplete:
            raise FrameError("a connection was opened twice")
        wires, is_complete = self._incomplete[key] = {0: first}, trio.Event()
        try:
            await is_complete.wait()
        except BaseException:
            for wire in wires.values():
                wire.close("no handshake")
            raise
        finally:
            del self._incomplete[key]
        return WireSet([wires[position] for position in range(WIRE_COUNT)], is_opener=False)

    def add(self, key: tuple[str, int], position: int, wire: Wire) -> None:
        """Hand a wire over to the task that collects its connection. Raise FrameError if no task expects it."""
        if key not in self._incomplete or position not in range(WIRE_COUNT) or position in self._incomplete[key][0]:
            raise FrameError("a wire belongs to no connection that is being opened")
        wires, is_complete = self._incomplete[key]
        wires[position] = wire
        if len(wires) == WIRE_COUNT:
            is_complete.set()
