"""The grammar "sources": every kind of source under every operator, on three nodes and on one.

The planner decides for each source on which nodes it runs, and for each operator whether it may join its inputs there.
A wrong decision repeats or loses rows, but only on a cluster. Consecutive seeds go through all pairs of a source and an
operator. The operator's other input, a second operator above it, and the session are drawn.

Every source and every operator is a query with an integer ``k`` and a text ``s``, so they can be nested freely.
"""

from __future__ import annotations

import hashlib
import random
import urllib.request
from collections import Counter
from pathlib import Path
from typing import Final

from cratepy.model.settings.access_paths import AccessPath
from tests.fuzz.comparing import Comparison, Failure, describe_error, describe_rows
from tests.fuzz.databases import PROTOCOLS, Database, Refused, Rows
from tests.fuzz.marks import mark, plain
from tests.fuzz.report import STATEMENTS
from tests.fuzz.servers import ORDINARY, SMALL_BLOCKS, Servers

_NODES: Final = 3
_ONE_COPY: Final = "WITH (number_of_replicas = 0)"
#: The rows and the layout of each table. The nodes of the cluster take more than 50 rows for many.
_TABLES: Final = {
    "spread": (240, f"CLUSTERED INTO 6 SHARDS {_ONE_COPY}"),
    "routed": (150, f"CLUSTERED BY (k) INTO 2 SHARDS {_ONE_COPY}"),
    "single": (60, f"CLUSTERED INTO 1 SHARDS {_ONE_COPY}"),
    "copied": (20, "CLUSTERED INTO 2 SHARDS WITH (number_of_replicas = '0-all')"),
    "parts": (120, f"CLUSTERED INTO 1 SHARDS PARTITIONED BY (p) {_ONE_COPY}"),
    "no_parts": (0, "PARTITIONED BY (p)"),
    "vacant": (0, f"CLUSTERED INTO 3 SHARDS {_ONE_COPY}"),
    "keyed": (90, f"CLUSTERED INTO 3 SHARDS {_ONE_COPY}"),
}
_TABLE_NAMES: Final = ", ".join(f"'{name}'" for name in _TABLES)
#: These have other rows on three nodes than on one. The single node gets a table of that name with the cluster's rows.
_OF_EACH_NODE: Final = {
    "nodes": "SELECT length(name) AS k, name AS s FROM sys.nodes",
    "node_checks": "SELECT id AS k, node_id AS s FROM sys.node_checks",
    "checks_of_nodes": "SELECT c.id AS k, n.name AS s FROM sys.node_checks c JOIN sys.nodes n ON n.id = c.node_id",
}
#: ``{files}`` is a directory. Each source that is a WITH query is in ``_WITH_QUERIES``.
SOURCES: Final = {
    **{name: f"SELECT k, s FROM {name}" for name in _TABLES},
    **{name: f"SELECT k, s FROM ⟪({query})∥{name}⟫ t" for name, query in _OF_EACH_NODE.items()},
    "shards": 'SELECT id AS k, table_name AS s FROM sys.shards WHERE "primary" AND schema_name = current_schema '
    f"AND table_name IN ({_TABLE_NAMES})",
    "summits": "SELECT prominence % 40 AS k, country AS s FROM sys.summits WHERE height > 4100",
    "users": "SELECT length(name) AS k, name AS s FROM sys.users",
    "pg_catalog": "SELECT oid::int % 40 AS k, typname::text AS s FROM pg_catalog.pg_type WHERE oid::int < 30",
    "information_schema": "SELECT ordinal_position AS k, column_name AS s FROM information_schema.columns "
    "WHERE table_schema = 'sys' AND table_name = 'summits'",
    "values": "SELECT * FROM (VALUES (1, 's1'), (1, 's1'), (7, NULL), (NULL, 's2')) v (k, s)",
    "no_from": "SELECT 7 AS k, 's2' AS s",
    "no_rows": "SELECT k, s FROM spread WHERE false",
    "series": "SELECT n % 40 AS k, 's' || n % 5 AS s FROM generate_series(1, 70) g (n)",
    "unnest": "SELECT * FROM unnest(ARRAY[1, 7, 7], ARRAY['s1', 's2', 's2']) u (k, s)",
    "file": "SELECT k::int AS k, s FROM read_csv('{files}/rows.csv')",
    "foreign": "SELECT k, s FROM remote",
    "blobs": "SELECT ascii(digest) % 40 AS k, digest AS s FROM blob.sources",
    "view": "SELECT k, s FROM mixed",
    "rollup": "SELECT k, 's' || n AS s FROM rolled",
    "rolled_up_table": "SELECT k, 's' || count(*) AS s FROM events GROUP BY k",
    "with_query": "SELECT k, s FROM inlined",
    "materialized_query": "SELECT k, s FROM kept",
    "recursive_query": "SELECT k, s FROM counted",
    "key_lookup": "SELECT k, s FROM keyed WHERE id IN (‹1›, ‹7›, ‹8›, ‹41›)",
    "row_count": "SELECT count(*)::int % 40 AS k, 's1' AS s FROM spread",
    "one_shard": "SELECT k, s FROM routed WHERE k = ‹7›",
    "one_partition": "SELECT k, s FROM parts WHERE p = ‹1›",
    "search": "SELECT k, s FROM events WHERE MATCH(s, 's1')",
}
_WITH_QUERIES: Final = {
    "inlined": "AS NOT MATERIALIZED (SELECT k, s FROM routed WHERE id < 50)",
    "kept": "AS MATERIALIZED (SELECT k, s FROM spread WHERE id < 70)",
    "counted": "(k, s) AS (SELECT 1, 's1' UNION ALL SELECT k + 1, s FROM counted WHERE k < 9)",
}

