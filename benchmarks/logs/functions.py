"""Compares typical log queries with DuckDB: per-row functions, and searches for a word in a third of the rows."""

from __future__ import annotations

import tempfile
from pathlib import Path

from benchmarks import clicks, engines
from benchmarks.common import Claim, cratepy_node

ROWS = """SELECT eventtime AS ts, eventtime - INTERVAL (abs(clientip) % 999) SECOND AS began, url,
    clientip::text AS number,
    [mobilephonemodel, searchphrase] AS tags, title || CASE WHEN age > 30 THEN ' error' ELSE '' END AS line,
    watchid AS id"""
TABLE = (
    "CREATE TABLE logs (ts timestamp, began timestamp, url text, number text, tags text[], "
    "line text INDEX USING FULLTEXT, id bigint)"
)
#: The SQL for cratepy, and for DuckDB where it differs.
QUERIES = {
    "texts as numbers": ("SELECT sum(number::bigint) FROM logs", None),
    "days": ("SELECT count(DISTINCT ts::date) FROM logs", None),
    "durations": ("SELECT max(extract(epoch FROM ts - began)) FROM logs", None),
    "a tag": (
        "SELECT count(*) FROM logs WHERE 'iPad' = ANY(tags)",
        "SELECT count(*) FROM logs WHERE list_contains(tags, 'iPad')",
    ),
    "a regular expression": (
        r"SELECT count(*) FROM logs WHERE url ~ '.*/\d+'",
        r"SELECT count(*) FROM logs WHERE regexp_full_match(url, '.*/\d+')",
    ),
    "count of a word": (
        "SELECT count(*) FROM logs WHERE MATCH(line, 'error')",
        "SELECT count(*) FROM logs WHERE line LIKE '% error'",
    ),
    "newest rows with a word": (
        "SELECT id, url, line FROM logs WHERE MATCH(line, 'error') ORDER BY ts DESC, id LIMIT 20",
        "SELECT id, url, line FROM logs WHERE line LIKE '% error' ORDER BY ts DESC, id LIMIT 20",
    ),
}


def run(size: float) -> list[Claim]:
    import duckdb

    claims = []
    with tempfile.TemporaryDirectory(prefix="bench-logs-") as directory, cratepy_node() as node:
        file = Path(directory) / "logs.parquet"
        duckdb.execute(f"COPY ({ROWS} FROM '{clicks.file_of(round(clicks.ROWS * size))}') TO '{file}'")
        for statement in (TABLE, f"COPY logs FROM '{file}'", "OPTIMIZE TABLE logs"):
            node.sql(statement, timeout_s=3600)
        ours, peer = engines.cratepy(node), engines.duckdb({"logs": file})
        for name, (sql, theirs) in QUERIES.items():
            if ours(sql) != peer(theirs or sql):
                raise RuntimeError(f"{name}: the answers differ")
            times = engines.milliseconds(ours, sql), engines.milliseconds(peer, theirs or sql)
            claims.append(Claim(name, *times, "ms", "duckdb", 3, True))
    return claims
