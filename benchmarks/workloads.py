"""Loads the tables of the other benchmarks, and offers their statements as cases that can run with a path closed."""

from __future__ import annotations

import ctypes
import itertools
import random
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final

import psycopg
import pyarrow as pa
import pyarrow.csv
import pyarrow.parquet

from benchmarks import (
    aggregates,
    clicks,
    exchange,
    fair_shares,
    files,
    join_order,
    point_read,
    rollups,
    single_insert,
    storage_text,
    time_series,
    tpch,
    unnest_insert,
    vectors,
)
from benchmarks.logs import functions as logs
from benchmarks.machine_data import ingest, workload
from harness.processes import Node

#: Runs a statement or a load with the given paths closed, and returns the nodes' processor time for one, in ms.
Case = Callable[[str], float]
Cases = Iterator[tuple[str, Case]]
Statement = tuple[str, Sequence[Any] | None]

#: A short statement is repeated until the nodes have spent this long on it.
_TURN_S: Final = 0.05
#: The runs before a statement is measured, unless they take longer than this. Repeated queries build column indexes.
_WARM_UP_RUNS, _WARM_UP_S = 60, 0.4
_DASHBOARD_HOURS: Final = 28
_LOAD_SHARE: Final = 0.25
_TIMEOUT_S: Final = 3600