_PAIRS: Final = "SELECT coalesce(a.k, b.k) AS k, least(a.s, b.s) AS s FROM {a} a"
_OF_TWO: Final = (
    *(f"{{a}} {kind}{every} {{b}}" for kind in ("UNION", "EXCEPT", "INTERSECT") for every in (" ALL", "")),
    *(f"{_PAIRS} {kind} JOIN {{b}} b ON a.k = b.k" for kind in ("INNER", "LEFT", "RIGHT", "FULL")),
    *(f"{_PAIRS} {kind} JOIN {{b}} b ON a.k < b.k AND a.k > b.k - 2" for kind in ("INNER", "LEFT", "FULL")),
    f"{_PAIRS} CROSS JOIN {{b}} b WHERE a.k < 8 AND b.k < 8",
    "SELECT b.k, a.s FROM {a} a ASOF LEFT JOIN {b} b ON a.k >= b.k",
    *(f"SELECT k, s FROM {{a}} a WHERE k {test} (SELECT k FROM {{b}} b)" for test in ("IN", "NOT IN", "> ANY")),
    *(f"SELECT k, s FROM {{a}} a WHERE {no}EXISTS (SELECT 1 FROM {{b}} b WHERE b.k = a.k)" for no in ("", "NOT ")),
    "SELECT k, s || (SELECT count(*) FROM {b} b) AS s FROM {a} a",
    *(f"SELECT k, s || (SELECT count(*) FROM {{b}} b WHERE b.k {test} a.k) AS s FROM {{a}} a" for test in "=<"),
    f"{_PAIRS}, LATERAL (SELECT * FROM {{b}} b WHERE b.k >= a.k ORDER BY k, s LIMIT 2) b",
    f"{_PAIRS} LEFT JOIN LATERAL (SELECT * FROM {{b}} b WHERE b.k = a.k UNION ALL SELECT a.k, 's9') b ON true",
    "WITH RECURSIVE r (k, s, n) AS (SELECT k, s, 0 FROM {a} a UNION ALL "
    "SELECT b.k, b.s, n + 1 FROM r JOIN {b} b ON b.k = r.k + 1 WHERE n < 1) SELECT k, s FROM r",
)
_OF_ONE: Final = (
    "SELECT k, s FROM {a} a",
    "SELECT DISTINCT k, s FROM {a} a",
    "SELECT DISTINCT ON (k) k, s FROM {a} a ORDER BY k, s",
    "SELECT k, s FROM {a} a ORDER BY k, s LIMIT 9 OFFSET 2",
    "SELECT k, s FROM {a} a LIMIT 1000000",
    "SELECT count(*)::int AS k, max(s) AS s FROM {a} a",
    "SELECT k, 's' || count(*) || count(DISTINCT s) AS s FROM {a} a GROUP BY k",
    "SELECT k, 's' || count(*) AS s FROM {a} a GROUP BY ROLLUP (k)",
    "SELECT percentile_disc(0.5) WITHIN GROUP (ORDER BY k) AS k, 's' || count(*) AS s FROM {a} a GROUP BY a.s",
    "SELECT k, s || count(*) OVER (PARTITION BY k) AS s FROM {a} a",
    "SELECT k, s || rank() OVER (ORDER BY k) AS s FROM {a} a",
    "SELECT k + generate_series(0, 1) AS k, s FROM {a} a",
    "WITH twice AS (SELECT k, s FROM {a} a) SELECT * FROM twice UNION ALL SELECT * FROM twice",
    # Whichever row is drawn, all rows of the table have to meet the same one.
    "SELECT count(DISTINCT a.r)::int AS k, 's' || count(*) AS s FROM spread "
    "LEFT JOIN (SELECT max(random()) AS r FROM {a} a) a ON spread.id > a.r",
)
#: The source is ``{a}``, and the other input is ``{b}``.
_QUERIES: Final = (
    *(form for query in _OF_TWO for form in (query, query.format(a="{b}", b="{a}"))),
    *_OF_ONE,
)
_REFILL: Final = ("DELETE FROM written", "INSERT INTO written SELECT n, 's' FROM generate_series(0, 39) g (n)")
#: A changed row must have only one partner, so they are counted.
_COUNTS: Final = "(SELECT k, count(*) AS n FROM {a} a GROUP BY k) a"
#: The statements of each write. The last one reads its result. ``{out}`` is a new directory.
_WRITES: Final = (
    *(
        (*_REFILL, write, "SELECT * FROM written")
        for write in (
            "INSERT INTO written SELECT * FROM {a} a",
            f"UPDATE written SET s = 's' || a.n FROM {_COUNTS} WHERE written.k = a.k",
            "DELETE FROM written USING {a} a WHERE written.k = a.k",
            f"MERGE INTO written USING {_COUNTS} ON written.k = a.k WHEN MATCHED THEN UPDATE SET s = 's' || a.n "
            "WHEN NOT MATCHED THEN INSERT VALUES (a.k, 'new' || a.n)",
        )
    ),
    ("DROP TABLE IF EXISTS created", "CREATE TABLE created AS SELECT * FROM {a} a", "SELECT * FROM created"),
    (
        "COPY (SELECT * FROM {a} a UNION ALL SELECT -1, 'end') TO DIRECTORY '{out}'",
        "SELECT k, s FROM read_json('{out}/*')",
    ),
)
#: The seeds after which every source has been under every operator.
SEEDS_PER_ROUND: Final = len(SOURCES) * (len(_QUERIES) + len(_WRITES))
_CLOSED: Final = ((), (), (AccessPath.LOOKUP_JOINS,), (AccessPath.TABLE_SIZES,), (AccessPath.FEW_ROWS,))


