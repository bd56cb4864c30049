"""Tests ``cratepy start --processes`` on one machine that grows, loses processes and shrinks again.

The tests share the machine, because every start costs seconds. The last one stops it.
"""

from __future__ import annotations

import contextlib
import re
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psutil
import psycopg
import pytest

from harness.processes import Cluster, Node, polls, tail, wait_until_ended
from tests.effort import choose
from tests.processes.lower_limits import make_patcher

pytestmark = pytest.mark.linux

_ROWS = 200
_ENDLESS = "SELECT sum(n) FROM generate_series(1, 9000000000000) AS g(n)"


def wait_for(node: Node, query: str, expected: object) -> None:
    """Repeat a query until it gives the expected rows, also while connections break."""
    found: object = None
    for _ in polls(120, interval_s=0.1):
        with contextlib.suppress(psycopg.Error), psycopg.connect(node.dsn, autocommit=True) as client:
            if (found := client.execute(query).fetchall()) == expected:
                return
    raise AssertionError(f"{query} gives {found}:\n{tail(node.log)}")


def wait_for_rows_on(node: Node, names: list[str]) -> None:
    """Wait until exactly these processes are members and hold shards, and all rows can be read."""
    expected = [(name,) for name in names]
    wait_for(node, "SELECT name FROM sys.nodes ORDER BY 1", expected)
    wait_for(node, "SELECT DISTINCT node['name'] FROM sys.shards WHERE state = 'STARTED' ORDER BY 1", expected)
    wait_for(node, "SELECT count(*) FROM sys.shards WHERE table_name = 't'", [(4,)])
    wait_for(node, "SELECT health FROM sys.cluster_health", [("GREEN",)])
    wait_for(node, "SELECT count(*), sum(id) FROM t", [(_ROWS, sum(range(_ROWS)))])


@pytest.fixture(scope="module")
def machine(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    """A machine with two processes, on the data directory of a single node."""
    with Cluster(tmp_path_factory.mktemp("machine"), size=1, settings=("memory.limit=2gb",)) as cluster:
        (node,) = cluster.nodes
        node.sql("CREATE TABLE t (id INTEGER PRIMARY KEY)")
        node.sql("INSERT INTO t VALUES (?)", bulk_args=[[key] for key in range(_ROWS)])
        node.sql("REFRESH TABLE t")
        node.stop()
        node.processes = 2
        node.patcher = choose(short=make_patcher(PROCESS_HUNG_S=6), long=())
        node.start()
        wait_for_rows_on(node, ["node-1", "node-1/1"])
        yield node


def test_a_machine_has_one_vote_and_passes_the_checks_of_one_node(machine: Node) -> None:
    roles = machine.sql("SELECT 'master_eligible' = ANY(roles) FROM sys.nodes ORDER BY name")["rows"]
    assert roles == [[True], [False]]
    assert machine.sql("SELECT description FROM sys.checks WHERE NOT passed")["rows"] == []


def test_metrics_cover_all_processes_and_show_the_divided_memory(machine: Node) -> None:
    with urllib.request.urlopen(f"{machine.url}/metrics") as reply:
        text = reply.read().decode()
    limits = re.findall(r'^cratepy_memory_limit_bytes\{process="(\d)"\} (\S+)$', text, re.MULTILINE)
    assert [(process, float(value)) for process, value in limits] == [("0", 2**30), ("1", 2**30)]
    assert text.count("# TYPE cratepy_statement_seconds histogram") == 1
    assert "\ncratepy_missing_processes 0.0\n" in text


def test_sessions_can_be_cancelled_through_any_process(machine: Node) -> None:
    """The kernel chooses the process of each connection, so one request in two has to be passed on."""
    with psycopg.connect(machine.dsn, autocommit=True) as client, ThreadPoolExecutor(1) as pool:
        for attempt in range(12):
            query = f"{_ENDLESS} WHERE n > {attempt}"
            running = pool.submit(client.execute, query)
            wait_for(machine, f"SELECT count(*) FROM sys.jobs WHERE stmt = '{query}'", [(1,)])
            if attempt % 2:
                client.cancel_safe()
            else:
                assert machine.sql(f"SELECT pg_cancel_backend({client.info.backend_pid})")["rows"] == [[True]]
            assert isinstance(running.exception(60), psycopg.errors.QueryCanceled)


def test_the_processes_of_a_machine_import_a_local_file_once(machine: Node, tmp_path: Path) -> None:
    (tmp_path / "rows.json").write_text('{"a": 1}\n{"a": 2}\n')
    machine.sql("CREATE TABLE imported (a INTEGER) CLUSTERED INTO 1 SHARDS")
    copied = machine.sql(f"COPY imported FROM '{tmp_path}/rows.json' WITH (node_filters = {{name = '.*'}})")
    assert copied["rowcount"] == 2
    machine.sql("DROP TABLE imported")


@pytest.mark.parametrize("number", choose(short=[0], long=[0, 1]))
def test_a_hung_process_prints_its_stacks_and_is_replaced(machine: Node, number: int) -> None:
    before = machine.log.read_text()
    hung = psutil.Process(int(re.findall(rf"process {number} has pid (\d+)", before)[-1]))
    (other,) = set(machine.list_processes()[1:]) - {hung}
    hung.suspend()
    wait_until_ended([hung])
    wait_for_rows_on(machine, ["node-1", "node-1/1"])
    logged = machine.log.read_text().removeprefix(before)
    assert re.findall(r"process (\d) has hung", logged) == [str(number)]
    assert " in run_node\n" in logged
    assert other.is_running()


def test_dead_processes_are_restarted_and_none_survives_the_supervisor(machine: Node) -> None:
    children = machine.list_processes()[1:]
    for child in children:
        child.kill()
    wait_until_ended(children)
    wait_for_rows_on(machine, ["node-1", "node-1/1"])
    supervisor, *children = machine.list_processes()
    assert len(children) == 2
    supervisor.kill()
    wait_until_ended([supervisor, *children])

    # A plain start takes the shards of the second process back.
    machine.kill()
    machine.processes = 1
    machine.start()
    wait_for_rows_on(machine, ["node-1"])
    for _ in polls(60):
        if "process 1 has handed over its shards and is removed" in machine.log.read_text():
            break
    assert list((machine.data / "processes").iterdir()) == []
    assert machine.sql("SELECT id FROM sys.missing_nodes")["rows"] == []
    processes = machine.list_processes()
    assert machine.stop() == 0
    wait_until_ended(processes)
