"""Stores the shard copies of a node on disk. Each copy has a translog, a write buffer, immutable segments and a
manifest.

The code is synchronous and mostly runs on worker threads. Start with `shard.py`, the interface of one shard copy, and
`store.py`, which holds all copies of a node. A write goes through `translog/` and `buffer/`; `maintenance/` turns
buffered rows into segments (`segment/`); `read/` and `text/` answer queries; `replica/` holds the storage side of
replication; `repository/` stores snapshots.
"""
