"""Rewrites a fragment's plan before it is rendered as SQL.

`decorrelate.py` turns subqueries into joins, with the help of `dependent_join.py`. `float_keys.py` makes sorting and
grouping treat NaN and signed zeros as SQL requires.
"""
