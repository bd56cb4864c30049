"""Plans the reads of rollups, which are materialized views that are maintained bucket by bucket.

`definition.py` decides whether a query is a rollup and what is stored for it. `reading.py` replaces the scan of a
rollup with its stored and its changed buckets, and `matching.py` finds the rollup that can answer an aggregation of its
base table. `docs/architecture/lifecycle.md` describes the whole.
"""
