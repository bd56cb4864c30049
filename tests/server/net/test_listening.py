"""Tests the order in which a listener that has fallen behind serves new connections."""

import contextlib
import socket

import trio

from cratepy.server.net.listening import ClientListener
from cratepy.server.net.sockets import listen_on
from cratepy.statements.client_memory import ClientMemory
from tests.named_limits import limits

BACKLOG = 20


class Overrun(ClientListener):
    """Gets two new clients for each one that it serves. A client sends the number of its arrival."""

    def __init__(self, address, stack):
        super().__init__(ClientMemory(), connections_max=1000)
        self.address, self.stack = address, stack
        self.arrivals, self.served, self.is_done = 0, [], trio.Event()

    def connect(self, count):
        for _ in range(count):
            self.stack.enter_context(socket.create_connection(self.address)).sendall(b"%d" % self.arrivals)
            self.arrivals += 1

    def _count_new_clients(self):
        self.connect(2)
        return 1

    async def _serve_client(self, client):
        self.served.append(int(await client.receive()))
        if len(self.served) == 5 * BACKLOG:
            self.is_done.set()

    def _encode_internal_error(self):
        return b""


def test_the_newest_clients_come_first_but_the_oldest_are_not_starved(monkeypatch):
    monkeypatch.setattr(limits, "ACCEPTED_IN_ORDER_S", 0)

    async def main():
        with contextlib.ExitStack() as stack, listen_on("127.0.0.1", [0]) as port:
            listener = Overrun(port.getsockname(), stack)
            listener.connect(BACKLOG)
            async with trio.open_nursery() as nursery:
                await nursery.start(listener.serve, [port])
                await listener.is_done.wait()
                nursery.cancel_scope.cancel()
        return listener.served

    served = trio.run(main)
    assert sum(number >= BACKLOG for number in served[:BACKLOG]) > BACKLOG / 2
    assert set(range(BACKLOG)) <= set(served)
