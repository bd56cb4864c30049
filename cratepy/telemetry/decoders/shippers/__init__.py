"""Decodes the protocols of log shippers into rows of the table that OTLP's log records have.

``loki.py``, ``bulk.py`` and ``json_lines.py`` each read a protocol. The last two carry JSON documents, which
``documents.py`` takes apart. ``usual_fields.py`` and ``times.py`` say what a field means, and ``records.py`` builds the
batch. A line is kept whenever it can be: what cannot be understood is stored as text or as an attribute.

Some shippers need special care. Beats and Logstash do not start unless templates and policies are acknowledged, so the
node accepts and ignores those. Their API has a prefix, because an index can be named like any other route. rsyslog
8.2302 drops a batch after any 503 and retries only after a failed transfer, so it gets a reply with an invalid chunk. A
node at its limit of connections answers before it can recognize rsyslog, which then loses that batch.
"""
