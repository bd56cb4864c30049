"""Each program in ``programs`` asserts for itself. ``make clients`` installs what they need."""

import os
import subprocess
from pathlib import Path

import pytest

from demo.processes import Cluster

PROGRAMS = Path(__file__).parent / "programs"
INSTALLED = Path(__file__).parents[2] / ".drivers" / "clients"
COMMANDS = {
    path.stem.removeprefix("with_"): [INSTALLED / "bin/python", path] for path in sorted(PROGRAMS.glob("*.py"))
} | {
    name: ["node", PROGRAMS / "with_node.js", name]
    for name in ("pg", "postgres", "knex", "sequelize", "typeorm", "drizzle")
}


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    if not (INSTALLED / ".installed").exists():
        pytest.skip("the clients are not installed: make clients")
    with Cluster(tmp_path_factory.mktemp("clients")) as cluster:
        yield cluster.nodes[0]


@pytest.mark.parametrize("client", COMMANDS)
def test_a_client_does_its_usual_work(node, client):
    given = {
        "DSN": node.dsn,
        "PGPORT": str(node.psql_port),
        "NODE_PATH": str(INSTALLED / "node_modules"),
        "DO_NOT_TRACK": "1",
    }
    done = subprocess.run(COMMANDS[client], env=os.environ | given, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
