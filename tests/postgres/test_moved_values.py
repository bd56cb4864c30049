"""Moves PostgreSQL's extreme values in by each documented way. PostgreSQL judges whether what arrives is equal."""

import itertools
import subprocess

import psycopg
import pytest

from tests import effort
from tests.postgres.extreme_values import FOREIGN, SHARED, UNUSUAL, USER_TYPES

UNUSUAL_VALUES = [(kind, [value]) for kind, values in UNUSUAL.items() for value in values]


def _format_url(info):
    return f"postgresql://{info.user}@{info.host}:{info.port}/{info.dbname}"


class Move:
    """The table ``moved.samples`` in PostgreSQL, and the ways by which it gets into cratepy."""

    def __init__(self, postgres, session, import_postgres):
        self._postgres = postgres
        self._session = session
        self._import_postgres = import_postgres
        self._columns = {}
        postgres.execute(f"CREATE SCHEMA moved; SET search_path = moved, public; {USER_TYPES}")

    def fill(self, samples, *, has_arrays):
        """Create the table with a column for each type and its values, and empty the schema in cratepy."""
        self._session.execute("DROP SCHEMA IF EXISTS moved CASCADE")
        self._session.told.clear()
        plain = {f"c{number}": kind for number, (kind, _) in enumerate(samples)}
        arrays = {f"{name}s": f"{kind}[]" for name, kind in plain.items() if has_arrays}
        self._columns = plain | arrays
        self._postgres.execute(f"DROP TABLE IF EXISTS samples; {self._format_create()}")
        for number, row in enumerate(itertools.zip_longest(*(values for _, values in samples))):
            self._postgres.execute(f"INSERT INTO samples VALUES ({number}{', %s' * len(row)})", row)
        for name in arrays:
            self._postgres.execute(f"UPDATE samples SET {name} = ARRAY[{name[:-1]}, NULL]")

    def by_command(self):
        assert self._import_postgres() == 0

    def by_foreign_table(self):
        info = self._postgres.info
        place = f"host '127.0.0.1', port '{info.port}', dbname '{info.dbname}'"
        self._session.execute(f"CREATE SERVER old FOREIGN DATA WRAPPER postgres_fdw OPTIONS ({place})")
        try:
            self._session.execute("CREATE USER MAPPING FOR crate SERVER old OPTIONS (user 'postgres')")
            self._session.execute("IMPORT FOREIGN SCHEMA moved FROM SERVER old INTO far")
            self._session.execute("CREATE TABLE samples AS SELECT * FROM far.samples")
        finally:
            self._session.execute("DROP SERVER old CASCADE")

    def by_copy(self):
        types = "".join(line for line in USER_TYPES.splitlines() if line.startswith("CREATE TYPE"))
        self._session.execute(f"SET compatibility = postgres; {types} {self._format_create()}; RESET compatibility")
        with self._postgres.cursor().copy("COPY samples TO STDOUT") as rows:
            data = b"".join(rows)
        with self._session.cursor().copy("COPY samples FROM STDIN") as copy:
            copy.write(data)

    def by_dump(self):
        self._postgres.execute("DROP DOMAIN IF EXISTS moment CASCADE")
        dump = subprocess.check_output(["pg_dump", "--no-owner", "--schema=moved", _format_url(self._postgres.info)])
        restore = ["psql", "-Xq", "-v", "ON_ERROR_STOP=1", _format_url(self._session.info)]
        done = subprocess.run(restore, input=dump, capture_output=True, check=False)
        if done.returncode:
            raise psycopg.DataError(done.stderr.decode())
        self._session.told += done.stderr.decode().splitlines()

    def list_changed_types(self):
        """Copy the rows back, and return the types of the columns in which they differ from the original."""
        self._session.execute("SET compatibility = postgres; REFRESH TABLE samples")
        with self._session.cursor().copy("COPY samples TO STDOUT") as rows:
            data = b"".join(rows)
        self._session.execute("RESET compatibility")
        self._postgres.execute("DROP TABLE IF EXISTS back; CREATE TEMPORARY TABLE back (LIKE samples)")
        with self._postgres.cursor().copy("COPY back FROM STDIN") as copy:
            copy.write(data)
        changed = []
        for name, kind in self._columns.items():
            cast = "" if kind.startswith("num") else "::text"  # 2.50 is 2.5, but -0 is not 0.
            differs = f"a.{name}{cast} IS DISTINCT FROM b.{name}{cast}"
            if self._postgres.execute(
                f"SELECT 1 FROM samples a FULL JOIN back b USING (id) WHERE {differs}"
            ).fetchall():
                changed.append(kind)
        return changed

    def _format_create(self):
        return f"CREATE TABLE samples (id int, {', '.join(f'{name} {kind}' for name, kind in self._columns.items())})"


