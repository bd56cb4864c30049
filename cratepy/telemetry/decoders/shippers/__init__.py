"""Decodes the protocols of log shippers into rows of the table that OTLP's log records have.

``loki.py``, ``bulk.py`` and ``json_lines.py`` each read a protocol. The last two carry JSON documents, which
``documents.py`` takes apart. ``usual_fields.py`` and ``times.py`` say what a field means, and ``records.py`` builds the
batch. A line is kept whenever it can be: what cannot be understood is stored as text or as an attribute.
"""
