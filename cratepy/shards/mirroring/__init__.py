"""Keeps mirrors up to date. A mirror is a table that copies the rows and changes of a source table: the target of a
resize, or a table of a logical replication subscription.

Start with ``mirror_service``, which wires the package together. ``shard_mirror`` does the copying for one shard.

If an UPDATE can change the routing value, a shard that is being divided sends each update as a delete and a row, since
the row may go to another reader. A hash outside its own range is folded into it.

In a rewrite with a new primary key, each new shard reads all old shards, and keeps each row's old id in a hidden column
to follow its deletes. If two rows still claim one id after all pending deletes, the key is duplicated and the ALTER
TABLE fails. Rows keep their ids when a key is dropped. They are still rewritten, because segments derive ids from the
key. Checking concurrent writes against the new key would cost each of them a lookup on another shard.
"""
