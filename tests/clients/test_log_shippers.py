"""Real senders of logs write into three nodes through killed nodes and a full disk, and SQL then has every line.

The lines of OTLP must be there once. The other senders may build a new request for a retry, so the test only prints
how many of their lines were doubled.
"""

import contextlib
import time

import pytest

from harness.processes import Cluster, polls
from tests.clients.agents.balancer import Balancer
from tests.clients.agents.processes import WAIT_S
from tests.clients.agents.shippers import SHIPPERS, FileCollector, create_shipper_users
from tests.clients.conftest import INSTALLED
from tests.processes.waiting import wait_for, wait_until_green

pytestmark = pytest.mark.skipif(
    not (INSTALLED / ".installed").exists(), reason="the clients are not installed: make clients"
)

ROUND_LINES = 40
#: More lines than the default queue of rsyslog holds, and longer than it waits for room in that.
BACKLOG_LINES, BACKLOG_S = 1200, 3
#: The senders get this long to read the replies to the lines that are stored.
SETTLE_S = 2


class Scene:
    """The cluster and all senders. These reach the master through a load balancer, until the master fails."""

    def __init__(self, cluster, directory, stack):
        self.cluster, self.first = cluster, cluster.master()
        self.second, self.third = (node for node in cluster.nodes if node is not self.first)
        token = create_shipper_users(self.first)
        self.balancer = stack.enter_context(Balancer([self.first, self.second]))
        self.shippers = [stack.enter_context(kind(directory, self.balancer.address, token)) for kind in SHIPPERS]
        #: The doubled lines of each sender after each step.
        self.doubled = {}

    def append(self, count=ROUND_LINES):
        for shipper in self.shippers:
            shipper.append(count)

    def check(self, step):
        """Send more lines, which follow all retries, and check that every line is stored."""
        self.append()
        self.doubled[step] = [shipper.wait_until_stored(self.second) for shipper in self.shippers]
        for shipper, doubled in zip(self.shippers, self.doubled[step], strict=True):
            assert not (shipper.is_otlp and doubled), f"{step}: {shipper.name} has {doubled} doubled lines"

    def kill_master_before_its_replies(self):
        """Kill the node once it has stored lines of every sender without their senders knowing."""
        wait_until_green(self.first)
        time.sleep(SETTLE_S)
        self.balancer.muted_node, known = self.first, self.shippers[0].line_count
        self.append()
        for one in self.shippers:
            one.wait_until(lambda one=one: len(one.count_stored(self.second)) > known, "a write without a reply")
        self.first.kill()
        self.balancer.muted_node = None

    def kill_holder_of_shards_while_sending(self):
        """Kill a node that no sender is connected to, while the one that they use is writing."""
        wait_until_green(self.second)
        running = "SELECT id FROM sys.jobs WHERE stmt LIKE 'INSERT%'"
        for _ in polls(WAIT_S, interval_s=0.02):
            self.append(2)
            if self.second.sql(running)["rows"]:
                self.third.kill()
                return
        raise AssertionError("no write was seen")

    def fill_disks_until_all_have_retried(self):
        names = [f'"cluster.routing.allocation.disk.watermark.{name}"' for name in ("flood_stage", "high", "low")]
        wait_until_green(self.second)
        # No disk has this much free space.
        self.second.sql(f"SET GLOBAL {', '.join(f'''{name} = '{900_000 + n}gb' ''' for n, name in enumerate(names))}")
        writable = "FROM information_schema.table_partitions WHERE NOT settings['blocks']['read_only_allow_delete']"
        wait_for(self.second, f"SELECT count(*) {writable}", [[0]])
        before = [shipper.count_retries() for shipper in self.shippers]
        self.append()
        for one, retries in zip(self.shippers, before, strict=True):
            self._send_until_retried(one, retries)
        self.append(BACKLOG_LINES)
        time.sleep(BACKLOG_S)
        self.second.sql(f"RESET GLOBAL {', '.join(names)}")

    def _send_until_retried(self, shipper, earlier_retries):
        """Shards leave the first node that reports its disk, which lifts the block until the next one reports."""

        def send_and_check():
            self.append(1)
            return shipper.count_retries() > earlier_retries

        shipper.wait_until(send_and_check, "a retry")

    def restart(self, node):
        node.start()
        self.cluster.wait_ready()

    def describe_doubled(self):
        rows = {"": [shipper.name for shipper in self.shippers], **self.doubled}
        lines = (f"{step:<24}{''.join(f'{cell:>15}' for cell in cells)}" for step, cells in rows.items())
        return "\n".join([f"Doubled lines so far, of {self.shippers[0].line_count} for each sender:", *lines])


@pytest.fixture
def scene(tmp_path):
    with Cluster(tmp_path) as cluster, contextlib.ExitStack() as stack:
        yield Scene(cluster, tmp_path, stack)


@pytest.mark.timeout(600)
def test_every_line_is_stored_through_killed_nodes_and_a_full_disk(scene, capsys):
    scene.append(500)
    scene.check("no fault")
    assert not any(scene.doubled["no fault"])
    scene.kill_master_before_its_replies()
    scene.check("lost replies")
    scene.restart(scene.first)
    scene.kill_holder_of_shards_while_sending()
    scene.check("lost shards")
    scene.restart(scene.third)
    scene.fill_disks_until_all_have_retried()
    scene.check("full disk")
    with capsys.disabled():
        print(f"\n{scene.describe_doubled()}")


@pytest.mark.parametrize("compression", ["none", "snappy", "zstd"])
def test_the_collector_keeps_its_lines_while_its_user_cannot_log_in(tmp_path, compression):
    with Cluster(tmp_path, size=1) as cluster:
        (node,) = cluster.nodes
        token = create_shipper_users(node)
        node.sql("ALTER USER shipper NOLOGIN")
        with FileCollector(tmp_path, f"{node.host}:{node.http_port}", token, compression=compression) as collector:
            collector.append(BACKLOG_LINES)
            collector.wait_until(collector.count_retries, "a retry")
            node.sql("ALTER USER shipper LOGIN")
            assert collector.wait_until_stored(node) == 0


def test_a_restarted_collector_neither_repeats_nor_loses_lines(tmp_path):
    with Cluster(tmp_path, size=1) as cluster:
        (node,) = cluster.nodes
        with FileCollector(tmp_path, f"{node.host}:{node.http_port}", create_shipper_users(node)) as collector:
            collector.append(ROUND_LINES)
            collector.wait_until_stored(node)
            node.sql("ALTER USER shipper NOLOGIN")
            collector.append(ROUND_LINES)
            collector.wait_until(collector.count_retries, "a retry")
            collector.process.terminate()
            collector.process.wait(WAIT_S)
            node.sql("ALTER USER shipper LOGIN")
            collector.append(ROUND_LINES)
            collector.launch()
            assert collector.wait_until_stored(node) == 0
