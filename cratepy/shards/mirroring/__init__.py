"""Keeps mirrors up to date. A mirror is a table that copies the rows and changes of a source table: the target of a
resize, or a table of a logical replication subscription.

Start with ``mirror_service``, which wires the package together. ``shard_mirror`` does the copying for one shard.
"""
