import os
import subprocess
from pathlib import Path

import psycopg
import pytest

from harness.processes import Cluster

HERE = Path(__file__).parent
INSTALLED = HERE.parents[1] / ".drivers" / "clients"


@pytest.fixture(scope="package")
def node(tmp_path_factory):
    if not (INSTALLED / ".installed").exists():
        pytest.skip("the clients are not installed: make clients")
    with Cluster(tmp_path_factory.mktemp("clients")) as cluster:
        with psycopg.connect(cluster.nodes[0].dsn, autocommit=True) as connection:
            connection.execute((HERE / "every_type.sql").read_text())
        yield cluster.nodes[0]


def output_of(command, node):
    given = {
        "DSN": node.dsn,
        "PGPORT": str(node.psql_port),
        "HTTP_PORT": str(node.http_port),
        "NODE_PATH": str(INSTALLED / "node_modules"),
        "DO_NOT_TRACK": "1",
        "TZ": "UTC",
    }
    done = subprocess.run(command, env=os.environ | given, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout
