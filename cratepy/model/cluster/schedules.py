"""Computes the times of a schedule, which is an interval such as ``1 hour`` or a cron expression in a time zone.

``cronsim`` evaluates cron expressions as Debian's cron does, also when clocks change for daylight saving time.
"""

from __future__ import annotations

from datetime import UTC, datetime, tzinfo
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from cratepy.errors import SQLParseError
from cratepy.model.catalog.retention import parse_age_ms

_CRON_FIELDS = 5


def find_next_slot(schedule: str, time_zone: str | None, *, after_ms: int) -> int:
    """Return the first time of the schedule after the given one. An interval is counted from that time.

    Raises SQLParseError if the schedule or the time zone is invalid.
    """
    if len(schedule.split()) == _CRON_FIELDS:
        return _find_cron_slot(schedule, _load_zone(time_zone), after_ms)
    try:
        interval_ms = parse_age_ms("schedule", schedule)
    except SQLParseError:
        raise _invalid(schedule, "write an interval like '1 hour', or five cron fields like '30 2 * * *'") from None
    if time_zone is not None:
        raise SQLParseError("Setting 'time_zone' applies only to a schedule that is a cron expression")
    assert interval_ms is not None
    return after_ms + interval_ms


def advance_slot(schedule: str, time_zone: str | None, *, slot_ms: int, now_ms: int) -> int:
    """Return the time of the next execution, when one begins now and ``slot_ms`` was to be the time of the next.

    An early execution leaves that time as it is. One that is a little late keeps the rhythm of an interval. After a
    longer delay the schedule starts again from now, so missed executions are not made up for.
    """
    from_now = find_next_slot(schedule, time_zone, after_ms=now_ms)
    if now_ms < slot_ms:
        return min(slot_ms, from_now)
    following = find_next_slot(schedule, time_zone, after_ms=slot_ms)
    return following if now_ms - slot_ms < following - now_ms else from_now


def _find_cron_slot(schedule: str, zone: tzinfo, after_ms: int) -> int:
    from cronsim import CronSim, CronSimError  # Most nodes never need it.

    try:
        for slot in CronSim(schedule, datetime.fromtimestamp(after_ms // 1000, zone)):
            # In the hour that is repeated when clocks go back, the first result can be in the past.
            if (slot_ms := int(slot.timestamp()) * 1000) > after_ms:
                return slot_ms
    except (CronSimError, ValueError, TypeError) as error:
        raise _invalid(schedule, str(error)) from None
    raise _invalid(schedule, "no date matches it")


def _load_zone(name: str | None) -> tzinfo:
    try:
        return UTC if name is None else ZoneInfo(name)
    except ZoneInfoNotFoundError, ValueError, OSError:
        raise SQLParseError(f"Time zone '{name}' is not known: write a name like 'Europe/Berlin'") from None


def _invalid(schedule: str, reason: str) -> SQLParseError:
    return SQLParseError(f"Failed to parse value [{schedule}] for setting [schedule]: {reason}")
