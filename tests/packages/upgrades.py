"""Clusters of earlier commits are upgraded while a client writes."""

import contextlib
import itertools
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from demo.processes import Cluster, SqlError, polls
from tests.processes.web import request

FIRST_FORMAT, WITH_REPLICAS = "790f2d3", "c5023aa"


def checked_out(commit, directory):
    """The prefix of a node's command with which it runs that version."""
    directory.mkdir()
    archive = subprocess.check_output(["git", "archive", commit, "cratepy"], cwd=Path(__file__).parents[2])
    subprocess.run(["tar", "x"], input=archive, cwd=directory, check=True)
    return "env", "-C", str(directory)


def wait_for(node, level):
    assert any(request(node, "GET", f"/health/ready?level={level}")[0] == 200 for _ in polls(60))


@contextlib.contextmanager
def written_cluster(commit, directory):
    """Three old nodes. When the block ends all are new, and have every acknowledged row."""
    cluster, prefix = Cluster(directory), checked_out(commit, directory / "old")
    acknowledged, is_over = set(), threading.Event()
    for node in cluster.nodes:
        node.prefix = prefix

    def write():
        for number in itertools.takewhile(lambda _: not is_over.wait(0.005), itertools.count()):
            with contextlib.suppress(OSError, SqlError):  # Its node may be down.
                if cluster.nodes[number % 3].sql("INSERT INTO t VALUES (?)", [number], timeout_s=10)["rowcount"] == 1:
                    acknowledged.add(number)

    def goes_on():
        before = len(acknowledged)
        assert any(len(acknowledged) > before + 50 for _ in polls(60))

    with cluster, ThreadPoolExecutor() as threads:
        first = cluster.nodes[0]
        assert request(first, "GET", "/metrics")[0] == 404
        first.sql("CREATE TABLE t (id int PRIMARY KEY)")
        writer = threads.submit(write)
        try:
            goes_on()
            yield cluster, goes_on
        finally:
            is_over.set()
        writer.result()
        first.sql("REFRESH TABLE t")
        for node in cluster.nodes:
            assert request(node, "GET", "/metrics")[0] == 200
            assert acknowledged <= {number for (number,) in node.sql("SELECT id FROM t")["rows"]}


def upgrade(cluster, nodes):
    for node in nodes:
        assert node.stop() == 0
    for node in nodes:
        node.prefix = ()
        node.start()
    cluster.wait_ready()
    wait_for(nodes[0], "green")


def test_one_node_after_the_other(tmp_path):
    with written_cluster(WITH_REPLICAS, tmp_path) as (cluster, goes_on):
        first = cluster.nodes[0]
        first.sql("CREATE TABLE wide AS SELECT repeat('x', 99) || n AS s FROM generate_series(1, 120000) g(n)")
        first.sql("REFRESH TABLE wide")
        wait_for(first, "green")
        for node in cluster.nodes:
            upgrade(cluster, [node])
            goes_on()
            for asked in cluster.nodes:
                assert asked.sql("SELECT count(*) FROM wide a JOIN wide b USING (s)")["rows"] == [[120_000]]
                assert len(asked.sql("SELECT s, _id, _seq_no FROM wide ORDER BY s LIMIT 2000")["rows"]) == 2_000


def test_all_nodes_at_once_from_the_first_format(tmp_path):
    with written_cluster(FIRST_FORMAT, tmp_path) as (cluster, goes_on):
        upgrade(cluster, cluster.nodes)
        goes_on()


def test_a_node_of_another_protocol_says_why_it_cannot_join(tmp_path):
    cluster = Cluster(tmp_path)
    stranger = cluster.nodes.pop()
    stranger.prefix = checked_out("HEAD", tmp_path / "other")
    with (tmp_path / "other/cratepy/protocols/node/frames.py").open("a") as source:
        source.write("PROTOCOL_VERSION = 99\n")
    with cluster, contextlib.ExitStack() as stack:
        stranger.start()
        stack.callback(stranger.stop)
        assert any("protocol version 99 is not" in stranger.log.read_text() for _ in polls(30))
