"""Prepares a node's shard copies for queries, so that those see every acknowledged write.

Start with ``searchable_copies``.
"""
