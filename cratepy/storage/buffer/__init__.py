"""The write buffer, where rows stay until the next refresh.

Start with `write_buffer.py`. `id_index.py` is its hash table for the ids of large batches.
"""
