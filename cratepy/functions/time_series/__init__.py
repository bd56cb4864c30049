"""Implements the functions for time series that follow TimescaleDB: buckets, gap filling and counters.

Start with ``buckets``. ``gaps`` holds the internal functions of the plan that ``sql.analyze.query.gap_filling`` builds.
"""
