"""Looks up time zones, and converts timestamps and arrays of them between UTC and a zone's local time.

A zone is a table of the moments at which its clocks change. The table comes from a file of the IANA database
(RFC 8536), from a POSIX rule such as ``CET-1CEST,M3.5.0,M10.5.0/3``, or from both: a file ends with the rule for all
later years. A rule is expanded for 400 years, after which the calendar repeats.

Local times are resolved as in PostgreSQL (its manual, appendix B.2). A time that the clocks skip uses the offset from
before the change, and a time that occurs twice uses the offset from after it.

Python's ``zoneinfo`` converts one value at a time, and Arrow's kernels neither read POSIX rules nor resolve gaps as
PostgreSQL does.
"""

from __future__ import annotations

import bisect
import functools
import importlib.util
import re
import struct
import zoneinfo
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

import numpy as np

from cratepy.errors import BadRequest, SQLParseError
from cratepy.types.temporal import TimeUnit

#: The time zones that stay loaded, at up to 30 KiB each, and the longest name or POSIX rule of one.
TIME_ZONES_CACHED_MAX: Final = 1_024
TIME_ZONE_NAME_CHARS_MAX: Final = 255
#: The largest offset from UTC, as in Java and CrateDB.
OFFSET_MAX_S: Final = 18 * 3600
_DAY_S: Final = 86_400
_CYCLE_YEARS: Final = 400
_CYCLE_S: Final = 146_097 * _DAY_S
_FILE_NAME: Final = re.compile(r"[\w+-]+(?:/[\w+-]+)*", re.ASCII)
_FILE_HEADER: Final = struct.Struct(">4s16x6i")
_ISO_OFFSET: Final = re.compile(r"(?:UTC|GMT|UT)?([+-])([0-9]{1,2})(?::?([0-9]{2}))?", re.IGNORECASE)
_CLOCK: Final = r"[+-]?[0-9]{1,3}(?::[0-5]?[0-9]){0,2}"
_SETTING_OFFSET: Final = re.compile(
    rf"(?P<hours>[+-]?[0-9]{{1,2}}(?:\.[0-9]{{1,9}})?)|(?i:interval) *'(?P<clock>{_CLOCK})(?: *hours?)?'"
)
_DAY_OF_RULE: Final = r"M(?:1[0-2]|0?[1-9])\.[1-5]\.[0-6]|J?[0-9]{1,3}"
_POSIX_RULE: Final = re.compile(
    rf"(?P<standard><[A-Z0-9+:-]*>|[A-Z]*)(?P<offset>{_CLOCK})"
    rf"(?:(?P<summer><[A-Z0-9+:-]+>|[A-Z]+)(?P<summer_offset>{_CLOCK})?"
    rf"(?:,(?P<start>{_DAY_OF_RULE})(?:/(?P<start_time>{_CLOCK}))?"
    rf",(?P<end>{_DAY_OF_RULE})(?:/(?P<end_time>{_CLOCK}))?)?)?"
)


class ClockSetting(NamedTuple):
    """How a zone's clocks are set between two changes."""

    #: The seconds east of Greenwich.
    offset_s: int
    is_dst: bool
    abbreviation: str


_OTHER_SUMMER_TIMES: Final = ("BST", "CEST", "EEST", "MEST", "MESZ", "MSD")
#: The abbreviations that stand for a fixed offset. Ambiguous ones have the meaning that PostgreSQL gives them.
ABBREVIATIONS: Final = {
    name: ClockSetting(round(hours * 3600), name.endswith("DT") or name in _OTHER_SUMMER_TIMES, name)
    for hours, names in (
        (-10, "HST"), (-9, "AKST"), (-8, "AKDT PST"), (-7, "PDT MST"), (-6, "MDT CST"), (-5, "CDT EST COT PET"),
        (-4, "EDT AST BOT"), (-3.5, "NST"), (-3, "ADT BRT UYT"), (-2.5, "NDT"), (0, "UTC UCT UT GMT Z ZULU WET"),
        (1, "CET MET MEZ BST WAT"), (2, "CEST MEST MESZ EET IST SAST"), (3, "EEST EAT IDT MSK"), (3.5, "IRT"),
        (4, "MSD"), (4.5, "AFT"), (5, "PKT UZT"), (5.75, "NPT"), (6.5, "MMT"), (7, "ICT"), (8, "AWST HKT MYT PHT SGT"),
        (9, "JST KST"), (9.5, "ACST"), (10, "AEST"), (10.5, "ACDT"), (11, "AEDT"), (12, "NZST"), (13, "NZDT"),
    )
    for name in names.split()
}  # fmt: skip


