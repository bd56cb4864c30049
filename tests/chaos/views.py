"""Keeps materialized views on the clients' tables, and compares them with those tables between the rounds of faults.

Each table has an incremental view that its schedule refreshes every second, so faults hit running refreshes. The
clients' updates and deletes change old buckets, and their inserts add new ones.
"""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from typing import Any, Final

from harness.processes import Node, polls
from tests.chaos.answers import PostgresClient, Refused, Unknown
from tests.chaos.clients import Clients
from tests.chaos.faults import RECOVERY_TIMEOUT_S

_QUERY: Final = (
    "SELECT date_bin('2 seconds'::interval, ts, 0::timestamptz) AS bucket, epoch, count(*) AS n, sum(id) AS ids, "
    "sum(v) AS total, max(v) AS high FROM {table} GROUP BY 1, 2"
)


def create_views(node: Node, clients: Clients) -> None:
    """Give each of the clients' tables a time column and a view with as many replicas as the table."""
    for table, replicas in clients.replicas.items():
        node.sql(f"ALTER TABLE {table} ADD COLUMN ts TIMESTAMPTZ")
        node.sql(f"ALTER TABLE {table} ALTER ts SET DEFAULT now()")
        node.sql(
            f"CREATE MATERIALIZED VIEW {table}_rollup CLUSTERED INTO 2 SHARDS WITH (number_of_replicas = {replicas}, "
            "\"unassigned.node_left.delayed_timeout\" = '5s', \"refresh.every\" = '1 second') "
            f"AS {_QUERY.format(table=table)}"
        )


def find_wrong_views(node: Node, clients: Clients) -> list[str]:
    """Pause the clients, and describe each way of reading a view whose answer is not that of the view's query.

    Raise AssertionError if no comparison is possible for a long time.
    """
    failure: object = "the table keeps changing"
    with clients.paused():
        for _ in polls(RECOVERY_TIMEOUT_S, interval_s=0.2):
            try:
                found = [_compare(node, table, clients.closed_paths) for table in clients.tables]
            except (Refused, Unknown) as error:
                failure = error
                continue
            if None not in found:
                return [difference for differences in found for difference in differences or ()]
    raise AssertionError(f"the views cannot be compared with their tables: {failure}")


def _compare(node: Node, table: str, closed_paths: str) -> list[str] | None:
    """Return the differences between a table and its view, or None if a write that was under way changed the table."""
    query, view = _QUERY.format(table=table), f"{table}_rollup"
    with (
        contextlib.closing(PostgresClient(node, closed_paths)) as client,
        contextlib.closing(PostgresClient(node, ", ".join(filter(None, (closed_paths, "rollups"))))) as raw,
    ):

        def read_table() -> list[Sequence[Any]]:
            raw.ask(f"REFRESH TABLE {table}", ())
            return sorted(raw.ask(query, ()).rows, key=str)

        expected = read_table()
        answers = {
            "the view": client.ask(f"SELECT * FROM {view}", ()).rows,
            "the query": client.ask(query, ()).rows,
        }
        client.ask(f"REFRESH MATERIALIZED VIEW {view}", ())
        client.ask("SET materialized_view_reads = 'stored'", ())
        answers["the stored view"] = client.ask(f"SELECT * FROM {view}", ()).rows
        if read_table() != expected:
            return None
    return [
        f"{what} of {table} has {len(rows)} rows for {len(expected)}; these differ: {[*{*rows} ^ {*expected}][:4]}"
        for what, rows in answers.items()
        if sorted(rows, key=str) != expected
    ]
