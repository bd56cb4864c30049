"""Each driver creates a table, reads a value of every type into its own language, and writes it back as a parameter.

It prints the name of the first column, the SQLSTATE for an unknown table, and the SQLSTATE of a statement that it
cancelled.
"""

import pytest

from tests.clients.conftest import HERE, INSTALLED, output_of

COMMANDS = {
    **dict.fromkeys(
        ("asyncpg", "psycopg", "psycopg2", "pg8000"), (INSTALLED / "bin/python", HERE / "drivers/drivers.py")
    ),
    **dict.fromkeys(("pg", "postgres"), ("node", HERE / "drivers/drivers.js")),
    **dict.fromkeys(("pgx", "pq"), (INSTALLED.parent / "go-drivers",)),
    "jdbc": ("java", "-cp", INSTALLED.parent / "postgresql.jar", HERE / "drivers/Jdbc.java"),
}


@pytest.mark.parametrize("driver", COMMANDS)
def test_a_driver_round_trips_every_type_reports_errors_and_cancels(node, driver):
    assert output_of([*COMMANDS[driver], driver], node).split() == ["a_boolean", "42P01", "57014"]
    node.sql(f"REFRESH TABLE by_{driver}")
    assert node.sql(f"SELECT * FROM by_{driver}")["rows"] == node.sql("SELECT * FROM every_type")["rows"]