class TimeZone:
    """A time zone. Its methods take one timestamp, or a non-empty NumPy array of them, as ticks of ``unit``."""

    def __init__(
        self,
        name: str,
        settings: Sequence[ClockSetting],
        changes_s: Any = (),
        indexes: Any = (0,),
        cycle_start_s: int | None = None,
    ) -> None:
        """Create a zone whose clocks change at the UTC moments ``changes_s``.

        ``indexes`` gives the setting before the first change and after each change. From ``cycle_start_s`` on, the
        changes repeat every 400 years.
        """
        self.name = name
        self.settings = tuple(settings)
        self._indexes = np.array(indexes, np.int64)
        self._offsets_s = np.array([setting.offset_s for setting in settings], np.int64)[self._indexes]
        self._changes_s = np.array(changes_s, np.int64)
        self._local_changes_s = self._changes_s + self._offsets_s[1:]
        self._cycle_start_s = cycle_start_s

    @property
    def is_utc(self) -> bool:
        """True if the zone's clocks have always shown UTC."""
        return not self._offsets_s.any()

    def to_local(self, timestamps: Any, unit: TimeUnit) -> Any:
        """Convert UTC timestamps to the times that the zone's clocks show."""
        return timestamps + self.offset_s(timestamps, unit) * unit.per_second

    def from_local(self, times: Any, unit: TimeUnit, *, prefers_earlier: bool = False) -> Any:
        """Convert local times to UTC timestamps. ``prefers_earlier`` selects the first of two occurrences."""
        changes_s = self._local_changes_s
        if prefers_earlier:
            changes_s = np.maximum(changes_s, self._changes_s + self._offsets_s[:-1])
        return times - self._look_up(self._offsets_s, changes_s, times, unit) * unit.per_second

    def offset_s(self, timestamps: Any, unit: TimeUnit) -> Any:
        """Return the seconds east of Greenwich at UTC timestamps. An array may give one number for all of them."""
        return self._look_up(self._offsets_s, self._changes_s, timestamps, unit)

    def setting_index(self, timestamps: Any, unit: TimeUnit) -> Any:
        """Return the index into ``settings`` at UTC timestamps. An array may give one number for all of them."""
        return self._look_up(self._indexes, self._changes_s, timestamps, unit)

    def setting_at(self, timestamp: int, unit: TimeUnit) -> ClockSetting:
        """Return the offset and the abbreviation that are in force at one UTC timestamp."""
        index: int = self.setting_index(timestamp, unit)
        return self.settings[index]

    def find_last_unaligned_change(self, step: int, unit: TimeUnit) -> int | None:
        """Return a timestamp after which every offset and every change of the clocks is a multiple of ``step`` ticks.

        Return None if there is none.
        """
        is_odd = self._offsets_s * unit.per_second % step != 0
        changes_s = self._changes_s[is_odd[:-1] | (self._changes_s * unit.per_second % step != 0)]
        last_s = int(changes_s[-1]) if len(changes_s) else -_CYCLE_S * 4
        is_repeated = self._cycle_start_s is not None and last_s > self._cycle_start_s
        return None if is_odd[-1] or is_repeated else last_s * unit.per_second

    def _look_up(self, table: np.ndarray, changes_s: np.ndarray, ticks: Any, unit: TimeUnit) -> Any:
        """Return the entries of ``table`` for the periods between ``changes_s`` that contain the timestamps."""
        changes: Any = changes_s.data
        start_s = self._cycle_start_s
        if not isinstance(ticks, np.ndarray):
            second = ticks // unit.per_second
            if start_s is not None and second > start_s:
                second = start_s + (second - start_s) % _CYCLE_S
            return int(table[bisect.bisect_right(changes, second)])
        first_s, last_s = int(ticks.min()) // unit.per_second, int(ticks.max()) // unit.per_second
        if start_s is not None and last_s >= start_s + _CYCLE_S:
            seconds: np.ndarray = ticks // unit.per_second
            seconds = np.where(seconds > start_s, start_s + (seconds - start_s) % _CYCLE_S, seconds)
            return table[changes_s.searchsorted(seconds, "right")]
        # The timestamps of a batch usually lie close together, with no change or a few changes between them.
        first, last = bisect.bisect_right(changes, first_s), bisect.bisect_right(changes, last_s)
        if first == last:
            return int(table[first])
        return table[first:][(changes_s[first:last] * unit.per_second).searchsorted(ticks, "right")]


UTC: Final = TimeZone("UTC", [ABBREVIATIONS["UTC"]])


