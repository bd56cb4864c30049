"""Names, for each access path, the work that it exists for."""

from __future__ import annotations

import functools
import random
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Final

import numpy as np

from benchmarks.access_paths import tables
from benchmarks.access_paths.clients import HTTP_CONNECTIONS, Clients
from benchmarks.access_paths.tables import (
    COUNTERS,
    EMBEDDINGS,
    EVENTS,
    LOGS,
    METRICS,
    READINGS,
    SAMPLES,
    SHOPS,
    STAFF,
    TICKS,
    USERS,
    WRITTEN,
    Table,
    make_token,
)
from benchmarks.machine_data.workload import HOSTS, HOUR_MS, START_MS, host_tags
from benchmarks.series.workloads import encode_head, encode_requests
from cratepy.model.settings.access_paths import AccessPath
from harness import prometheus

#: Sends one request, whose values it draws at random.
Request = Callable[[Clients, random.Random], None]


@dataclass(frozen=True)
class Workload:
    #: The text for the published table.
    description: str
    tables: list[Table]
    send: Request
    node_count: int = 1
    #: True if the path spreads work instead of saving it. Only the time of the busiest node counts then.
    spreads_work: bool = False
    #: The paths that are closed in both measurements.
    without: tuple[AccessPath, ...] = ()


def _prepared(statement: str, draw: Callable[[random.Random], list[Any]] = lambda _: []) -> Request:
    """Return the request that executes a prepared statement with the parameters that ``draw`` returns."""
    return lambda clients, chance: clients.execute(statement, *draw(chance))


def _draw_user(chance: random.Random) -> list[int]:
    return [chance.randrange(tables.USER_ROWS)]


def _draw_range(chance: random.Random, *, start: int, end: int, length: int) -> list[int]:
    first = chance.randrange(start, end - length)
    return [first, first + length]


def _sum_ticks(count: int, *, without: tuple[AccessPath, ...] = ()) -> Workload:
    draw = functools.partial(_draw_range, start=0, end=tables.TICK_ROWS, length=count)
    request = _prepared("SELECT sum(value) FROM ticks WHERE n >= %s AND n < %s", draw)
    closed = "".join(f", without `{path}`" for path in without)
    description = f"A sum over {count:,} consecutive rows of three million{closed}"
    return Workload(description, [TICKS], request, without=without)


def _draw_twelve_hours(chance: random.Random) -> list[int]:
    return _draw_range(chance, start=START_MS, end=START_MS + tables.METRIC_HOURS * HOUR_MS, length=12 * HOUR_MS)


def _draw_rows(chance: random.Random, count: int) -> list[tuple[int, str, float]]:
    return [(chance.randrange(10**9), f"name {number}", chance.randrange(1000) / 8) for number in range(count)]


def _draw_columns(chance: random.Random) -> list[list[Any]]:
    return [list(column) for column in zip(*_draw_rows(chance, 100), strict=True)]


def _read_by_literal(clients: Clients, chance: random.Random) -> None:
    clients.execute(f"SELECT name FROM users WHERE id = {chance.randrange(tables.USER_ROWS)}", prepare=False)


def _search_request_id(clients: Clients, chance: random.Random) -> None:
    token = make_token(tables.LOG_ROWS + chance.randrange(tables.LOG_ROWS))
    clients.execute(f"SELECT body FROM logs WHERE search_record(body, '{token}')", prepare=False)


def _group_file(clients: Clients, _: random.Random) -> None:
    file = clients.directory / "events.parquet"
    clients.execute(f"SELECT agent, avg(amount) FROM read_parquet('{file}') GROUP BY 1")


def _insert_literals(clients: Clients, chance: random.Random) -> None:
    values = ", ".join(map(repr, _draw_rows(chance, 500)))
    clients.execute(f"INSERT INTO written (n, name, value) VALUES {values}", prepare=False)


def _insert_bulk(*, connections: int) -> Request:
    statement = "INSERT INTO written (n, name, value) VALUES (?, ?, ?)"
    return lambda clients, chance: clients.post_bulk(statement, _draw_rows(chance, 100), connections=connections)


_TAGS: Final = [host_tags(host) for host in range(HOSTS)]


def _insert_objects(clients: Clients, chance: random.Random) -> None:
    clients.post_bulk("INSERT INTO written (n, tags) VALUES (?, ?)", list(enumerate(chance.choices(_TAGS, k=1000))))


@functools.cache
def _encode_series() -> list[bytes]:
    """Return the labels of ten metrics of each host, as remote write sends them."""
    series = [{"__name__": f"metric_{number}", **tags} for tags in _TAGS for number in range(10)]
    return [encode_head(prometheus.encode_labels(sorted(labels.items()))) for labels in series]


