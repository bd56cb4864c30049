"""Enforces the unique indexes of a shard on its primary.

Start at ``checks``, or at docs/architecture/indexes.md#unique-keys.

The sorted index that serves queries would save a file. But it cuts long texts, splits arrays and holds the rows that a
partial index leaves out, so one key could have any number of candidates. A set of all keys in memory would have to be
built again at each start and each failover.
"""
