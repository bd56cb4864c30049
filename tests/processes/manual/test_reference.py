"""The examples of the reference run, and what it says about the system tables holds on a running node."""

import psycopg
import pytest

from harness.processes import Cluster
from tests.processes.guides import sql_blocks
from tests.reference.pages import DIRECTORY, build_pages
from tests.reference.system_tables import COLUMNS_QUERY, load_descriptions

#: The examples that need a second node or cluster, with the error that shows that a single node has understood them.
NEED_SECOND_NODE = {
    "ALTER CLUSTER STEP DOWN": "'n2' could not be found",
    "ALTER CLUSTER DECOMMISSION": "'n2' could not be found",
    "ALTER TABLE hosts REROUTE": "'n2' could not be found",
    "CREATE SUBSCRIPTION": "is this cluster itself",
    "ALTER SUBSCRIPTION": "'standby' unknown",
    "DROP SUBSCRIPTION": "'standby' unknown",
}
#: The system tables that have rows only for an ordinary user with roles, or with a second cluster.
NO_ROWS_HERE = {"information_schema.applicable_roles", "pg_catalog.pg_subscription", "pg_catalog.pg_subscription_rel"}
#: Gives rows to the system tables that the examples leave empty.
MORE_OBJECTS = (
    "ALTER PUBLICATION inventory ADD TABLE hosts",
    "CREATE TABLE tickets (id serial, host text REFERENCES hosts NOT ENFORCED) CLUSTERED INTO 1 SHARDS",
    "PREPARE one AS SELECT 1",
    "DECLARE held CURSOR WITH HOLD FOR SELECT 1",
)


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    directory = tmp_path_factory.mktemp("reference")
    with Cluster(directory, size=1, settings=(f"path.repo={directory / 'backups'}",)) as cluster:
        yield cluster.nodes[0]


@pytest.fixture(scope="module")
def pages(node):
    return build_pages(node)


def run_example(connection, node, statement):
    """Run a statement with the node itself as the remote server, and with files in the test's directory."""
    statement = statement.replace("5432", str(node.psql_port)).replace("'/srv/", f"'{node.data.parent}/")
    if error := next((error for start, error in NEED_SECOND_NODE.items() if statement.startswith(start)), None):
        with pytest.raises(psycopg.Error, match=error):
            connection.execute(statement)
    elif "TO STDOUT" in statement:
        with connection.cursor().copy(statement) as copy:
            assert list(copy)
    else:
        connection.execute(statement)


def test_the_generated_pages_are_up_to_date(pages):
    for name, text in pages.items():
        assert (DIRECTORY / name).read_text() == text, "make reference"


@pytest.mark.linux
@pytest.mark.usefixtures("pages")  # Generating them needs a new node, so it comes first.
def test_the_statements_run_and_the_system_tables_are_as_described(node):
    examples = [statement for block in sql_blocks("reference/statements.md") for statement in block]
    with psycopg.connect(node.dsn, autocommit=True) as connection:
        for statement in (*examples, *MORE_OBJECTS):
            run_example(connection, node, statement)
        assert ("relname", "text") in connection.execute(COLUMNS_QUERY).fetchall()
        connection.execute("SET transactions = on")
        connection.execute("SELECT pg_advisory_lock(1)")  # This gives pg_locks a row.
        descriptions = load_descriptions()
        del descriptions["*"]
        assert not [problem for name, one in descriptions.items() for problem in find_problems(connection, name, one)]


def find_problems(connection, name, description):
    """Yield a message for each way in which the rows of a system table contradict its description."""
    if description.is_always_empty:
        if connection.execute(f"SELECT * FROM {name}").fetchall():
            yield f"{name} is not empty"
    elif description.constants:
        columns = ", ".join(f'"{column}"' for column in description.constants)
        rows = connection.execute(f"SELECT {columns} FROM {name}").fetchall()
        if not rows and name not in NO_ROWS_HERE:
            yield f"{name} has no rows to check"
        for index, (column, value) in enumerate(description.constants.items()):
            if others := [row[index] for row in rows if row[index] != value]:
                yield f"{name}.{column} is {others[0]!r}, not {value!r}"
