"""Replicates shards between nodes. The primary ships its translog to the replicas, and a write is acknowledged once
every in-sync copy has it.

Start with ``replicator``. ``group`` tracks the global checkpoint, ``link`` is the primary's side of one replica, and
``replicas`` is the replica's side. The package also holds the background tasks that rebalance, reallocate and clean up
shard copies. See ``docs/architecture/replication.md``.
"""
