"""The write-ahead log of a shard copy.

`translog_file.py` defines the file format and `records.py` the records in it. `shard_log.py` manages the generations of
one copy, and `committer.py` does group commit for the node.
"""
