"""Defines the tables, the rows and the dashboard queries. All of them are the same in every run."""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

import numpy as np
import pyarrow as pa

HOSTS: Final = 200
INTERVAL_MS: Final = 10_000
HOUR_MS: Final = 3_600_000
ROWS_PER_HOUR: Final = HOSTS * HOUR_MS // INTERVAL_MS
#: 2026-03-01 00:00 UTC.
START_MS: Final = 1_772_323_200_000

#: The number of different values of each tag.
TAGS: Final = {
    "hostname": HOSTS,
    "region": 9,
    "datacenter": 27,
    "rack": 100,
    "os": 3,
    "arch": 2,
    "team": 4,
    "service": 20,
    "service_version": 2,
    "service_environment": 3,
}
FIELDS: Final = tuple(
    f"usage_{name}"
    for name in ("user", "system", "idle", "nice", "iowait", "irq", "softirq", "steal", "guest", "guest_nice")
)

_PARTITIONING: Final = """day TIMESTAMP WITH TIME ZONE GENERATED ALWAYS AS date_trunc('day', ts))
    CLUSTERED INTO 4 SHARDS PARTITIONED BY (day)"""


@dataclass(frozen=True)
class Stream:
    """A kind of rows. ``create`` and ``insert`` have a ``{}`` for the name of the table."""

    create: str
    insert: str
    #: Returns the parameters of ``count`` rows, beginning with row number ``first``.
    rows: Callable[[int, int], list[list[Any]]]


def host_tags(host: int) -> dict[str, str]:
    chance = random.Random(host)
    return {name: f"{name}_{chance.randrange(count)}" for name, count in TAGS.items()} | {"hostname": f"host_{host}"}


_HOST_TAGS: Final = [host_tags(host) for host in range(HOSTS)]


def _metric_columns(first: int, count: int) -> tuple[Any, Any, Any]:
    """Return the timestamps, the host numbers and the fields (rows × fields). A row depends only on its number."""
    numbers = np.arange(first, first + count, dtype=np.int64)
    mixed = (numbers[:, None] * len(FIELDS) + np.arange(len(FIELDS))).astype(np.uint64)
    for factor in (0x9E3779B97F4A7C15, 0xBF58476D1CE4E5B9):
        mixed *= np.uint64(factor)
        mixed ^= mixed >> np.uint64(31)
    return START_MS + numbers // HOSTS * INTERVAL_MS, numbers % HOSTS, mixed % np.uint64(1001) / 10


def metric_rows(first: int, count: int) -> list[list[Any]]:
    times, hosts, fields = (column.tolist() for column in _metric_columns(first, count))
    return [[time, _HOST_TAGS[host], *values] for time, host, values in zip(times, hosts, fields, strict=True)]


def flat_metrics(first: int, count: int) -> pa.Table:
    """Return ``count`` metrics with a column for each tag, and times in milliseconds."""
    times, hosts, fields = _metric_columns(first, count)
    tags = pa.Table.from_pylist(_HOST_TAGS).take(hosts)
    return pa.table([times, *tags.columns, *fields.T], names=["ts", *TAGS, *FIELDS])


def log_rows(first: int, count: int) -> list[list[Any]]:
    chance, rows = random.Random(first), []
    for number in range(first, first + count):
        status = chance.choice((200, 200, 200, 200, 201, 304, 404, 500))
        path = f"/api/{chance.choice(('users', 'orders', 'items', 'carts'))}/{chance.randrange(100_000)}"
        took_ms = round(chance.expovariate(0.02), 1)
        attributes: dict[str, Any] = {
            "host": f"host_{chance.randrange(HOSTS)}",
            "http": {"method": chance.choice(("GET", "GET", "POST")), "status": status, "path": path},
            "duration_ms": took_ms,
        }
        if chance.random() < 0.3:
            attributes["user"] = {"id": chance.randrange(10_000)}
        if status == 500:
            attributes["error"] = chance.choice(("timeout", "connection refused", "out of memory"))
        level = "error" if status == 500 else "warn" if status == 404 else "info"
        message = f"request {path} finished with status {status} after {took_ms} ms"
        rows.append([START_MS + number * 50, level, message, attributes])
    return rows


