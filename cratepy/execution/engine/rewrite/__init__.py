"""Rewrites a fragment's plan before it is rendered as SQL.

`decorrelate.py` turns subqueries into joins, and `asof_joins.py` chooses how ASOF joins run. `float_keys.py` makes
sorting and grouping treat NaN and signed zeros as SQL requires.
"""