def find_zone(name: str) -> TimeZone | None:
    """Return the zone with a name of the IANA database, in any case, or the zone of a POSIX rule; None if unknown.

    In a POSIX rule, such as ``UTC+3`` or ``+03:00``, a positive offset is *west* of Greenwich.
    """
    return _load_zone(name) if len(name) <= TIME_ZONE_NAME_CHARS_MAX else None


def find_zone_or_abbreviation(name: str) -> TimeZone | None:
    """Look up a zone like :func:`find_zone`, but try the abbreviations first, so that ``CET`` is always +01."""
    return _abbreviation_zone(name.upper()) if name.upper() in ABBREVIATIONS else find_zone(name)


def find_iso_zone(name: str) -> TimeZone | None:
    """Look up a zone for the functions that CrateDB has too, in which ``+03:00`` and ``UTC+3`` are *east* of Greenwich.

    A name of the database, such as ``CET``, has precedence over an abbreviation.
    """
    if (offset := _ISO_OFFSET.fullmatch(name)) is not None:
        return fixed_zone(int(f"{offset[1]}1") * (int(offset[2]) * 3600 + int(offset[3] or 0) * 60))
    return find_zone(name) or find_zone_or_abbreviation(name)


def require_zone(name: str) -> TimeZone:
    """Return the zone that a function's argument names (see :func:`find_zone_or_abbreviation`), or raise."""
    zone = find_zone_or_abbreviation(name)
    if zone is None:
        raise SQLParseError(f'time zone "{name}" not recognized')
    return zone


def require_iso_zone(name: str, message: str = "invalid time zone value '{}'") -> TimeZone:
    """Return the zone that :func:`find_iso_zone` finds, or raise SQLParseError with ``message`` about the name."""
    zone = find_iso_zone(name)
    if zone is None:
        raise SQLParseError(message.format(name))
    return zone


def unambiguous_name(zone: TimeZone) -> str:
    """Return the name by which :func:`require_zone` finds a zone of :func:`find_zone`, even if it is an abbreviation.

    As in POSIX, a colon in front of a name stands for a file of the database.
    """
    return f":{zone.name}" if zone.name.upper() in ABBREVIATIONS else zone.name


def parse_zone_setting(text: str) -> TimeZone:
    """Return the zone for a value of the setting ``timezone``, or raise BadRequest.

    Besides what :func:`find_zone` finds, that may be a number of hours or ``INTERVAL '…'``, both *east* of Greenwich.
    """
    if (offset := _SETTING_OFFSET.fullmatch(text.strip())) is None:
        zone = find_zone(text.strip()) or (UTC if text.upper() == "Z" else None)
    else:
        zone = fixed_zone(_parse_clock(offset["clock"]) if offset["clock"] else round(float(offset["hours"]) * 3600))
    if zone is None:
        raise BadRequest(f'invalid value for parameter "TimeZone": "{text[:TIME_ZONE_NAME_CHARS_MAX]}"')
    return zone


def session_zone(name: str) -> TimeZone | None:
    """Return the zone of a session whose setting ``timezone`` has this value, or None if that is the same as UTC."""
    return None if name == UTC.name or (zone := parse_zone_setting(name)).is_utc else zone


def fixed_zone(offset_s: int) -> TimeZone | None:
    """Return the zone that is always this many seconds east of Greenwich, or None if that is too much."""
    return find_zone(f"<{offset_text(offset_s)}>{offset_text(-offset_s)}")


def offset_text(offset_s: int) -> str:
    """Format an offset as PostgreSQL does: ``+02``, ``-03:30`` or ``+00:53:28``."""
    minutes, seconds = divmod(abs(offset_s), 60)
    text = f"{'-' if offset_s < 0 else '+'}{minutes // 60:02d}:{minutes % 60:02d}:{seconds:02d}"
    return text.removesuffix(":00").removesuffix(":00")


@functools.cache
def zone_names() -> dict[str, str]:
    """Return the names of the IANA database by their lower-case spelling."""
    return {name.lower(): name for name in (_package_directory() / "zones").read_text().split()}


@functools.cache
def _package_directory() -> Path:
    """Return the directory of the package ``tzdata``, which has a copy of the database."""
    spec = importlib.util.find_spec("tzdata")
    assert spec is not None
    assert spec.origin is not None
    return Path(spec.origin).parent


@functools.cache
def _abbreviation_zone(name: str) -> TimeZone:
    return TimeZone(name, [ABBREVIATIONS[name]])


