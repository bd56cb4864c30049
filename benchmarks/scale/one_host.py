"""Measures what a query of one host costs on three nodes, compared with one node that has the same rows.

Both clusters run at the same time and take turns, so that a change in the machine's speed affects both.
"""

from __future__ import annotations

import contextlib
import math
import random
import statistics
from collections.abc import Sequence
from typing import Final

from benchmarks.common import Claim
from benchmarks.machine_data.servers import Client
from benchmarks.machine_data.workload import FIELDS, METRICS, QUERIES, ROWS_PER_HOUR
from benchmarks.scale import metrics
from benchmarks.scale.meters import Usage, measure_usage
from benchmarks.scale.options import Options
from harness.processes import Node, polls

_SHARDS: Final = 6
_ROUNDS: Final = 5
#: The tables besides ``cpu``, which has no replicas and spreads each host over all shards.
_COPIES: Final = {
    "cpu_replicated": ("", 1),
    "cpu_by_host": ("BY (tags['hostname']) ", 0),
}
_TABLES: Final = {"cpu": "no replicas", "cpu_replicated": "one replica", "cpu_by_host": "clustered by host"}
_TOTAL_AIM: Final = 1.5
_IDLE_AIM_MS: Final = 1


def compare_one_host(options: Options) -> list[Claim]:
    """Return the processor time of three nodes in all for each table, and of a node without the wanted series."""
    rows, chance = 3 * options.rows, random.Random(0)
    hours = range(math.ceil(rows / ROWS_PER_HOUR))
    texts = [QUERIES[0].texts(chance, hours)[0] for _ in range(options.queries)]
    claims = []
    with options.running(1) as one, options.running(3) as three:
        for nodes in (one, three):
            _load(nodes, rows)
        for table, name in _TABLES.items():
            alone, together = _take_turns([one, three], [text.replace("FROM cpu", f"FROM {table}") for text in texts])
            _print(name, alone, together, len(texts))
            ours, theirs = (sum(usage.cpu_s) / len(texts) * 1000 for usage in (together, alone))
            claims.append(Claim(f"one host on 3 nodes, {name}", ours, theirs, "CPU ms", "1 node", _TOTAL_AIM, True))
        # These names lie between those of the hosts, so the least and the greatest name of a block do not exclude them.
        alone, together = _take_turns([one, three], [text.replace("')", "a')") for text in texts], has_rows=False)
        _print("an unknown host", alone, together, len(texts))
        asked_ms = statistics.mean(together.cpu_s[1:]) / len(texts) * 1000
    return [*claims, Claim("a node without the wanted series", asked_ms, _IDLE_AIM_MS, "CPU ms", "the aim", 1, True)]


def _load(nodes: Sequence[Node], rows: int) -> None:
    metrics.prepare_ingest(nodes, rows, shards=_SHARDS, connections=6)()
    columns = ", ".join(("ts", "tags", *FIELDS))
    for table, (routing, replicas) in _COPIES.items():
        create = METRICS.create.format(table).replace("INTO 4 SHARDS", f"{routing}INTO {_SHARDS} SHARDS")
        nodes[0].sql(f"{create} WITH (number_of_replicas = '0-{replicas}')")
        nodes[0].sql(f"INSERT INTO {table} ({columns}) SELECT {columns} FROM cpu", timeout_s=600)
        nodes[0].sql(f"REFRESH TABLE {table}", timeout_s=600)
    for _ in polls(600, interval_s=0.2):
        if not nodes[0].sql("SELECT 1 FROM sys.health WHERE health <> 'GREEN'")["rows"]:
            return


def _take_turns(clusters: Sequence[Sequence[Node]], texts: Sequence[str], *, has_rows: bool = True) -> list[Usage]:
    """Send the queries to the first node of each cluster, compare the answers, and return each one's median round."""
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(contextlib.closing(Client(nodes[0]))) for nodes in clusters]
        for text in texts:
            first, *others = (client.rows(text) for client in clients)
            if bool(first) != has_rows or any(other != first for other in others):
                raise RuntimeError(f"wrong or different answers to {text}")

        def measure(nodes: Sequence[Node], client: Client) -> Usage:
            return measure_usage(nodes, lambda: [client.rows(text) for text in texts], samples_lock=False)

        rounds = [list(map(measure, clusters, clients)) for _ in range(_ROUNDS)]
    return [sorted(own, key=lambda usage: sum(usage.cpu_s))[_ROUNDS // 2] for own in zip(*rounds, strict=True)]


def _print(name: str, alone: Usage, together: Usage, count: int) -> None:
    each = " + ".join(f"{seconds / count * 1000:.2f}" for seconds in together.cpu_s)
    print(
        f"  {name}: CPU ms of a query on 1 node {alone.cpu_s[0] / count * 1000:.2f}, on 3 nodes {each}; "
        f"{sum(together.messages) / count:.1f} messages",
        flush=True,
    )
