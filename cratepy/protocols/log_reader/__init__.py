"""The reader of log records, which shippers, OTLP and files share. It finds a record's time, message, severity and ids.

``records.py`` is its entry. It takes them from a record's fields (``usual_fields.py``, ``times.py``), and looks for
what is still missing in the body (``bodies.py``), which may be JSON, logfmt or a plain line (``line_heads.py``,
``time_notations.py``). ``details.py`` then adds the fields of well-known logs (``known_logs.py``) and the ids within a
line (``line_ids.py``). A body is never changed. See docs/architecture/telemetry.md#log-records.
"""
