"""Carries requests and streams of Arrow batches between nodes, over TCP with optional mutual TLS.

Start with `transport.py`, which manages peers and handshakes. `connections.py` multiplexes requests and streams on one
connection, `wire.py` reads and writes frames, and `network.py` is the socket interface that the simulator replaces.
"""
