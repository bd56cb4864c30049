"""Analyzes expressions: resolves operators and function overloads, infers types and inserts implicit casts.

Start at `expressions.py`, which dispatches on the kind of syntax node. `coercion.py` has the rules for implicit casts.
"""
