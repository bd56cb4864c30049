"""Analyzes queries: SELECT, VALUES, set operations, WITH, the FROM clause, subqueries and SHOW.

Start at `queries.py`, then read `selects.py` for a single SELECT and `scope.py` for name resolution.
"""
