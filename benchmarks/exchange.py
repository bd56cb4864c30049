"""Estimates the gain from three nodes on three machines: compares the processor time of the busiest node with that of a
single node, and counts the bytes exchanged.
"""

from __future__ import annotations

import re
from functools import partial

from benchmarks import clicks, engines, hits
from benchmarks.common import Claim
from benchmarks.scale.meters import measure_usage
from benchmarks.scale.options import Options
from harness.processes import Node

RUNS = 5
QUERIES = {
    **{name: clicks.QUERIES[name] for name in ("pattern", "lengths", "users", "long texts")},
    "join with a small table": (
        "SELECT r.name, count(*), sum(length(url)) FROM hits JOIN regions r ON r.id = regionid GROUP BY 1"
    ),
    "join of large tables": "SELECT count(*), sum(a.age + b.age) FROM hits a JOIN hits b ON a.watchid = b.watchid",
}


def run(options: Options | None = None) -> list[Claim]:
    alone, spread = (_measure_cpu(size, options or Options()) for size in (1, 3))
    return [
        Claim(f"{name}, CPU of the busiest", spread[name], alone[name], "ms", "one node", 0.5, True) for name in QUERIES
    ]


def load(node: Node, rows: int) -> None:
    node.sql(hits.create_table(options="CLUSTERED INTO 6 SHARDS WITH (number_of_replicas = 0)").lower())
    node.sql(f"COPY hits FROM '{clicks.file_of(rows)}'", timeout_s=3600)
    node.sql("CREATE TABLE regions AS SELECT DISTINCT regionid AS id, 'land ' || regionid % 50 AS name FROM hits")
    node.sql("OPTIMIZE TABLE hits, regions", timeout_s=3600)


def _measure_cpu(size: int, options: Options) -> dict[str, float]:
    with options.running(size) as nodes:
        first, found = nodes[0], {}
        load(first, options.exchange_rows)
        ours = engines.cratepy(first)
        for name, sql in QUERIES.items():
            engines.milliseconds(ours, sql)
            usage = measure_usage(nodes, partial(engines.milliseconds, ours, sql, RUNS), samples_lock=False)
            spent = [cpu_s * 1000 / RUNS for cpu_s in usage.cpu_s]
            sent = sum(map(int, re.findall(r"sent=(\d+)", ours(f"EXPLAIN ANALYZE {sql}")[-1][0])))
            print(f"{name:26} CPU {', '.join(f'{ms:.0f}' for ms in spent)} ms; {sent:,} bytes sent", flush=True)
            found[name] = max(spent)
        return found
