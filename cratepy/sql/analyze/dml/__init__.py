"""Analyzes statements that write or export rows: INSERT, UPDATE, DELETE, MERGE and COPY.

Start at `inserts.py` or `update_delete.py`. `targets.py` has what they share: target columns, assignments and
RETURNING.
"""
