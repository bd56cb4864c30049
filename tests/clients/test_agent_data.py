"""The real Telegraf and Collector deliver their data with each of their options, and with awkward texts."""

import pytest

from harness.processes import Cluster
from tests.clients.agents.processes import Collector, Telegraf, create_users, now_ms
from tests.clients.conftest import INSTALLED

TEXTS = {"not UTF-8": "bad <\udcff> byte {}", "40 KB": "{} " + "long text " * 4000, "40 KB word": "{}" + "x" * 40_000}


@pytest.fixture(scope="module")
def three_nodes(tmp_path_factory):
    if not (INSTALLED / ".installed").exists():
        pytest.skip("the clients are not installed: make clients")
    with Cluster(tmp_path_factory.mktemp("agents")) as cluster:
        create_users(cluster.nodes[0])
        yield cluster.nodes


@pytest.fixture
def nodes(three_nodes):
    """Return the nodes without the tables of earlier tests."""
    tables = "SELECT table_schema, table_name FROM information_schema.tables WHERE table_schema IN ('otel', 'telegraf')"
    for schema, table in three_nodes[0].sql(tables)["rows"]:
        three_nodes[0].sql(f"DROP TABLE {schema}.{table}")
    return three_nodes


def deliver(agent, node, *texts):
    """Send ordinary records before and after one with each of the texts, all within one of the agent's batches."""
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
@pytest.mark.parametrize("text", TEXTS)
def test_the_collector_delivers_a_log_with_an_awkward_text(nodes, tmp_path, text, encoding):
    deliver(Collector(tmp_path / "collector", nodes[0], encoding=encoding), nodes[1], TEXTS[text])


@pytest.mark.parametrize("output", ["influxdb", "influxdb_v2"])
@pytest.mark.parametrize("text", TEXTS)
def test_telegraf_delivers_a_field_with_an_awkward_text(nodes, tmp_path, output, text):
    deliver(Telegraf(tmp_path / "telegraf", nodes, output), nodes[1], TEXTS[text])


@pytest.mark.parametrize(
    ("output", "options"),
    [
        ("influxdb", {"retention_policy": "autogen", "content_encoding": "identity"}),
        ("influxdb_v2", {"bucket": "telegraf/autogen", "content_encoding": "identity"}),
    ],
)
def test_telegraf_may_name_a_retention_policy(nodes, tmp_path, output, options):
    deliver(Telegraf(tmp_path / "telegraf", nodes, output, **options), nodes[1])
