"""A load balancer for PostgreSQL's protocol, which records errors and can cause a fault just before a chosen COMMIT.

An application knows one address, and many only log the errors of their background work. The relay sees them all.
"""

import contextlib
import itertools
import re
import select
import socket
import socketserver
import struct
import threading
from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple

#: The codes of SSLRequest and GSSENCRequest, which the relay declines so that it can read the messages.
_ENCRYPTION_REQUESTS = (80877103, 80877104)


class Error(NamedTuple):
    sqlstate: str
    message: str
    statement: str


@dataclass
class Fault:
    """Calls ``action`` when a transaction is about to commit a statement that matches ``pattern``."""

    pattern: str
    action: Callable[[], None]
    #: So many such transactions commit first.
    commits_before: int = 0
    has_happened: bool = False


class Relay(socketserver.ThreadingTCPServer):
    """Gives new connections to the loopback ports in turn, and skips those that refuse them."""

    daemon_threads = True
    request_queue_size = 128  # Pools open many connections at once.

    def __init__(self, ports):
        super().__init__(("127.0.0.1", 0), _Connection)
        self.port = self.server_address[1]
        self.errors = []
        self.fault = None
        self.clients = set()
        self._ports = ports
        self._turns = itertools.count()
        self._fault_lock = threading.Lock()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def server_close(self):
        self.shutdown()
        self.disconnect_clients()
        super().server_close()

    def disconnect_clients(self):
        """Close the connections, and drop what they have not yet passed on."""
        clients, self.clients = self.clients, set()
        for client in list(clients):
            with contextlib.suppress(OSError):
                client.shutdown(socket.SHUT_RDWR)

    def connect_to_server(self):
        first = next(self._turns) % len(self._ports)
        for port in self._ports[first:] + self._ports[:first]:
            with contextlib.suppress(ConnectionError):
                return socket.create_connection(("127.0.0.1", port))
        raise ConnectionRefusedError

    def before_commit(self, statements):
        with self._fault_lock:
            fault = self.fault
            if fault is None or fault.has_happened or not any(re.match(fault.pattern, text) for text in statements):
                return
            fault.commits_before -= 1
            if fault.commits_before < 0:
                fault.has_happened = True
                fault.action()


class _Connection(socketserver.BaseRequestHandler):
    def setup(self):
        self.prepared = {}
        self.statement = ""
        self.transaction = []
        self.server.clients.add(self.request)

    def finish(self):
        self.server.clients.discard(self.request)

    def handle(self):
        with contextlib.suppress(OSError, struct.error), self.server.connect_to_server() as upstream:
            for end in (self.request, upstream):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            upstream.sendall(self._read_startup_message())
            self._copy(upstream)

    def _read_startup_message(self):
        while True:
            header = self.request.recv(8, socket.MSG_WAITALL)
            length, code = struct.unpack("!II", header)
            if code not in _ENCRYPTION_REQUESTS:
                return header + self.request.recv(length - 8, socket.MSG_WAITALL)
            self.request.sendall(b"N")

    def _copy(self, upstream):
        directions = {
            self.request: (upstream, bytearray(), self._note_request),
            upstream: (self.request, bytearray(), self._note_reply),
        }
        while True:
            for source in select.select(list(directions), [], [])[0]:
                target, pending, note = directions[source]
                if not (data := source.recv(65_536)):
                    return
                pending += data
                for kind, body in _take_messages(pending):
                    note(kind, body)
                if self.request not in self.server.clients:
                    return
                target.sendall(data)

    def _note_request(self, kind, body):
        if kind not in "PBQ":
            return
        first, second, *_ = body.decode(errors="replace").split("\0", 2)
        if kind == "P":
            self.statement = self.prepared[first] = second.strip()
            return
        self.statement = first.strip() if kind == "Q" else self.prepared.get(second, "")
        if self.statement.upper().startswith("COMMIT"):
            self.server.before_commit(self.transaction)
        else:
            self.transaction.append(self.statement)

    def _note_reply(self, kind, body):
        if kind == "Z" and body == b"I":
            self.transaction.clear()
        elif kind == "E":
            fields = {field[:1]: field[1:] for field in body.decode().split("\0")}
            self.server.errors.append(Error(fields["C"], fields["M"], self.statement))


def _take_messages(pending):
    """Remove the complete messages from the start of the buffer, and yield the type and the body of each."""
    while len(pending) >= 5 and len(pending) >= (end := 1 + int.from_bytes(pending[1:5])):
        yield chr(pending[0]), bytes(pending[5:end])
        del pending[:end]
