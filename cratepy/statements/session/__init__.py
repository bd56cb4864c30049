"""Client sessions, independent of the protocol: compiling and running statements, settings, transaction blocks, cursors
and temporary tables.

Start with ``session``. ``compiling`` has the node's plan cache, and ``registry`` lists the open sessions.
"""
