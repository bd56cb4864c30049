"""Decodes InfluxDB's line protocol. ``batches.py`` is the entry point, and ``parser.py`` splits the lines."""
