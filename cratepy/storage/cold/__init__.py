"""Reads the files of cold partitions from their repository, through a cache on the node's disk.

`cache.py` keeps the bytes, `reader.py` fetches and checks them, and `read_ahead.py` decides what else to fetch when a
scan needs a column chunk. :mod:`cratepy.storage.segment.cold_segments` opens segments on top of them.
"""
