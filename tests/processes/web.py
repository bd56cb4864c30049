"""Plain HTTP requests to a node."""

import contextlib
import http.client


def request(node, method, path, body=None, **headers):
    """Send an HTTP request to the node, and return the status and the body of the reply."""
    with contextlib.closing(http.client.HTTPConnection(node.host, node.http_port, timeout=60)) as connection:
        connection.request(method, path, body, {name.replace("_", "-"): value for name, value in headers.items()})
        reply = connection.getresponse()
        return reply.status, reply.read()
