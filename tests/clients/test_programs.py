"""Runs the client programs in ``programs``, which make their own assertions.

``make clients`` installs their dependencies.
"""

from pathlib import Path

import psycopg
import pytest

from tests.clients.conftest import INSTALLED, output_of

PROGRAMS = Path(__file__).parent / "programs"
COMMANDS = {
    path.stem.removeprefix("with_"): [INSTALLED / "bin/python", path] for path in sorted(PROGRAMS.glob("*.py"))
} | {
    name: ["node", PROGRAMS / "with_node.js", name]
    for name in ("pg", "postgres", "knex", "sequelize", "typeorm", "synchronize", "drizzle")
}


@pytest.mark.parametrize("client", COMMANDS)
def test_client_program_runs_successfully(node, client):
    output_of(COMMANDS[client], node)


@pytest.mark.parametrize("protocol", ["simple", "prepared"])
def test_pgbench_initializes_its_tables_and_runs_its_transaction(node, protocol):
    dsn = node.dsn.replace("/doc", f"/pgbench_{protocol}")
    output_of(["pgbench", "--initialize", "--quiet", dsn], node)
    report = output_of(["pgbench", "--protocol", protocol, "--client=2", "--transactions=50", dsn], node)
    assert "actually processed: 100/100" in report
    with psycopg.connect(dsn, autocommit=True) as connection:
        connection.execute("REFRESH TABLE pgbench_accounts, pgbench_branches, pgbench_history")
        sums = "(SELECT sum(abalance) FROM pgbench_accounts), (SELECT sum(bbalance) FROM pgbench_branches), sum(delta)"
        assert len(set(connection.execute(f"SELECT {sums} FROM pgbench_history").fetchone())) == 1
