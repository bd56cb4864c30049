"""Decodes Prometheus' remote write (``remote_write.py``), and answers its remote read (``remote_read.py``)."""
