import pytest

from cratepy.server.cli import main
from cratepy.server.cli.commands.client import NodeClient
from harness.processes import Cluster
from tests.imports.recorded_cratedb import is_recorded_kind
from tests.postgres.conftest import cluster, connect, import_postgres, postgres_database, shared_postgres  # noqa: F401


@pytest.fixture(scope="package")
def source_node(tmp_path_factory):
    """A node that stands in for CrateDB."""
    with Cluster(tmp_path_factory.mktemp("source"), size=1) as running:
        yield running.nodes[0]
        running.discard()


@pytest.fixture
def import_cratedb(cluster, monkeypatch):  # noqa: F811
    """Return a function that imports from a port and returns the exit status. It checks what the source is sent."""
    sources = set()
    request = NodeClient.request

    def check_request(client, path, body=None, **options):
        assert client.address not in sources or is_recorded_kind(path, body), body
        return request(client, path, body, **options)

    def run(port, *options):
        sources.add(url := f"http://127.0.0.1:{port}")
        return main(["import-cratedb", url, f"--url=127.0.0.1:{cluster.nodes[0].http_port}", *options])

    monkeypatch.setattr(NodeClient, "request", check_request)
    return run
