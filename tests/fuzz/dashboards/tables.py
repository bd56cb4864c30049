"""Generates the tables of a dashboard, their rollups, and the writes that change them between its queries.

::

    metrics   a row for each host and time, in several batches that are mostly in the order of time
    logs      messages with a full-text index, an exact index and a vector; one host has written most of them
    hosts     a small table to join
    archive   the first rows of ``metrics``, which cratepy reads from files

No two rows of ``metrics`` have the same host and time, so the last row of a host is certain. Doubles are quarters, so
their sums are exact in any order.
"""

from __future__ import annotations

import itertools
import json
import random
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any, Final

from tests.fuzz.databases import TABLE_SETTINGS
from tests.fuzz.marks import differing

#: Some names are prefixes of others, and some are too long to be stored inside a string view.
HOSTS: Final = (
    "db",
    "db-1",
    "db-2",
    "web-1",
    "web-10",
    "Web-2",
    "é-1",
    "",
    "worker-of-the-queue-1",
    "worker-of-the-queue-2",
)
REGIONS: Final = ("eu-central-frankfurt", "eu-west", "us-east-north-virginia")
RACKS: Final = ("a", "b", "rack-in-the-cellar")
SITES: Final = ("cellar", "roof", "yard")
LEVELS: Final = ("info", "warn", "error", "fatal")
SERVICES: Final = ("api", "auth", "authz", "billing", "cron")
STATUSES: Final = (200, 204, 404, 500, 503)
WORDS: Final = ("request", "done", "failed", "user", "disk", "timeout", "time", "retry", "full", "panic")
USAGES: Final = tuple(quarter / 4 for quarter in range(-8, 400, 3))
#: The columns that ``archive`` has too, with their types.
FLAT_COLUMNS: Final = {
    "id": "BIGINT",
    "ts": "TIMESTAMP({precision}) WITH TIME ZONE",
    "host": "TEXT",
    "region": "TEXT",
    "core": "INTEGER",
    "usage": "DOUBLE PRECISION",
    "requests": "BIGINT",
    "up": "BOOLEAN",
}
NAMES: Final = ("metrics", "logs", "hosts")
#: With columns of these names, ``logs`` gets filters of words. They have no words that its other columns lack.
_LOG_RECORD: Final = (
    "body TEXT GENERATED ALWAYS AS upper(message), severity_text TEXT GENERATED ALWAYS AS upper(level), "
    "attributes OBJECT, resource OBJECT, "
)
#: The vectors of ``logs`` are distinct points of a square with this side.
SQUARE: Final = 64
#: The first day, and the session's zone. Berlin's clocks change on the second day.
_BEGINNINGS: Final = (
    *(("2026-03-28", "UTC"), ("2026-03-28", "Europe/Berlin"), ("2026-10-24", "Europe/Berlin")),
    *(("2024-02-28", "UTC"), ("2024-02-28", "UTC"), ("1969-12-31", "UTC"), ("2025-12-31", "Asia/Kathmandu")),
)
_VALUES: Final = (
    "count(*) AS samples, count(usage) AS measured, sum(usage) AS total, avg(usage) AS mean, min(usage) AS low, "
    "max(usage) AS peak, sum(requests) AS served, max(core) AS top_core"
)


def truncate_in_utc(unit: str, time: str) -> str:
    """Return a bucket for the definition of a view, which PostgreSQL would compute in the zone of its reader."""
    return differing(f"date_trunc('{unit}', {time})", f"date_trunc('{unit}', {time}, 'UTC')")


#: The rollups, with those below them first. All have the columns ``ts`` and ``samples``.
VIEWS: Final = {
    "hourly": f"SELECT {truncate_in_utc('hour', 'ts')} AS ts, host, region, {_VALUES} FROM metrics GROUP BY 1, 2, 3",
    "daily_up": f"SELECT {truncate_in_utc('day', 'ts')} AS ts, host, {_VALUES} FROM metrics WHERE up GROUP BY 1, 2",
    "daily": (
        f"SELECT {truncate_in_utc('day', 'ts')} AS ts, host, sum(samples) AS samples, sum(total) AS total, "
        "max(peak) AS peak FROM hourly GROUP BY 1, 2"
    ),
    "by_site": (
        f"SELECT {truncate_in_utc('hour', 'ts')} AS ts, site, count(*) AS samples, sum(usage) AS total, "
        "max(usage) AS peak FROM metrics LEFT JOIN hosts ON name = host GROUP BY 1, 2"
    ),
    "log_counts": f"SELECT {truncate_in_utc('hour', 'ts')} AS ts, level, count(*) AS samples FROM logs GROUP BY 1, 2",
}


