"""Reads rows from a shard copy.

`lookup.py` finds rows by id and `scanning.py` scans blocks; start with these. The other modules provide adaptive column
indexes and vector search.
"""
