"""Telegraf, the Collector and Prometheus write into three nodes through a fault, and SQL then has all that they sent.

Each fault lasts until the log of every agent shows that it was refused and has kept the data.
"""

import concurrent.futures
import contextlib
import itertools
import re
import socket

import pytest

from harness.processes import Cluster, polls
from tests.clients.agents.processes import WAIT_S, Collector, Prometheus, Telegraf, create_users, now_ms
from tests.clients.conftest import INSTALLED
from tests.processes.waiting import wait_for, wait_until_green

ROUND_RECORDS = 100
UNAVAILABLE = r"503 Service Unavailable|Status Code 503"
#: More requests than a node serves at once.
CROWD = 300
USERS = ("telegraf", "otel", "prometheus")
JANUARY = "ALTER TABLE otel.logs PARTITION (time_partition = '2026-01-01')"
DISK_BLOCK = '"blocks.read_only_allow_delete"'


class Fleet:
    """All agents. Telegraf knows all nodes, and the others send to the master."""

    def __init__(self, cluster, directory, stack):
        self.master = cluster.master()
        self.other = next(node for node in cluster.nodes if node is not self.master)
        token = create_users(self.master)
        self.telegrafs = [
            stack.enter_context(Telegraf(directory / output, cluster.nodes, output, token))
            for output in ("influxdb", "influxdb_v2")
        ]
        self.collector = stack.enter_context(Collector(directory / "collector", self.master))
        self.prometheus = stack.enter_context(Prometheus(directory / "prometheus", self.master))
        self.agents = [*self.telegrafs, self.collector, self.prometheus]
        self.starts = itertools.count(0, ROUND_RECORDS)
        for agent in self.agents:
            agent.wait_until_ready()

    def send_round(self):
        start, time_ms = next(self.starts), now_ms()
        for agent in self.agents:
            agent.send(range(start, start + ROUND_RECORDS), time_ms)

    def send_until_retried(self, reason):
        for _ in polls(WAIT_S):
            self.send_round()
            if not (waiting := [agent for agent in self.agents if not agent.has_retried(reason)]):
                return
        raise AssertionError(f"{waiting[0].directory.name} was not refused: {waiting[0].read_log()[-3000:]}")

    def check_delivery(self, **options):
        """Send one more round, and check that the tables have the records of all rounds."""
        self.send_round()
        for agent in self.agents:
            agent.check_stored(self.other, **options)


@pytest.fixture
def cluster(tmp_path):
    if not (INSTALLED / ".installed").exists():
        pytest.skip("the clients are not installed: make clients")
    with Cluster(tmp_path) as running:
        yield running


@pytest.fixture
def fleet(cluster, tmp_path):
    with contextlib.ExitStack() as stack:
        yield Fleet(cluster, tmp_path, stack)


def kill_while_sending(fleet, node):
    """Kill a node as soon as the cluster is seen to write the data of an agent."""
    wait_until_green(node)
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        sending = pool.submit(fleet.send_round)
        for _ in polls(WAIT_S, interval_s=0.005):
            if node.sql("SELECT id FROM sys.jobs WHERE stmt LIKE 'INSERT%'")["rows"]:
                break
            if sending.done():
                sending.result()
                sending = pool.submit(fleet.send_round)
        else:
            raise AssertionError("no write was seen")
        node.kill()
        sending.result()


def test_agents_lose_nothing_when_nodes_are_killed(cluster, fleet):
    # A log record has no identity, so one whose reply was lost is stored again.
    may_repeat = ["otel.logs"]
    fleet.check_delivery()
    kill_while_sending(fleet, fleet.master)
    fleet.send_until_retried("connection refused")
    for telegraf in fleet.telegrafs:
        telegraf.check_stored(fleet.other)
    fleet.master.start()
    cluster.wait_ready()
    fleet.check_delivery(may_repeat=may_repeat)

    # The node that the Collector and Prometheus send to now stays up, but loses some of the shards that it writes to.
    third = next(node for node in cluster.nodes if node not in (fleet.master, fleet.other))
    kill_while_sending(fleet, third)
    fleet.check_delivery(may_repeat=may_repeat)


