"""Decoders for what agents send. Each turns the body of a request into Arrow batches for tables.

Each protocol has a folder: ``prometheus/``, ``otlp/``, ``line_protocol/``, ``arrow/``, and ``shippers/`` for Loki,
Elasticsearch and JSON lines. ``protobuf/`` reads the encoding that several of them use.

The modules at this level are shared. ``batches.py`` defines what a decoder returns, and ``compression.py`` decompresses
a body. ``allowances.py`` bounds the memory of both. See decisions 0056 and 0064.
"""