def _generate(seed: int, files: Path) -> tuple[str, tuple[str, ...]]:
    """Return the query of a seed, and the statements of the write that takes it as ``{a}``, if the seed has one."""
    chance, names = random.Random(seed), list(SOURCES)

    def write_source(name: str) -> str:
        query = SOURCES[name].format(files=files)
        definitions = (f"WITH RECURSIVE {used} {text} " for used, text in _WITH_QUERIES.items() if used in query)
        return mark("rows", f"({next(definitions, '')}{query})")

    def apply(operator: str, rows: str) -> str:
        # Most faults need an input that is on all nodes.
        other = write_source(chance.choice(("spread", chance.choice(names))))
        return mark("rows", f"({operator.format(a=rows, b=other)})")

    # The first round of the sources has UNION ALL. In later ones, each source takes the operators in another order.
    turn, source = divmod(seed, len(names))
    place = turn % (len(_QUERIES) + len(_WRITES))
    operator = place and 1 + (place - 1 + 7 * source) % (len(_QUERIES) + len(_WRITES) - 1)
    rows = write_source(names[source])
    if operator >= len(_QUERIES):
        return chance.choice((rows, apply(_QUERIES[0], rows))), _WRITES[operator - len(_QUERIES)]
    rows = apply(_QUERIES[operator], rows)
    return apply(chance.choice((_QUERIES[0], *chance.sample(_QUERIES, 2))), rows) if seed % 3 == 2 else rows, ()


def _create_sources(database: Database, files: Path) -> None:
    """Create the tables and all else that the sources read. The foreign table reads from the same node."""
    for kind, name in (("SERVER", "itself CASCADE"), ("VIEW", "mixed"), ("MATERIALIZED VIEW", "rolled")):
        database.do(f"DROP {kind} IF EXISTS {name}")
    database.do(f"DROP TABLE IF EXISTS {', '.join([*_TABLES, *_OF_EACH_NODE])}, events, written")
    rows = "SELECT n, nullif(n * 7 % 40, 3), 's' || n % 5, n % 3 FROM generate_series(1, {}) g (n)"
    for name, (count, layout) in _TABLES.items():
        key = " PRIMARY KEY" * (name == "keyed")
        database.do(f"CREATE TABLE {name} (id int{key}, k int, s text, p int) {layout}")
        database.do(f"INSERT INTO {name} {rows.format(count)}")
    database.do(f"CREATE TABLE written (k int, s text) CLUSTERED INTO 3 SHARDS {_ONE_COPY}")
    database.do("CREATE VIEW mixed AS SELECT k, s FROM single UNION ALL SELECT 1, name FROM sys.users")
    database.do(
        f"CREATE TABLE events (ts timestamptz, k int, s text INDEX USING fulltext) CLUSTERED INTO 3 SHARDS {_ONE_COPY}"
    )
    events = "INSERT INTO events SELECT (id * 600000)::timestamptz, k, s FROM spread WHERE id "
    database.refresh(*_TABLES)
    database.do(f"{events} < 100")
    database.refresh("events")
    database.do(
        "CREATE MATERIALIZED VIEW rolled CLUSTERED INTO 2 SHARDS AS "
        "SELECT date_trunc('hour', ts) AS hour, k, count(*) AS n FROM events GROUP BY 1, 2"
    )
    database.do(f"{events} BETWEEN 95 AND 110")  # The rollup takes these hours from the table.
    database.refresh("events")
    address = database.connection.info
    database.do(
        "CREATE SERVER itself FOREIGN DATA WRAPPER jdbc "
        f"OPTIONS (url 'jdbc:postgresql://{address.host}:{address.port}/crate')"
    )
    database.do("CREATE FOREIGN TABLE remote (k int, s text) SERVER itself OPTIONS (table_name 'copied')")
    (files / "rows.csv").write_text("k,s\n" + "".join(f"{number % 9},s{number % 5}\n" for number in range(60)))
    _create_blobs(database)


