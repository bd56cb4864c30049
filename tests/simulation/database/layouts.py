"""Describes the kinds of tables: those that SQL declares, and those that the agents' protocols create.

Every table is a time series, so every step can work on every table. A row is identified by the name of its series and
its time. Besides those, it has one dynamic object and any number of other columns.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final

from tests.simulation.nodes.world import FIRST_WALL_MS

DAY_MS: Final = 86_400_000
#: The start of the day on which every history begins. Steps count their days from here.
FIRST_DAY_MS: Final = FIRST_WALL_MS // DAY_MS * DAY_MS
PARTITION_COLUMN: Final = "time_partition"
SERIES: Final = ("a", "b", "c", "d")

#: A row's series and its time in milliseconds.
RowKey = tuple[str, int]

_TAGS: Final = {"a": {"host": "a"}, "b": {"host": "b"}, "c": {"host": "c", "k": "red"}, "d": {"host": "d", "m": "blue"}}


@dataclass(frozen=True, kw_only=True)
class Layout:
    """The columns that identify a row, and the name of the object."""

    series_column: str
    #: The value of that column for each series. An agent's series id is a hash that must never change.
    series_values: Mapping[str, Any]
    object_column: str
    #: The keys of the object that an agent sends for each series.
    tags: Mapping[str, Mapping[str, Any]]
    #: Further columns of the primary key, with the value that they have in every row.
    constant_keys: Mapping[str, int] = field(default_factory=dict)
    #: Whether the table has a declared column ``value``.
    has_value: bool = False
    #: Whether the object keeps a value that does not fit the type of its key.
    keeps_conflicts: bool = False
    #: Whether the agent chooses the keys of the object for each row, and creates the table without a primary key.
    is_log: bool = False
    #: If series are grouped by their key ``instance``, the routing value of each, which must never change either.
    placements: Mapping[str, int] = field(default_factory=dict)

    def list_key_values(self, key: RowKey) -> dict[str, Any]:
        """Return the columns that a statement gives to identify a row."""
        return {self.series_column: self.series_values[key[0]], "time": key[1], **self.constant_keys}

    def find_series(self, value: Any) -> str:
        """Return the name of the series with this value of the series column, or else a description of the value."""
        return next((name for name, known in self.series_values.items() if known == value), f"unknown {value!r}")


def _name_series(*values: Any) -> dict[str, Any]:
    return dict(zip(SERIES, values, strict=True))


DECLARED: Final = Layout(
    series_column="sensor",
    series_values=_name_series(*SERIES),
    object_column="tags",
    tags={series: {**tags, "sensor": series} for series, tags in _TAGS.items()},
)
LINE_PROTOCOL: Final = Layout(
    series_column="series_id",
    series_values=_name_series(3388261130345605143, -256518056023806011, 7217733735689971913, 2900995064821225386),
    object_column="tags",
    tags=_TAGS,
    constant_keys={"time_nanos": 0},
)
REMOTE_WRITE: Final = Layout(
    series_column="series_id",
    series_values=_name_series(-5684362526652172755, -7221168894802008120, 6415587646882474178, 3642524960866991832),
    object_column="labels",
    tags=_TAGS,
    has_value=True,
    keeps_conflicts=True,
)
GROUPED_TARGETS: Final = "*:9100"
_TARGETS: Final = _name_series("one:9100", "two:9100", "one:9100", "large:8080")
GROUPED: Final = replace(
    REMOTE_WRITE,
    series_values=_name_series(-908067819213225902, 602432680433140019, -9221133721485373634, 7557407835415786037),
    tags={series: {**tags, "instance": _TARGETS[series]} for series, tags in _TAGS.items()},
    placements=_name_series(500413, 21680, 500413, 406069),
)
OTLP: Final = Layout(
    series_column="series_id",
    series_values=_name_series(-8988275391321938774, 4148370602112322760, -5902297684674554321, -2642548868079395274),
    object_column="attributes",
    tags={**_TAGS, "c": {"host": "c", "k": 1}, "d": {"host": "d", "k": 2.25}},
    constant_keys={"point_id": 0},
    has_value=True,
    keeps_conflicts=True,
)
LOGS: Final = Layout(
    series_column="service",
    series_values=_name_series(*SERIES),
    object_column="attributes",
    tags={series: {} for series in SERIES},
    keeps_conflicts=True,
    is_log=True,
)


def find_day(time_ms: int) -> int:
    """Return the number of the day of a time."""
    return (time_ms - FIRST_DAY_MS) // DAY_MS


def find_start_ms(day: int) -> int:
    """Return the time at which a day begins."""
    return FIRST_DAY_MS + day * DAY_MS
