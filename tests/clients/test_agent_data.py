"""The real Telegraf and Collector deliver their data with each of their options, and with awkward texts."""

import pytest

from harness.processes import Cluster
from tests.clients.agents.processes import Collector, Telegraf, create_users, now_ms, post
from tests.clients.conftest import INSTALLED
from tests.processes.waiting import wait_for

LONG_TEXTS = ["{} " + "long text " * 4000, "{}" + "x" * 40_000]


@pytest.fixture(scope="module")
def three_nodes(tmp_path_factory):
    if not (INSTALLED / ".installed").exists():
        pytest.skip("the clients are not installed: make clients")
    with Cluster(tmp_path_factory.mktemp("agents")) as cluster:
        yield cluster.nodes


@pytest.fixture(scope="module", autouse=True)
def token(three_nodes):
    return create_users(three_nodes[0])


@pytest.fixture
def nodes(three_nodes):
    """Return the nodes without the tables of earlier tests."""
    tables = "SELECT table_schema, table_name FROM information_schema.tables WHERE table_schema IN ('otel', 'telegraf')"
    for schema, table in three_nodes[0].sql(tables)["rows"]:
        three_nodes[0].sql(f"DROP TABLE {schema}.{table}")
    return three_nodes


def deliver(agent, node, *texts):
    """Send ordinary records before and after one with each of the texts, and check that all are stored."""
    with agent:
        agent.wait_until_ready()
        agent.send(range(1000), now_ms())
        for number, text in enumerate(texts, 1000):
            agent.send([number], now_ms(), text)
        agent.send(range(2000, 2010), now_ms())
        agent.check_stored(node)
        assert not any(word in agent.read_log() for word in (" E! ", "creation failed", "\terror\t", "Will retry"))


@pytest.mark.parametrize("compression", ["none", "gzip", "zlib", "deflate", "zstd", "snappy", "x-snappy-framed", "lz4"])
def test_the_collector_delivers_with_each_compression(nodes, tmp_path, compression):
    deliver(Collector(tmp_path / "collector", nodes[0], compression=compression), nodes[1])


@pytest.mark.parametrize("encoding", ["proto", "json"])
@pytest.mark.parametrize("texts", [["bad <\udcff> byte {}"], LONG_TEXTS], ids=["not UTF-8", "40 KB"])
def test_the_collector_delivers_logs_with_awkward_texts(nodes, tmp_path, texts, encoding):
    deliver(Collector(tmp_path / "collector", nodes[0], encoding=encoding), nodes[1], *texts)


@pytest.mark.parametrize("output", ["influxdb", "influxdb_v2"])
def test_telegraf_delivers_fields_with_long_texts(nodes, token, tmp_path, output):
    deliver(Telegraf(tmp_path / "telegraf", nodes, output, token), nodes[1], *LONG_TEXTS)


@pytest.mark.parametrize("output", ["influxdb", "influxdb_v2"])
def test_telegraf_loses_only_the_line_that_is_not_utf8(nodes, token, tmp_path, output):
    with Telegraf(tmp_path / "telegraf", nodes, output, token) as telegraf:
        telegraf.wait_until_ready()
        lines = [b'm n=%di,text="%b" %d' % (n, b"\xff" if n == 1 else b"good", n) for n in range(3)]
        post(f"http://{telegraf.address}/write", b"\n".join(lines))
        wait_for(nodes[1], f"SELECT n, text FROM {telegraf.table} ORDER BY n", [[0, "good"], [2, "good"]])


@pytest.mark.parametrize(
    ("output", "options"),
    [
        ("influxdb", {"retention_policy": "autogen", "content_encoding": "identity"}),
        ("influxdb_v2", {"bucket": "telegraf/autogen", "content_encoding": "identity"}),
    ],
)
def test_telegraf_may_name_a_retention_policy(nodes, token, tmp_path, output, options):
    deliver(Telegraf(tmp_path / "telegraf", nodes, output, token, **options), nodes[1])