class Tables:
    """The design and the rows of the tables with a given number. Its methods return statements for all databases."""

    def __init__(self, number: int) -> None:
        self.chance = chance = random.Random(f"tables {number}")
        day, self.zone = chance.choice(_BEGINNINGS)
        self.start = datetime.fromisoformat(day).replace(tzinfo=UTC)
        self.step = timedelta(minutes=chance.choice((10, 20, 20, 45)))
        #: The number of steps that the first rows span.
        self.steps = chance.choice((80, 100, 140))
        self.precision = chance.choice((3, 3, 6))
        self.hosts = chance.sample(HOSTS, chance.choice((4, 6, 8)))
        self.is_partitioned = chance.random() < 0.5
        self.key = chance.choice(((), ("host", "ts"), () if self.is_partitioned else ("id",)))
        if "host" not in self.key and number % 2:
            self.key = ("id", "ts")  # With small blocks, such a table has a head.
        self.views = ["hourly", *chance.sample(list(VIEWS)[1:], 2)] if chance.random() < 0.75 else []
        self._null_share = chance.choice((0, 0.03, 0.03, 0.3))
        self._special_floats = chance.choice(((), (), (), (float("nan"), float("inf"), float("-inf"), -0.0)))
        self._has_log_records = number % 3 != 2
        self._ids = itertools.count()
        self._points = iter(chance.sample(range(SQUARE**2), 1_000))
        slots = [(step, host) for step in range(self.steps) for host in self.hosts]
        if "ts" not in self.key and self._null_share:
            slots += [(step, None) for step in range(0, self.steps, 9)] + [(None, host) for host in self.hosts[:2]]
        #: The steps and hosts that have no row yet. One host falls silent halfway.
        self._free = [slot for slot in slots if chance.random() < 0.1]
        self._free += [(step, self.hosts[-1]) for step in range(self.steps // 2, self.steps)]
        self._free = list(dict.fromkeys(self._free))
        free = set(self._free)
        self.rows = [self._make_metric(*slot) for slot in slots if slot not in free]
        self._next_step, self._log_count, self._shifts = self.steps, 0, 0

    def time_of(self, step: int) -> datetime:
        return self.start + step * self.step

    # --- the first statements ---

    def define(self, *, is_ours: bool) -> Iterator[str]:
        """Yield the statements that replace the tables by empty ones."""
        chance = random.Random(f"{self.rows[0]} {len(self.rows)}")
        columns = ", ".join(f"{name} {kind}" for name, kind in FLAT_COLUMNS.items()).format(precision=self.precision)
        time = FLAT_COLUMNS["ts"].format(precision=self.precision)
        logs = f"id BIGINT PRIMARY KEY, ts {time}, host TEXT, level TEXT, service TEXT, status INTEGER"
        hosts = f"name TEXT{chance.choice(('', ' PRIMARY KEY'))}, site TEXT, cores INTEGER"
        yield from (f"DROP TABLE IF EXISTS {name} CASCADE" for name in (*NAMES, "archive"))
        if not is_ours:
            yield f"CREATE TABLE metrics ({columns}, price NUMERIC(8, 2), tags JSONB)"
            yield f"CREATE TABLE logs ({logs}, message TEXT, embedding FLOAT8[])"
            yield f"CREATE TABLE hosts ({hosts})"
            yield f"CREATE TABLE archive ({columns})"
            yield f"INSERT INTO archive VALUES {_format_rows([row[: len(FLAT_COLUMNS)] for row in self.rows])}"
            return
        shards = chance.choice((1, 2, 2, 3, 3, 3))
        key = f", PRIMARY KEY ({', '.join(self.key)}{', day' * self.is_partitioned})" if self.key else ""
        routing = "BY (host) " if "id" not in self.key and chance.random() < 0.7 else ""
        settings = TABLE_SETTINGS.format(chance.choice(("0", "'0-1'")))
        yield (
            f"CREATE TABLE metrics ({columns}, price NUMERIC(8, 2), tags OBJECT AS (rack TEXT, slot INTEGER), "
            f"day {time} GENERATED ALWAYS AS date_trunc('day', ts){key}) CLUSTERED {routing}INTO {shards} SHARDS "
            f"{'PARTITIONED BY (day) ' * self.is_partitioned}WITH ({settings})"
        )
        # Replicas would have other segments, and so other scores.
        yield (
            f"CREATE TABLE logs ({logs}, message TEXT INDEX USING FULLTEXT, embedding FLOAT_VECTOR(2), "
            f"{_LOG_RECORD * self._has_log_records}"
            "INDEX by_service USING FULLTEXT (service) WITH (analyzer = 'keyword')) "
            f"CLUSTERED INTO {chance.choice((1, 2, 3))} SHARDS WITH ({TABLE_SETTINGS.format(0)})"
        )
        yield f"CREATE TABLE hosts ({hosts}) CLUSTERED BY (name) INTO {shards} SHARDS WITH ({settings})"

    def load(self) -> Iterator[str]:
        """Yield the statements that write the first rows. The caller refreshes after each, and may end a segment."""
        chance, rows = self.chance, list(self.rows)
        if chance.random() < 0.25:
            chance.shuffle(rows)
        ends = [0, *sorted(chance.sample(range(1, len(rows)), 2)), len(rows)]
        yield from (self._insert_metrics(rows[first:end]) for first, end in itertools.pairwise(ends))
        yield self._insert_logs(400, range(self.steps * 3 // 4))
        yield self._insert_logs(100, range(self.steps // 2, self.steps))
        known = [
            (name, self._or_null(chance.choice(SITES)), chance.randrange(5)) for name in HOSTS if name != self.hosts[1]
        ]
        yield f"INSERT INTO hosts VALUES {_format_rows(known)}"

    def define_views(self) -> Iterator[str]:
        for name in self.views:
            clauses = f"CLUSTERED INTO {self.chance.choice((1, 1, 2))} SHARDS WITH (\"refresh.every\" = 'never')"
            yield f"CREATE {differing(f'MATERIALIZED VIEW {name} {clauses}', f'VIEW {name}')} AS {VIEWS[name]}"

    # --- changes ---

    def change(self) -> Iterator[str]:
        """Yield some writes, among which views are refreshed and segments merged. The reference skips empty texts."""
        chance = self.chance
        writes = (self._add_metrics, self._add_metrics, self._delete_metrics, self._update_metrics, self._change_others)
        steps = [chance.choice(writes) for _ in range(chance.choice((1, 2, 3)))]
        steps += [self._refresh_view] * (chance.choice((0, 1, 1)) if self.views else 0)
        steps += [self._merge] * (chance.random() < 0.25)
        chance.shuffle(steps)
        return (step() for step in steps)

    def _add_metrics(self) -> str:
        """Return an INSERT of late rows or of the newest ones, which may begin a partition."""
        if self.chance.random() < 0.5 and len(self._free) > 20:
            self.chance.shuffle(self._free)
            slots = [self._free.pop() for _ in range(self.chance.choice((1, 3, 20)))]
        else:
            first = self._next_step + self.chance.choice((0, 0, 30))
            self._next_step = first + self.chance.choice((1, 2, 12))
            slots = [(step, host) for step in range(first, self._next_step) for host in self.hosts[:-1]]
        return self._insert_metrics([self._make_metric(*slot) for slot in slots])

    def _delete_metrics(self) -> str:
        return f"DELETE FROM metrics WHERE {self._choose_metrics()}"

    def _update_metrics(self) -> str:
        changes = ["usage = usage + 200", "usage = NULL", "region = 'moved'", "up = NOT up, requests = -requests"]
        if "ts" not in self.key and not self.is_partitioned:
            # Each shift has its own bit of milliseconds, so that no host gets a time twice.
            self._shifts += 1
            shift = f"{self.chance.choice((-30, -1, 2))} hours {2**self._shifts} milliseconds"
            changes += [f"ts = ts + INTERVAL '{shift}'"] * 2 * (self._shifts < 7)
        return f"UPDATE metrics SET {self.chance.choice(changes)} WHERE {self._choose_metrics()}"

    def _choose_metrics(self) -> str:
        chance, row = self.chance, self.chance.choice([row for row in self.rows if None not in row[:3]])
        return chance.choice(
            (
                f"host = '{row[2]}' AND ts >= '{row[1]}'",
                f"host = '{row[2]}' AND ts = '{row[1]}'",
                f"id = {row[0]}",
                f"id % 7 = {chance.randrange(7)}",
                f"ts >= '{row[1]}' AND ts < '{row[1] + 12 * self.step}'",
                f"ts >= '{self.time_of(self._next_step - 3)}'",
                f"ts < '{self.time_of(5)}'",
                "usage > 90",
                *[f"{differing('day', truncate_in_utc('day', 'ts'))} = '{self.start + timedelta(days=1)}'"]
                * (self.steps * self.step > timedelta(days=2)),
            )
        )

    def _change_others(self) -> str:
        chance = self.chance
        return chance.choice(
            (
                lambda: self._insert_logs(chance.choice((1, 30)), range(self._next_step)),
                lambda: f"DELETE FROM logs WHERE id % 5 = {chance.randrange(5)}",
                lambda: f"DELETE FROM logs WHERE level = '{chance.choice(LEVELS[1:])}'",
                lambda: (
                    f"UPDATE logs SET message = 'disk full', service = 'cron' WHERE id % 11 = {chance.randrange(11)}"
                ),
                lambda: f"UPDATE hosts SET site = '{chance.choice(SITES)}' WHERE name = '{chance.choice(self.hosts)}'",
                lambda: f"DELETE FROM hosts WHERE name = '{chance.choice(self.hosts)}'",
            )
        )()

    def _refresh_view(self) -> str:
        return differing(f"REFRESH MATERIALIZED VIEW {self.chance.choice(['hourly', *self.views])}", "")

    def _merge(self) -> str:
        return differing(f"OPTIMIZE TABLE {self.chance.choice(NAMES[:2])} WITH (max_num_segments = 1)", "")

    # --- rows ---

    def _or_null(self, given: Any) -> Any:
        return None if self.chance.random() < self._null_share else given

    def _make_metric(self, step: int | None, host: str | None) -> tuple[Any, ...]:
        """Return a row with the flat columns, the price and the tags."""
        chance, key = self.chance, next(self._ids)
        late = timedelta(microseconds=chance.choice((0, 0, 0, 0, 500_000, 250 if self.precision == 6 else 0)))
        tags = {"rack": chance.choice(RACKS), "slot": chance.randrange(6)}
        measured = (
            REGIONS[len(host or "") % len(REGIONS)],
            chance.randrange(4),
            chance.choice(self._special_floats if self._special_floats and chance.random() < 0.02 else USAGES),
            chance.choice((key // 8, key // 8, chance.randrange(5), 2**40)),
            chance.random() < 0.8,
            chance.randrange(-100, 2_000) / 100,
            json.dumps({name: tag for name, tag in tags.items() if self._or_null(tag) is not None}),
        )
        return key, None if step is None else self.time_of(step) + late, host, *map(self._or_null, measured)

    def _insert_metrics(self, rows: Sequence[Sequence[Any]]) -> str:
        return f"INSERT INTO metrics ({', '.join(FLAT_COLUMNS)}, price, tags) VALUES {_format_rows(rows)}"

    def _insert_logs(self, count: int, steps: range) -> str:
        chance, rows = self.chance, []

        def skewed(choices: Sequence[Any]) -> Any:
            return chance.choices(choices, [2.5**-place for place in range(len(choices))])[0]

        for step in sorted(chance.choices(steps, k=count)):
            words = chance.choices(WORDS, range(2 * len(WORDS), 0, -2), k=chance.randint(0, 5))
            point = divmod(next(self._points), SQUARE)
            fields = (skewed(self.hosts), skewed(LEVELS), skewed(SERVICES), skewed(STATUSES), " ".join(words), point)
            rows.append((self._log_count, self.time_of(step), *map(self._or_null, fields)))
            self._log_count += 1
        columns = "id, ts, host, level, service, status, message, embedding"
        return f"INSERT INTO logs ({columns}) VALUES {_format_rows(rows)}"


def _format_rows(rows: Sequence[Sequence[Any]]) -> str:
    return ", ".join(f"({', '.join(map(_format_value, row))})" for row in rows)


def _format_value(given: Any) -> str:
    match given:
        case None:
            return "NULL"
        case tuple():
            return f"ARRAY{list(given)}"
        case str() | datetime():
            return f"'{given}'"
        case float() if repr(given) in ("nan", "inf", "-inf", "-0.0"):
            return f"'{json.dumps(given)}'"
        case _:
            return str(given)
