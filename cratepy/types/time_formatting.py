"""Formats intervals and times with a time zone, for PostgreSQL and HTTP clients and for casts to text.

Protocols and functions share this module so that they agree. The format is PostgreSQL's, except that an interval's time
is always printed, as in CrateDB. Where CrateDB prints intervals that PostgreSQL clients cannot parse (``-1 days
00:00:-01``), PostgreSQL's signs are used.
"""

from __future__ import annotations


def interval_text(value: list[int]) -> str:
    """Format an interval such as ``1 year 2 mons 3 days 04:05:06.700``.

    The time is always included. As in PostgreSQL, a positive field that follows a negative one gets a ``+``.
    """
    months, days, ms = value
    years = int(months / 12)
    parts: list[str] = []
    is_before_negative = False
    for amount, unit in ((years, "year"), (months - 12 * years, "mon"), (days, "day")):
        if amount:
            plus = "+" if is_before_negative and amount > 0 else ""
            parts.append(f"{plus}{amount} {unit}{'' if amount == 1 else 's'}")
            is_before_negative = amount < 0
    sign = "-" if ms < 0 else "+" if is_before_negative and ms > 0 else ""
    seconds, fraction = divmod(abs(ms), 1000)
    minutes, seconds = divmod(seconds, 60)
    hours, minutes = divmod(minutes, 60)
    parts.append(f"{sign}{hours:02d}:{minutes:02d}:{seconds:02d}{f'.{fraction:03d}' if fraction else ''}")
    return " ".join(parts)


def timetz_text(value: list[int]) -> str:
    """Format [microseconds of the day, seconds east of UTC] such as ``10:11:12.5+02:00``. UTC is printed as ``+00``."""
    micros, offset = value
    seconds, fraction = divmod(micros, 1_000_000)
    minutes, seconds = divmod(seconds, 60)
    hours, minutes = divmod(minutes, 60)
    text = f"{hours:02d}:{minutes:02d}:{seconds:02d}"
    if fraction:
        text += f".{fraction:06d}".rstrip("0")
    if offset == 0:
        return text + "+00"
    east = abs(offset)
    text += f"{'-' if offset < 0 else '+'}{east // 3600:02d}:{east // 60 % 60:02d}"
    return f"{text}:{east % 60:02d}" if east % 60 else text
