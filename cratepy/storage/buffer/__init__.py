"""The write buffer, where rows stay until the next refresh.

Start with `write_buffer.py`. `id_index.py` is its index for the ids of large batches. `publishing.py` and
`buffered_segment.py` show its rows to scans.
"""
