"""Defines column statistics for the planner and for pg_stats. They affect the speed of a query, never its result."""

from __future__ import annotations

from collections.abc import Callable

from cratepy.support.records import dataclass


@dataclass(frozen=True, slots=True)
class ColumnStatistics:
    #: The minimum and maximum, for numbers and times only.
    bounds: tuple[float, float] | None
    null_fraction: float
    #: The number of distinct values. Infinite if values rarely repeat, which means as many as there are rows.
    distinct: float
    stored_bytes: float


#: A function that returns the statistics for (table uuid, column source), if there are any.
Statistics = Callable[[str, str], ColumnStatistics | None]


def no_statistics(table_uuid: str, source: str) -> None:
    """Return None for every column. This is the default source of statistics."""
    return
