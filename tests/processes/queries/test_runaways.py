"""Tests that generated runaway statements stop, however they are ended, and leave room for other queries.

The tests look at the processor time and the threads' states, so a busy machine does not change their result.
"""

from __future__ import annotations

import contextlib
import http.client
import json
import select
from collections.abc import Callable, Iterator
from random import Random

import psutil
import psycopg
import pytest

from harness.processes import Cluster, Node, polls
from tests import effort
from tests.processes.jobs import jobs_like
from tests.processes.queries.runaways import generate_runaway, list_setup_statements

#: The processor time that a node may use after a statement was ended.
STOPPING_CPU_S_MAX = 1.0
#: The nodes are idle if none of their threads has been runnable in this many consecutive looks.
IDLE_LOOKS = 3
WAIT_S = 120
MARKER = "/* runaway */"
FORGOTTEN_CONDITION = "SELECT p.t FROM people p, visits v ORDER BY p.t LIMIT 100"
#: These paths would answer some of the statements at once, and leave nothing to stop.
WITH_ALL_PAIRS = "closed_access_paths = 'join_rules, range_joins'"
#: A statement may be cancelled, or be refused because of its memory or another limit.
EXPECTED_STATES = ("57", "53", "54")
EXPECTED_ERRORS = ("JobKilled", "CircuitBreaking")


class Nodes:
    """A cluster with the generator's tables. It is killed after a failure, because its work may never end."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.handler, self.other = cluster, cluster.nodes[0], cluster.nodes[-1]

    def list_processes(self) -> list[psutil.Process]:
        return [process for node in self.cluster.nodes for process in node.list_processes()]

    def start_measuring(self) -> Callable[[], float]:
        """Return a function that gives the most processor time that any node has used since now."""
        before = {process: sum(process.cpu_times()[:2]) for process in self.list_processes()}
        return lambda: max(sum(process.cpu_times()[:2]) - used for process, used in before.items())

    def is_idle(self) -> bool:
        with contextlib.suppress(psutil.NoSuchProcess):
            threads = (thread for process in self.list_processes() for thread in process.threads())
            return all(psutil.Process(thread.id).status() != psutil.STATUS_RUNNING for thread in threads)
        return False

    def let_run(self, socket: int, cpu_s: float) -> None:
        """Wait until a node has used so much processor time, or the statement on this socket has a reply."""
        used = self.start_measuring()
        assert any(used() >= cpu_s or select.select([socket], [], [], 0)[0] for _ in polls(WAIT_S, interval_s=0.02))

    def assert_stops(self) -> None:
        used, idle_looks = self.start_measuring(), 0
        for _ in polls(WAIT_S, interval_s=0.03):
            assert used() < STOPPING_CPU_S_MAX, "the work goes on"
            idle_looks = idle_looks + 1 if self.is_idle() else 0
            if idle_looks >= IDLE_LOOKS and not jobs_like(self.other, MARKER):
                return
        pytest.fail("the statement stays in sys.jobs")

    def assert_engine_answers(self) -> None:
        query = "SELECT count(DISTINCT v.n) FROM visits v JOIN people p ON p.n = v.k + 1"
        assert self.handler.sql(query)["rows"] == [[300_000]]


@pytest.fixture(scope="module", params=effort.choose(short=[1], long=[1, 2]), ids="nodes{}".format)
def loaded(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Nodes]:
    with Cluster(tmp_path_factory.mktemp("runaways"), size=request.param) as cluster:
        for statement in list_setup_statements():
            cluster.nodes[0].sql(statement)
        nodes = Nodes(cluster)
        nodes.assert_engine_answers()
        yield nodes
        cluster.discard()


@pytest.fixture
def nodes(loaded: Nodes, request: pytest.FixtureRequest) -> Iterator[Nodes]:
    failures = request.session.testsfailed
    yield loaded
    if request.session.testsfailed > failures:
        for node in loaded.cluster.nodes:
            node.kill()
        for node in loaded.cluster.nodes:
            node.start()
        assert any(all(node.is_ready() for node in loaded.cluster.nodes) for _ in polls(WAIT_S))
        loaded.handler.wait_for_copies(WAIT_S)
        loaded.assert_engine_answers()


@contextlib.contextmanager
def send(node: Node, statement: str, *settings: str) -> Iterator[psycopg.Connection]:
    """Start a statement over PostgreSQL's protocol, and close the connection after the block."""
    address = f"host=127.0.0.1 port={node.psql_port} user=crate dbname=doc"
    with contextlib.closing(psycopg.connect(address, autocommit=True)) as connection:
        for setting in settings:
            connection.execute(f"SET {setting}")
        connection.pgconn.send_query(statement.replace("SELECT", f"SELECT {MARKER}", 1).encode())
        connection.pgconn.flush()
        yield connection


def read_outcome(connection: psycopg.Connection) -> None:
    """Wait for the end of the statement, and fail if it has an error that a runaway does not explain."""
    while connection.pgconn.is_busy():
        assert select.select([connection], [], [], WAIT_S)[0], "the client gets no answer"
        connection.pgconn.consume_input()
    result = connection.pgconn.get_result()
    state = result.error_field(psycopg.pq.DiagnosticField.SQLSTATE)
    print("Outcome:", result.error_message.decode().strip() or "finished")
    assert state is None or state.decode().startswith(EXPECTED_STATES), result.error_message


def end_over_postgres(nodes: Nodes, statement: str, ending: str, run_s: float, *settings: str) -> None:
    if ending == "timeout":
        settings += (f"statement_timeout = '{run_s * 1000:.0f}ms'",)
    with send(nodes.handler, statement, *settings) as connection:
        if ending != "timeout":
            nodes.let_run(connection.fileno(), run_s)
        if ending == "kill":
            nodes.other.sql("KILL ALL")
        elif ending == "cancel":
            connection.cancel()
        if ending != "close":
            read_outcome(connection)
        else:
            connection.close()
        nodes.assert_stops()