@pytest.fixture
def session(connect):
    session = connect(options="-c search_path=moved")
    yield session
    session.execute("DROP SCHEMA IF EXISTS moved CASCADE")


@pytest.fixture
def move(postgres_database, session, import_postgres):
    return Move(postgres_database, session, import_postgres)


@pytest.mark.parametrize("way", [Move.by_command, Move.by_foreign_table, Move.by_copy, Move.by_dump])
def test_extreme_values_and_arrays_of_them_arrive_unchanged(move, session, way):
    takes_any_type = way in (Move.by_command, Move.by_foreign_table)
    move.fill((SHARED | FOREIGN if takes_any_type else SHARED).items(), has_arrays=True)
    way(move)
    assert move.list_changed_types() == []
    assert not [warning for warning in session.told if "Declare it" in warning]


@pytest.mark.usefixtures("move")
def test_both_databases_have_the_same_checksum_for_random_values(postgres_database, import_postgres):
    postgres_database.execute(f"""SELECT setseed(0.5); CREATE TABLE samples AS
        SELECT x::float8 AS double, (x % 1e38)::real AS single, x::float8 / 3 AS third, x AS exact,
            ARRAY[x::float8] AS doubles, (n / 1024.0 ^ (n % 4))::real AS fraction, to_jsonb(x) AS json,
            to_timestamp((random() - 0.5) * 1e11) AS at, (random() * interval '1 day')::time AS time,
            (random() - 0.5) * interval '3 years' - random() * interval '9 hours' AS span
        FROM (SELECT n, ((random() - 0.5) * 10 ^ (n % 80 - 30))::numeric AS x
            FROM generate_series(1, {effort.choose(short=2_000, long=50_000)}) n) AS numbers""")
    assert import_postgres() == 0


def test_the_command_keeps_even_the_values_that_their_types_here_would_not(move):
    move.fill(UNUSUAL_VALUES, has_arrays=False)
    move.by_command()
    assert move.list_changed_types() == []


@pytest.mark.parametrize(
    "way", [Move.by_foreign_table, *(pytest.param(way, marks=pytest.mark.long) for way in (Move.by_copy, Move.by_dump))]
)
def test_other_ways_never_change_a_value_silently(move, session, way):
    for sample in UNUSUAL_VALUES:
        move.fill([sample], has_arrays=False)
        try:
            way(move)
        except psycopg.DataError as error:
            assert "Cannot cast" in str(error)
            continue
        has_warned = any("Declare it" in warning for warning in session.told)
        assert has_warned == bool(move.list_changed_types()), sample


def test_an_imported_address_or_padded_string_has_postgres_text(move, session):
    move.fill([("inet", ["10.0.0.1", "10.0.0.1/8"]), ("char(3)", ["a", "b"])], has_arrays=False)
    move.by_foreign_table()
    rows = session.execute("SELECT c0, c1 FROM samples ORDER BY id").fetchall()
    assert rows == [("10.0.0.1", "a  "), ("10.0.0.1/8", "b  ")]


def test_copy_warns_if_a_default_timestamp_cuts_microseconds(session):
    session.execute("CREATE TABLE samples (whole timestamptz, cut timestamptz)")
    with session.cursor().copy("COPY samples FROM STDIN") as copy:
        copy.write_row(["2026-03-01 10:00:00.123000+00", "2026-03-01 10:00:00.123001+00"])
    (warning,) = session.told
    assert warning.startswith("Column cut ")


def test_a_value_that_is_too_long_has_postgres_sqlstate_on_every_way_in(session):
    session.execute("CREATE TABLE samples (id int PRIMARY KEY, code varchar(3)); INSERT INTO samples VALUES (1, 'a')")
    for statement, *parameters in (
        ("INSERT INTO samples VALUES (2, 'long')",),
        ("INSERT INTO samples VALUES (2, %s)", "long"),
        ("INSERT INTO samples SELECT 2, code || 'long' FROM samples",),
        ("UPDATE samples SET code = code || 'long'",),
        ("UPDATE samples SET code = %s WHERE id = 1", "long"),
    ):
        with pytest.raises(psycopg.errors.StringDataRightTruncation):
            session.execute(statement, parameters)
    with (
        pytest.raises(psycopg.errors.StringDataRightTruncation),
        session.cursor().copy("COPY samples FROM STDIN") as copy,
    ):
        copy.write_row([2, "long"])
