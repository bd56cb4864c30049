"""Searches a sorted side of a join, for ASOF joins and for joins on ranges.

See docs/architecture/queries.md#joins-on-ranges.

The right rows with equal join keys are a *group*. Each group is sorted, and a row's *position* is its index in that
order. A left row then matches a few *runs* of consecutive positions. Start at :mod:`.join_index`.
"""
