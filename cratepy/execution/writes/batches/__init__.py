"""Writes the batches of rows that agents and Arrow clients send, beside the plan of an INSERT with their columns.

Start with `inserter.py`. `columns.py` converts a batch's columns. A few rows do not come here: `batch_rows.py` says
which can be parameters, and `cratepy.execution.row_statements` runs their statements.
"""