@functools.lru_cache(TIME_ZONES_CACHED_MAX)
def _load_zone(written: str) -> TimeZone | None:
    """Read a zone from the system's database, or else from the package's, or else parse its name as a POSIX rule."""
    name = written.removeprefix(":")
    name = zone_names().get(name.lower(), name)
    for directory in (*zoneinfo.TZPATH, f"{_package_directory()}/zoneinfo") if _FILE_NAME.fullmatch(name) else ():
        try:
            data = Path(directory, name).read_bytes()
        except OSError:
            continue
        if data.startswith(b"TZif") and data[4]:
            return _parse_file(name, data)
    rule = _POSIX_RULE.fullmatch(written.upper())
    zone = None if rule is None else _apply_rule(rule.string, rule, [], np.array([], np.int64), [0])
    return (
        zone if zone is not None and all(abs(setting.offset_s) <= OFFSET_MAX_S for setting in zone.settings) else None
    )


def _parse_file(name: str, data: bytes) -> TimeZone:
    """Parse a TZif file of version 2 or later. Its first block, with 32-bit times, is skipped."""
    start = end = 0
    for width in (4, 8):
        _, utc_flags, standard_flags, leaps, changes, types, characters = _FILE_HEADER.unpack_from(data, end)
        start = end + _FILE_HEADER.size
        end = start + changes * (width + 1) + types * 6 + characters + leaps * (width + 4) + standard_flags + utc_flags
    changes_s = np.frombuffer(data, ">i8", changes, start).astype(np.int64)
    types_at = start + changes * 9
    names_at = types_at + types * 6
    settings = [
        ClockSetting(offset_s, is_dst, data[names_at + at : data.index(0, names_at + at)].decode())
        for offset_s, is_dst, at in struct.iter_unpack(">i?B", data[types_at:names_at])
    ]
    indexes = [0, *data[start + changes * 8 : types_at]]
    rule = _POSIX_RULE.fullmatch(data[end:].strip().decode())
    if rule is None or rule["summer"] is None:
        return TimeZone(name, settings, changes_s, indexes)
    return _apply_rule(name, rule, settings, changes_s, indexes)


def _apply_rule(
    name: str, rule: re.Match[str], settings: list[ClockSetting], changes_s: np.ndarray, indexes: list[int]
) -> TimeZone:
    """Return the zone that has the given changes and follows a POSIX rule after them, or else since 1900."""
    standard = ClockSetting(-_parse_clock(rule["offset"]), False, rule["standard"].strip("<>"))
    if rule["summer"] is None:
        return TimeZone(name, [standard])
    summer_s = -_parse_clock(rule["summer_offset"]) if rule["summer_offset"] else standard.offset_s + 3600
    summer = ClockSetting(summer_s, True, rule["summer"].strip("<>"))
    since = np.datetime64(int(changes_s[-1]), "s") if len(changes_s) else np.datetime64("1900", "s")
    years: np.ndarray = since.astype("M8[Y]") + np.arange(_CYCLE_YEARS + 4).astype("m8[Y]")
    # Without dates, the rule is that of the United States.
    starts_s = _rule_days(rule["start"] or "M3.2.0", years) * _DAY_S + _parse_clock(rule["start_time"] or "2")
    ends_s = _rule_days(rule["end"] or "M11.1.0", years) * _DAY_S + _parse_clock(rule["end_time"] or "2")
    added_s = np.concatenate([ends_s - summer.offset_s, starts_s - standard.offset_s])
    order = added_s.argsort(kind="stable")
    order = order[added_s[order] > since.astype(np.int64)]
    return TimeZone(
        name,
        [*settings, standard, summer],
        np.concatenate([changes_s, added_s[order]]),
        np.concatenate([indexes, len(settings) + order // len(years)]),
        int(years[2].astype("M8[s]").astype(np.int64)),
    )


def _rule_days(text: str, years: np.ndarray) -> Any:
    """Return the day since 1970 that a rule names in each year.

    ``M3.5.0`` is the last Sunday of March, ``J60`` is always 1 March, and a plain number counts from 0.
    """

    def first_day(month: int) -> Any:
        return (years.astype("M8[M]") + np.timedelta64(month - 1, "M")).astype("M8[D]").astype(np.int64)

    if text[0] == "M":
        month, week, weekday = map(int, text[1:].split("."))
        earliest = first_day(month + 1) - 7 if week == 5 else first_day(month) + 7 * (week - 1)
        return earliest + (weekday - earliest - 4) % 7  # 1970-01-01 was a Thursday.
    if text[0] == "J":
        return first_day(3) + int(text[1:]) - 60 if int(text[1:]) >= 60 else first_day(1) + int(text[1:]) - 1
    return first_day(1) + int(text)


def _parse_clock(text: str) -> int:
    """Parse ``[+-]hours[:minutes[:seconds]]`` into seconds."""
    seconds = sum(int(part) * size for part, size in zip(text.lstrip("+-").split(":"), (3600, 60, 1), strict=False))
    return -seconds if text[0] == "-" else seconds
