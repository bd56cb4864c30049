"""Implements the transport's network interface (:mod:`cratepy.cluster.transport.network`) on simulated time.

Bytes arrive in order and with a delay, or not at all while the link is cut, which may be in one direction only. As in
TCP, bytes sent into a cut are retransmitted when it ends, and a connection whose bytes stay unacknowledged breaks. A
process that dies closes its connections. A machine without power is silent, and resets its old connections when it is
back.

A link may have a limited rate. Its connections share that evenly and overtake each other, unless the link has a single
queue, as a router with a large buffer does.
"""

from __future__ import annotations

import errno
import math
import os
from collections import deque
from collections.abc import Sequence
from random import Random

import trio

Address = tuple[str, int]
#: The number of bytes that may be in flight or unread before a sender has to wait.
_CAPACITY = 256 * 1024
#: The same on a link with a single queue, which TCP fills.
_QUEUE_CAPACITY = 8 * 1024 * 1024
#: A link with a limited rate carries packets that take this long. Real ones would cost too many steps.
_PACKET_S = 0.02
_PACKET_BYTES_MIN = 1500


def _error(number: int) -> OSError:
    return OSError(number, os.strerror(number))


class Network:
    """All simulated connections between hosts, which are identified by name. All randomness comes from ``chance``."""

    def __init__(self, chance: Random) -> None:
        self.chance = chance
        self.delay_s = (0.0002, 0.003)
        #: The fraction of messages that arrive late, as after a retransmission.
        self.straggler_share = 0.0
        #: The (from, to) links that are cut.
        self.cuts: dict[tuple[str, str], None] = {}
        #: The bytes a second of the (from, to) links that are limited. A change applies to what is sent after it.
        self.rates: dict[tuple[str, str], float] = {}
        #: True if all connections of a limited link wait in one long queue.
        self.has_single_queues = False
        #: The time at which each limited link has carried all that it was given.
        self.busy_until: dict[tuple[str, str], float] = {}
        self.messages = 0
        self.hosts: dict[str, HostNetwork] = {}
        self.powered_off: dict[str, None] = {}
        self.streams: dict[Stream, None] = {}
        self._changed = trio.Event()

    def delay(self) -> float:
        if self.straggler_share and self.chance.random() < self.straggler_share:
            return self.chance.uniform(0.2, 0.8)
        return self.chance.uniform(*self.delay_s)

    def is_cut(self, source: str, target: str) -> bool:
        return (source, target) in self.cuts or source in self.powered_off or target in self.powered_off

    def set_cuts(self, cuts: dict[tuple[str, str], None]) -> None:
        self.cuts = cuts
        self.on_change()

    def on_change(self) -> None:
        """Notify all streams and waiters that links were cut or restored."""
        self._changed.set()
        self._changed = trio.Event()
        for stream in list(self.streams):
            stream.on_change()

    async def change(self) -> None:
        await self._changed.wait()

    def reset(self, one: str, other: str) -> None:
        """Break all connections between two hosts, as a firewall does when it forgets them."""
        for stream in list(self.streams):
            if (stream.host, stream.peer_host) in ((one, other), (other, one)):
                stream.fail(errno.ECONNRESET)


