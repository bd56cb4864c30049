"""Measures what ``pg_stat_statements`` adds to the processor time of a prepared read by key.

One node reads with ``stats.statements_enabled`` on and off in many short turns, so that other load hits both alike. A
statement has its tally even while the setting is off, so the time of that is measured here and charged too.
"""

from __future__ import annotations

import statistics
import time
import timeit

import psycopg

from benchmarks.access_paths.measuring import find_cpu_clock
from benchmarks.common import Claim, cratepy_node
from cratepy.model.plan.statement_tally import Tally
from harness.processes import Node

TURNS = 150
READS = 500
TALLIES = 1_000_000


def run() -> list[Claim]:
    with cratepy_node() as node:
        return [measure(node)]


def measure(node: Node) -> Claim:
    node.sql("CREATE TABLE keys (id int PRIMARY KEY, name text)")
    node.sql(f"INSERT INTO keys SELECT g, 'name ' || g FROM generate_series(0, {READS}) g")
    clock = find_cpu_clock(node)
    times_us: dict[bool, list[float]] = {True: [], False: []}
    with psycopg.connect(host="127.0.0.1", port=node.psql_port, user="crate", autocommit=True) as connection:
        connection.pgconn.prepare(b"read", b"SELECT id, name FROM keys WHERE id = $1")

        def read(count: int) -> float:
            started = time.clock_gettime(clock)
            for key in range(count):
                assert connection.pgconn.exec_prepared(b"read", [b"%d" % key]).ntuples == 1
            return (time.clock_gettime(clock) - started) / count * 1e6

        for turn in range(TURNS):
            for is_enabled in (True, False) if turn % 2 else (False, True):
                node.sql(f"SET GLOBAL TRANSIENT stats.statements_enabled = {is_enabled}")
                read(READS // 10)
                times_us[is_enabled].append(read(READS))
    assert node.sql("SELECT max(calls) FROM pg_stat_statements")["rows"] == [[TURNS * (READS + READS // 10)]]
    timer = timeit.Timer("Tally(None).rows_read += len(())", timer=time.process_time, globals={"Tally": Tally})
    tally_us = timer.timeit(TALLIES) / TALLIES * 1e6
    off_us = statistics.median(times_us[False])
    added_us = statistics.median(on - off for on, off in zip(times_us[True], times_us[False], strict=True))
    return Claim("row by its key, counted", off_us + added_us, off_us - tally_us, "µs", "not counted", 1.03, True)
