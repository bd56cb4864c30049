"""Serves writes and reads on the primary shard copies of this node.

Start with `writer.py`, which applies writes to local primaries. `remote_writes.py` handles the writes that other nodes
send, using the messages in `write_requests.py`, and `durability.py` waits until writes are on disk and replicated.
`local_primary.py` and `primary_routing.py` find the primary of a shard.
"""
