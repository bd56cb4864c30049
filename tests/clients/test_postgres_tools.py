"""Runs Flyway, Liquibase, psqlODBC and postgres_fdw through a whole task each. ``make clients`` installs them."""

import psycopg
import pytest

from harness.postgres import postgres_server
from harness.processes import Cluster
from tests.clients.conftest import HERE, INSTALLED, output_of

pytestmark = pytest.mark.long

MIGRATIONS = INSTALLED.parent / "migrations"
ODBC = INSTALLED.parent / "odbc"
JAVA = ["java", "-XX:TieredStopAtLevel=1", "-cp", f"{MIGRATIONS}/*"]
needs_migrations = pytest.mark.skipif(not MIGRATIONS.exists(), reason="they are not installed: make clients")


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("tools")) as cluster:
        yield cluster.nodes[0]


def _list_relations(node, schema):
    query = "SELECT relname FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE nspname = ? ORDER BY 1"
    return [name for (name,) in node.sql(query, [schema])["rows"]]


@needs_migrations
def test_flyway_migrates_validates_repairs_and_cleans(node, tmp_path):
    def flyway(*commands):
        url = f"jdbc:postgresql://127.0.0.1:{node.psql_port}/crate?options=-c%20unenforced=notice"
        return output_of([*JAVA, HERE / "migrations/Migrations.java", url, tmp_path, *commands], node).splitlines()

    node.sql("CREATE SCHEMA flown")
    (tmp_path / "V1__people.sql").write_text("""
        CREATE TYPE mood AS ENUM ('low', 'high');
        CREATE SEQUENCE tickets;
        CREATE TABLE people (id serial PRIMARY KEY, name text NOT NULL, mood mood);
        INSERT INTO people (name) VALUES ('Ann'), ('Bo');""")
    (tmp_path / "R__names.sql").write_text("CREATE OR REPLACE VIEW names AS SELECT name FROM people;")
    assert flyway("migrate", "migrate", "info") == ["migrated 2", "migrated 0", "at version 1"]

    second = tmp_path / "V2__visits.sql"
    second.write_text("ALTER TABLE nobody ADD visits int;")
    with pytest.raises(AssertionError, match="42P01"):
        flyway("migrate")
    second.write_text("ALTER TABLE people ADD visits int; UPDATE people SET visits = length(name);")
    assert flyway("migrate", "info", "edit") == ["migrated 1", "at version 2"]
    assert node.sql("SELECT name, visits FROM flown.people WHERE id = 1")["rows"] == [["Anna", 3]]

    second.write_text(second.read_text() + " -- edited")
    assert flyway("validate", "repair", "validate", "clean") == ["valid false", "valid true"]
    assert _list_relations(node, "flown") == []
    assert flyway("migrate") == ["migrated 3"]


@needs_migrations
def test_liquibase_updates_describes_rolls_back_and_drops(node):
    def liquibase(*command):
        program = ["liquibase.integration.commandline.LiquibaseCommandLine", "--analytics-enabled=false"]
        login = [f"--url=jdbc:postgresql://127.0.0.1:{node.psql_port}/crate?currentSchema=liquid", "--username=crate"]
        return output_of([*JAVA, *program, f"--search-path={HERE / 'migrations'}", *command, *login], node)

    changes = "--changelog-file=changelog.yaml"
    node.sql("CREATE SCHEMA liquid")
    liquibase("update", changes)
    assert "is up to date" in liquibase("status", changes)
    assert node.sql("SELECT * FROM liquid.visitors")["rows"] == [["Ann", 0]]
    described = liquibase("generate-changelog")
    for part in ('tableName="people"', 'primaryKey="true"', "VARCHAR(20)", 'viewName="visitors"', 'startValue="100"'):
        assert part in described
    liquibase("rollback", "--tag=first", changes)
    assert node.sql("SELECT * FROM liquid.people")["cols"] == ["id", "name", "joined"]
    liquibase("drop-all")
    assert _list_relations(node, "liquid") == []


@pytest.mark.skipif(not ODBC.exists(), reason="psqlODBC is not installed: make clients")
def test_psqlodbc_browses_reads_and_writes(node, monkeypatch):
    (driver,) = ODBC.glob("usr/lib/*/odbc/psqlodbcw.so")
    monkeypatch.setenv("LD_LIBRARY_PATH", str(driver.parents[1]))
    output_of([INSTALLED / "bin/python", HERE / "drivers/odbc.py", driver], node)


ITEMS = """CREATE TABLE shop.items (
    id integer PRIMARY KEY, name text, price numeric(6, 2), weight double precision, sold timestamptz, tags text[])"""
STATEMENTS = (
    """INSERT INTO {0} SELECT n, 'item ' || n, n / 4.0, n / 2.0, '2026-01-01'::timestamptz + n * interval '1 hour',
        ARRAY['a', n::text] FROM generate_series(1, 250) n RETURNING id""",
    "SELECT * FROM {0}",
    "SELECT id FROM {0} WHERE name ~ 'm 1'",
    "SELECT id FROM {0} WHERE name !~* 'M 1' AND name LIKE '%5'",
    "SELECT id FROM {0} WHERE price::integer = 3 OR round(weight) = 20 OR substr(name, 0, 7) = 'item 9'",
    "SELECT id FROM {0} WHERE sold > '2026-01-09' AND id = ANY (ARRAY[1, 200]) OR '7' = ANY (tags)",
    "SELECT id % 3, count(*), sum(id), sum(price), max(sold) FROM {0} GROUP BY 1 HAVING count(*) > 1",
    "SELECT a.id, b.name FROM {0} a LEFT JOIN {0} b ON a.id = b.id * 2 ORDER BY a.id DESC LIMIT 5",
    "SELECT (SELECT name FROM {0} WHERE id = n) FROM generate_series(1, 3) n",
    "UPDATE {0} SET price = price * 2 WHERE name ~ '7' RETURNING price",
    "DELETE FROM {0} WHERE name ~ '3' RETURNING id",
    "ANALYZE {0}",
    "SELECT * FROM {0}",
    "TRUNCATE {0}",
    "SELECT count(*) FROM {0}",
)


def test_postgres_fdw_imports_reads_and_writes_with_the_answers_of_a_local_table(node):
    node.sql(ITEMS)
    node.sql("CREATE USER linked PASSWORD 'secret'")  # PostgreSQL may run as another system user.
    node.sql("GRANT ALL TO linked")
    with postgres_server() as server, psycopg.connect(server.dsn, autocommit=True) as postgres:
        postgres.execute(f"""
            CREATE SCHEMA shop; {ITEMS}; CREATE EXTENSION postgres_fdw;
            CREATE SERVER far FOREIGN DATA WRAPPER postgres_fdw
                OPTIONS (host '127.0.0.1', port '{node.psql_port}', dbname 'crate');
            CREATE USER MAPPING FOR postgres SERVER far OPTIONS (user 'linked', password 'secret');
            IMPORT FOREIGN SCHEMA shop FROM SERVER far INTO public""")
        for statement in STATEMENTS:
            far, local = (postgres.execute(statement.format(table)) for table in ("public.items", "shop.items"))
            assert far.statusmessage == local.statusmessage, statement
            assert far.description is None or sorted(far) == sorted(local), statement
