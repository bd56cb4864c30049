"""The immutable, columnar segment format.

Start with `segment.py` for reading and `segment_writing.py` for writing. `encoding.py` describes how one column of one
block (a column chunk) is stored.
"""
