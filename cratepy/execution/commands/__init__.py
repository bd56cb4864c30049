"""Executes statements that are neither queries nor writes.

Start with `statements.py`, which handles DDL, KILL and EXPLAIN. `alter_cluster.py` handles ALTER CLUSTER,
`passwords.py` CREATE USER and ALTER USER, `snapshots.py` repositories and snapshots, and `resizes.py` changes of the
number of shards.
"""
