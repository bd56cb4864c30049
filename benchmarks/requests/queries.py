"""Defines the queries, and writes each of them in many equivalent ways."""

from __future__ import annotations

import datetime
import random
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

from benchmarks.machine_data.workload import FIELDS, HOUR_MS, INTERVAL_MS, START_MS
from benchmarks.requests.clients import SUPERUSER, USER, Route, Statement
from benchmarks.requests.tables import DELETED, PLAIN, ROLLED_UP, Table

_UNIT_SECONDS: Final = {"minute": 60, "hour": 3600}
_WORDS: Final = ("users", "orders", "items", "carts")


@dataclass(frozen=True, kw_only=True)
class Query:
    """A query whose text has gaps for the parts that can be spelled in several ways."""

    name: str
    table: str
    #: The gaps are ``{bucket}``, ``{source}``, ``{devices}`` and ``{where}``.
    text: str
    #: The number of series that it asks for, and the length of its time range. Zero means no such condition.
    series: int = 0
    hours: int = 0
    #: A further condition. Its gaps are ``{value}``, which is one of ``values``, and ``{word}``, a search for it.
    condition: str = ""
    values: Sequence[Any] = (None,)
    unit: str = "minute"

    @property
    def is_ordered(self) -> bool:
        return "ORDER BY" in self.text


_BY_MINUTE: Final = "SELECT {bucket} AS minute, max(usage_user) FROM {source} WHERE {where} GROUP BY 1 ORDER BY 1"
_METRICS: Final = f"SELECT ts, tags, {', '.join(FIELDS)} FROM {{source}} WHERE {{where}}"
_CELSIUS: Final = "payload['air']['temperature']"
HOUR: Final = Query(name="one host's hour", table="cpu", text=_BY_MINUTE, series=1, hours=1)
TWELVE_HOURS: Final = replace(HOUR, name="one host's twelve hours", hours=12)
THRESHOLD: Final = replace(
    TWELVE_HOURS,
    name="one host's rows above a threshold",
    text=_METRICS,
    condition="usage_user > {value}",
    values=(90.0,),
)
LAST_TEN: Final = Query(
    name="a device's last ten rows",
    table="readings",
    text="SELECT ts, site, payload FROM {source} WHERE {where} ORDER BY ts DESC LIMIT 10",
    series=1,
)
LAG: Final = Query(
    name="a device's day with lag()",
    table="readings",
    text=f"SELECT ts, {_CELSIUS} - lag({_CELSIUS}) OVER (ORDER BY ts) FROM {{source}} WHERE {{where}} ORDER BY ts",
    series=1,
    hours=24,
)
JOINED: Final = Query(
    name="rare rows joined to devices",
    table="readings",
    text="SELECT model, count(*) FROM {source} JOIN {devices} ON name = device WHERE {where} GROUP BY 1 ORDER BY 1",
    hours=24,
    condition="payload['error']['code'] = {value}",
    values=range(100, 107),
)
NEWEST_LINES: Final = Query(
    name="the newest 100 lines with a word",
    table="logs",
    text="SELECT ts, host, level, message FROM {source} WHERE {where} ORDER BY ts DESC LIMIT 100",
    hours=24,
    condition="{word}",
    values=_WORDS,
)
LINES_BY_HOUR: Final = replace(
    NEWEST_LINES,
    name="a word by hour",
    text="SELECT {bucket} AS hour, count(*) FROM {source} WHERE {where} GROUP BY 1 ORDER BY 1",
    unit="hour",
)
QUERIES: Final = (
    HOUR,
    replace(HOUR, name="eight hosts' hour", series=8),
    TWELVE_HOURS,
    THRESHOLD,
    Query(name="one host's newest row", table="cpu", text=f"{_METRICS} ORDER BY ts DESC LIMIT 1", series=1),
    LAST_TEN,
    LAG,
    JOINED,
    NEWEST_LINES,
    LINES_BY_HOUR,
)


def _moment(time_ms: int) -> datetime.datetime:
    return datetime.datetime.fromtimestamp(time_ms / 1000, datetime.UTC)


def _iso(time_ms: int) -> str:
    return _moment(time_ms).isoformat(timespec="milliseconds").replace("+00:00", "Z")


def _naive(time_ms: int) -> str:
    return _iso(time_ms).replace("T", " ").removesuffix("Z")


def _age(time_ms: int) -> str:
    return f"{round(time.time() - time_ms / 1000)} seconds"