def test_agents_lose_nothing_while_the_disks_are_full(fleet):
    fleet.check_delivery()
    names = [f'"cluster.routing.allocation.disk.watermark.{name}"' for name in ("flood_stage", "high", "low")]
    # No disk has this much free space.
    fleet.master.sql(f"SET GLOBAL {', '.join(f'''{name} = '{900_000 + n}gb' ''' for n, name in enumerate(names))}")
    open_partitions = "FROM information_schema.table_partitions WHERE NOT settings['blocks']['read_only_allow_delete']"
    wait_for(fleet.master, f"SELECT count(*) {open_partitions}", [[0]])
    fleet.send_until_retried(UNAVAILABLE)
    fleet.master.sql(f"RESET GLOBAL {', '.join(names)}")
    fleet.check_delivery()


def test_agents_lose_nothing_at_the_limit_on_shards(fleet):
    fleet.master.sql("CREATE TABLE filler (n INT) CLUSTERED INTO 3 SHARDS WITH (number_of_replicas = 0)")
    fleet.master.sql("SET GLOBAL cluster.max_shards_per_node = 1")
    fleet.send_until_retried(UNAVAILABLE)
    fleet.master.sql("RESET GLOBAL cluster.max_shards_per_node")
    fleet.check_delivery()


@pytest.mark.parametrize(
    ("fault", "remedy"),
    [
        ("SET GLOBAL cluster.max_shards_per_node = 1", "RESET GLOBAL cluster.max_shards_per_node"),
        (f"{JANUARY} SET ({DISK_BLOCK} = true)", f"{JANUARY} RESET ({DISK_BLOCK})"),
    ],
    ids=["shard limit", "blocked partition"],
)
def test_logs_are_not_repeated_while_one_of_their_partitions_refuses_them(cluster, tmp_path, fault, remedy):
    """A batch spans the end of a month. Log records have no key, so each retry would store its other part again."""
    node, february_ms = cluster.nodes[0], 1_769_904_000_000
    create_users(node)
    node.sql("CREATE TABLE filler (n INT) CLUSTERED INTO 3 SHARDS WITH (number_of_replicas = 0)")
    with Collector(tmp_path / "collector", node) as collector:
        collector.wait_until_ready()
        collector.send_logs({0: february_ms - 2})
        collector.check_stored(node)
        node.sql(fault)
        collector.send_logs({1: february_ms - 1, 2: february_ms})
        collector.wait_until(lambda: len(re.findall(UNAVAILABLE, collector.read_log())) >= 2, "a second refusal")
        node.sql(remedy)
        collector.check_stored(node)


def test_agents_lose_nothing_while_the_nodes_are_overloaded(cluster, fleet):
    """A crowd of other senders fills every node with requests that wait for more copies than their table can have.

    It sends as the agents' users, because a node keeps room for every other user.
    """
    fleet.check_delivery()
    fleet.master.sql("CREATE TABLE crowd.slow (time TIMESTAMPTZ, n BIGINT) CLUSTERED INTO 1 SHARDS")
    fleet.master.sql("""ALTER TABLE crowd.slow SET (number_of_replicas = 3, "write.wait_for_active_shards" = 'all')""")
    requests = []
    for user in USERS:
        fleet.master.sql(f"GRANT ALL ON SCHEMA crowd TO {user}")
        token = fleet.master.sql(f"CREATE TOKEN crowd_of_{user} FOR {user}")["rows"][0][0]
        head = f"POST /write?db=crowd HTTP/1.1\r\nHost: 127.0.0.1\r\nAuthorization: Token {token}\r\n"
        requests.append(f"{head}Content-Length: 9\r\n\r\nslow n=1i".encode())
    with contextlib.ExitStack() as stack:
        for request, node in itertools.product(requests * (CROWD // len(USERS)), cluster.nodes):
            stack.enter_context(socket.create_connection(("127.0.0.1", node.http_port))).sendall(request)
        fleet.send_until_retried(UNAVAILABLE)
        fleet.master.sql("ALTER TABLE crowd.slow SET (number_of_replicas = 0)")
        fleet.check_delivery()
    reasons = "SELECT DISTINCT reason FROM sys.ingest_counts WHERE outcome = 'deferred' AND protocol <> 'line_protocol'"
    assert fleet.master.sql(reasons)["rows"] == [["overload"]]


def test_agents_lose_nothing_while_their_users_cannot_log_in(fleet):
    fleet.check_delivery()
    for user in USERS:
        fleet.master.sql(f"ALTER USER {user} NOLOGIN")
    fleet.send_until_retried(UNAVAILABLE)
    for user in USERS:
        fleet.master.sql(f"ALTER USER {user} LOGIN")
    fleet.check_delivery()
