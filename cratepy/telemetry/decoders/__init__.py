"""Decoders for what agents send. Each turns the body of a request into Arrow batches for tables.

Each protocol has a folder: ``prometheus/``, ``otlp/``, ``line_protocol/``, ``arrow/``, and ``shippers/`` for Loki,
Elasticsearch and JSON lines. ``protobuf/`` reads the encoding that several of them use, and ``log_reader/`` finds the
time, the severity and the fields of a log record.

The modules at this level are shared. A new decoder needs two of them: it takes its memory from an ``Allowance``
(``allowances.py``), and gives each record to a ``RecordCollector`` (``fixed_tables.py``), which builds the batches of
``batches.py``. ``series.py``, ``series_cache.py`` and ``decoded_rows.py`` spare a decoder of metrics the labels of the
series that it has seen before. See docs/architecture/ingest.md.
"""
