"""What is known of the values of a column, for the planner and for pg_stats. It decides how fast a query is, never its answer."""

from __future__ import annotations

from collections.abc import Callable

from cratepy.records import dataclass


@dataclass(frozen=True, slots=True)
class ColumnStatistics:
    #: Of numbers and times only.
    bounds: tuple[float, float] | None
    null_share: float
    #: Infinite if values hardly repeat: then there are as many as rows.
    distinct: float
    stored_bytes: float


#: (table uuid, source of a column) → its statistics, if there are any.
Statistics = Callable[[str, str], ColumnStatistics | None]


def no_statistics(table_uuid: str, source: str) -> None:
    return None