def _create_blobs(database: Database) -> None:
    database.do("DROP BLOB TABLE IF EXISTS sources")
    database.do(f"CREATE BLOB TABLE sources CLUSTERED INTO 3 SHARDS {_ONE_COPY}")
    [(address,)] = database.read("SELECT min(rest_url) FROM sys.nodes")
    for content in (b"%d" % number for number in range(8)):
        url = f"http://{address}/_blobs/sources/{hashlib.sha1(content).hexdigest()}"
        urllib.request.urlopen(urllib.request.Request(url, content, method="PUT"), timeout=60).close()
    database.refresh("blob.sources")


class SourceChecker:
    """Compares a session on each of three nodes with one on a single node."""

    def __init__(self, servers: Servers, counts: Counter[str]) -> None:
        self.counts, self._servers, self._files = counts, servers, servers.make_directory()
        self.ours = [
            servers.connect(SMALL_BLOCKS, name=f"node {node + 1} of three", schema="sources", node=node, size=_NODES)
            for node in range(_NODES)
        ]
        self._reference = servers.connect(ORDINARY, name="one node", schema="sources", size=1)
        self._reference.is_postgres = True  # It gets the second side of each differing span.
        for database in (self.ours[0], self._reference):
            _create_sources(database, self._files)
        for name, query in _OF_EACH_NODE.items():
            self._reference.do(f"CREATE TABLE {name} (k int, s text) CLUSTERED INTO 1 SHARDS")
            rows = ", ".join(map(str, self.ours[0].read(query)))
            self._reference.do(f"INSERT INTO {name} VALUES {rows}")
        self._reference.refresh(*_OF_EACH_NODE)

    def check(self, seed: int, grammar: str, *, shrinks: bool) -> Failure | None:
        """Generate the statement for this seed and compare its answers. Return the failure, if any."""
        self.counts[STATEMENTS] += 1
        rows, write = _generate(seed, self._files)
        chance = random.Random(f"session {seed}")
        ours = chance.choice(self.ours)
        settings = (
            f"SET closed_access_paths = '{', '.join(chance.choice(_CLOSED))}'",
            f"SET force_optimizations = {chance.choice(('on', 'off'))}",
        )
        for setting in settings:
            ours.do(setting)
        ours.protocol = chance.choice(PROTOCOLS)
        text, comparison = f"SELECT * FROM {rows} q", Comparison(self._reference, ours)
        if write:
            text = "; ".join(write).format(a=rows, out="…")
            difference = self._compare_writes(ours, write, plain(rows))
        elif (difference := comparison.difference(text, self.counts)) is not None and shrinks:
            text, difference = comparison.shrink(text, difference)
        if difference is None:
            return None
        context = [*(f"{setting};" for setting in settings), f"-- sent as {ours.protocol}"]
        return Failure(seed, difference, plain(text), context=context, is_shrunk=shrinks)

    def _compare_writes(self, ours: Database, write: tuple[str, ...], rows: str) -> str | None:
        """Return the difference between what the write leaves in the two databases, if there is one."""
        results = []
        for database in (self._reference, ours):
            try:
                results.append(self._write(database, write, rows))
            except Refused as error:
                return describe_error(database.name, error)
        self.counts["writes compared"] += 1
        wanted, found = results
        return None if wanted == found else describe_rows(self._reference.name, wanted, ours.name, found)

    def _write(self, database: Database, write: tuple[str, ...], rows: str) -> Rows:
        out = self._servers.make_directory()
        *changes, query = (statement.format(a=rows, out=out) for statement in write)
        for statement in changes:
            database.do(statement)
        return sorted(database.read(query), key=repr)
