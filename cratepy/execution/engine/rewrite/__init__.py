"""Rewrites a fragment's plan before it is rendered as SQL.

`decorrelate.py` turns subqueries into joins, and `asof_joins.py` chooses how ASOF joins run. `keyed_operators.py`
makes sorting and grouping treat equal values alike, such as 0.0 and -0.0.
"""
