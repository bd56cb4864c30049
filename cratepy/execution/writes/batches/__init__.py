"""Writes the batches of rows that agents and Arrow clients send, beside the plan of an INSERT with their columns.

Start with `inserter.py`. `columns.py` converts a batch's columns, and `batch_rows.py` turns a small batch into tuples.
"""
