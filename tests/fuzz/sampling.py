"""Checks queries with volatile filters, which have no single right answer, by what must hold for every answer.

A filter that is true for half of the rows must return rows of its input, and must decide for each row on its own. One
that is moved below a GROUP BY or a window returns other rows. One that is moved below DISTINCT or a join, or that is
evaluated twice, keeps too many or too few rows, in all or of some value.
"""

from __future__ import annotations

import math
import random
from collections import Counter
from typing import Final

from tests.fuzz.comparing import Failure, describe_error
from tests.fuzz.databases import TABLE_SETTINGS, Refused, Rows
from tests.fuzz.report import STATEMENTS
from tests.fuzz.servers import ORDINARY, Servers

_SCHEMA: Final = "sampling"
_SETUP: Final = (
    "CREATE TABLE IF NOT EXISTS visits (a INTEGER, b INTEGER, v BIGINT) CLUSTERED INTO 3 SHARDS WITH ({settings})",
    "CREATE TABLE IF NOT EXISTS sides (a INTEGER, n INTEGER) CLUSTERED INTO 2 SHARDS WITH ({settings})",
    "DELETE FROM visits",
    "DELETE FROM sides",
    "INSERT INTO visits SELECT i % 120, i / 120, i * 7 % 31 FROM generate_series(0, 719) AS g (i)",
    "INSERT INTO sides SELECT i % 100, i / 100 FROM generate_series(0, 299) AS g (i)",
    "REFRESH TABLE visits, sides",
    "CREATE OR REPLACE FUNCTION draw() RETURNS double LANGUAGE javascript "
    "AS 'function draw() {{ return Math.random() }}'",
)
#: Each query has the columns a, b and v, and reads another such query.
_LAYERS: Final = (
    "SELECT a, min(b) AS b, count(*) AS v FROM {} GROUP BY a",
    "SELECT a, b % 2 AS b, max(v) AS v FROM {} GROUP BY a, b % 2",
    "SELECT a, b, count(*) AS v FROM {} GROUP BY ROLLUP (a, b)",
    "SELECT DISTINCT a, 0 AS b, 0::bigint AS v FROM {}",
    "SELECT DISTINCT ON (a) a, b, v FROM {} ORDER BY a, b, v",
    "SELECT a, b, rank() OVER (PARTITION BY a ORDER BY b) AS v FROM {}",
    "SELECT a, b, count(*) OVER () AS v FROM {}",
    "SELECT q.a, b, s.n::bigint AS v FROM {} JOIN sides AS s ON s.a = q.a",
    "SELECT q.a, b, s.n::bigint AS v FROM {} LEFT JOIN sides AS s ON s.a = q.a",
    "SELECT s.a, b, s.n::bigint AS v FROM {} RIGHT JOIN sides AS s ON s.a = q.a + 50",
    "SELECT a, b, g.i::bigint AS v FROM {} CROSS JOIN generate_series(1, 3) AS g (i)",
    "SELECT a, b, unnest([1, 2, 3])::bigint AS v FROM {}",
    "SELECT a, b, v FROM {} WHERE a IN (SELECT a FROM sides)",
    "SELECT a, b, v FROM {} UNION ALL SELECT a, n, 0 FROM sides",
    "SELECT a, 0 AS b, 0::bigint AS v FROM {} UNION SELECT a, 0, 0 FROM sides",
    "SELECT a, 0 AS b, 0::bigint AS v FROM {} EXCEPT SELECT a, 0, 0 FROM sides WHERE a < 10",
    "SELECT a, b, v FROM {} ORDER BY a, b, v LIMIT 300",
    "SELECT a, b, v FROM {}",
)
#: Each is true for half of the numbers that are drawn.
_HALVES: Final = ("{} < 0.5", "NOT {} >= 0.5", "floor({} * 4) IN (0, 3)", "CASE WHEN {} < 0.5 THEN 1 ELSE 0 END = 1")
#: The ways to keep half of the rows of ``{source}``. The later ones read one drawn number several times.
_SAMPLES: Final = (
    *["SELECT a, b, v FROM {source} WHERE {half}"] * 3,
    "SELECT a, b, v FROM {source} WHERE {half} AND (a IS NULL OR a >= 0)",
    "WITH w AS (SELECT a, b, v FROM {source}) SELECT * FROM w WHERE {half}",
    "SELECT a, b, v FROM (SELECT *, {draw} AS r FROM {source}) AS d WHERE r BETWEEN 0.25 AND 0.75",
    "SELECT a, b, CASE WHEN r < 0.5 THEN v ELSE -1 END FROM (SELECT *, {draw} AS r FROM {source}) AS d WHERE r < 0.5",
    "SELECT a, b, v FROM {source} WHERE {draw} < {draw}",
    "WITH w AS (SELECT a, b, v FROM {source} WHERE {half}) SELECT * FROM w INTERSECT ALL SELECT * FROM w",
)


class SamplingChecker:
    def __init__(self, servers: Servers, counts: Counter[str]) -> None:
        self.counts = counts
        self.ours = servers.connect(ORDINARY, name="cratepy", schema=_SCHEMA)
        for statement in _SETUP:
            self.ours.do(statement.format(settings=TABLE_SETTINGS.format(0)))

    def check(self, seed: int, grammar: str, *, shrinks: bool) -> Failure | None:
        """Run the sample of this seed, and return the failure, if any. The queries are too small to shrink."""
        self.counts[STATEMENTS] += 1
        chance, source = random.Random(seed), "visits AS q"
        for layer in chance.sample(_LAYERS, chance.choice((1, 1, 2))):
            source = f"({layer.format(source)}) AS q"
        draw = chance.choice(("random()", "random()", "random()", "draw()"))
        text = chance.choice(_SAMPLES).format(source=source, half=chance.choice(_HALVES).format(draw), draw=draw)
        setting = f"SET closed_access_paths = '{chance.choice(('', '', 'small_batches, few_rows', 'all'))}'"
        try:
            self.ours.do(setting)
            problem = find_problem(self.ours.read(f"SELECT a, b, v FROM {source}"), self.ours.read(text))
        except Refused as error:
            return Failure(seed, describe_error("cratepy", error), text, context=[f"{setting};"])
        self.counts["samples checked"] += 1
        return Failure(seed, problem, text, context=[f"{setting};"], label="volatile filter") if problem else None


def find_problem(population: Rows, sample: Rows) -> str | None:
    """Return why the sample cannot have come from tossing a coin for each row of the population, if it cannot."""
    if foreign := Counter(sample) - Counter(population):
        return f"The input lacks {foreign.total()} rows of the sample, such as {next(iter(foreign))}."
    for columns in ((), (0,), (1,), (2,), (0, 1), (0, 2)):
        sizes, kept = (Counter(tuple(row[at] for at in columns) for row in rows) for rows in (population, sample))
        chi_squared = sum((2 * kept[group] - size) ** 2 / size for group, size in sizes.items())
        # By Laurent and Massart's bound, a fair sample exceeds this with a chance below e to the power of -25.
        if chi_squared > len(sizes) + 10 * math.sqrt(len(sizes)) + 50:
            return f"It keeps {len(sample)} of {len(population)} rows, and not half of each value of columns {columns}."
    return None
