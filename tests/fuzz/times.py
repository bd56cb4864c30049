"""Generates queries over timestamps of both precisions, in a session whose time zone changes its clocks among the rows.

PostgreSQL lacks ``time_bucket`` and gap filling, so it gets the same query written with ``date_bin``,
``generate_series`` and subqueries.
"""

from __future__ import annotations

import random
import re
from datetime import UTC, datetime, timedelta
from typing import Final
from zoneinfo import ZoneInfo

from tests.fuzz.marks import differing, mark, optional, plain

TABLE: Final = "moments"
CREATE: Final = (
    f"CREATE TABLE {TABLE} (id INTEGER PRIMARY KEY, series INTEGER, reading DOUBLE PRECISION, ms TIMESTAMPTZ(3), "
    "us TIMESTAMP(6) WITH TIME ZONE, local_ms TIMESTAMP(3), local_us TIMESTAMP(6), pause INTERVAL)"
)
#: Each zone with moments at which its clocks changed, in UTC. They include half hours, midnights and a skipped day.
ZONES: Final = {
    "Europe/Berlin": ("2026-03-29 01:00", "2026-10-25 01:00", "2061-10-30 01:00"),
    "America/New_York": ("2026-03-08 07:00", "2026-11-01 06:00", "1967-10-29 06:00"),
    "Europe/London": ("2026-03-29 01:00", "2026-10-25 01:00"),
    "Australia/Lord_Howe": ("2026-04-04 15:00", "2026-10-03 15:30"),
    "America/Sao_Paulo": ("2018-11-04 03:00", "2019-02-17 02:00"),
    "America/Havana": ("2024-03-10 05:00", "2024-11-03 05:00"),
    "America/St_Johns": ("2026-03-08 05:30", "2026-11-01 04:30"),
    "Pacific/Chatham": ("2026-04-04 14:00", "2026-09-26 14:00"),
    "Pacific/Apia": ("2011-12-30 10:00",),
    "Asia/Kathmandu": ("1985-12-31 18:30",),
    "UTC": ("1970-01-01 00:00", "2024-03-01 00:00"),
}
_ROWS: Final = 16
_FINER: Final = re.compile(r"(\.\d{3})(?!000)\d{3}")
_INTERVALS: Final = (
    *("1 hour", "30 minutes", "24 hours", "36 hours", "1 day", "-1 day", "1 day 1 hour", "1 week", "1 month"),
    *("-1 year 2 days", "1.5 seconds", "-90 minutes"),
)
_FINE_INTERVALS: Final = ("200 microseconds", "1 day 0.000001 seconds")
_UNITS: Final = ("milliseconds", "second", "minute", "hour", "day", "week", "month", "quarter", "year")
_FIELDS: Final = ("year", "quarter", "month", "week", "day", "doy", "isodow", "isoyear", "hour", "minute")
_PATTERNS: Final = (
    *(
        "YYYY-MM-DD HH24:MI:SS.US",
        "yyyy-mm-dd hh12:mi am",
        "FMDay, FMDDth FMMonth YY",
        "IYYY-IW-ID IDDD",
        "Q WW W D DDD",
    ),
    *('Mon DD "at" SSSS MS', "J CC Y,YYY RM", "HH24:MI OF TZH:TZM TZ"),
)
_WIDTHS: Final = ("10 minutes", "25 minutes", "1 hour", "6 hours", "1 day", "1 week")
#: A multiple of every width. The origins for PostgreSQL lie before all rows, because some of its versions put a time
#: that is exactly on a boundary before the origin into the previous bucket.
_LONG_AGO: Final = "INTERVAL '840000 hours'"
_ORIGIN: Final = f"(TIMESTAMPTZ '2000-01-03Z' - {_LONG_AGO})"
_LOCAL_ORIGIN: Final = f"(TIMESTAMP '2000-01-03' - {_LONG_AGO})"


def setting(number: int) -> tuple[str, datetime]:
    """Return the session's zone for the tables with this number, and the moment that the rows surround."""
    zone = list(ZONES)[number % len(ZONES)]
    return zone, datetime.fromisoformat(random.Random(number).choice(ZONES[zone])).replace(tzinfo=UTC)


