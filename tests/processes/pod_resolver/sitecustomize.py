"""Stands in for a cluster's DNS in a process that has this folder on its PYTHONPATH. No name reaches a real server."""

import json
import os
import socket

_resolve_numeric = socket.getaddrinfo


def _resolve(host, port, family=0, type=0, proto=0, flags=0):
    if not flags & socket.AI_NUMERICHOST:
        with open(os.environ["POD_HOSTS_FILE"]) as file:
            host = json.load(file).get(host.decode() if isinstance(host, bytes) else host, host)
    hosts = host if isinstance(host, list) else [host]
    return [
        found
        for one in hosts
        for found in _resolve_numeric(one, port, family, type, proto, flags | socket.AI_NUMERICHOST)
    ]


socket.getaddrinfo = _resolve
