"""Runs nine suites of Django's own tests against PostgreSQL and against cratepy: ``make django-tests``.

Each test that PostgreSQL passes has to pass, unless it is listed with its cause. The name of this file keeps it
out of ``make clients``, because it takes longer than all other clients together.
"""

import json
from pathlib import Path

import psycopg
import pytest

from harness.postgres import is_postgres_installed, postgres_server
from harness.processes import Cluster
from tests.clients.django_suite.installation import INSTALLED, is_installed, run_django

SUITES = "aggregation constraints delete expressions migrations queries schema select_for_update transactions"
#: The names of the tests that fail, by their cause.
KNOWN_FAILURES = {
    "COLLATE has no effect, so the catalogs do not show it.": """
        test_add_field_db_collation test_alter_field_db_collation test_alter_field_type_and_db_collation
        test_alter_field_type_preserve_db_collation test_alter_primary_key_db_collation test_db_collation_charfield
        test_db_collation_textfield test_alter_field_pk_fk_db_collation
        test_create_fk_models_to_pk_field_db_collation""",
    "CREATE COLLATION is refused.": """
        test_ci_cs_db_collation test_db_collation_arrayfield test_relation_to_collation_charfield
        test_unique_with_collation_charfield""",
    "The catalogs show neither operator classes nor collations.": """
        test_relation_to_deterministic_collation_charfield test_unique_with_deterministic_collation_charfield""",
    "A unique constraint cannot be deferred.": """
        test_initially_deferred_database_constraint test_initially_immediate_database_constraint
        test_add_deferred_unique_constraint test_create_model_with_deferred_unique_constraint
        test_remove_deferred_unique_constraint""",
    "The sequence of a column is renamed with it.": "test_alter_serial_auto_field_to_bigautofield",
    "A database has only one schema.": "test_namespaced_db_table_foreign_key_reference",
    "EXPLAIN has neither XML nor YAML.": "ExplainTests.test_basic",
}
#: These expect rows in the order of their insertion without ORDER BY, and so pass only by chance.
UNORDERED = """
    test_or_with_both_slice test_or_with_lhs_slice test_or_with_rhs_slice test_xor_with_both_slice
    test_xor_with_lhs_slice test_xor_with_rhs_slice test_prune_respect_app_label test_string_agg_filter_outerref"""

pytestmark = [
    pytest.mark.skipif(not is_installed(), reason="Django's source is not installed: make clients"),
    pytest.mark.skipif(not is_postgres_installed(), reason="needs PostgreSQL: apt-get install postgresql"),
]


@pytest.fixture(scope="module")
def postgres():
    with postgres_server() as server:
        with psycopg.connect(server.dsn, autocommit=True) as superuser:
            superuser.execute("CREATE USER app CREATEDB")
        yield server


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("django"), size=1) as cluster:
        cluster.nodes[0].sql("CREATE USER app WITH (password = 'secret', profile = 'postgres')")
        cluster.nodes[0].sql("GRANT ALL ON SCHEMA test_default, test_other TO app")
        yield cluster.nodes[0]
        cluster.discard()


def run_suite(suite: str, port: int, outcomes: Path) -> tuple[set[str], dict[str, str]]:
    """Return the tests that have passed, and the traceback of each that has failed."""
    arguments = ["runtests.py", "--settings", "suite_settings", "--parallel", "1", "--noinput", suite]
    done = run_django(arguments, INSTALLED / "source" / "tests", PGPORT=str(port), OUTCOMES=str(outcomes))
    assert "\nRan " in done.stdout, done.stdout
    records = [json.loads(line) for line in outcomes.read_text().splitlines()]
    passed = {record["test"] for record in records if record["outcome"] == "passed"}
    return passed, {record["test"]: record["detail"] for record in records if record["outcome"] == "failed"}


def select(tests: set[str], names: str) -> set[str]:
    """Return the tests whose dotted ids end with one of the names."""
    endings = tuple(f".{name}" for name in names.split())
    return {test for test in tests if test.endswith(endings)}


@pytest.mark.parametrize("suite", SUITES.split())
def test_what_postgresql_passes_passes(postgres, node, tmp_path, suite):
    wanted, _ = run_suite(suite, postgres.port, tmp_path / "postgres.jsonl")
    passed, tracebacks = run_suite(suite, node.psql_port, tmp_path / "cratepy.jsonl")
    print(f"{suite}: {len(passed & wanted)} of {len(wanted)}")
    known = select(wanted, " ".join(KNOWN_FAILURES.values()))
    unexpected = sorted(wanted - passed - known - select(wanted, UNORDERED))
    assert wanted
    assert not unexpected, "\n".join(f"{test}\n{tracebacks.get(test, 'It has not run.')}" for test in unexpected)
    assert not known & passed, "These pass now, so remove them from KNOWN_FAILURES"