def end_over_http(nodes: Nodes, statement: str, ending: str, run_s: float, *settings: str) -> None:
    if ending == "timeout":
        settings += (f"statement_timeout = '{run_s * 1000:.0f}ms'",)
    address = nodes.handler.url.removeprefix("http://")
    with contextlib.closing(http.client.HTTPConnection(address, timeout=WAIT_S)) as connection:

        def post(sql: str) -> None:
            connection.request("POST", "/_sql", json.dumps({"stmt": sql}), {"Content-Type": "application/json"})

        for setting in settings:
            post(f"SET {setting}")
            assert "error" not in json.load(connection.getresponse())
        post(statement.replace("SELECT", f"SELECT {MARKER}", 1).replace("TEMPORARY TABLE", "TABLE IF NOT EXISTS"))
        if ending != "timeout":
            nodes.let_run(connection.sock.fileno(), run_s)
        if ending == "kill":
            nodes.other.sql("KILL ALL")
        if ending != "close":
            error = json.load(connection.getresponse()).get("error")
            print("Outcome:", error or "finished")
            assert error is None or error["message"].startswith(EXPECTED_ERRORS), error
        else:
            connection.close()
        nodes.assert_stops()


#: Their number shares no factor with that of the sources, so that each source meets each ending.
ENDINGS = [
    *((end_over_postgres, ending) for ending in ("timeout", "kill", "cancel", "close")),
    *((end_over_http, ending) for ending in ("timeout", "kill", "close")),
]


@pytest.mark.parametrize("seed", effort.seeds(short=16, long=280))
def test_a_generated_runaway_stops(nodes: Nodes, seed: int) -> None:
    statement, random = generate_runaway(seed), Random(f"ending {seed}")
    end, ending = ENDINGS[seed % len(ENDINGS)]
    # Without the first attempt in memory, the engine uses one partition or merge joins.
    settings = ["closed_access_paths = 'in_memory'"] if random.random() < 0.2 else [WITH_ALL_PAIRS] if seed % 3 else []
    print(end.__name__, ending, settings, statement)
    end(nodes, statement, ending, random.uniform(0.2, 0.7), *settings)
    nodes.assert_engine_answers()


@pytest.mark.parametrize(
    "statement",
    [
        pytest.param(FORGOTTEN_CONDITION, id="side without columns"),
        pytest.param(
            "SELECT max((SELECT count(*) FROM visits b WHERE b.n::double < -a.n::double)) FROM visits a",
            id="filter that no pair passes",
        ),
        pytest.param(
            # The kernel of initcap leaves a sigma to the row function.
            "SELECT count(*) FROM few WHERE length(initcap(initcap(initcap(repeat(t || ' Σ', 100000))))) > 0",
            id="few large values",
        ),
        pytest.param(
            "SELECT max(length(translate(translate(repeat(t, 1000), 'e1', 'äö'), '2', 'ü'))) FROM visits",
            id="slow function of the engine",
        ),
    ],
)
def test_a_known_runaway_stops(nodes: Nodes, statement: str) -> None:
    end_over_postgres(nodes, statement, "cancel", 0.6, WITH_ALL_PAIRS)


def test_other_queries_run_beside_a_join(nodes: Nodes) -> None:
    with send(nodes.handler, "SELECT max(a.k) FROM visits a, visits b, visits c", WITH_ALL_PAIRS) as connection:
        nodes.let_run(connection.fileno(), 0.5)
        nodes.assert_engine_answers()
        assert jobs_like(nodes.handler, MARKER)
    nodes.assert_stops()


@pytest.mark.parametrize("closed", ["", "in_memory", "all"])
def test_checks_change_no_answer(nodes: Nodes, closed: str) -> None:
    """The engine makes equi-joins of the cross joins of these subqueries, which are merge joins without memory."""
    matches = "FROM people b WHERE b.n = a.n"
    answers = {
        "SELECT count(*) FROM people, visits, few": 30_000 * 300_000 * 40,
        "SELECT count(a.t) FROM people a, few b": 30_000 * 40,
        "SELECT count(*) FROM people a FULL JOIN few b ON a.n < b.n": 780 + (30_000 - 39) + 1,
        f"SELECT count(c.t) FROM hundreds a, LATERAL (SELECT t {matches} ORDER BY b.k + a.k LIMIT 1) c": 900,
        f"SELECT max(c.n) FROM hundreds a, LATERAL (SELECT n {matches} UNION SELECT a.n) c": 900,
        f"SELECT max((SELECT max(b.n + a.n) {matches})) FROM hundreds a": 1800,
        f"SELECT max(c.n) FROM hundreds a, LATERAL (SELECT n, a.k {matches} GROUP BY n LIMIT 1) c": 900,
        f"SELECT count((SELECT max(b.k + a.k) {matches})) FROM hundreds a": 900,
        f"SELECT count(*) FROM hundreds a WHERE EXISTS (SELECT 1 {matches} UNION SELECT 2 {matches})": 900,
        f"SELECT count(*) FROM hundreds a WHERE 1 = (SELECT count(*) {matches} AND b.k <= a.k)": 900,
    }
    with psycopg.connect(f"host=127.0.0.1 port={nodes.handler.psql_port} user=crate", autocommit=True) as connection:
        connection.execute(f"SET closed_access_paths = '{closed}'")
        connection.execute(f"SET statement_timeout = '{WAIT_S}s'")
        assert {query: connection.execute(query).fetchone()[0] for query in answers} == answers
