"""Generates the queries of a dashboard's panels: series over time, last points, top lists, joins and searches."""

from __future__ import annotations

import random
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from tests.fuzz.dashboards.conditions import RACK, SLOT, Conditions
from tests.fuzz.dashboards.tables import FLAT_COLUMNS, SQUARE, Tables
from tests.fuzz.marks import differing, inline_values, optional, value
from tests.fuzz.queries import SORTED

#: A prefix that marks a query without an equivalent in PostgreSQL. Its reference is cratepy without access paths.
SCORED: Final = "/* scored */"
_METRICS: Final = ("host", "host", "host", "region", "id", "core", "usage", "requests", "price", "up", RACK, SLOT)
_LOGS: Final = ("host", "level", "level", "service", "service", "status", "id")
_TAGS: Final = ("host", "host", "region", "core", "up", RACK, SLOT, "upper(host)", "left(region, 2)")
#: The aggregates that the rollups can answer.
_STORED: Final = ("count(*)", "count(usage)", "sum(usage)", "avg(usage)", "min(usage)", "max(usage)", "sum(requests)")
_AGGREGATES: Final = (
    *(*_STORED, *_STORED, "max(core)", "avg(core)", "sum(core)", "min(ts)", "max(ts)", "min(host)", "max(requests)"),
    *("sum(price)", "max(price)", "count(DISTINCT core)", "count(DISTINCT host)", "bool_and(up)", f"max({SLOT})"),
    *("count(*) FILTER (WHERE up)", "sum(usage * 2)", "sum(CASE WHEN core > 1 THEN 1 ELSE 0 END)"),
)
_WIDTHS: Final = ("30 minutes", "1 hour", "2 hours", "6 hours", "90 minutes", "1 day")
#: A Monday before all rows, from which ``time_bucket`` counts too.
_ORIGIN: Final = "CAST('1900-01-01Z' AS TIMESTAMPTZ)"
_DIRECTIONS: Final = ("", " DESC", " DESC", " DESC NULLS LAST", " NULLS FIRST")


