"""Access paths: how the leaves of a query plan get their rows while reading as little as possible.

Start with `sources.py`, which turns the leaves of a fragment into engine inputs, and `reduction.py`, which removes
blocks and rows from those inputs before the fragment runs. `key_reads.py` and `table_counts.py` answer simple queries
without the engine. `index_scans.py` and `searches` use the full-text and vector indexes.
"""
