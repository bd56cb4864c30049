"""Background work on shard copies: refresh, flush, merge and scrub.

Start with `maintainer.py` for refresh and flush and `merger.py` for merges.
"""
