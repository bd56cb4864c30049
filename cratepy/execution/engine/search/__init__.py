"""Searches a sorted side of a join, for ASOF joins and for joins on ranges.

See docs/architecture/queries.md#joins-on-ranges.
"""
