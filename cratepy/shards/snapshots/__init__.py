"""Creates snapshots of running shards and restores shards from snapshots.

Start with ``snapshot_service``, which wires the package together. ``creation`` runs on the master, ``sending`` on the
nodes with the primaries, and ``restoring`` on the nodes that receive restored shards. The format of a repository is in
``cratepy.storage.repository``.
"""
