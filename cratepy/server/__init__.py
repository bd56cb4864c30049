"""The top layer: runs one node, with its client protocols, sessions, authentication and command line.

Start with ``node``, which builds and wires every service. ``postgres`` and ``http`` serve clients, and run their
statements through ``session``.
"""
