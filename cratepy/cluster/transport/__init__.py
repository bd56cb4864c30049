"""Carries requests and streams of Arrow batches between nodes, over TCP with optional mutual TLS.

Start with `transport.py`, which sends to a node by its id. `handshakes.py` opens connections, and `peers.py` keeps them
open. `connections.py` multiplexes requests and streams on one connection, `wire_set.py` spreads that over three
sockets, `wire.py` reads and writes the frames of each, and `network.py` is the socket interface that the simulator
replaces.
"""
