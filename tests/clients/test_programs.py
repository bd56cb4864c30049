"""Runs the client programs in ``programs``, which make their own assertions.

``make clients`` installs their dependencies.
"""

from pathlib import Path

import pytest

from tests.clients.conftest import INSTALLED, output_of

PROGRAMS = Path(__file__).parent / "programs"
COMMANDS = {
    path.stem.removeprefix("with_"): [INSTALLED / "bin/python", path] for path in sorted(PROGRAMS.glob("*.py"))
} | {
    name: ["node", PROGRAMS / "with_node.js", name]
    for name in ("pg", "postgres", "knex", "sequelize", "typeorm", "drizzle")
}


@pytest.mark.parametrize("client", COMMANDS)
def test_client_program_runs_successfully(node, client):
    output_of(COMMANDS[client], node)