class Stream:
    """One end of a connection."""

    def __init__(self, network: Network, host: str, peer_host: str) -> None:
        self._network = network
        self.host, self.peer_host = host, peer_host
        self.peer: Stream
        #: The (arrival time, bytes) in flight to this end. Empty bytes mean that the peer has closed, and None is a
        #: reset.
        self._arriving: deque[tuple[float, bytes | None]] = deque()
        self._last_arrival = 0.0
        #: The data that this end sent while the link was cut.
        self._held: list[bytes | None] = []
        self._unread_bytes = 0
        #: The time from which a limited link takes this end's next packet.
        self._next_turn = -math.inf
        #: True if what this end sends vanishes without an error, as in a proxy that has lost track of the connection.
        self.is_hanging = False
        self._silence_s = math.inf
        self._unanswered_since = math.inf
        self._failure = 0
        self._is_closed = False
        #: The first wakes a waiting reader, at the latest when data arrives. The second wakes waiting writers.
        self._reading = trio.CancelScope()
        self._changed = trio.Event()
        network.streams[self] = None

    # --- the ByteStream interface -------------------------------------------------------------------------------------

    def send(self, data: memoryview, /) -> int:
        self._check()
        if self.is_hanging:
            return len(data)
        room = self._capacity - self.peer._unread_bytes
        if room <= 0 or trio.current_time() < self._next_turn:
            raise BlockingIOError
        if (rate := self._network.rates.get((self.host, self.peer_host))) is not None:
            return self._send_packets(data[:room], rate)
        sent = bytes(data[:room])
        self._put(sent)
        return len(sent)

    @property
    def _capacity(self) -> int:
        return _QUEUE_CAPACITY if self._network.has_single_queues else _CAPACITY

    def _send_packets(self, data: memoryview, rate: float) -> int:
        """Queue bytes on a limited link. Connections take turns, because each waits until its packet is under way."""
        network, link, now = self._network, (self.host, self.peer_host), trio.current_time()
        size = max(math.ceil(rate * _PACKET_S), _PACKET_BYTES_MIN)
        if not network.has_single_queues:
            data = data[:size]
            if len(data) >= _PACKET_BYTES_MIN:  # A kernel never refuses the few bytes of a handshake.
                self._next_turn = network.busy_until.get(link, now)
        for start in range(0, len(data), size):
            packet = bytes(data[start : start + size])
            network.busy_until[link] = max(now, network.busy_until.get(link, now)) + len(packet) / rate
            self._put(packet, network.busy_until[link] - now)
        return len(data)

    def sendmsg(self, buffers: list[memoryview], /) -> int:
        return self.send(memoryview(b"".join(buffers)))

    def recv(self, size: int, /) -> bytes:
        now = trio.current_time()
        parts = []
        while size > 0 and self._arriving and self._arriving[0][0] <= now:
            _, data = self._arriving[0]
            if data is None:
                self.fail(errno.ECONNRESET)
            if not data:
                break
            parts.append(data[:size])
            if len(data) > size:
                self._arriving[0] = (now, data[size:])
            else:
                self._arriving.popleft()
            size -= len(parts[-1])
        if parts:
            received = b"".join(parts)
            is_full = self._unread_bytes >= self._capacity
            self._unread_bytes -= len(received)
            if is_full:
                self.peer._wake()
            return received
        self._check()
        if self._arriving and self._arriving[0][0] <= now:
            return b""
        raise BlockingIOError

    async def wait_readable(self) -> None:
        while True:
            if self._is_closed:
                raise trio.ClosedResourceError
            now = trio.current_time()
            if now >= self._unanswered_since + self._silence_s:
                self.fail(errno.ETIMEDOUT)
            arrival = self._arriving[0][0] if self._arriving else math.inf
            if self._failure or arrival <= now:
                await trio.lowlevel.checkpoint()
                return
            with trio.CancelScope(deadline=min(arrival, self._unanswered_since + self._silence_s)) as self._reading:
                await trio.sleep_forever()

    async def wait_writable(self) -> None:
        if trio.current_time() < self._next_turn:
            await trio.sleep_until(self._next_turn)
        while not self._is_closed and not self._failure and self.peer._unread_bytes >= self._capacity:
            await self._changed.wait()
        if self._is_closed:
            raise trio.ClosedResourceError

    def detect_silence(self, timeout_s: float) -> None:
        self._silence_s = timeout_s

    def close(self) -> None:
        if not self._is_closed:
            self._is_closed = True
            if not self._failure:
                self._put(b"")
            self._end()

    # --- the network's side ------------------------------------------------------------------------------------------

    def _check(self) -> None:
        if self._is_closed:
            raise _error(errno.EBADF)
        if self._failure:
            raise _error(self._failure)

    def _put(self, data: bytes | None, queued_s: float = 0.0) -> None:
        self._network.messages += 1
        self.peer._unread_bytes += len(data or b"")
        if self._is_unanswered():
            self._unanswered_since = min(self._unanswered_since, trio.current_time())
            self._wake()
        if self._network.is_cut(self.host, self.peer_host):
            self._held.append(data)
        else:
            self.peer._receive(data, trio.current_time() + queued_s + self._network.delay())

    def _receive(self, data: bytes | None, at: float) -> None:
        if (self._is_closed or self._failure) and data:
            self._put(None)
        self._last_arrival = max(at, self._last_arrival)
        self._arriving.append((self._last_arrival, data))
        if self._last_arrival < self._reading.deadline:
            self._reading.deadline = self._last_arrival

    def _is_unanswered(self) -> bool:
        is_cut = self._network.is_cut
        return is_cut(self.host, self.peer_host) or is_cut(self.peer_host, self.host)

    def on_change(self) -> None:
        now = trio.current_time()
        if self._network.is_cut(self.peer_host, self.host):
            # Data in flight does not arrive, and the peer will retransmit it.
            lost = [data for at, data in self._arriving if at > now]
            self._arriving = deque((at, data) for at, data in self._arriving if at <= now)
            self.peer._held = [*lost, *self.peer._held]
            if lost:
                self.peer._unanswered_since = min(self.peer._unanswered_since, now)
        elif self.peer._held:
            held, self.peer._held = self.peer._held, []
            for data in held:
                self._receive(data, now + self._network.delay())
        if not self._is_unanswered():
            self._unanswered_since = math.inf
        self._wake()

    def fail(self, number: int) -> None:
        """Break this end of the connection with the errno."""
        if not self._failure:
            self._failure = number
            self._end()

    def _end(self) -> None:
        if self._is_closed or self._failure == errno.ECONNRESET:
            self._network.streams.pop(self, None)
        self._wake()

    def _wake(self) -> None:
        self._reading.cancel()
        self._changed.set()
        self._changed = trio.Event()


