"""Encodes, compresses and caches column chunks. A chunk is one column of one block of rows.

Start with `encoding.py` and `decoding.py`. `packing.py` compresses an encoded chunk, and `unpacked_chunks.py` caches
the result of undoing that.
"""
