"""The write-ahead log of a shard copy.

`translog_file.py` defines the file format and `records.py` the records in it. `shard_log.py` manages the generations of
one copy, `replay.py` reads them after a restart, and `committer.py` does group commit for the node. `log_reader.py`
reads the log for a replica, in the batches of `log_batches.py`.
"""
