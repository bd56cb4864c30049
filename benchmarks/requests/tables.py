"""Loads the tables that are queried into cratepy and DuckDB. The rows are those of the other benchmarks."""

from __future__ import annotations

import itertools
import tempfile
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final

import duckdb
import orjson

from benchmarks.machine_data import workload as machine_data
from benchmarks.machine_data.workload import FIELDS, HOSTS, HOUR_MS, ROWS_PER_HOUR
from benchmarks.requests.clients import TIMEOUT_S, Statement
from benchmarks.series import workloads
from benchmarks.series.ingest import send_concurrently
from harness.processes import Node

DEVICES: Final = 5_000
#: The schemas of the plain tables, of copies with deleted rows, and of copies with a rollup.
PLAIN, DELETED, ROLLED_UP = "doc", "deleted", "rolled_up"
_HEADERS: Final = {"Content-Type": "application/json"}


@dataclass(frozen=True, kw_only=True)
class Table:
    """A table and its rows. The statements have a ``{}`` for its name."""

    name: str
    create: str
    columns: Sequence[str]
    rows: Callable[[], Iterable[list[Any]]]
    #: The time from the first row to the last, which is also what distinguishes the sizes of a table.
    span_ms: int
    #: The column or key that names a series, and the values that it has.
    tag: str = ""
    series: Sequence[str] = ()
    #: The condition for the rows that are deleted from the copy with deletes. They are scattered over all segments.
    deleted: str = ""
    #: The query of the rollup of the copy that has one.
    rollup: str = ""


def define_tables(size: float) -> dict[str, Table]:
    """Return the tables by name. At size 1, they have two million metrics, a million readings and a million lines."""
    hours, minutes, lines = max(1, round(28 * size)), max(12, round(200 * size)), max(2_000, round(1_000_000 * size))
    names = sorted({row[1] for row in workloads.device_rows(3, DEVICES)})
    tables = (
        Table(
            name="cpu",
            create=machine_data.METRICS.create,
            columns=("ts", "tags", *FIELDS),
            rows=lambda: (
                row for first in range(0, hours * ROWS_PER_HOUR, 1000) for row in machine_data.metric_rows(first, 1000)
            ),
            span_ms=hours * HOUR_MS,
            tag="tags['hostname']",
            series=[f"host_{host}" for host in range(HOSTS)],
            deleted="usage_nice < 1",
            rollup="SELECT date_trunc('minute', ts) AS minute, tags['hostname'] AS host, max(usage_user) AS peak "
            "FROM {} GROUP BY 1, 2",
        ),
        Table(
            name="readings",
            create=workloads.READINGS,
            columns=("ts", "device", "site", "payload"),
            rows=lambda: workloads.device_rows(minutes, DEVICES),
            span_ms=minutes * 60_000,
            tag="device",
            series=names,
            deleted="ts::bigint % 100 = 0",
            rollup="SELECT date_trunc('hour', ts) AS hour, device, count(*) AS reports FROM {} GROUP BY 1, 2",
        ),
        Table(
            name="devices",
            create="CREATE TABLE {} (name TEXT PRIMARY KEY, model TEXT, owner TEXT)",
            columns=("name", "model", "owner"),
            rows=lambda: ([name, f"model-{index % 12}", f"owner-{index % 300}"] for index, name in enumerate(names)),
            span_ms=0,
        ),
        Table(
            name="logs",
            create=workloads.LOGS,
            columns=("ts", "host", "level", "message"),
            rows=lambda: workloads.log_rows(lines),
            span_ms=lines * 20,
            deleted="ts::bigint % 100 = 0",
            rollup="SELECT date_trunc('hour', ts) AS hour, level, count(*) AS lines FROM {} GROUP BY 1, 2",
        ),
    )
    return {table.name: table for table in tables}


def load(node: Node, table: Table, schema: str = PLAIN) -> None:
    """Write the table in bulks of 1,000 rows and refresh it, unless an earlier run has left it at this size.

    A view of all its rows is created last, so its name tells that the load was complete.
    """
    name, mark = f"{schema}.{table.name}", f"{table.name}_of_{table.span_ms}_ms"
    views = "SELECT table_name FROM information_schema.views WHERE table_schema = ? AND table_name LIKE ?"
    if found := node.sql(views, [schema, f"{table.name}_of_%"])["rows"]:
        if found != [[mark]]:
            raise SystemExit(f"{node.data} holds {name} at another size")
        return
    node.sql(f"DROP TABLE IF EXISTS {name} CASCADE")
    node.sql(table.create.format(name))
    insert = f"INSERT INTO {name} ({', '.join(table.columns)}) VALUES ({', '.join('?' * len(table.columns))})"
    bodies, count = [], 0
    for batch in workloads.batches(iter(table.rows()), workloads.BULK_ROWS):
        bodies.append(orjson.dumps({"stmt": insert, "bulk_args": batch}))
        count += len(batch)
    send_concurrently([node.url], "/_sql", _HEADERS, [bodies[:1]])
    send_concurrently([node.url], "/_sql", _HEADERS, [bodies[1 + turn :: 4] for turn in range(4)])
    node.sql(f"REFRESH TABLE {name}", timeout_s=TIMEOUT_S)
    if (stored := node.sql(f"SELECT count(*) FROM {name}", timeout_s=TIMEOUT_S)["rows"][0][0]) != count:
        raise RuntimeError(f"{name} has {stored:,} of {count:,} rows")
    for statement in _list_final_statements(table, schema):
        node.sql(statement.format(name), timeout_s=TIMEOUT_S)
    node.sql(f"CREATE VIEW {schema}.{mark} AS SELECT * FROM {name}")


def _list_final_statements(table: Table, schema: str) -> Iterator[str]:
    if schema == DELETED and table.deleted:
        yield from (f"DELETE FROM {{}} WHERE {table.deleted}", "REFRESH TABLE {}")
    if schema == ROLLED_UP and table.rollup:
        yield "CREATE MATERIALIZED VIEW {0}_rollup AS " + table.rollup.format("{0}")
    yield "CREATE OR REPLACE VIEW {0}_view AS SELECT * FROM {0}"


class DuckDB:
    """DuckDB in this process, with its tables in memory."""

    name = "DuckDB"

    def __init__(self) -> None:
        self._connection = duckdb.connect()
        self._loaded: set[str] = set()

    def load(self, table: Table) -> None:
        """Create the table unless it exists. Objects become structs."""
        if table.name in self._loaded:
            return
        self._loaded.add(table.name)
        with tempfile.NamedTemporaryFile(suffix=".json") as file:
            records = map(dict, map(zip, itertools.repeat(table.columns), table.rows()))
            file.writelines(orjson.dumps(record, option=orjson.OPT_APPEND_NEWLINE) for record in records)
            file.flush()
            columns = "* REPLACE (epoch_ms(ts) AS ts)" if "ts" in table.columns else "*"
            source = f"read_json('{file.name}', format = 'newline_delimited', sample_size = 100000)"
            self._connection.execute(f"CREATE TABLE {table.name} AS SELECT {columns} FROM {source}")

    def ask(self, statement: Statement) -> Sequence[Sequence[Any]]:
        return self._connection.execute(statement.text, statement.values).fetchall()

    def close(self) -> None:
        self._connection.close()
