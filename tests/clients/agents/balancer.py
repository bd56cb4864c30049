"""A TCP load balancer on loopback, which a test can make lose the replies of the nodes."""

import contextlib
import select
import socket
import socketserver
import threading


class _Relay(socketserver.BaseRequestHandler):
    """Copies bytes between a client and the first node that takes a connection, until either side closes."""

    def handle(self):
        for node in self.server.nodes:
            with contextlib.suppress(OSError):
                upstream = socket.create_connection((node.host, getattr(node, self.server.port_name)))
                break
        else:
            return
        with upstream, contextlib.suppress(OSError):
            self._copy(upstream, node)

    def _copy(self, upstream, node):
        is_muted = False
        while True:
            for source in select.select([self.request, upstream], [], [])[0]:
                if not (data := source.recv(65_536)):
                    return
                if source is self.request:
                    is_muted |= node is self.server.muted_node
                    upstream.sendall(data)
                elif not is_muted:
                    self.request.sendall(data)


class Balancer(socketserver.ThreadingTCPServer):
    """Prefers the nodes in their order. The replies to what it sends to ``muted_node`` from now on are discarded."""

    daemon_threads = True

    def __init__(self, nodes, *, port_name="http_port"):
        super().__init__(("127.0.0.1", 0), _Relay)
        self.nodes, self.muted_node = nodes, None
        self.port_name = port_name
        self.address = f"127.0.0.1:{self.server_address[1]}"
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def server_close(self):
        self.shutdown()
        super().server_close()
