"""The immutable, columnar segment format. Its column chunks are encoded by :mod:`cratepy.storage.chunks`.

Start with `segment.py` for reading and `segment_writing.py` for writing. `derived_ids.py` makes ids from key columns,
`key_search.py` finds rows by their keys, and `object_storage.py` chooses how objects are stored.
"""