class Panels:
    """Generates one query. ``shape`` and ``values`` are those of the conditions, and ``files`` has ``archive``."""

    def __init__(self, data: Tables, files: Path, *, shape: random.Random, values: random.Random) -> None:
        self.data, self.files, self.shape, self.values = data, files, shape, values
        self.conditions = Conditions(data, shape=shape, values=values)

    def statement(self) -> str:
        panels = [self._series, self._rolled_up, self._first_rows, self._last_points, self._joined] * 3
        panels += [self._top_groups, self._large_join] * 3
        panels += [self._totals, self._search, self._by_key, self._rows, self._per_host, self._nearest] * 2
        panels += [self._variables, self._twice, self._files] * 2
        panels += [self._search] * 6  # Few searches have a word that a stored filter rules out.
        panels += [self._count, self._subtotals, self._windows, self._gaps, self._ranked, self._log_series]
        return self.shape.choice(panels + [self._of_view] * 2 * bool(self.data.views))()

    # --- parts ---

    def _where(self, *more: str) -> str:
        """Return a WHERE clause for ``metrics``."""
        return self.conditions.where(_METRICS, *more, *([self.conditions.day()] if self.shape.random() < 0.08 else []))

    def _some(self, choices: Sequence[str], counts: Sequence[int]) -> list[str]:
        return list(dict.fromkeys(self.shape.sample(choices, self.shape.choice(counts))))

    def _bucket(self) -> str:
        width = f"'{self.shape.choice(_WIDTHS)}'"
        binned = f"date_bin({width}, ts, {_ORIGIN})"
        truncated = f"date_trunc('{self.shape.choice(('hour', 'hour', 'day', 'day', 'minute', 'month'))}', ts)"
        in_zone = f"date_trunc('day', ts, '{self.shape.choice(('Europe/Berlin', 'Asia/Kathmandu', 'UTC'))}')"
        bucket = differing(f"time_bucket({width}, ts)", binned)
        return self.shape.choice((binned, bucket, bucket, truncated, truncated, truncated, in_zone, "CAST(ts AS DATE)"))

    def _limit(self) -> str:
        count = self.shape.choice((1, 1, 2, 5, 10, 10, 70))
        offset = optional(f" OFFSET {self.shape.choice((1, 10))}") if self.shape.random() < 0.15 else ""
        return f" LIMIT {value(count + self.values.randrange(2)) if self.shape.random() < 0.2 else count}{offset}"

    def _grouped(self, keys: Sequence[str], aggregates: Sequence[str], rows: str) -> str:
        """Return an aggregation of the rows, which are a FROM item with its WHERE clause. Some are sorted and cut."""
        shape, places = self.shape, [str(place + 1) for place in range(len(keys))]
        first, *others = aggregates
        text = f"SELECT {', '.join((*keys, first))}{''.join(optional(f', {one}') for one in others)} FROM {rows}"
        if not keys:
            return text
        text += f" GROUP BY {', '.join(places)}"
        text += optional(f" HAVING count(*) > {value(self.values.randrange(4))}") if shape.random() < 0.1 else ""
        order = ", ".join(
            place + shape.choice(_DIRECTIONS) for place in [str(len(keys) + 1)] * shape.randrange(2) + places
        )
        return text + optional(
            shape.choice(("", f" ORDER BY {order} {SORTED}", f" ORDER BY {order}{self._limit()} {SORTED}"))
        )

    # --- aggregations ---

    def _series(self) -> str:
        keys = (
            [self._bucket(), *self._some(_TAGS, (0, 1, 1, 2))]
            if self.shape.random() < 0.7
            else self._some(_TAGS, (1, 2))
        )
        return self._grouped(keys, self._some(_AGGREGATES, (1, 2, 3)), f"metrics{self._where()}")

    def _per_host(self) -> str:
        """Return an aggregation by the column that often routes the rows, of all hosts or of some."""
        hosts = f"host IN ({self.conditions.value_of('host')}, {self.conditions.value_of('host')})"
        where = self._where(*[hosts] * (self.shape.random() < 0.4))
        return self._grouped(["host", *self._some(_TAGS, (0, 1))], self._some(_AGGREGATES, (1, 2)), f"metrics{where}")

    def _rolled_up(self) -> str:
        """Return a query that a rollup of ``metrics`` can usually answer."""
        keys = [self._bucket()] * (self.shape.random() < 0.8) + self._some(
            ("host", "region", "upper(host)"), (0, 1, 1, 2)
        )
        where = self.conditions.where(("host", "region"), *["up"] * (self.shape.random() < 0.15), is_plain=True)
        return self._grouped(keys, self._some(_STORED, (1, 2, 4)), f"metrics{where}")

    def _of_view(self) -> str:
        name = self.shape.choice(self.data.views)
        key = {"by_site": "site", "log_counts": "level"}.get(name, "host")
        rows = f"{name}{self.conditions.where((key, key, 'samples'))}"
        if self.shape.random() < 0.5:
            return f"SELECT * FROM {rows}"
        aggregates = ["sum(samples)", "count(*)"] + ["sum(total)", "max(peak)"] * (name != "log_counts")
        return self._grouped(self._some((self._bucket(), key), (0, 1, 2)), aggregates, rows)

    def _totals(self) -> str:
        column = self.shape.choice(("ts", "ts", "usage", "id", "requests", "host", "price"))
        extremes = self._some((f"min({column})", f"max({column})"), (1, 1, 2))
        return self._grouped(
            (), self.shape.choice((extremes, self._some(_AGGREGATES, (1, 3, 9)))), f"metrics{self._where()}"
        )

    def _count(self) -> str:
        return f"SELECT count(*) FROM {self.shape.choice(('metrics', 'metrics', 'logs', 'hosts'))}"

    def _top_groups(self) -> str:
        keys = self._some(("requests", "requests", "usage", "price", "ts", "region"), (1, 1, 2))
        places = ", ".join(str(place + 2) for place in range(len(keys)))
        count = self.shape.choice(("count(*)", "count(*)", "count(core)"))
        return (
            f"SELECT {count}, {', '.join(keys)}{optional(', sum(core)')} FROM metrics{self._where()} "
            f"GROUP BY {places} ORDER BY 1 DESC, {places}{self._limit()} {SORTED}"
        )

    def _subtotals(self) -> str:
        keys = ", ".join(self.shape.sample(("host", "region", "core", "up"), 2))
        aggregates = ", ".join(self._some(_AGGREGATES, (1, 2)))
        sets = self.shape.choice(("ROLLUP", "CUBE", "GROUPING SETS"))
        return f"SELECT {keys}, grouping({keys}), {aggregates} FROM metrics{self._where()} GROUP BY {sets} ({keys})"

    def _twice(self) -> str:
        """Return a query with two aggregations, which are the same or differ only in their values."""
        key, total = self.shape.choice(("host", "core", "region")), self.shape.choice(_STORED)
        state = self.shape.getstate()
        first = self.conditions.where(_METRICS)
        self.shape.setstate(state)
        second = self.shape.choice((self.conditions.where(_METRICS), first, first))
        # Two parameters are never the same, and a scan of few rows is not worth sharing.
        if self.shape.random() < 0.5:
            first = second = self.shape.choice(("", inline_values(first)))
        one, other = (f"(SELECT {key} AS k, {total} AS n FROM metrics{where} GROUP BY 1)" for where in (first, second))
        return self.shape.choice(
            (
                f"SELECT k, n FROM {one} a WHERE n = (SELECT max(n) FROM {other} b)",
                f"SELECT a.k, count(*) FROM {one} a JOIN {other} b ON a.n <= b.n GROUP BY 1",
            )
        )

    def _gaps(self) -> str:
        width = f"'{self.shape.choice(_WIDTHS[:-1])}'"
        start, end = (f"{self.conditions.moment(*part):%Y-%m-%d %H:%M}Z" for part in ((-0.1, 0.3), (0.9, 1.3)))
        end = max(end, f"{self.data.time_of(self.data.steps // 2):%Y-%m-%d %H:%M}Z")
        rows = f"metrics WHERE ts >= {value(start)} AND ts < {value(end)} AND {self.conditions.one(_METRICS, 0)}"
        buckets = f"generate_series(date_bin({width}, TIMESTAMPTZ '{start}', {_ORIGIN}), '{end}', {width})"
        return differing(
            f"SELECT time_bucket_gapfill({width}, ts), max(usage) FROM {rows} GROUP BY 1",
            f"SELECT b, peak FROM {buckets} b "
            f"LEFT JOIN (SELECT date_bin({width}, ts, {_ORIGIN}) AS b, max(usage) AS peak FROM {rows} GROUP BY 1) g "
            f"USING (b) WHERE b < '{end}'",
        )

    # --- rows ---

    def _columns(self) -> str:
        every = f"{', '.join(FLAT_COLUMNS)}, price, {RACK}, {SLOT}"
        return self.shape.choice((every, ", ".join(self._some((*_METRICS, "ts", "usage + core"), (1, 2, 4)))))

    def _rows(self) -> str:
        if self.shape.random() < 0.4:
            return (
                f"SELECT id, ts, message FROM logs{self.conditions.where(_LOGS, self.conditions.one(('service',), 0))}"
            )
        if self.shape.random() < 0.2:
            return f"SELECT count(*) FROM (SELECT id FROM metrics{self._where()}{self._limit()}) q"
        return f"SELECT {self._columns()} FROM metrics{self._where(self.conditions.one(_METRICS, 0))}"

    def _first_rows(self) -> str:
        shape = self.shape
        keys = [shape.choice(("ts", "ts", "ts", "ts", "usage", "requests", "host", "price")), "id"][
            shape.random() < 0.1 :
        ]
        order = ", ".join(f"metrics.{key}{shape.choice(_DIRECTIONS)}" for key in keys)
        if shape.random() < 0.2:
            # Rows with equal keys look the same here, so the order needs no second key.
            order, columns = order.partition(",")[0], keys[0]
        else:
            columns = self._columns()
        return f"SELECT {columns} FROM metrics{self._where()} ORDER BY {order}{self._limit()} {SORTED}"

    def _last_points(self) -> str:
        shape, column = self.shape, self.shape.choice(("usage", "id", "region"))
        name, direction = shape.choice((("max", " DESC"), ("max", " DESC"), ("min", "")))
        order = f"ts{direction}{shape.choice(('', ' NULLS LAST'))}"
        edge = differing(
            f"{name}_by({column}, ts)", f"(array_agg({column} ORDER BY ts{direction}) FILTER (WHERE ts IS NOT NULL))[1]"
        )
        where, key = self._where(), shape.choice(("host", "region", "core", "host, core"))
        newest = f"SELECT ts, {column} FROM metrics{self._where('host = name')} ORDER BY {order}"
        newest += f" LIMIT {shape.choice((1, 2))}"
        numbered = (
            f"SELECT host, ts, {column}, row_number() OVER (PARTITION BY host ORDER BY {order}) AS n FROM metrics"
        )
        return shape.choice(
            (
                f"SELECT DISTINCT ON (host) host, ts, {column} FROM metrics{where} ORDER BY host, {order} {SORTED}",
                f"SELECT host, {edge}{optional(f', {name}(ts)')} FROM metrics{where} GROUP BY host",
                f"SELECT {key}, {name}({shape.choice(('ts', 'ts', 'usage', 'id'))}) FROM metrics{where} GROUP BY {key}",
                f"SELECT * FROM ({numbered}{where}) q WHERE n {shape.choice(('= 1', '= 1', '<= 2'))}",
                f"SELECT name, q.* FROM hosts LEFT JOIN LATERAL ({newest}) q ON TRUE",
            )
        )

    def _windows(self) -> str:
        window = self.shape.choice(("usage - lag(usage) OVER w", "sum(core) OVER w", "rank() OVER w"))
        return f"SELECT id, {window} FROM metrics{self._where()} WINDOW w AS (PARTITION BY host ORDER BY ts)"

    def _by_key(self) -> str:
        shape, conditions = self.shape, self.conditions
        ids = f"id = {conditions.value_of('id')}"
        ids = shape.choice((ids, ids, f"id IN ({', '.join(conditions.value_of('id') for _ in range(4))})"))
        series = f"host = {conditions.value_of('host')} AND ts = {value(str(conditions.moment()))}"
        table, key, columns, others = shape.choice(
            (
                ("logs", ids, "id, ts, level, message", _LOGS),
                ("metrics", series if "ts" in self.data.key else ids, f"id, {self._columns()}", _METRICS),
            )
        )
        more = optional(f" AND {conditions.one(others, 1)}") if shape.random() < 0.3 else ""
        order = optional(f" ORDER BY 1 DESC LIMIT 2 {SORTED}") if shape.random() < 0.3 else ""
        return f"SELECT {columns} FROM {table} WHERE {key}{more}{order}"

    def _variables(self) -> str:
        """Return a query with which a dashboard fills a list of choices or checks its connection."""
        host, core = (self.conditions.value_of(column) for column in ("host", "core"))
        cores = ", ".join(map(str, self.values.choices(range(4), k=self.values.randrange(4))))
        array = f"CAST({value(f'{{{cores}}}')} AS INTEGER[])"
        return self.shape.choice(
            (
                f"SELECT CAST({host} AS TEXT), {core}",
                f"SELECT * FROM unnest({array}, ARRAY['a', NULL])",
                f"SELECT DISTINCT {self.shape.choice(_TAGS)} FROM metrics{self._where()}",
            )
        )

    # --- joins ---

    def _joined(self) -> str:
        shape, conditions = self.shape, self.conditions
        chosen = conditions.one(("site", "cores", "name"), 0)
        aggregates = self._some(_AGGREGATES, (1, 2))
        if shape.random() < 0.3:
            test = shape.choice(
                (
                    f"host {shape.choice(('IN', 'IN', 'NOT IN'))} (SELECT name FROM hosts WHERE {chosen})",
                    f"{shape.choice(('', 'NOT '))}EXISTS (SELECT 1 FROM hosts WHERE name = host AND {chosen})",
                    f"ts >= (SELECT max(ts) FROM logs WHERE {conditions.one(_LOGS, 0)}) - INTERVAL '3 hours'",
                )
            )
            return self._grouped(self._some(_TAGS, (0, 1)), aggregates, f"metrics{self._where(test)}")
        join = shape.choice(("JOIN", "JOIN", "JOIN", "LEFT JOIN", "RIGHT JOIN", "FULL JOIN"))
        on = shape.choice(("name = host", "name = host", "cores = core", "name = host AND cores = core"))
        place = shape.choice(("WHERE", "WHERE", "ON", ""))
        on += optional(f" AND {chosen}") if place == "ON" else ""
        rows = f"metrics {join} hosts ON {on}{self._where(*[chosen] * (place == 'WHERE'))}"
        if shape.random() < 0.2:
            return f"SELECT ts, id, name, site FROM {rows} ORDER BY 1 DESC, 2, 3{self._limit()} {SORTED}"
        return self._grouped(self._some(("site", "name", self._bucket()), (0, 1, 2)), aggregates, rows)

    def _large_join(self) -> str:
        """Return a join of the two large tables: on a key, on the columns of one, or on a value that is frequent."""
        shape, conditions = self.shape, self.conditions
        left = f"(SELECT id, ts, host, core, requests FROM metrics{self._where() if shape.random() < 0.5 else ''}) m"
        right = (
            f"(SELECT id, ts, host, level, status FROM logs{conditions.where(_LOGS) if shape.random() < 0.5 else ''}) l"
        )
        on = shape.choice(
            ("m.id = l.id", "m.requests = l.id", "m.host = l.host AND m.ts = l.ts", "m.id = l.status", "m.core = l.id")
        )
        join = shape.choice(("JOIN", "JOIN", "LEFT JOIN", "RIGHT JOIN", "FULL JOIN"))
        keys = self._some(("level", "m.host", "core"), (0, 1))
        return self._grouped(keys, ("count(*)", "sum(m.id - l.id)"), f"{left} {join} {right} ON {on}")

    # --- logs and files ---

    def _log_series(self) -> str:
        where = self.conditions.where(self.shape.choice((_LOGS, ("level",))), is_plain=True)
        return self._grouped(
            [self._bucket(), *self._some(("level", "level", "service"), (0, 1))], ["count(*)"], f"logs{where}"
        )

    def _search(self) -> str:
        shape, conditions = self.shape, self.conditions
        match = shape.choice((conditions.match, conditions.search_record))()
        other = shape.choice((conditions.match(), conditions.one(_LOGS, 0)))
        match = shape.choice((match, match, match, f"({match} OR {other})", f"{other} AND NOT {match}"))
        rows = f"logs{conditions.where(_LOGS, match) if shape.random() < 0.6 else f' WHERE {match}'}"
        return shape.choice(
            (
                f"SELECT id, level FROM {rows}",
                f"SELECT id, ts, host, message FROM {rows} ORDER BY ts DESC, id{self._limit()} {SORTED}",
                self._grouped(self._some((self._bucket(), "level", "service"), (0, 1, 2)), ["count(*)"], rows),
            )
        )

    def _ranked(self) -> str:
        match = self.conditions.match()
        where = self.conditions.where(_LOGS, match) if self.shape.random() < 0.5 else f" WHERE {match}"
        columns, order = self.shape.choice((("_score", ""), ("_score, id, message", ", id")))
        return f"{SCORED} SELECT {columns} FROM logs{where} ORDER BY _score DESC{order}{self._limit()} {SORTED}"

    def _nearest(self) -> str:
        """Return the distances of the nearest vectors. An index looks at so many of these few that it misses none."""
        x, y = self.values.randrange(SQUARE), self.values.randrange(SQUARE)
        count = self.shape.choice((1, 1, 1, 2, 2, 10))
        match = differing(f"knn_match(embedding, [{x}, {y}], {count})", "embedding IS NOT NULL")
        where = self.conditions.where(_LOGS, match) if self.shape.random() < 0.3 else f" WHERE {match}"
        distance = differing("round(1 / _score - 1)", f"(embedding[1] - {x}) ^ 2 + (embedding[2] - {y}) ^ 2")
        return f"SELECT {distance} FROM logs{where} ORDER BY {differing('_score DESC', '1')} LIMIT {count} {SORTED}"

    def _files(self) -> str:
        shape, kind = self.shape, self.shape.choice(("parquet", "parquet", "json"))
        table = differing(f"read_{kind}('{self.files}/archive.{kind}')", "archive")
        columns = ["id", "host", "region", "core", "requests"] + ["usage"] * (kind == "parquet")
        rows = table + self.conditions.where(columns, has_time=kind == "parquet")
        if shape.random() < 0.3:
            order = f"ORDER BY {shape.choice(columns)} DESC, id{self._limit()} {SORTED}"
            return f"SELECT {', '.join(columns)} FROM {rows} {order}"
        return self._grouped(self._some(("host", "region", "core"), (0, 1, 2)), ("count(*)", "sum(requests)"), rows)
