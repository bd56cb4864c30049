"""Asks what dashboards and monitoring ask, about tables that are being written."""

from __future__ import annotations

import random
from typing import Final

from harness import prometheus
from tests.stress.client import Client
from tests.stress.ledger import Batch, Ledger
from tests.stress.senders import START_MS, WORDS

_SYSTEM_QUERIES: Final = (
    "SELECT * FROM sys.shards",
    "SELECT * FROM sys.segments",
    "SELECT * FROM sys.nodes",
    "SELECT * FROM sys.health",
    "SELECT * FROM sys.allocations",
    "SELECT * FROM sys.jobs",
    "SELECT * FROM sys.operations",
    "SELECT * FROM sys.jobs_log ORDER BY ended DESC LIMIT 20",
    "SELECT * FROM information_schema.table_partitions",
    "SELECT table_name, count(*) FROM information_schema.columns GROUP BY 1",
    "SELECT relname, count(*) FROM pg_class c JOIN pg_attribute a ON a.attrelid = c.oid GROUP BY 1",
)


def ask_about_table(client: Client, ledger: Ledger, batch: Batch, chance: random.Random) -> None:
    """Send one random query about a table. The client's node must have acknowledged the batch."""
    table, name = ledger.table, ledger.name
    host, newest = f"{table.keys}['host']", f"{table.keys}['s{batch.step}']"
    if chance.random() < 0.2:
        ledger.check_running(client)
    elif table.name == "samples" and chance.random() < 0.5:
        query = prometheus.encode_query(START_MS, 2 * START_MS, [("__name__", "=", "load"), ("host", "=~", "h[1-3]")])
        client.request(f"/api/v1/read?schema={batch.schema}", prometheus.compress(query), prometheus.HEADERS)
    elif table.text is not None and chance.random() < 0.5:
        match = f"MATCH({table.text}, '{chance.choice(WORDS)}')"
        order = chance.choice(("_score", "time"))
        _ask(client, f"SELECT time, {table.text} FROM {name} WHERE {match} ORDER BY {order} DESC LIMIT 20", chance)
    else:
        queries = (
            f"SELECT date_bin('1 second'::interval, time, 0), {host}, avg({table.number}) FROM {name} GROUP BY 1, 2",
            f"SELECT date_trunc('minute', time), percentile({table.number}, 0.9) FROM {name} GROUP BY 1 ORDER BY 1",
            f"SELECT {host}, max_by({table.number}, time) FROM {name} GROUP BY 1",
            f"SELECT DISTINCT ON ({host}) {host}, time FROM {name} ORDER BY {host}, time DESC",
            f"SELECT * FROM {name} ORDER BY time DESC LIMIT 50",
            f"SELECT {table.keys} FROM {name} WHERE {newest} IS NOT NULL AND {host} = 'h{chance.randrange(7)}'",
            f"SELECT key, count(*) FROM (SELECT unnest(object_keys({table.keys})) AS key FROM {name}) k GROUP BY 1",
            f"SELECT time, lag({table.number}) OVER (PARTITION BY {host} ORDER BY time) FROM {name} LIMIT 100",
            f"SELECT * FROM {name} WHERE {table.number} = {chance.choice(batch.numbers)}",
        )
        _ask(client, chance.choice(queries), chance)


def ask_about_system(client: Client, chance: random.Random) -> None:
    """Scrape the metrics or read a system table."""
    if chance.random() < 0.3:
        client.request("/metrics")
    else:
        _ask(client, chance.choice(_SYSTEM_QUERIES), chance)


def _ask(client: Client, query: str, chance: random.Random) -> None:
    if chance.random() < 0.5:
        client.sql(query)
    else:
        client.postgres(query, lambda cursor: cursor.execute(query).rowcount)
