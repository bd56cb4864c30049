"""Decoders for what agents send. Each turns the body of a request into Arrow batches for tables.

``batches.py`` defines what a decoder returns, and ``compression.py`` decompresses a body. See decision 0056.
"""
