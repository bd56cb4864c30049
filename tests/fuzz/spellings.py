"""Checks the grammar "spellings", which joins every spelling of a type with every other.

``text`` and ``varchar(12)`` hold the same strings, and ``integer`` and ``numeric(9)`` the same numbers, but an executor
may choose its code by only one side of a join. The seeds rotate through all ordered pairs of such columns.
"""

from __future__ import annotations

import itertools
import random
from collections import Counter
from typing import Final

from cratepy.model.settings.access_paths import AccessPath
from tests.corpus.configurations import READ_STEPS
from tests.fuzz.closed_indexes import choose_closed
from tests.fuzz.comparing import Comparison, Failure
from tests.fuzz.databases import TABLE_SETTINGS, Database
from tests.fuzz.report import STATEMENTS
from tests.fuzz.servers import ORDINARY, Servers

_TEXTS: Final = ("text", "varchar", "varchar(3)", "character varying(12)", "char(3)", "character(5)")
_NUMBERS: Final = (
    *("smallint", "integer", "bigint", "real", "double precision"),
    *("numeric(9)", "numeric(12, 2)", "decimal(38, 18)"),
)
_TIMES: Final = ("date", "timestamp", "timestamp(0)", "timestamp(4)", "timestamp(6)", "timestamptz", "timestamptz(5)")
#: The types that can be compared with each other, and their values as an expression of the integer ``g``. A narrow type
#: cuts or rounds some of them, so that those have no partner.
_FAMILIES: Final = {
    _TEXTS: "CASE g % 4 WHEN 0 THEN 'long' ELSE 'd' END || CAST(g % 9 AS TEXT) || {padding}",
    _NUMBERS: "g % 23 + CASE g % 4 WHEN 0 THEN 0.25 ELSE 0 END",
    _TIMES: "TIMESTAMP '2024-02-27' + g % 7 * INTERVAL '1 day' + g % 4 / 3 * INTERVAL '90 minutes'",
    ("integer[]", "bigint[]"): "ARRAY[g % 5, g % 2]",
}
_COLUMNS: Final = {kind: f"c{number}" for number, kind in enumerate(itertools.chain(*_FAMILIES))}
PAIRS: Final = tuple(pair for family in _FAMILIES for pair in itertools.product(family, repeat=2))
_ROWS: Final = {"few": 30, "many": 400}
_SHARDS: Final = (1, 4)
#: ``a`` is a row of the small table, and ``b`` one of the larger.
_JOINS: Final = (
    "SELECT count(*), sum(b.id) FROM few a JOIN many b ON a.{x} = b.{y} WHERE a.id % 3 = 1",
    "SELECT count(*), sum(b.id) FROM many b JOIN few a ON b.{y} = a.{x} WHERE a.id < 5",
    "SELECT count(*), count(b.id) FROM few a LEFT JOIN many b ON a.{x} = b.{y} WHERE a.id > 20",
    "SELECT count(a.id), count(b.id) FROM few a FULL JOIN many b ON a.{x} = b.{y}",
    "SELECT count(*) FROM few a JOIN many b ON a.{x} IS NOT DISTINCT FROM b.{y} WHERE a.id < 12",
    "SELECT sum(n) FROM few a JOIN (SELECT {y}, count(*) AS n FROM many GROUP BY 1) b ON a.{x} = b.{y} WHERE a.id < 9",
    "SELECT count(*), count(k) FROM (SELECT {x} AS k FROM few) a FULL JOIN (SELECT {y} AS k FROM many) b USING (k)",
)
_OTHERS: Final = (
    "SELECT count(*) FROM many WHERE {y} IN (SELECT {x} FROM few WHERE id % 3 = 1)",
    "SELECT count(*) FROM many WHERE {y} NOT IN (SELECT {x} FROM few WHERE id < 7)",
    "SELECT count(*) FROM many WHERE (id % 2, {y}) IN (SELECT id % 2, {x} FROM few WHERE id < 9)",
    "SELECT count(*) FROM many WHERE {y} = (SELECT {x} FROM few WHERE id = 2)",
    "SELECT count(*) FROM many b WHERE EXISTS (SELECT 1 FROM few a WHERE a.{x} = b.{y} AND a.id < 6)",
    "SELECT id, (SELECT count(*) FROM many b WHERE b.{y} = a.{x}) FROM few a WHERE id < 6",
    "SELECT count(*) FROM few a JOIN many b ON a.{x} < b.{y} WHERE a.id < 4",
    "SELECT count(*) FROM (SELECT {x} FROM few UNION SELECT {y} FROM many) u",
    "SELECT count(*) FROM (SELECT {x} FROM few INTERSECT SELECT {y} FROM many) u",
    "SELECT count(*) FROM few a JOIN (SELECT {x} AS k FROM few UNION ALL SELECT {y} FROM many) b ON a.{x} = b.k",
    "SELECT count(DISTINCT k) FROM (SELECT coalesce({x}, {y}) AS k FROM many) u",
    "SELECT count(DISTINCT k) FROM (SELECT CASE WHEN 1 = 1 THEN {x} ELSE {y} END AS k FROM many) u",
    "SELECT count(*) FROM few a, LATERAL (SELECT id FROM many WHERE {y} = a.{x} UNION SELECT id FROM few "
    "WHERE {x} = a.{x} ORDER BY 1 LIMIT 9) b WHERE a.id < 6",
    "SELECT count(DISTINCT k) FROM many, LATERAL (VALUES ({x}), ({y})) v (k)",
)


