"""Runs pgbench's TPC-B and sysbench's ``oltp_read_write`` with transactions, on one node and on three.

The peers are PostgreSQL, and one node of the last release without transactions. The programs create their own tables,
and use their default sizes. The servers take turns, so that the other work of the machine affects them alike.
"""

from __future__ import annotations

import contextlib
import os
import re
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import NamedTuple
from unittest.mock import patch

import psutil

from benchmarks.common import PGBENCH_SECONDS, Claim, pgbench
from benchmarks.side_by_side import Server, describe_postgres
from benchmarks.small_requests import EARLIER
from harness.installs import InstalledCluster
from harness.postgres import postgres_server
from harness.processes import Cluster, Node

TURNS = 2
PASSWORD = "secret"
#: The most time that a transaction on one node should take, as a multiple of PostgreSQL's, by the number of clients.
AIMS = {1: 6, 8: 8}
#: What the manual of the earlier release recommends for applications.
EARLIER_SETTINGS = "compatibility = 'postgres', unenforced = 'except_unique', search_path = 'public'"
TWO_INSERTS = "BEGIN;\nINSERT INTO debits VALUES (1);\nINSERT INTO credits VALUES (1);\nCOMMIT;"


class Workload(NamedTuple):
    name: str
    load: Callable[[Server], object]
    #: Takes the numbers of clients and of seconds, and returns the transactions in a second.
    run: Callable[[Server, int, int], float]


def run() -> list[Claim]:
    claims = []
    with contextlib.ExitStack() as stack:
        stack.enter_context(patch.dict(os.environ, PGPASSWORD=PASSWORD))
        postgres = stack.enter_context(postgres_server())
        servers = [describe_postgres(postgres)]
        clusters = [stack.enter_context(_start(size, commit)) for size, commit in ((1, EARLIER), (1, None), (3, None))]
        servers += [_as_server(cluster.nodes[0]) for cluster in clusters]
        for workload in WORKLOADS:
            for server in servers:
                workload.load(server)
                workload.run(server, 1, 1)
            for clients, aim in AIMS.items():
                theirs, earlier, single, three = _time_in_turns(workload, servers, clients)
                name = f"{workload.name}, {clients} at once"
                claims += [
                    Claim(f"{name}, one node", single, earlier, "ms", EARLIER, 1, True),
                    Claim(f"{name}, one node", single, theirs, "ms", "PostgreSQL", aim, True),
                    Claim(f"{name}, three nodes", three, theirs, "ms", "PostgreSQL", aim, True),
                ]
        for server in servers[2:]:
            _check_balances(server)
        print(f"  The commit table's node could decide {_measure_ceiling(clusters[-1]):,.0f} commits a second.")
    return claims


@contextlib.contextmanager
def _start(size: int, commit: str | None) -> Iterator[Cluster]:
    with (
        tempfile.TemporaryDirectory(prefix="bench-") as directory,
        InstalledCluster(Path(directory), size=size, commit=commit) as cluster,
    ):
        settings = "profile = 'postgres'" if commit is None else EARLIER_SETTINGS
        cluster.nodes[0].sql(f"CREATE USER app WITH (password = '{PASSWORD}', {settings})")
        cluster.nodes[0].sql("GRANT ALL TO app")
        yield cluster


def _as_server(node: Node) -> Server:
    assert node.process is not None
    return Server("cratepy", node.psql_port, "app", "crate", psutil.Process(node.process.pid))


def _time_in_turns(workload: Workload, servers: list[Server], clients: int) -> list[float]:
    """Return the milliseconds from one commit to the next on each server."""
    seconds = max(PGBENCH_SECONDS // TURNS, 1)
    turns = [[workload.run(server, clients, seconds) for server in servers] for _ in range(TURNS)]
    return [1000 * TURNS / sum(rates) for rates in zip(*turns, strict=True)]


def _check_balances(server: Server) -> None:
    columns = {"accounts": "abalance", "tellers": "tbalance", "branches": "bbalance", "history": "delta"}
    sums = {table: server.value(f"SELECT sum({column}) FROM pgbench_{table}") for table, column in columns.items()}
    assert len(set(sums.values())) == 1, sums


def _measure_ceiling(cluster: Cluster) -> float:
    """Return the commits for each second of processor time on a node that does nothing but decide them."""
    query = "SELECT node['name'] FROM sys.shards WHERE table_name = 'commit_records' AND \"primary\""
    ((name,),) = cluster.nodes[0].sql(query)["rows"]
    deciding = _as_server(next(node for node in cluster.nodes if node.name == name))
    other = next(node for node in cluster.nodes if node.name != name)
    options = f"number_of_replicas = 0, \"routing.allocation.require._name\" = '{other.name}'"
    for table in ("debits", "credits"):
        other.sql(f"CREATE TABLE public.{table} (n int) CLUSTERED INTO 1 SHARDS WITH ({options})")
    before = deciding.cpu_seconds()
    result = pgbench(other.psql_port, TWO_INSERTS, user="app", database="crate", clients=32)
    return result.statements / (deciding.cpu_seconds() - before)


def _run_program(*command: str) -> str:
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise RuntimeError(f"{command[0]}: {done.stdout}\n{done.stderr}")
    return done.stdout


def _call_pgbench(server: Server, *options: str) -> str:
    return _run_program("pgbench", *options, "-h127.0.0.1", f"-p{server.port}", f"-U{server.user}", server.database)


def _run_pgbench(server: Server, clients: int, seconds: int, mode: str = "simple") -> float:
    return float(
        re.findall(r"tps = ([\d.]+)", _call_pgbench(server, "-n", f"-M{mode}", f"-c{clients}", f"-T{seconds}"))[0]
    )


def _call_sysbench(server: Server, *options: str) -> str:
    login = {"host": "127.0.0.1", "port": server.port, "user": server.user, "password": PASSWORD, "db": server.database}
    arguments = [f"--pgsql-{name}={value}" for name, value in login.items()]
    return _run_program("sysbench", "oltp_read_write", "--db-driver=pgsql", *arguments, *options)


def _run_sysbench(server: Server, clients: int, seconds: int) -> float:
    output = _call_sysbench(server, f"--threads={clients}", f"--time={seconds}", "run")
    return float(re.findall(r"transactions: +\d+ +\(([\d.]+)", output)[0])


WORKLOADS = (
    Workload("pgbench", lambda server: _call_pgbench(server, "-i"), _run_pgbench),
    Workload("pgbench -M prepared", lambda _: None, partial(_run_pgbench, mode="prepared")),
    Workload("sysbench", lambda server: _call_sysbench(server, "prepare"), _run_sysbench),
)
