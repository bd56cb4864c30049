"""Turns the values of a write into complete, validated rows.

Start with `program.py`, which lists the steps for a statement, and `steps.py`, which implements them for single rows
and for columns. The other modules coerce values, handle object columns and compute row ids.
"""
