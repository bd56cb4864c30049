"""Decoders for what agents send. Each turns the body of a request into Arrow batches for tables.

``batches.py`` defines what a decoder returns, and ``compression.py`` decompresses a body. ``allowances.py`` bounds
the memory of both. See decisions 0056 and 0064.
"""
