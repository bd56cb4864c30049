"""Decoders for what agents send. Each turns the body of a request into Arrow batches for tables.

Each protocol has a folder: ``prometheus/``, ``otlp/``, ``line_protocol/``, ``arrow/``, and ``shippers/`` for Loki,
Elasticsearch and JSON lines. ``protobuf/`` reads the encoding that several of them use.

A new decoder takes its memory from an ``Allowance``, and gives each record to a ``RecordCollector``
(``fixed_tables.py``), which builds its batches. :mod:`cratepy.protocols.decoding` defines allowances and batches, and
:mod:`cratepy.protocols.log_reader` finds the time, the severity and the fields of a log record. ``series_cache.py``
spares a decoder of metrics the labels of the series that it has seen before. See docs/architecture/ingest.md.
"""
