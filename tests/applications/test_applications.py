"""Runs programs that others have published, unmodified, against PostgreSQL and against three nodes.

On both, a program is killed in a migration and again in its job, each time just before a COMMIT. Later the master is
killed before another COMMIT, and stays away. PostgreSQL loses all connections instead. The results, the schemas and the
refused statements of the two runs are then compared. The user is prepared by the statements of the manual.
"""

import difflib
import pprint
from typing import NamedTuple

import psycopg
import pytest

from harness.postgres import is_postgres_installed, postgres_server
from harness.processes import Cluster
from tests.applications.deployment import INSTALLED, RESTARTS_MAX, Deployment
from tests.applications.relay import Fault, Relay
from tests.processes.guides import sql_blocks


class Program(NamedTuple):
    #: Patterns of the statements before whose COMMIT the faults happen.
    migration: str
    write: str
    #: The statements that cratepy refuses, which the program can do without.
    refused: tuple[str, ...] = ()


PROGRAMS = {
    "airflow": Program("CREATE TABLE task_instance ", "INSERT INTO xcom"),
    "jupyterhub": Program("CREATE TABLE api_tokens ", "INSERT INTO shares "),
    "optuna": Program("CREATE TABLE trials ", "INSERT INTO trial_values "),
    "prefect": Program("CREATE TABLE work_queue ", "INSERT INTO artifact ", refused=("LISTEN",)),
    "wagtail": Program('CREATE TABLE "wagtailcore_page" ', 'INSERT INTO "home_article" '),
}
#: The classes of SQLSTATEs that faults and races cause: connections, constraints, transactions, locks and shutdowns.
EXPECTED_ERRORS = ("08", "23", "25P02", "40", "55P03", "57")
SCHEMA = {
    "columns": """SELECT table_name, column_name, data_type, character_maximum_length, is_nullable
        FROM information_schema.columns WHERE table_schema = 'public'""",
    "constraints": """SELECT relname, conname, contype, convalidated FROM pg_constraint
        JOIN pg_class ON pg_class.oid = conrelid WHERE relnamespace = 'public'::regnamespace""",
    "indexes": "SELECT tablename, indexname FROM pg_indexes WHERE schemaname = 'public'",
}

pytestmark = [pytest.mark.long, pytest.mark.processes, pytest.mark.timeout(1_800)]


class Outcome(NamedTuple):
    results: str
    schema: dict
    errors: list


def run_with_faults(deployment, lose_server):
    program, relay = PROGRAMS[deployment.name], deployment.relay
    deployment.run_until_killed("migrate", program.migration, commits_before=0)
    deployment.run("migrate")
    deployment.run_until_killed("work", program.write, commits_before=1)
    relay.fault = Fault(program.write, lose_server, commits_before=1)
    deployment.run("work", restarts_max=RESTARTS_MAX)
    assert relay.fault.has_happened
    with psycopg.connect(deployment.url, autocommit=True) as connection:
        schema = {subject: set(connection.execute(query)) for subject, query in SCHEMA.items()}
    errors = [error for error in relay.errors if not error.sqlstate.startswith(EXPECTED_ERRORS)]
    return Outcome(deployment.read_results(), schema, errors)


def run_on_postgres(name, directory):
    with postgres_server() as server, Relay([server.port]) as relay:
        with psycopg.connect(server.dsn, autocommit=True) as connection:
            connection.execute("CREATE USER app")
            connection.execute("CREATE DATABASE crate OWNER app")
        return run_with_faults(Deployment(name, directory, relay), relay.disconnect_clients)


def run_on_cratepy(name, directory):
    with Cluster(directory / "nodes") as cluster, Relay([node.psql_port for node in cluster.nodes]) as relay:
        for statement in sql_blocks("guides/frameworks.md")[0]:
            cluster.nodes[0].sql(statement)

        def kill_master():
            cluster.nodes[0].wait_for_copies(timeout_s=60)
            cluster.master().kill()

        outcome = run_with_faults(Deployment(name, directory, relay), kill_master)
        assert sum(node.is_ready() for node in cluster.nodes) == 2
        cluster.discard()
        return outcome


@pytest.mark.parametrize("name", PROGRAMS)
def test_the_program_survives_faults_and_has_the_results_that_it_has_on_postgresql(tmp_path, name):
    if not (INSTALLED / f"application-{name}" / ".installed").exists():
        pytest.skip(f"{name} is not installed: make applications")
    if not is_postgres_installed():
        pytest.skip("needs PostgreSQL: apt-get install postgresql")
    expected = run_on_postgres(name, tmp_path / "postgres")
    found = run_on_cratepy(name, tmp_path / "cratepy")
    usual = {(error.sqlstate, error.statement) for error in expected.errors}
    further = [error for error in found.errors if (error.sqlstate, error.statement) not in usual]
    # A run takes minutes, so one failure reports all that differs.
    differences = {
        "results": list(difflib.unified_diff(expected.results.splitlines(), found.results.splitlines())),
        "errors": [error for error in further if not error.statement.startswith(PROGRAMS[name].refused)],
        **{f"missing {subject}": expected.schema[subject] - found.schema[subject] for subject in SCHEMA},
        **{f"further {subject}": found.schema[subject] - expected.schema[subject] for subject in SCHEMA},
    }
    if any(differences.values()):
        pytest.fail(pprint.pformat(differences, width=120))
