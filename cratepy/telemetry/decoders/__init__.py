"""Decoders for what agents send. Each turns the body of a request into Arrow batches for tables.

Each protocol has a folder: ``prometheus/``, ``otlp/``, ``line_protocol/``, ``arrow/``, and ``shippers/`` for Loki,
Elasticsearch and JSON lines. ``protobuf/`` reads the encoding that several of them use.

A new decoder takes its memory from an ``Allowance``, and gives each record to a ``RecordCollector``
(``fixed_tables.py``), which builds its batches. :mod:`cratepy.protocols.decoding` defines allowances and batches, and
:mod:`cratepy.protocols.log_reader` finds the time, the severity and the fields of a log record. ``series_cache.py``
spares a decoder of metrics the labels of the series that it has seen before. See docs/architecture/telemetry.md.

A decoder does no I/O. It counts a bad record as refused, and goes on with the others::

    records = RecordCollector(schema, READINGS, allowance)
    for line in body.splitlines():
        try:
            records.add(READINGS, parse(line))
        except InvalidRecord as error:
            records.refuse(error)
    return records.build_batches(keys), records.outcome

Everything else is optional, and only makes a decoder faster. A table that names its ``series_columns`` gets rows of
series. A decoder that is called through ``Call.decode_logs`` runs within a work budget. The memory that it takes counts
as work, and it has to announce any other work with ``spend_work``. A shortcut, such as parsing a large body with NumPy,
declines what it does not recognize, and seeded tests compare it with the general path.
"""
