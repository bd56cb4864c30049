"""Tests ``cratepy import-postgres`` against a real PostgreSQL."""

from collections import Counter
from pathlib import Path

import psycopg
import pytest

from cratepy.server.cli import main
from cratepy.server.cli.commands.client import NodeClient
from tests.imports.reports import read_lists

RENTALS = (Path(__file__).parent / "dumps/rentals.sql").read_text()
QUERIES = [
    *(f"SELECT * FROM rentals.{name}" for name in ("films", "notes", "dated_notes", "best_sales", "film_counts")),
    "SELECT receipt, film, paid, trim_scale(amount) FROM rentals.payments",
    'SELECT "Id", "order", email, words, valid_to::text FROM rentals."Customers"',
    "SELECT obj_description('rentals.films'::regclass, 'pg_class')",
    "SELECT conname::text FROM pg_constraint WHERE contype = 'p' AND conrelid = 'rentals.films'::regclass",
    "SELECT conname::text FROM pg_constraint WHERE contype = 'u' AND conrelid = 'rentals.films'::regclass",
    # The application goes on.
    "INSERT INTO rentals.films (title) VALUES ('New film') RETURNING id, released, rating, doubled, features",
    "SELECT nextval('rentals.films_id_seq')",
    'INSERT INTO rentals."Customers" (email) VALUES (NULL) RETURNING "order", "Id" IS NULL',
    "INSERT INTO rentals.payments (paid) VALUES (now()) RETURNING receipt",
    "INSERT INTO rentals.dated_notes (note) VALUES ('next') RETURNING id",
]
LEFT_OUT = {
    "domain rentals.year",
    "extension citext",
    "function rentals.code()",
    "function rentals.touch()",
    "partitions or child tables of rentals.notes",
    "partitions or child tables of rentals.payments",
    "primary key of rentals.notes",
    "trigger touched on rentals.films",
    "type date of rentals.Customers.valid_to",
    "type public.citext of rentals.Customers.email",
}
REFUSED = {
    "check coded on rentals.films",
    "default of rentals.films.code",
    "view rentals.codes",
}


@pytest.fixture
def session(connect, postgres_database):
    postgres_database.execute(RENTALS)
    session = connect(options="-c compatibility=postgres")
    yield session
    session.execute("DROP SCHEMA IF EXISTS rentals CASCADE")


def _list_left_out(output):
    return {line for heading, lines in read_lists(output).items() if heading.startswith("Left out") for line in lines}


def _list_relations(session):
    query = "SELECT table_name FROM information_schema.tables WHERE table_schema = 'rentals'"
    return {name for (name,) in session.execute(query)}


def _assert_same_answers(session, postgres):
    for query in QUERIES:
        assert Counter(map(_freeze, session.execute(query))) == Counter(map(_freeze, postgres.execute(query))), query


def _freeze(row):
    return tuple(tuple(value) if isinstance(value, list) else value for value in row)


def test_a_database_moves_in_by_one_command_and_the_application_goes_on(
    session, postgres_database, import_postgres, capsys
):
    assert import_postgres("--dry-run") == 0
    assert _list_left_out(capsys.readouterr().out) == LEFT_OUT
    assert _list_relations(session) == set()

    assert import_postgres() == 0
    output = capsys.readouterr().out
    assert _list_left_out(output) == LEFT_OUT | REFUSED, output
    assert "5 tables with 430 rows" in output
    assert len(_list_relations(session)) == 8
    assert not session.execute("SELECT 1 FROM information_schema.user_mappings").fetchall()
    assert "hush" not in str(session.execute("SELECT stmt FROM sys.jobs_log").fetchall())
    _assert_same_answers(session, postgres_database)
    for refused in ("1, 'Film', 2000", "99, 'Film', 1800", "99, 'Film', NULL", "99, 'Book', 2000"):
        with pytest.raises(psycopg.IntegrityError):
            session.execute(f"INSERT INTO rentals.films (id, title, released) VALUES ({refused})")

    # Another run finds one changed microsecond, and touches neither the rows nor the counters.
    for database in (session, postgres_database):
        database.execute("DELETE FROM rentals.payments WHERE film IS NULL")
    session.execute("UPDATE rentals.payments SET paid = paid + interval '0.000001 s' WHERE receipt = 1000")
    before = session.execute(
        "SELECT paid, nextval('rentals.receipts') FROM rentals.payments WHERE receipt = 1000"
    ).fetchone()
    assert import_postgres() == 1
    assert "payments: it exists already and was not changed, but the values of paid differ" in capsys.readouterr().out
    after = session.execute(
        "SELECT paid, nextval('rentals.receipts') FROM rentals.payments WHERE receipt = 1000"
    ).fetchone()
    assert after == (before[0], before[1] + 10)


