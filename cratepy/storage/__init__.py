"""Stores the shard copies of a node on disk: their translogs, write buffers, immutable segments and manifests.

The code is synchronous and mostly runs on worker threads. Start with `shard.py`, the interface of one shard copy, and
`store.py`, which holds all copies of a node. `write/` checks a write and puts it into `translog/` and `buffer/`, whose
`head/` holds the samples of series; `maintenance/` turns buffered rows into segments (`segment/`, `chunks/`); `read/`
and `text/` answer queries; `core/` holds the state that these share; `replica/` holds the storage side of replication;
`repository/` stores snapshots.
"""
