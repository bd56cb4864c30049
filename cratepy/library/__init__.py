"""Implements the public Python interface, whose names the package ``cratepy`` itself exports.

``database.py`` has the entry points. ``launcher.py`` runs nodes as processes, and ``guardian.py`` ends them if their
parent dies. The code here is a client: it speaks HTTP to a node, and imports nothing of the server.
"""