def _write_samples(clients: Clients, chance: random.Random) -> None:
    series = _encode_series()
    times_ms = np.full(len(series), time.time_ns() // 1_000_000)
    values = np.arange(len(series)) + chance.randrange(1000) / 10
    for body in encode_requests(series, times_ms, values):
        clients.post_samples(body)


_READ_BY_KEY: Final = Workload(
    "One of 200,000 rows by its key", [USERS], _prepared("SELECT * FROM users WHERE id = %s", _draw_user)
)
_SMALL_GROUPS: Final = _prepared("SELECT city / 100, count(*), max(code) FROM staff GROUP BY 1 ORDER BY 1")
_SERIES_BY_PATTERN: Final = Workload(
    "A few of 5,000 series by a pattern on a tag",
    [SAMPLES],
    _prepared(
        "SELECT avg(value) FROM samples WHERE tags['pod'] LIKE %s AND tags['job'] <> 'job-1'",
        lambda chance: [f"%{chance.randrange(4096):03x}"],
    ),
)

WORKLOADS: Final[Mapping[AccessPath, Workload]] = {
    AccessPath.EVENT_LOOP: _READ_BY_KEY,
    AccessPath.KEY_READS: _READ_BY_KEY,
    AccessPath.PLAN_TEMPLATES: Workload("A read by a key that is a literal", [USERS], _read_by_literal),
    AccessPath.ROW_COUNTS: Workload("`count(*)` of a million rows", [EVENTS], _prepared("SELECT count(*) FROM events")),
    AccessPath.UNNESTED_ARRAYS: Workload(
        "An INSERT of 100 rows from three arrays",
        [WRITTEN],
        _prepared(
            "INSERT INTO written (n, name, value) SELECT * FROM unnest(%b::bigint[], %b::text[], %b::double[])",
            _draw_columns,
        ),
    ),
    AccessPath.FEW_ROWS: Workload("A SELECT without FROM", [], _prepared("SELECT %s::bigint + 1", _draw_user)),
    AccessPath.SMALL_BATCHES: Workload("Groups of 1,000 rows", [STAFF], _SMALL_GROUPS),
    AccessPath.SHORT_FRAGMENTS: Workload(
        "A sum over 200 rows",
        [USERS],
        _prepared("SELECT sum(code) FROM users WHERE city = %s", lambda chance: [chance.randrange(1000)]),
        node_count=3,
    ),
    AccessPath.TEXT_INDEX: Workload(
        "MATCH of a rare word in 300,000 logs",
        [LOGS],
        _prepared("SELECT body FROM logs WHERE MATCH(body, %s)", lambda chance: [f"item{chance.randrange(9973)}"]),
    ),
    AccessPath.VECTOR_INDEX: Workload(
        "The nearest ten of 50,000 vectors",
        [EMBEDDINGS],
        _prepared(
            "SELECT id FROM embeddings WHERE knn_match(embedding, %s, 10) ORDER BY _score DESC LIMIT 10",
            lambda chance: tables.generate_vectors(1, seed=chance.getrandbits(32)).tolist(),
        ),
    ),
    AccessPath.OBJECT_PARTS: Workload(
        "Groups of 300,000 logs by a key of an object",
        [LOGS],
        _prepared("SELECT resource['service'], count(*) FROM logs GROUP BY 1"),
    ),
    AccessPath.BLOCK_STATISTICS: _sum_ticks(200_000),
    # The session without this path would make the node build an index, which then answers both sessions.
    AccessPath.BLOCK_BOUNDS: _sum_ticks(1_000, without=(AccessPath.ADAPTIVE_INDEXES,)),
    AccessPath.BLOCK_FILTERS: Workload(
        "One of 300,000 logs by its trace id, without `adaptive_indexes`",
        [LOGS],
        _prepared(
            "SELECT body FROM logs WHERE trace_id = %s", lambda chance: [make_token(chance.randrange(tables.LOG_ROWS))]
        ),
        # The filters serve the blocks that have no index in memory: after a restart, or if the cache is too small.
        without=(AccessPath.ADAPTIVE_INDEXES,),
    ),
    AccessPath.WORD_FILTERS: Workload("A search for an id in all fields of 300,000 logs", [LOGS], _search_request_id),
    AccessPath.TERM_TESTS: Workload(
        "A search for a frequent word in all fields of 300,000 logs",
        [LOGS],
        _prepared("SELECT count(*) FROM logs WHERE search_record(body, 'service7')"),
    ),
    AccessPath.BOUNDING_BOXES: Workload(
        "The points within 10 km, of 200,000",
        [SHOPS],
        _prepared("SELECT id FROM shops WHERE distance(place, [10, 47]) < 10000"),
    ),
    AccessPath.TIME_SLICES: Workload(
        "Fifteen minutes of an hour of 5,000 series, by minute",
        [SAMPLES],
        _prepared(
            "SELECT date_trunc('minute', ts), avg(value) FROM samples WHERE ts >= %s AND ts < %s GROUP BY 1",
            lambda chance: _draw_range(chance, start=START_MS, end=START_MS + HOUR_MS, length=HOUR_MS // 4),
        ),
    ),
    AccessPath.ROW_SELECTION: _SERIES_BY_PATTERN,
    AccessPath.SERIES_DIRECTORIES: _SERIES_BY_PATTERN,
    AccessPath.STORED_INDEXES: Workload(
        "One of 200,000 rows by a text",
        [tables.ACCOUNTS],
        _prepared("SELECT * FROM accounts WHERE name = %s", lambda chance: [make_token(*_draw_user(chance))]),
    ),
    AccessPath.ADAPTIVE_INDEXES: Workload(
        "A few of a million rows by the prefix of a text",
        [EVENTS],
        _prepared(
            "SELECT n FROM events WHERE page LIKE %s",
            lambda chance: [f"https://example.org/articles/{chance.getrandbits(16):04x}%"],
        ),
    ),
    AccessPath.COMPARISONS: Workload(
        "A sum over the hundredth of a million rows that has two values",
        [EVENTS],
        _prepared(
            "SELECT sum(amount) FROM events WHERE country = %s AND kind = 1", lambda chance: [chance.randrange(20)]
        ),
    ),
    AccessPath.DICTIONARY_FILTERS: Workload(
        "A regular expression on a million rows with 200 different texts",
        [EVENTS],
        _prepared("SELECT sum(amount) FROM events WHERE agent ~ '.*Browser/a.*'"),
    ),
    AccessPath.LEADING_ROWS: Workload(
        "The last ten of a million rows", [EVENTS], _prepared("SELECT * FROM events ORDER BY n DESC LIMIT 10")
    ),
    AccessPath.CODE_GROUPS: Workload(
        "Twelve hours of 200 series, by hour and host",
        [METRICS],
        _prepared(
            """SELECT date_trunc('hour', ts), tags['hostname'], avg(usage_user) FROM metrics
            WHERE ts >= %s AND ts < %s GROUP BY 1, 2""",
            _draw_twelve_hours,
        ),
    ),
    AccessPath.LOOKUP_JOINS: Workload(
        "One of 200,000 rows with its partners among a million",
        [EVENTS, USERS],
        _prepared(
            "SELECT name, amount FROM users JOIN events ON author = id WHERE code = %s",
            lambda chance: [chance.randrange(200_000)],
        ),
    ),
    AccessPath.EARLY_LIMITS: Workload(
        "The last 25 of a million rows, with a left join",
        [EVENTS, USERS],
        _prepared("SELECT n, name FROM events LEFT JOIN users ON id = author ORDER BY n DESC LIMIT 25"),
    ),
    AccessPath.JOIN_RULES: Workload(
        "A join of 10,000 rows with themselves on OR",
        [USERS],
        _prepared(
            "SELECT count(*) FROM users a JOIN users b ON a.id = b.id OR a.name = b.name "
            "WHERE a.id < 10000 AND b.id < 10000"
        ),
    ),
    AccessPath.JOIN_FILTERS: Workload(
        "A join of 200 rows with the groups of a million",
        [EVENTS, USERS],
        _prepared("""SELECT name, total FROM users
            JOIN (SELECT author, sum(amount) AS total FROM events GROUP BY 1) t ON author = id WHERE city = 7"""),
        without=(AccessPath.LOOKUP_JOINS,),
    ),
    AccessPath.UNDECLARED_KEYS: Workload(
        "A join of a million rows with 200,000 on a unique column",
        [EVENTS, USERS],
        _prepared("SELECT sum(amount * city) FROM events JOIN users ON author = code"),
    ),
    AccessPath.RANGE_JOINS: Workload(
        "A join of 200,000 rows with 500 ranges",
        [USERS],
        _prepared(
            "SELECT sum(city * d) FROM users JOIN generate_series(0, 199999, 400) g (d) ON id >= d AND id < d + 400"
        ),
    ),
    AccessPath.SHARED_GROUPS: Workload(
        "The groups of a million rows that have the largest sum of integers",
        [EVENTS],
        _prepared(
            """WITH revenue AS (SELECT shop, sum(n) AS total FROM events GROUP BY 1)
            SELECT shop FROM revenue WHERE total = (SELECT max(total) FROM revenue)"""
        ),
    ),
    AccessPath.SUBTOTALS: Workload(
        "A CUBE of three keys over a million rows",
        [EVENTS],
        _prepared("SELECT country, kind, shop / 1000, sum(amount) FROM events GROUP BY CUBE (1, 2, 3)"),
    ),
    AccessPath.ROLLUPS: Workload(
        "The mean of each device over 500,000 rows",
        [READINGS],
        _prepared("SELECT device, avg(value) FROM readings GROUP BY 1"),
    ),
    AccessPath.WHOLE_SCANS: Workload(
        "Groups of a million rows", [EVENTS], _prepared("SELECT country, sum(amount * kind) FROM events GROUP BY 1")
    ),
    AccessPath.IN_MEMORY: Workload(
        "A join of a million rows with 200,000",
        [EVENTS, USERS],
        _prepared("SELECT city, sum(amount) FROM events JOIN users ON author = id GROUP BY 1"),
    ),
    AccessPath.FILES_IN_ENGINE: Workload("Groups of a Parquet file with a million rows", [EVENTS], _group_file),
    AccessPath.TABLE_SIZES: Workload(
        "A join of three tables that names the smallest last",
        [EVENTS, USERS, STAFF],
        _prepared(
            """SELECT sum(amount + users.city) FROM events JOIN users ON author = users.id
            JOIN staff ON shop = staff.id WHERE staff.city < 100"""
        ),
        node_count=3,
    ),
    AccessPath.REPLICA_READS: Workload(
        "Groups of 1,000 rows that every node has", [STAFF], _SMALL_GROUPS, node_count=3
    ),
    AccessPath.SHARD_PRUNING: Workload(
        "The rows with one value of the routing column",
        [EVENTS],
        _prepared("SELECT n, amount FROM events WHERE visitor = %s", _draw_user),
        node_count=3,
    ),
    AccessPath.COLOCATION: Workload(
        "Groups of a million rows by their routing column",
        [EVENTS],
        _prepared("SELECT visitor, sum(amount) FROM events WHERE visitor > 0 GROUP BY 1 ORDER BY 2 DESC LIMIT 10"),
        node_count=3,
    ),
    AccessPath.SKEWED_KEYS: Workload(
        "A join in which 80 % of 300,000 rows have one key, with `md5` of each pair, on the busiest node",
        [EVENTS],
        _prepared(
            """SELECT max(md5(a.agent || b.agent))
            FROM events a LEFT JOIN events b ON a.referrer = b.n AND b.n < 200000 WHERE a.n < 300000"""
        ),
        node_count=3,
        spreads_work=True,
    ),
    AccessPath.TOP_GROUPS: Workload(
        "The ten most frequent of 360,000 texts",
        [EVENTS],
        _prepared("SELECT page, count(*) FROM events GROUP BY 1 ORDER BY 2 DESC LIMIT 10"),
        node_count=3,
    ),
    AccessPath.SINGLE_WRITES: Workload(
        "An INSERT of one row",
        [WRITTEN],
        _prepared("INSERT INTO written (n, name, value) VALUES (%s, 'a', 0.5)", _draw_user),
    ),
    AccessPath.KEY_CHANGES: Workload(
        "An increment of one row by its key",
        [COUNTERS],
        _prepared("UPDATE counters SET n = n + 1 WHERE id = %s", lambda chance: [chance.randrange(1000)]),
        node_count=3,
    ),
    AccessPath.PLACED_WRITES: Workload(
        "An UPDATE of 120,000 rows, on the busiest node",
        [tables.MEMBERS],
        _prepared("UPDATE members SET name = name"),
        node_count=3,
        spreads_work=True,
    ),
    AccessPath.KNOWN_OBJECTS: Workload("A bulk insert of 1,000 objects with ten keys", [WRITTEN], _insert_objects),
    AccessPath.SERIES_ROWS: Workload("A remote write of 2,000 known series", [], _write_samples),
    AccessPath.ID_POOLS: Workload("A bulk insert of 100 rows", [WRITTEN], _insert_bulk(connections=1)),
    AccessPath.COMBINED_INSERTS: Workload(
        "Eight bulk inserts of 100 rows at once", [WRITTEN], _insert_bulk(connections=HTTP_CONNECTIONS)
    ),
    AccessPath.LITERAL_ROWS: Workload("An INSERT with 500 rows of literals", [WRITTEN], _insert_literals),
}
