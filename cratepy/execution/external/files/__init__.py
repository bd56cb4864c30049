"""Reads and writes files for COPY and for table functions such as ``read_csv``.

Start with `copy_from.py`, `copy_to.py` or `scans.py`. `sources.py` finds files, `chunks.py` splits them into whole
records, and `inference.py` infers their columns. `formats/` has the parsers for CSV, JSON and Parquet, and `values/`
converts and infers the types of individual values.
"""