class HostNetwork:
    """One process's access to the simulated network. Call ``end`` when the process dies."""

    def __init__(self, network: Network, host: str) -> None:
        self._network = network
        self.host = host
        self.is_alive = True
        self._listener: Listener | None = None
        network.hosts[host] = self

    def listen(self, host: str, ports: Sequence[int]) -> Listener:
        assert host == self.host
        self._listener = Listener(ports[0])
        return self._listener

    async def resolve(self, host: str) -> list[str]:
        return [host]

    async def admits(self, stream: Stream) -> bool:
        return True

    async def connect(self, address: Address) -> Stream:
        network, (target, _) = self._network, address
        await trio.sleep(network.delay())
        while network.is_cut(self.host, target) or network.is_cut(target, self.host):
            await network.change()
        if not self.is_alive:
            raise _error(errno.ENETDOWN)
        peer = network.hosts.get(target)
        if peer is None or not peer.is_alive or peer._listener is None:
            await trio.sleep(network.delay())
            raise _error(errno.ECONNREFUSED)
        mine, theirs = Stream(network, self.host, target), Stream(network, target, self.host)
        mine.peer, theirs.peer = theirs, mine
        peer._listener.arrive(theirs)
        return mine

    def end(self, *, is_power_cut: bool) -> None:
        """Close the dead process's connections, or leave them silent after a power cut."""
        self.is_alive = False
        for stream in list(self._network.streams):
            if stream.host == self.host:
                if is_power_cut:
                    stream.fail(errno.ENETDOWN)
                else:
                    stream.close()


class Listener:
    def __init__(self, port: int) -> None:
        self.port = port
        self._waiting: deque[Stream] = deque()
        self._has_waiting = trio.Event()

    def arrive(self, stream: Stream) -> None:
        self._waiting.append(stream)
        self._has_waiting.set()

    async def accept(self) -> Stream:
        while not self._waiting:
            self._has_waiting = trio.Event()
            await self._has_waiting.wait()
        await trio.lowlevel.checkpoint()
        return self._waiting.popleft()

    def close(self) -> None:
        while self._waiting:
            self._waiting.popleft().close()