@pytest.mark.parametrize(
    "stops",
    [
        pytest.param(('INSERT INTO "rentals"', '"paid" >'), id="within-a-table"),
        pytest.param(("",), marks=pytest.mark.long, id="after-every-change"),
    ],
)
def test_an_interrupted_import_is_resumed(session, postgres_database, import_postgres, capsys, monkeypatch, stops):
    run = NodeClient.sql
    interrupted = set()

    def interrupt_once(client, text):
        is_change = text.startswith(("INSERT", "ALTER", "CREATE", "SELECT setval"))
        if is_change and all(part in text for part in stops) and text not in interrupted:
            interrupted.add(text)
            run(client, f"{text} LIMIT 7" if text.startswith("INSERT") else text)
            raise KeyboardInterrupt
        return run(client, text)

    monkeypatch.setattr(NodeClient, "sql", interrupt_once)
    while (status := import_postgres("--batch-rows=100")) == 130:
        capsys.readouterr()
    assert status == 0
    assert len(interrupted) >= 2
    output = capsys.readouterr()
    assert _list_left_out(output.out) == LEFT_OUT | REFUSED
    assert stops == ("",) or "payments: 203 rows were there already" in output.err
    assert len(_list_relations(session)) == 8
    _assert_same_answers(session, postgres_database)


def test_a_table_that_cannot_be_created_fails_the_command_but_not_the_others(
    session, postgres_database, import_postgres, capsys
):
    postgres_database.execute("DROP SCHEMA rentals CASCADE; CREATE SCHEMA rentals")
    postgres_database.execute(
        "CREATE TABLE rentals.bad (_id int); CREATE TABLE rentals.good (id int); CREATE TABLE other ()"
    )
    assert import_postgres("--schema=rentals") == 1
    assert "Failed:\n  table rentals.bad: " in capsys.readouterr().out
    assert _list_relations(session) == {"good"}
    assert import_postgres("--schema=rentals", "--exclude=rentals.b*") == 0
    assert import_postgres("--schema=rental") == 1


def test_composite_values_and_names_of_relations_are_copied(session, postgres_database, import_postgres):
    postgres_database.execute(
        """
        DROP SCHEMA rentals CASCADE; CREATE SCHEMA rentals; CREATE TABLE public.watched ();
        CREATE TYPE rentals.visit AS (at timestamp, host inet, device macaddr, id uuid);
        CREATE TABLE rentals.audit AS SELECT visit, ARRAY[visit] AS visits, 'watched'::regclass AS subject
        FROM (SELECT '(2020-01-01 00:00:00.123456,10.0.0.1,08:00:2b:01:02:03,)'::rentals.visit) AS given (visit)
        """
    )
    assert import_postgres("--schema=rentals") == 0
    query = "SELECT (visit).at, visits::text, subject::text FROM rentals.audit"
    assert session.execute(query).fetchall() == postgres_database.execute(query).fetchall()


def test_views_and_checks_that_would_change_their_meaning_are_listed(postgres_database, import_postgres, capsys):
    postgres_database.execute(
        """
        CREATE TABLE prices (id int, low pg_lsn, high pg_lsn, CONSTRAINT ordered CHECK (low < high));
        CREATE VIEW lowest AS SELECT min(low) FROM prices; CREATE VIEW ids AS SELECT id FROM ONLY prices;
        CREATE TABLE parent (id int); CREATE TABLE child () INHERITS (parent);
        CREATE VIEW own_rows AS SELECT id FROM ONLY parent
        """
    )
    assert import_postgres("--dry-run") == 0
    listed = {line for line in _list_left_out(capsys.readouterr().out) if line.startswith(("meaning", "view"))}
    assert listed == {
        "meaning of check ordered on public.prices",
        "meaning of view public.lowest",
        "view public.own_rows",
    }


@pytest.mark.parametrize("url", ["host=127.0.0.1 password=hush", "postgresql://a:hush@127.0.0.1:x/", "postgresql:///a"])
def test_an_invalid_address_is_refused_without_its_password(url, capsys):
    assert main(["import-postgres", url, "--dry-run"]) == 1
    message = capsys.readouterr().err
    assert "needs an address like" in message
    assert "hush" not in message
