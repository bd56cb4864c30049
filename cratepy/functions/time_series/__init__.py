"""Implements the functions for time series that follow TimescaleDB: buckets, gap filling, summaries and sketches.

Start with ``buckets``. ``gaps`` holds the internal functions of the plan that ``sql.analyze.query.gap_filling`` builds.
"""
