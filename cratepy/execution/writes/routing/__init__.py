"""Delivers rows to the primaries of their shards, on this node or another, and retries when routing changes.

Start with `router.py`.
"""
