"""Hunts for cliffs: queries of the fuzzer whose cost grows faster than their input and their output.

Each seed gives a query, and tables with unique, repeated or skewed values. :mod:`harness.cost_growth` judges it.
Findings are appended to a journal, and a run skips the seeds that its journal has.
"""

from __future__ import annotations

import argparse
import json
import random
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final

import psycopg

from benchmarks.common import Claim, print_claims
from harness.cost_growth import CLIFF, SIZES, SLOW, judge
from harness.processes import Cluster, Node, checked_out
from harness.processor_time import Outcome, make_node_clock, run_limited, wait_until_idle
from tests.fuzz.analytical import AnalyticalQueries
from tests.fuzz.join_rules import JoinRuleQueries
from tests.fuzz.marks import inline_values, plain, written_for
from tests.fuzz.nesting import NestedQueries
from tests.fuzz.queries import Queries
from tests.fuzz.ranges import RangeQueries
from tests.fuzz.tables import NAMES, create_statement

GENERATORS: Final = (Queries, NestedQueries, AnalyticalQueries, JoinRuleQueries, RangeQueries)
#: How a column's values derive from ``{0}``, which is a permutation of the row numbers.
KEYS: Final = {
    "unique": "{0}",
    "repeated": "CASE WHEN {0} % 23 > 0 THEN {0} % 11 END",
    "skewed": "CASE WHEN {0} % 23 = 0 THEN NULL WHEN {0} % 7 < 3 THEN 1 ELSE {0} END",
}


def run(arguments: Sequence[str] = ()) -> list[Claim]:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.cliffs", description=__doc__)
    parser.add_argument("seeds", nargs="*", type=int, help="run only these seeds")
    parser.add_argument("--queries", type=int, default=2_000, help="the number of seeds (default: 2000)")
    parser.add_argument("--commit", default="HEAD", help="the commit that the node runs (default: HEAD)")
    parser.add_argument("--journal", type=Path, help="default: build/cliffs/COMMIT.jsonl")
    options = parser.parse_args(arguments)
    commit = subprocess.check_output(["git", "rev-parse", "--short", options.commit], text=True).strip()
    journal = options.journal or Path(f"build/cliffs/{commit}.jsonl")
    journal.parent.mkdir(parents=True, exist_ok=True)
    journal.touch()
    known = {finding["seed"]: finding for finding in map(json.loads, journal.read_text().splitlines())}
    seeds = options.seeds or range(options.queries)
    if missing := [seed for seed in seeds if seed not in known]:
        with tempfile.TemporaryDirectory(prefix="bench-") as directory:
            cluster = Cluster(Path(directory), size=1)
            cluster.nodes[0].prefix = checked_out(commit, Path(directory) / "source")
            with cluster, journal.open("a") as file:
                for finding in hunt(cluster.nodes[0], missing):
                    known[finding["seed"]] = finding
                    print(json.dumps(finding), file=file, flush=True)
    findings = [known[seed] for seed in seeds]
    reported = [finding for finding in findings if finding["verdict"] in (CLIFF, SLOW)]
    for finding in sorted(reported, key=lambda finding: len(finding["sql"])):
        print("{verdict}: seed {seed}, {keys} keys, milliseconds by rows {ms}\n  {sql}".format_map(finding))
    print(", ".join(f"{name}: {count}" for name, count in Counter(found["verdict"] for found in findings).items()))
    return [Claim("cliffs", len(reported), len(findings), "queries", "all queries", 0, True)]


def hunt(node: Node, seeds: Sequence[int]) -> Iterator[dict[str, Any]]:
    """Yield the verdict on each seed's query, with its times."""
    with psycopg.connect(node.dsn, autocommit=True, prepare_threshold=None) as connection:
        _fill_tables(connection)
        clock = make_node_clock(node)
        wait_until_idle(clock)

        def measure(sql: str, keys: str, times: dict[int, str], rows: int, limit_s: float) -> Outcome:
            connection.execute(f"SET search_path = {keys}_{rows}")
            outcome = run_limited(connection, sql, cancel=connection.cancel, clock=clock, limit_s=limit_s)
            times[rows] = outcome.error or f"{'' if outcome.rows else 'over '}{outcome.seconds * 1e3:.0f}"
            return outcome

        for seed in seeds:
            text, kinds = GENERATORS[seed % len(GENERATORS)](random.Random(seed)).statement()
            sql, keys = inline_values(written_for(plain(text), is_ours=True)), [*KEYS][seed % len(KEYS)]
            names = [f"c{number}" for number in range(len(kinds))]
            counted = f"SELECT count(*), count({'), count('.join(names)}) FROM ({sql}) AS q ({', '.join(names)})"
            times: dict[int, str] = {}
            verdict = judge(partial(measure, counted, keys, times))
            yield {"seed": seed, "keys": keys, "verdict": verdict, "ms": times, "sql": sql}


def _fill_tables(connection: psycopg.Connection) -> None:
    """Create the fuzzer's tables in a schema for each kind of keys and each size."""
    for keys, template in KEYS.items():
        for rows in SIZES:
            for shift, name in enumerate(NAMES):
                a, b, c = (template.format(f"((i + {shift}) * {prime} % {rows})") for prime in (7919, 3571, 6151))
                table = f"{keys}_{rows}.{name}"
                connection.execute(create_statement(table, " CLUSTERED INTO 1 SHARDS"))
                connection.execute(
                    f"INSERT INTO {table} SELECT i, a, b, c, a * 0.25, b * 0.25, 'a' || c, i % 3 = 0, "
                    "timestamp '2024-02-29' + c * interval '1 hour' "
                    f"FROM (SELECT i, {a} AS a, {b} AS b, {c} AS c FROM generate_series(0, {rows - 1}) g (i)) q"
                )
                connection.execute(f"OPTIMIZE TABLE {table}")
    connection.execute("ANALYZE")


if __name__ == "__main__":
    print_claims(run(sys.argv[1:]))