class Workloads:
    """The workloads on one cluster. Each method loads its tables with ``size`` times the usual rows."""

    def __init__(self, nodes: Sequence[Node], directory: Path, size: float) -> None:
        self._nodes, self._node, self._directory, self._size = nodes, nodes[0], directory, size
        self._clocks = [_find_cpu_clock(node) for node in nodes]
        self._connections: dict[str, psycopg.Connection[Any]] = {}

    def close(self) -> None:
        for connection in self._connections.values():
            connection.close()

    def dashboards(self) -> Cases:
        hours, chance = range(self._scale(_DASHBOARD_HOURS)), random.Random(0)
        ingest.fill(self._node, len(hours) * workload.ROWS_PER_HOUR)
        self._run("OPTIMIZE TABLE cpu")  # Otherwise merges would be counted.
        for query in workload.QUERIES:
            yield query.name, self._case(lambda query=query: (query.texts(chance, hours)[0], None), prepare=False)

    def ingest(self) -> Cases:
        def write(load: ingest.Load, closed: str) -> float:
            share = self._size * _LOAD_SHARE
            return ingest.measure_load(self._nodes, load, share=share, setup=_closing(closed)).cpu_us / 1000

        return ((load.name, partial(write, load)) for load in ingest.LOADS)

    def small_statements(self) -> Cases:
        rows, keys, new_ids = self._scale(point_read.ROWS), random.Random(0), itertools.count(0, 1000)
        self._run(
            f"CREATE TABLE bench_keys ({single_insert.COLUMNS})",
            point_read.FILL.replace(str(point_read.ROWS), str(rows)),
            f"CREATE TABLE bench_unnest ({unnest_insert.COLUMNS})",
            fair_shares.MILLION.replace("1000000", str(rows)),
            "CREATE TABLE small AS SELECT n AS id, n FROM generate_series(1, 1000) g(n)",
            "OPTIMIZE TABLE bench_keys, million",
        )

        def of_key(script: str) -> Statement:
            text = script.splitlines()[-1].replace(":id", "%s").replace("bench_changes", "bench_keys")
            return text, [keys.randint(1, rows)]

        groups = "groups of 1,000 rows"
        yield from self._queries({"SELECT 1": "SELECT 1", groups: fair_shares.SMALL[groups]})
        yield from self._queries({"equality": "SELECT * FROM million WHERE other = 7919"})
        yield "row by its key", self._case(partial(of_key, point_read.SCRIPT))
        yield "update by key", self._case(partial(of_key, single_insert.UPDATE))
        yield "upsert by key", self._case(partial(of_key, single_insert.UPSERT))
        unnest = unnest_insert.FROM.replace("$", "%b$").translate(dict.fromkeys(b"$1234"))
        yield "rows by unnest", self._case(lambda: (unnest, unnest_insert.columns(next(new_ids), 1000)))

    def clicks(self) -> Cases:
        exchange.load(self._node, self._scale(clicks.ROWS))
        return self._queries(clicks.QUERIES | exchange.QUERIES)

    def tpch(self) -> Cases:
        tpch.load(self._node, max(self._size, 0.03), shards=6)
        return self._queries(tpch.queries())

    def tpch_without_keys(self) -> Cases:
        tpch.load(self._node, max(self._size, 0.03), has_keys=False, shards=6)
        return self._queries(tpch.queries())

    def logs(self) -> Cases:
        import duckdb

        rows = duckdb.sql(f"{logs.ROWS} FROM '{clicks.file_of(self._scale(clicks.ROWS))}'").to_arrow_table()
        self._load(logs.TABLE, "logs", rows)
        return self._queries({name: sql for name, (sql, _) in logs.QUERIES.items()})

    def searches(self) -> Cases:
        storage_text.load_texts(self._node, self._scale(storage_text.SQL_DOCUMENTS))
        conditions = storage_text.list_conditions()
        return self._queries({name: storage_text.TOP_TEN.format(one) for name, one in conditions.items()})

    def vectors(self) -> Cases:
        targets = itertools.cycle(vectors.load(self._node, self._scale(vectors.ROWS)))
        yield "knn_match", self._case(lambda: (vectors.QUERY, [next(targets)]))

    def time_series(self) -> Cases:
        for name, step in (("readings", 1), ("setpoints", time_series.READINGS_PER_SETPOINT)):
            rows = time_series.generate_series(
                self._scale(time_series.ROWS) // step, time_series.READING_INTERVAL_MS * step
            )
            self._load(time_series.TABLE.format(name), name, rows)
        return self._queries(time_series.QUERIES)

    def aggregates(self) -> Cases:
        self._load(aggregates.CREATE, "points", aggregates.generate_points(self._scale(aggregates.ROWS)))
        return self._queries({name: f"SELECT {ours} FROM points" for name, (ours, _) in aggregates.QUERIES.items()})

    def join_order(self) -> Cases:
        for name, rows in join_order.TABLES.items():
            self._load(join_order.create_table(name), name, join_order.generate_table(name, rows))
        return self._queries(join_order.QUERIES)

    def rollups(self) -> Cases:
        self._run(rollups.TABLE.format("readings"))
        rollups.load_readings(self._node, 0, self._scale(rollups.ROWS))
        self._run(rollups.VIEW.format(table="readings", unit="hour", options=""))
        return self._queries({f"panel {number}": sql for number, sql in enumerate(rollups.DASHBOARD, 1)})

    def files(self) -> Cases:
        rows = files.generate_rows(self._scale(files.ROWS))
        pa.csv.write_csv(rows, self._directory / "usual.csv")
        pa.parquet.write_table(rows, self._directory / "usual.parquet", row_group_size=250_000)
        return self._queries({kind: files.QUERY.format(kind, self._directory, "usual") for kind in ("parquet", "csv")})

    def _scale(self, rows: int) -> int:
        return max(1, round(rows * self._size))

    def _run(self, *statements: str) -> None:
        for statement in statements:
            self._node.sql(statement, timeout_s=_TIMEOUT_S)

    def _load(self, create: str, name: str, rows: pa.Table) -> None:
        file = self._directory / f"{name}.parquet"
        pa.parquet.write_table(rows, file)
        self._run(create, f"COPY {name} FROM '{file}'", f"OPTIMIZE TABLE {name}")

    def _queries(self, texts: Mapping[str, str]) -> Cases:
        return ((name, self._case(lambda text=text: (text, None))) for name, text in texts.items())

    def _case(self, next_statement: Callable[[], Statement], *, prepare: bool = True) -> Case:
        """Return the case that sends such statements. It warms up when it first runs with each setting."""
        warm: set[str] = set()

        def repeat(closed: str, runs: Iterable[int], cpu_s: float) -> float:
            connection, before = self._connect(closed), self._read_cpu_s()
            for count in runs:  # noqa: B007 - the last count is the result
                connection.execute(*next_statement(), prepare=prepare)
                if (spent := self._read_cpu_s() - before) >= cpu_s:
                    break
            return spent / count * 1000

        def measure(closed: str) -> float:
            if closed not in warm:
                repeat(closed, range(1, _WARM_UP_RUNS + 1), _TURN_S if warm else _WARM_UP_S)
                warm.add(closed)
            return repeat(closed, itertools.count(1), _TURN_S)

        return measure

    def _connect(self, closed: str) -> psycopg.Connection[Any]:
        if closed not in self._connections:
            self._connections[closed] = psycopg.connect(self._node.dsn, autocommit=True)
            self._connections[closed].execute(_closing(closed))
        return self._connections[closed]

    def _read_cpu_s(self) -> float:
        return sum(map(time.clock_gettime, self._clocks))


NAMES: Final = (
    "dashboards", "ingest", "small_statements", "clicks", "tpch", "tpch_without_keys", "logs", "searches", "vectors",
    "time_series", "aggregates", "join_order", "rollups", "files",
)  # fmt: skip


def _closing(paths: str) -> str:
    return f"SET closed_access_paths = '{paths}'"


def _find_cpu_clock(node: Node) -> int:
    """Return the id of the clock that counts a node's processor time. psutil counts only hundredths of a second."""
    clock = ctypes.c_int()
    if ctypes.CDLL(None).clock_getcpuclockid(node.list_processes()[0].pid, ctypes.byref(clock)):
        raise RuntimeError(f"the processor time of {node.name} cannot be read")
    return clock.value
