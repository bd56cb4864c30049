"""Provides pg_timezone_names and pg_timezone_abbrevs."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from cratepy.execution.system.view import Provider, Row, SystemView
from cratepy.types import intervals
from cratepy.types.temporal import MICROS, MILLIS
from cratepy.types.time_zones import ABBREVIATIONS, ClockSetting, find_zone, zone_names


def _describe(setting: ClockSetting) -> Row:
    offset = intervals.pack(0, 0, setting.offset_s * MICROS.per_second)
    return {"abbrev": setting.abbreviation, "utc_offset": offset, "is_dst": setting.is_dst}


def _pg_timezone_names(view: SystemView) -> Iterator[Row]:
    """Yield a row for each zone of the database, with the offset that it has at the statement's start."""
    for name in sorted(zone_names().values()):
        if (zone := find_zone(name)) is not None:
            yield {"name": name, **_describe(zone.setting_at(view.context.now_ms, MILLIS))}


PROVIDERS: Final[Mapping[str, Provider]] = {
    "pg_timezone_abbrevs": lambda _view: map(
        _describe, sorted(ABBREVIATIONS.values(), key=lambda abbreviation: abbreviation.abbreviation)
    ),
    "pg_timezone_names": _pg_timezone_names,
}
