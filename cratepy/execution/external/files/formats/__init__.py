"""Parses chunks of CSV, JSON and Parquet files into table columns, and converts columns for Parquet export.

Each format has a `*_rows.py` module that returns a `ParsedBlock`; start with `parsed_block.py`. The other modules
detect dialects, find record boundaries and map types.
"""
