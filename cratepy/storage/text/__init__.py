"""Builds a full-text index for each segment and searches a shard's indexes as one.

Start with `shard_text.py`, then read `building.py` for indexing, and `view.py` and `searching.py` for searches. The
indexes are tantivy's; docs/architecture/search.md#building-an-index describes how its behaviour shaped the design.
"""