@dataclass(frozen=True)
class Spelling:
    """A way of writing and sending a query. The defaults are the plainest one."""

    name: str
    route: Route = Route.SIMPLE
    has_parameters: bool = False
    user: str = SUPERUSER
    setup: tuple[str, ...] = ()
    schema: str = PLAIN
    #: Turns milliseconds since the epoch into the value that is sent, and puts that value into an expression.
    to_time: Callable[[int], Any] = _iso
    time: str = "{}"
    #: No row lies on a bound of the range, so it does not matter whether the bounds are included.
    range: str = "ts >= {} AND ts < {}"
    bucket: str = "date_trunc('{unit}', ts)"
    #: The factor that turns the bucket's value into milliseconds, if that is a number.
    bucket_factor: int = 1
    #: The condition on the series. It has one of the gaps ``{list}``, ``{array}``, ``{choice}`` and ``{either}``.
    series: str = "{tag} IN ({list})"
    #: The most names that are added to the list, which then changes its length. No series has these names.
    unknown_series_max: int = 0
    word: str = "MATCH(message, {})"
    source: str = "{table}"
    #: The whole statement. With the gap ``{where}``, it applies the conditions instead of the query.
    statement: str = "{query}"
    #: A condition that is added to the others.
    extra: str = ""


PLAINEST: Final = Spelling("literals")
PREPARED: Final = Spelling("parameters, prepared", Route.PREPARED, has_parameters=True, to_time=_moment)
OVER_HTTP: Final = Spelling("literals over HTTP", Route.HTTP)
FOR_DUCKDB: Final = Spelling("DuckDB", has_parameters=True, to_time=_naive, time="{}::timestamp", word="")
_POSTGRES: Final = ("SET compatibility = 'postgres'",)
_BERLIN: Final = ("SET TIME ZONE 'Europe/Berlin'",)
_GRAFANA: Final = Spelling(
    "Grafana's macros",
    range="ts BETWEEN {} AND {}",
    bucket="floor(extract(epoch from ts)/{seconds})*{seconds}",
    bucket_factor=1000,
)
_AGO: Final = Spelling("now() - interval", to_time=_age, time="now() - interval {}")
SPELLINGS: Final = (
    PLAINEST,
    OVER_HTTP,
    Spelling("literals, unnamed statement", Route.UNNAMED),
    PREPARED,
    replace(PREPARED, name="parameters over HTTP", route=Route.HTTP, to_time=int),
    replace(PREPARED, name="parameters, unnamed statement", route=Route.UNNAMED),
    replace(PREPARED, name="parameters with declared types", route=Route.TYPED),
    replace(PREPARED, name="parameters with casts", time="{}::timestamptz"),
    replace(PREPARED, name="parameter = ANY(array)", route=Route.HTTP, to_time=int, series="{tag} = ANY({array})"),
    replace(PREPARED, name="parameters, to_timestamp", to_time=lambda ms: ms / 1000, time="to_timestamp({})"),
    replace(PREPARED, name="parameters, now() - interval", to_time=_age, time="now() - {}::interval"),
    Spelling("milliseconds", to_time=int),
    Spelling("casts with ::", time="{}::timestamptz"),
    Spelling("casts with CAST", time="CAST({} AS TIMESTAMP WITH TIME ZONE)"),
    Spelling("timestamps without a zone", to_time=_naive, time="TIMESTAMP {}"),
    Spelling("AT TIME ZONE", to_time=_naive, time="TIMESTAMP {} AT TIME ZONE 'UTC'"),
    Spelling("to_timestamp", to_time=lambda ms: ms // 1000, time="to_timestamp({})"),
    Spelling("a time plus an interval", to_time=lambda ms: _iso(ms - HOUR_MS), time="{}::timestamptz + interval '1h'"),
    _AGO,
    replace(_AGO, name="current_timestamp - cast", time="current_timestamp - {}::interval"),
    Spelling("BETWEEN", range="ts BETWEEN {} AND {}"),
    Spelling("values on the left", range="{} <= ts AND {} > ts", series="({either})"),
    Spelling("NOT", range="NOT (ts < {} OR ts >= {})"),
    Spelling("a range of epochs", to_time=lambda ms: ms // 1000, range="extract(epoch from ts) BETWEEN {} AND {}"),
    Spelling("a cast of the time column", range="ts::timestamp >= {} AND ts::timestamp < {}", to_time=_naive),
    _GRAFANA,
    replace(_GRAFANA, name="Grafana's macros, postgres", setup=_POSTGRES, user=USER),
    Spelling("time_bucket", bucket="time_bucket('{seconds}s', ts)"),
    Spelling("date_bin", bucket="date_bin(interval '1 {unit}', ts, timestamptz '2000-01-01 00:00Z')"),
    Spelling("to_timestamp of epochs", bucket="to_timestamp(floor(extract(epoch from ts) / {seconds}) * {seconds})"),
    Spelling("integer division", bucket="ts::bigint / {seconds}000 * {seconds}000"),
    Spelling("= ANY(array)", series="{tag} = ANY({array})"),
    Spelling("a regular expression", series="{tag} ~ {choice}"),
    Spelling("a regular expression, postgres", series="{tag} ~ {choice}", setup=_POSTGRES, unknown_series_max=9),
    Spelling("lists of changing length", unknown_series_max=40),
    Spelling("a cast of the tag", series="{tag}::text IN ({list})"),
    Spelling("a variable that may be All", series="('All' IN ({list}) OR {tag} IN ({list}))"),
    Spelling("WHERE 1 = 1", extra="1 = 1 AND ts IS NOT NULL"),
    Spelling("a view", source="{table}_view"),
    Spelling("a WITH query", source="chosen", statement="WITH chosen AS (SELECT * FROM {table} WHERE {where}) {query}"),
    Spelling("a subquery with a limit", statement="SELECT * FROM ({query}) AS virtual_table LIMIT 100000"),
    Spelling("a comment that changes", statement="/* request='{number}', trace {number} */ {query};"),
    Spelling("a time zone", setup=_BERLIN),
    replace(PREPARED, name="a time zone, parameters", setup=_BERLIN),
    Spelling("compatibility = postgres", setup=_POSTGRES),
    replace(PREPARED, name="compatibility = postgres, parameters", setup=_POSTGRES),
    Spelling("an ordinary user", user=USER),
    replace(OVER_HTTP, name="an ordinary user over HTTP", user=USER),
    Spelling("a table with deletes", schema=DELETED),
    Spelling("a table with a rollup", schema=ROLLED_UP),
)


def write(query: Query, table: Table, spelling: Spelling, number: int) -> Statement:
    """Return the instance of the query that has this number. Its series and times do not depend on the spelling."""
    chance, values = random.Random(f"{query.name} {number}"), list[Any]()

    def bind(value: Any) -> str:
        if not spelling.has_parameters:
            return _write_literal(value)
        values.append(value)
        return f"${len(values)}"

    conditions, value = [], chance.choice(query.values)
    if "{word}" in query.condition:
        conditions.append(spelling.word.format(bind(value)) if spelling.word else f"message LIKE {bind(f'%{value}%')}")
    elif query.condition:
        conditions.append(query.condition.format(value=bind(value)))
    if query.hours:
        times = (spelling.time.format(bind(spelling.to_time(one))) for one in _choose_range(chance, query, table))
        conditions.append(spelling.range.format(*times))
    if query.series:
        names = chance.sample(table.series, query.series)
        names += [f"unknown_{chance.randrange(10**6)}" for _ in range(chance.randint(0, spelling.unknown_series_max))]
        conditions.append(_write_series(spelling, table.tag, names, bind))
    where = " AND ".join([spelling.extra, *conditions] if spelling.extra else conditions)
    prefix = "" if spelling.schema == PLAIN else f"{spelling.schema}."
    text = query.text.format(
        bucket=spelling.bucket.format(unit=query.unit, seconds=_UNIT_SECONDS[query.unit]),
        source=spelling.source.format(table=prefix + table.name),
        devices="devices",
        where="true" if "{where}" in spelling.statement else where,
    )
    return Statement(spelling.statement.format(query=text, table=table.name, where=where, number=number), values)


def _choose_range(chance: random.Random, query: Query, table: Table) -> tuple[int, int]:
    """Return bounds that are seconds away from any row: between two metrics, or outside a shorter table."""
    span_ms, before_ms = query.hours * HOUR_MS, START_MS - INTERVAL_MS // 2
    if span_ms >= table.span_ms:
        start_ms = before_ms - chance.randrange(3600) * INTERVAL_MS
        return start_ms, max(start_ms + span_ms, before_ms + table.span_ms + INTERVAL_MS)
    start_ms = before_ms + chance.randrange((table.span_ms - span_ms) // INTERVAL_MS) * INTERVAL_MS
    return start_ms, start_ms + span_ms


def _write_series(spelling: Spelling, tag: str, names: list[str], bind: Callable[[Any], str]) -> str:
    if "{list}" in spelling.series:
        return spelling.series.format(tag=tag, list=", ".join(map(bind, names)))
    if "{array}" in spelling.series:
        return spelling.series.format(tag=tag, array=bind(names))
    if "{choice}" in spelling.series:
        return spelling.series.format(tag=tag, choice=bind(f"^({'|'.join(names)})$"))
    return spelling.series.format(either=" OR ".join(f"{bind(name)} = {tag}" for name in names))


def _write_literal(value: Any) -> str:
    if isinstance(value, list):
        return f"ARRAY[{', '.join(map(_write_literal, value))}]"
    return f"'{value}'" if isinstance(value, str) else str(value)