_METRIC_PARAMETERS: Final = ", ".join(f"${number + 1}" for number in range(2 + len(FIELDS)))
METRICS: Final = Stream(
    f"""CREATE TABLE IF NOT EXISTS {{}} (ts TIMESTAMP WITH TIME ZONE NOT NULL,
    tags OBJECT AS ({", ".join(f"{name} TEXT" for name in TAGS)}),
    {", ".join(f"{name} DOUBLE PRECISION" for name in FIELDS)}, {_PARTITIONING}""",
    f"INSERT INTO {{}} (ts, tags, {', '.join(FIELDS)}) VALUES ({_METRIC_PARAMETERS})",
    metric_rows,
)
LOGS: Final = Stream(
    f"""CREATE TABLE IF NOT EXISTS {{}} (ts TIMESTAMP WITH TIME ZONE NOT NULL, level TEXT,
    message TEXT INDEX USING FULLTEXT, attributes OBJECT(DYNAMIC), {_PARTITIONING}""",
    "INSERT INTO {} (ts, level, message, attributes) VALUES ($1, $2, $3, $4)",
    log_rows,
)


@dataclass(frozen=True)
class Query:
    """A dashboard query over the table ``cpu``, and the largest share of DuckDB's time that it may take."""

    name: str
    template: str
    aim: float
    hosts: int = 1
    hours: int = 1

    def texts(self, chance: random.Random, hours: range) -> tuple[str, str]:
        """Return the query with random hosts and a random time range within ``hours``, for cratepy and for DuckDB."""
        span_ms = min(self.hours, len(hours)) * HOUR_MS
        start = START_MS + hours.start * HOUR_MS + chance.randrange(len(hours) * HOUR_MS - span_ms + 1)
        hosts = ", ".join(f"'host_{host}'" for host in chance.sample(range(HOSTS), self.hosts))
        ours = self.template.format(host="tags['hostname']", hosts=hosts, start=start, end=start + span_ms)
        times = {"start": f"epoch_ms({start})", "end": f"epoch_ms({start + span_ms})"}
        return ours, self.template.format(host="hostname", hosts=hosts, **times)


_RANGE: Final = "ts >= {start} AND ts < {end}"
_BY_MINUTE: Final = "SELECT date_trunc('minute', ts) AS minute, max(usage_user) FROM cpu WHERE "
_OF_HOSTS: Final = _BY_MINUTE + "{host} IN ({hosts}) AND " + _RANGE + " GROUP BY 1 ORDER BY 1"
QUERIES: Final = (
    Query("one host, one hour, by minute", _OF_HOSTS, 1),
    Query("eight hosts, one hour", _OF_HOSTS, 1, hosts=8),
    Query("one host, twelve hours", _OF_HOSTS, 0.5, hours=12),
    Query(
        "one host's rows above a threshold",
        "SELECT * FROM cpu WHERE usage_user > 90.0 AND {host} = {hosts} AND " + _RANGE,
        0.5,
        hours=12,
    ),
    Query("newest row of one host", "SELECT * FROM cpu WHERE {host} = {hosts} ORDER BY ts DESC LIMIT 1", 0.5),
    Query(
        "all hosts, twelve hours, by hour",
        "SELECT date_trunc('hour', ts) AS hour, {host}, avg(usage_user) FROM cpu WHERE "
        + _RANGE
        + " GROUP BY 1, 2 ORDER BY 1, 2",
        1,
        hours=12,
    ),
    Query("the last five minutes before a time", _BY_MINUTE + "ts < {end} GROUP BY 1 ORDER BY 1 DESC LIMIT 5", 1),
    Query("last point of every host", "SELECT {host}, max(ts), max_by(usage_user, ts) FROM cpu GROUP BY 1", 0.25),
)
#: The queries that concurrent dashboards send.
MIXED: Final = QUERIES[:5]
OF_ONE_HOST: Final = tuple(query for query in MIXED if query.hosts == 1)
