"""The top layer: runs one node, with its client connections, authentication and command line.

Start with ``node``, which builds and wires every service. ``postgres`` and ``http`` serve clients, and run their
statements through :mod:`cratepy.statements`.
"""
