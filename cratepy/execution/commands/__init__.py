"""Executes statements that are neither queries nor writes.

`statements.py` handles DDL, KILL and EXPLAIN, `alter_cluster.py` handles ALTER CLUSTER, and `passwords.py` handles
CREATE USER and ALTER USER.
"""