def random_rows(number: int) -> list[tuple[str, str]]:
    """Return the rows of the tables with this number, as (table name, row SQL) pairs."""
    chance, rows = random.Random(number), []
    queries = TimeQueries(chance, number)
    for key in range(_ROWS):
        values = [
            str(chance.randrange(3)),
            str(chance.randrange(40) / 4),
            *(queries.text(is_fine=is_fine, is_local=is_local) for is_local in (0, 1) for is_fine in (0, 1)),
            f"'{chance.choice(_INTERVALS)}'",
        ]
        rows.append((TABLE, f"({key}, {', '.join('NULL' if chance.random() < 0.1 else one for one in values)})"))
    return rows


class TimeQueries:
    """Generates one statement for the tables with a given number."""

    def __init__(self, chance: random.Random, number: int, is_postgres: bool = False) -> None:
        self.chance, self.is_postgres = chance, is_postgres
        self.zone, self.change = setting(number)
        #: In UTC, CrateDB's meaning prints no offset, and prefers a timestamp without a zone
        #: (docs/reference/differences.md).
        self.drops_zones = self.zone == "UTC" and not is_postgres

    def statement(self) -> str:
        forms = (self._select, self._select, self._select, self._grouped, self._joined, self._buckets, self._gaps)
        return self.chance.choice(forms)()

    def text(self, *, is_fine: bool, is_local: bool) -> str:
        """Return a string literal for a time near the change: with an offset, or as the zone's clocks might show it."""
        chance = self.chance
        minutes = chance.choice(
            (0, 15 * chance.randint(-10, 10), chance.randint(-150, 150), chance.randint(-3000, 3000))
        )
        micros = chance.choice((0, 0, -1, 1, 200, 999_999)) * (1 if is_fine else 1000)
        start = self.change
        if is_local:
            start = (start - timedelta(seconds=1)).astimezone(ZoneInfo(self.zone)).replace(tzinfo=None)
            start += timedelta(seconds=1)
        return f"'{start + timedelta(minutes=minutes, microseconds=micros)}'"

    # --- statements ---

    def _select(self) -> str:
        items = "".join(optional(f", {self.expression()}") for _ in range(3))
        where = optional(f" WHERE {self.condition(1)}") if self.chance.random() < 0.4 else ""
        return f"SELECT id{items} FROM {TABLE}{where}"

    def _grouped(self) -> str:
        key = self.chance.choice((self.instant, self.local, self.day))(1)
        value, time = self.instant(1), self.chance.choice(("ms", "us"))
        name, direction = self.chance.choice((("first", ""), ("last", " DESC")))
        # Rows with equal times have equal values here, so the choice among them does not matter.
        shown = f"{time}::timestamp" if self.drops_zones else time
        edge = differing(
            f"{name}(CAST({time} AS TEXT), {time})",
            f"(array_agg(CAST({shown} AS TEXT) ORDER BY {time}{direction} NULLS LAST))[1]",
        )
        items = optional(f", min({value})") + optional(f", count(DISTINCT {self.local(1)})") + optional(f", {edge}")
        return f"SELECT {key}, count(*){items} FROM {TABLE} GROUP BY 1"

    def _joined(self) -> str:
        left, right = (self.chance.choice(("ms", "us", "local_ms", "local_us")) for _ in range(2))
        if self.chance.random() < 0.3:
            operator = self.chance.choice(("UNION", "INTERSECT", "EXCEPT ALL"))
            if self.drops_zones and "local" in left + right:
                left, right = (differing(one, f"{one}::timestamp") for one in (left, right))
            return f"SELECT {left} FROM {TABLE} {operator} SELECT {right} FROM {TABLE}"
        operator = self.chance.choice(("=", "=", "<", ">="))
        return (
            f"SELECT a.id, count(b.id) FROM {TABLE} a LEFT JOIN {TABLE} b ON a.{left} {operator} b.{right} GROUP BY 1"
        )

    def _buckets(self) -> str:
        chance, time = self.chance, self.chance.choice(("ms", "us"))
        width, shift = f"'{chance.choice(_WIDTHS)}'", f"INTERVAL '{chance.choice(('5 minutes', '-2 hours'))}'"
        origin = f"CAST({self.text(is_fine=time == 'us', is_local=False)} AS TIMESTAMP(6) WITH TIME ZONE)"
        unit, months = chance.choice((("month", 1), ("quarter", 3), ("year", 12)))
        zone = f"'{chance.choice(list(ZONES))}'"
        days = chance.choice(("'1 day'", "'2 days'", "'1 week'"))
        ours, reference = chance.choice(
            (
                (f"time_bucket({width}, {time})", f"date_bin({width}, {time}, {_ORIGIN})"),
                (f"time_bucket({width}, local_{time})", f"date_bin({width}, local_{time}, {_LOCAL_ORIGIN})"),
                (f"time_bucket({width}, {time}, {shift})", f"date_bin({width}, {time}, {_ORIGIN} + {shift})"),
                (
                    f"time_bucket({width}, {time}, origin => {origin})",
                    f"date_bin({width}, {time}, {origin} - {_LONG_AGO})",
                ),
                (f"time_bucket('{months} months', {time})", f"date_trunc('{unit}', {time}, 'UTC')"),
                (
                    f"CAST(timezone({zone}, time_bucket({days}, {time}, {zone})) AS DATE)",
                    f"CAST(date_bin({days}, timezone({zone}, {time}), {_LOCAL_ORIGIN}) AS DATE)",
                ),
            )
        )
        where = optional(f" WHERE {differing(ours, reference)} IS NOT NULL")
        return f"SELECT {differing(ours, reference)}, count(*), sum(reading) FROM {TABLE}{where} GROUP BY 1"

    def _gaps(self) -> str:
        chance, time = self.chance, self.chance.choice(("ms", "us"))
        width = chance.choice(_WIDTHS[:5])
        start, finish = sorted(self.text(is_fine=False, is_local=False) for _ in range(2))
        is_keyed, is_bounded = chance.random() < 0.5, chance.random() < 0.5
        where = f"{time} >= {start} AND {time} < {finish}" if is_bounded else f"{time} IS NOT NULL"
        key = "series" if is_keyed else "0"
        bucket = f"time_bucket_gapfill('{width}', {time}{'' if is_bounded else f', {start}, {finish}'})"
        ours = (
            f"SELECT {bucket}, {key}, count(*), locf(max(reading)), locf(max(reading), -1, true), "
            f"interpolate(max(reading)) FROM {TABLE} WHERE {where} GROUP BY 1{', 2' if is_keyed else ''}"
        )

        def nearest(value: str, operator: str, more: str = "") -> str:
            return (
                f"(SELECT {value} FROM g WHERE g.k IS NOT DISTINCT FROM f.k AND g.b {operator} f.b{more} "
                f"ORDER BY g.b {'DESC' if '<' in operator else ''} LIMIT 1)"
            )

        before, after = (
            nearest("extract(epoch FROM f.b) - extract(epoch FROM g.b)", "<"),
            nearest("extract(epoch FROM g.b) - extract(epoch FROM f.b)", ">"),
        )
        step = "24 hours" if width == "1 day" else width
        keys = "(SELECT DISTINCT k FROM g)" if is_keyed else "(SELECT 0 AS k)"
        reference = (
            f"WITH g AS (SELECT date_bin('{width}', {time}, {_ORIGIN}) AS b, {key} AS k, count(*) AS n, "
            f"max(reading) AS v FROM {TABLE} WHERE {where} GROUP BY 1, 2), "
            f"f AS (SELECT b, k FROM g UNION SELECT b, k FROM {keys} s, generate_series("
            f"date_bin('{width}', TIMESTAMPTZ {start}, {_ORIGIN}), {finish}, '{step}') b "
            f"WHERE b < {finish} AND TIMESTAMPTZ {start} < {finish}) "
            f"SELECT f.b, f.k, o.n, {nearest('v', '<=')}, coalesce({nearest('v', '<=', ' AND v IS NOT NULL')}, -1), "
            f"CASE WHEN o.n > 0 THEN o.v ELSE ({nearest('v', '<')} * {after} + {nearest('v', '>')} * {before}) "
            f"/ ({before} + {after}) END FROM f LEFT JOIN g o ON o.b = f.b AND o.k IS NOT DISTINCT FROM f.k"
        )
        return differing(ours, reference)

    # --- expressions ---

    def expression(self) -> str:
        makers = (self.instant, self.local, self.number, self.string, self.condition, self.day, self.duration)
        return self.chance.choice(makers)(2)

    def _pick(self, kind: str, depth: int, leaves: tuple[str, ...], *makers) -> str:
        is_leaf = depth <= 0 or self.chance.random() < 0.15
        return mark(kind, self.chance.choice(leaves) if is_leaf else self.chance.choice(makers)(depth - 1))

    def _word(self, words) -> str:
        return f"'{self.chance.choice(list(words))}'"

    def _step(self) -> str:
        return "pause" if self.chance.random() < 0.2 else f"INTERVAL {self._word((*_INTERVALS, *_FINE_INTERVALS))}"

    def _sign(self) -> str:
        return self.chance.choice("+-")

    def instant(self, depth: int) -> str:
        written = self.text(is_fine=False, is_local=self.chance.random() < 0.5)
        return self._pick(
            "instant",
            depth,
            ("ms", "us", "ms", "us", f"CAST({written} AS TIMESTAMPTZ)"),
            lambda d: f"({self.instant(d)} {self._sign()} {self._step()})",
            lambda d: f"date_trunc({self._word(_UNITS)}, {self.instant(d)})",
            lambda d: f"date_trunc({self._word(_UNITS)}, {self.instant(d)}, {self._word(ZONES)})",
            lambda d: f"date_bin({self._word(_WIDTHS[2:])}, {self.instant(d)}, '1900-01-01Z')",
            lambda d: f"({self.local(d)} AT TIME ZONE {self._word(ZONES)})",
            lambda d: f"CAST({self.local(d)} AS TIMESTAMP(6) WITH TIME ZONE)",
            lambda d: f"CAST({self.day(d)} AS TIMESTAMPTZ)",
            lambda d: f"{self.chance.choice(('coalesce', 'greatest'))}({self.instant(d)}, {self.instant(d)})",
            lambda d: f"to_timestamp(to_char({self.local(d)}, '{_PATTERNS[0]}'), '{_PATTERNS[0]}')",
        )

    def local(self, depth: int) -> str:
        return self._pick(
            "local",
            depth,
            ("local_ms", "local_us"),
            lambda d: f"({self.local(d)} {self._sign()} {self._step()})",
            lambda d: f"({self.instant(d)} AT TIME ZONE {self._word(ZONES)})",
            lambda d: f"CAST({self.instant(d)} AS TIMESTAMP(6))",
            lambda d: f"CASE WHEN {self.condition(d)} THEN {self.local(d)} ELSE {self.local(d)} END",
        )

    def day(self, depth: int) -> str:
        return mark("day", f"CAST({self.chance.choice((self.instant, self.local))(depth - 1)} AS DATE)")

    def duration(self, depth: int) -> str:
        time = self.chance.choice((self.instant, self.local))
        factor = self.chance.choice(("", "", " * 1.5", " / 4"))
        return f"(({time(depth - 1)} - {time(depth - 1)}){factor})"

    def number(self, depth: int) -> str:
        if self.chance.random() < 0.2:
            return f"extract({self.chance.choice(('timezone', 'timezone_hour'))} FROM {self.instant(depth - 1)})"
        time = self.chance.choice((self.instant, self.local, self.instant))(depth - 1)
        return f"extract({self.chance.choice((*_FIELDS, 'microseconds'))} FROM {time})"

    def string(self, depth: int) -> str:
        return f"to_char({self.chance.choice((self.instant, self.local))(depth - 1)}, {self._word(_PATTERNS)})"

    def condition(self, depth: int) -> str:
        chance = self.chance
        left = chance.choice((self.instant, self.instant, self.local))(depth)
        written = self.text(is_fine=chance.random() < 0.5, is_local=True)
        right = chance.choice((written, written, self.instant(depth - 1), self.local(depth - 1), self.day(depth - 1)))
        if right is written and not self.is_postgres and (finer := _FINER.search(written)):
            # With CrateDB's compatibility a string gets the precision of the other side, so PostgreSQL is given what
            # remains of it. The precision of a computed time is not known here, so the string gets a type instead.
            if plain(left) in ("ms", "local_ms"):
                left, right = plain(left), differing(written, written.replace(finer[0], finer[1]))
            elif plain(left) not in ("us", "local_us"):
                right = f"CAST({written} AS TIMESTAMP(6){' WITH TIME ZONE' * left.startswith('⟦instant')})"
        return mark("boolean", f"({left} {chance.choice(('=', '<', '<=', '>', '>=', '<>'))} {right})")
