"""What a node does for the shard copies that it holds, whether or not a statement is running.

``lifecycle`` opens, refreshes and closes the copies, ``primary`` applies writes on a primary, ``reading`` prepares
copies for queries, ``replication`` keeps the replicas in sync, ``snapshots`` copies shards to and from repositories,
and ``mirroring`` copies them into another table. Start with ``service``, which builds all of them.
"""
