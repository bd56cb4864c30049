"""Writes and queries the metrics of the machine data benchmark through all nodes of a cluster."""

from __future__ import annotations

import contextlib
import math
import random
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Final

from benchmarks.machine_data.ingest import bulk_body
from benchmarks.machine_data.servers import Client
from benchmarks.machine_data.workload import METRICS, ROWS_PER_HOUR, Query
from harness.processes import Node

_REQUEST_ROWS: Final = 1000


def prepare_ingest(nodes: Sequence[Node], rows: int, *, shards: int, connections: int) -> Callable[[], None]:
    """Create the table ``cpu`` without replicas, and return a function that writes ``rows`` metrics and refreshes it.

    The requests are encoded in advance, and each node has already loaded its code for them.
    """
    create = METRICS.create.replace("INTO 4 SHARDS", f"INTO {shards} SHARDS") + " WITH (number_of_replicas = 0)"
    for table in ("warm", "cpu"):
        nodes[0].sql(create.format(table))
    _send_all(nodes, [bulk_body(METRICS, "warm", 0, _REQUEST_ROWS)] * connections, connections)
    nodes[0].sql("REFRESH TABLE warm")
    nodes[0].sql("SELECT max(usage_user) FROM warm GROUP BY tags['hostname']")
    nodes[0].sql("DROP TABLE warm")
    starts = range(0, rows, _REQUEST_ROWS)
    bodies = [bulk_body(METRICS, "cpu", start, min(_REQUEST_ROWS, rows - start)) for start in starts]

    def write() -> None:
        _send_all(nodes, bodies, connections)
        nodes[0].sql("REFRESH TABLE cpu", timeout_s=600)
        assert nodes[0].sql("SELECT count(*) FROM cpu")["rows"] == [[rows]]

    return write


def _send_all(nodes: Sequence[Node], bodies: Sequence[bytes], connections: int) -> None:
    def send(turn: int) -> None:
        with contextlib.closing(Client(nodes[turn % len(nodes)])) as client:
            for body in bodies[turn::connections]:
                client.post(body)

    with ThreadPoolExecutor(connections) as pool:
        list(pool.map(send, range(connections)))


def prepare_dashboards(nodes: Sequence[Node], queries: Sequence[Query], *, rows: int, count: int) -> Callable[[], None]:
    """Return a function that sends ``count`` queries over a table of ``rows`` metrics, to one node after the other.

    Each node has already answered each kind of query.
    """
    hours, chance = range(math.ceil(rows / ROWS_PER_HOUR)), random.Random(0)

    def ask(kinds: Sequence[Query]) -> None:
        with contextlib.ExitStack() as stack:
            clients = [stack.enter_context(contextlib.closing(Client(node))) for node in nodes]
            for turn, query in enumerate(kinds):
                clients[turn % len(clients)].rows(query.texts(chance, hours)[0])

    ask([query for query in queries for _ in nodes])
    return partial(ask, [queries[turn // len(nodes) % len(queries)] for turn in range(count)])
