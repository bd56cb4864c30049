"""Runs operators over a few rows in Python, where starting the vectorized engine would cost more than the work.

Start with `executor.py`. `constant_rows.py` and `unnested_arrays.py` are fast paths for `SELECT 1` and for `unnest` of
parameters.
"""
