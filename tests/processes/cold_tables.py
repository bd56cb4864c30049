"""Creates daily partitions of logs, and asks the questions that must have the same answers once they are cold."""

from __future__ import annotations

from pathlib import Path
from typing import Any, Final

import pytest

from harness.processes import Node, SqlError, polls

DAY_MS: Final = 86_400_000
RATES: Final = "max_snapshot_bytes_per_sec = 0, max_restore_bytes_per_sec = 0"
WAIT: Final = "WITH (wait_for_completion = true)"

QUERIES: Final = (
    "SELECT count(*) FROM {t}",
    "SELECT day, host, count(*), sum(n), min(message) FROM {t} GROUP BY 1, 2 ORDER BY 1, 2",
    "SELECT id, trace, attributes, _version, _seq_no FROM {t} ORDER BY ts DESC, id LIMIT 5",
    "SELECT id, message FROM {t} WHERE trace = md5('1007')",
    "SELECT _doc FROM {t} WHERE id = 7 AND day = 0",
    "SELECT id FROM {t} WHERE MATCH (message, 'number17') ORDER BY id",
    "SELECT attributes['pod'], count(*) FROM {t} WHERE host = 'h3' GROUP BY 1 ORDER BY 1",
    "SELECT sum(length(_raw)), count(DISTINCT _id) FROM {t} WHERE n < 20",
)


def rows(node: Node, query: str) -> list[list[Any]]:
    found: list[list[Any]] = node.sql(query)["rows"]
    return found


def refusal(node: Node, statement: str) -> SqlError:
    with pytest.raises(SqlError) as refused:
        node.sql(statement)
    return refused.value


def create_logs(node: Node, table: str = "logs", *, days: int = 3, per_day: int = 1000, shards: int = 2) -> None:
    """Create a table whose partitions are the first days of 1970, with some updated and deleted rows."""
    node.sql(
        f"CREATE TABLE {table} (id BIGINT, ts TIMESTAMPTZ, host TEXT, n INT, trace TEXT, "
        "message TEXT INDEX USING FULLTEXT, attributes OBJECT AS (pod TEXT), "
        "day TIMESTAMPTZ GENERATED ALWAYS AS date_trunc('day', ts), PRIMARY KEY (id, day)) "
        f"CLUSTERED INTO {shards} SHARDS PARTITIONED BY (day)"
    )
    node.sql(
        f"INSERT INTO {table} (id, ts, host, n, trace, message, attributes) "
        f"SELECT i, i / {per_day} * {DAY_MS} + i % {per_day}, 'h' || (i % 7), i % 1000, md5(i::text), "
        f"'request number' || (i % 500), {{pod = 'p' || (i % 3)}} "
        f"FROM generate_series(0::bigint, {days * per_day - 1}) AS g (i)"
    )
    node.sql(f"REFRESH TABLE {table}")
    node.sql(f"DELETE FROM {table} WHERE n = 5")
    node.sql(f"UPDATE {table} SET host = 'moved' WHERE n = 6")
    node.sql(f"REFRESH TABLE {table}")


def answers(node: Node, table: str = "logs") -> list[list[list[Any]]]:
    return [rows(node, query.format(t=table)) for query in QUERIES]


def move(node: Node, day: int, target: str, table: str = "logs") -> None:
    node.sql(f"ALTER TABLE {table} PARTITION (day = {day * DAY_MS}) MOVE TO {target}")


def tiers(node: Node, table: str = "logs") -> list[str]:
    """Return the move, or else the tier, of each partition in the order of the days."""
    query = f"SELECT coalesce(move, tier) FROM sys.partition_tiers WHERE table_name = '{table}'"
    return [tier for (tier,) in rows(node, f"{query} ORDER BY \"values\"['day']::bigint")]


def list_files(directory: Path, pattern: str = "*") -> list[Path]:
    try:
        return sorted(path for path in directory.rglob(pattern) if path.is_file())
    except FileNotFoundError:  # A node is deleting a folder.
        return list_files(directory, pattern)


def list_kinds(store: Path) -> list[str]:
    """Return for each object of a repository its topmost folder, or its name if it is in none."""
    return [path.relative_to(store).parts[0] for path in list_files(store)]


def wait_until_empty(directory: Path, pattern: str = "*") -> None:
    for _ in polls(30):
        if not list_files(directory, pattern):
            return
    pytest.fail(f"{list_files(directory, pattern)} are left")