class SpellingChecker:
    """Compares sessions with one shard and with several with PostgreSQL, or without it with each other."""

    def __init__(self, servers: Servers, counts: Counter[str]) -> None:
        self.counts = counts
        # CrateDB compares a char(n) with a varchar that ends in a space as text, and PostgreSQL does not.
        padding = "CASE g % 5 WHEN 0 THEN ' ' ELSE '' END" if servers.is_postgres else "''"
        self.ours = [
            servers.connect(ORDINARY, name=f"cratepy with {shards} shards", schema=f"spellings_{shards}", node=shards)
            for shards in _SHARDS
        ]
        for database, shards in zip(self.ours, _SHARDS, strict=True):
            _create_tables(database, padding, f" CLUSTERED INTO {shards} SHARDS WITH ({TABLE_SETTINGS.format(0)})")
        self.postgres = servers.connect_postgres("spellings")
        if self.postgres:
            _create_tables(self.postgres, padding)

    def check(self, seed: int, grammar: str, *, shrinks: bool) -> Failure | None:
        """Generate the statement for this seed and compare its answers. Return the failure, if any."""
        self.counts[STATEMENTS] += 1
        chance, (left, right) = random.Random(seed), PAIRS[seed % len(PAIRS)]
        forms = _OTHERS if seed // len(PAIRS) % 2 else _JOINS
        text = chance.choice(forms).format(x=_COLUMNS[left], y=_COLUMNS[right])
        ours, other = chance.sample(self.ours, 2)
        # Without lookups, a join of small tables takes the filters that large ones get.
        in_engine = (AccessPath.FEW_ROWS, AccessPath.SMALL_BATCHES, AccessPath.SHORT_FRAGMENTS, AccessPath.LOOKUP_JOINS)
        closed = choose_closed(chance.choice(((), in_engine, chance.choice(READ_STEPS))), seed=seed)
        settings = [
            f"SET closed_access_paths = '{', '.join(sorted(set(closed)))}'",
            f"SET force_optimizations = {chance.choice(('on', 'on', 'off'))}",
        ]
        for setting in settings:
            ours.do(setting)
        if (difference := Comparison(self.postgres or other, ours).difference(text, self.counts)) is None:
            return None
        context = [f"-- {left} and {right}", *(f"{setting};" for setting in settings)]
        return Failure(seed, difference, text, context=context, label=f"{left} and {right}")


def _create_tables(database: Database, padding: str, more: str = "") -> None:
    """Create and fill the tables. Half of the rows are in a merged segment. ``more`` ends each CREATE TABLE."""
    columns = ", ".join(f"{name} {kind}" for kind, name in _COLUMNS.items())
    values = ", ".join(
        f"CASE WHEN g % 11 <> 10 THEN CAST({value.format(padding=padding)} AS {kind}) END"
        for family, value in _FAMILIES.items()
        for kind in family
    )
    for name, count in _ROWS.items():
        database.do(f"DROP TABLE IF EXISTS {name}")
        database.do(f"CREATE TABLE {name} (id INTEGER PRIMARY KEY, {columns}){more}")
        for first in (0, 1):
            database.do(f"INSERT INTO {name} SELECT g, {values} FROM generate_series({first}, {count - 1}, 2) AS s (g)")
            if not first:
                database.build_segments(name, is_merged=True)
        database.refresh(name)
    database.do("ANALYZE")
