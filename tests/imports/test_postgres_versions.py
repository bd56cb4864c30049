"""Repeats the tests of ``import-postgres`` with the oldest and newest PostgreSQL, directly and through PgBouncer.

``make postgres-versions`` installs those versions. Under root, the user postgres has to be able to reach them.
"""

import contextlib
from pathlib import Path

import psycopg
import pytest

from cratepy.server.cli import main
from harness.pgbouncer import find_pgbouncer, pgbouncer
from harness.postgres import postgres_server
from tests import effort
from tests.imports import test_generated_moves, test_postgres_source
from tests.imports.reports import ANSWERS, HARMLESS, read_lists
from tests.postgres import test_import_command

pytestmark = [pytest.mark.long, pytest.mark.skipif(find_pgbouncer() is None, reason="PgBouncer is not installed")]

OLDEST, NEWEST = 13, 18

session = test_import_command.session
store = test_postgres_source.store
test_rentals = test_import_command.test_a_database_moves_in_by_one_command_and_the_application_goes_on
test_store = test_postgres_source.test_the_application_works_and_omissions_are_ordered_by_consequence
test_pool = test_postgres_source.test_the_next_client_of_a_pool_finds_its_connection_unchanged


@pytest.fixture(scope="module", params=[OLDEST, NEWEST])
def shared_postgres(request):
    programs = Path(__file__).parents[2] / f".drivers/postgresql-{request.param}/bin"
    if not programs.exists():
        pytest.skip(f"needs PostgreSQL {request.param}: make postgres-versions")
    with postgres_server(programs) as server:
        yield server


@pytest.fixture(params=["direct", "pooled"])
def import_postgres(request, cluster, postgres_database):
    info, target = postgres_database.info, f"--url=127.0.0.1:{cluster.nodes[0].http_port}"
    pool = pgbouncer(info.port, ["postgres"], mode="transaction", pool_size=2)
    with pool if request.param == "pooled" else contextlib.nullcontext(info.port) as port:
        server = f"postgresql://postgres:hush@127.0.0.1:{port}"
        yield lambda *options, database=info.dbname: main(["import-postgres", f"{server}/{database}", target, *options])


@pytest.fixture
def move(connect, postgres_database, import_postgres):
    target = connect(options="-c compatibility=postgres")
    return test_generated_moves.Move(postgres_database, target, import_postgres, is_cratedb=False)


def test_random_tables_arrive(move, monkeypatch, capsys):
    test_generated_moves.test_random_tables_arrive_with_every_value_although_the_import_is_interrupted(
        move, monkeypatch, capsys, effort.seed(0)
    )


@pytest.mark.parametrize("shared_postgres", [NEWEST], indirect=True)
def test_the_constraints_of_the_newest_version_lose_no_row(
    store, shared_postgres, postgres_database, import_postgres, capsys
):
    name = f"{postgres_database.info.dbname}_icu"
    postgres_database.execute(
        f"CREATE DATABASE {name} TEMPLATE template0 ENCODING 'UTF8' LOCALE 'C' LOCALE_PROVIDER icu ICU_LOCALE 'de'"
    )
    with psycopg.connect(shared_postgres.dsn, dbname=name, autocommit=True) as source:
        source.execute(
            """
            CREATE SCHEMA store; CREATE TABLE store.visits (day int, CONSTRAINT early CHECK (day < 50) NOT ENFORCED,
                id uuid NOT NULL DEFAULT uuidv7(), next int GENERATED ALWAYS AS (day + 1) VIRTUAL);
            INSERT INTO store.visits SELECT nullif(n % 25, 0) FROM generate_series(1, 100) n;
            CREATE INDEX by_day ON store.visits (day);
            ALTER TABLE store.visits ADD CONSTRAINT known NOT NULL day NOT VALID;
            CREATE TABLE store.stays (room int4range, days daterange, PRIMARY KEY (room, days WITHOUT OVERLAPS))
            """
        )
    assert import_postgres("--batch-rows=30", database=name) == 0
    lists = read_lists(capsys.readouterr().out)
    assert lists[ANSWERS] > {
        "NOT NULL constraint known on store.visits",
        "WITHOUT OVERLAPS of stays_pkey on store.stays",
        "collation de of the database",
    }
    assert "check early on store.visits" in lists[HARMLESS]
    assert store.execute("SELECT count(*), count(day) FROM store.visits").fetchall() == [(100, 96)]
    assert store.execute("INSERT INTO store.visits (day) VALUES (60) RETURNING next").fetchall() == [(61,)]


@pytest.mark.parametrize("shared_postgres", [NEWEST], indirect=True)
def test_the_vectors_of_pgvector_arrive_with_their_measure(store, postgres_database, import_postgres):
    postgres_database.execute(
        """
        CREATE EXTENSION vector;
        CREATE TABLE store.items (id int, v vector(2) DEFAULT '[1,1]', half halfvec(3072), unsized vector);
        INSERT INTO store.items VALUES (1, '[2,1e-7]', array_fill(0.1, '{3072}'), '[1]'), (2, '[90,3e20]', NULL, NULL);
        CREATE INDEX ON store.items USING hnsw (v vector_cosine_ops) WITH (m = 8)
        """
    )
    assert import_postgres() == 0
    query = "SELECT id, _score, vector_dims(half), unsized FROM store.items WHERE knn_match(v, '[1,0]', 2) ORDER BY id"
    assert store.execute(query).fetchall() == [(1, 1, 3072, "[1]"), (2, 0.5, None, None)]
    assert store.execute("INSERT INTO store.items (id) VALUES (3) RETURNING v").fetchall() == [([1, 1],)]
