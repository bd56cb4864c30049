"""Tests that clients can join the catalogs. A real PostgreSQL says which columns refer to which."""

import functools

import psycopg
import pytest

OBJECTS = """
CREATE TYPE linked.mood AS ENUM ('low', 'high');
CREATE TYPE linked.place AS (street text, mood linked.mood);
CREATE SEQUENCE linked.numbers;
CREATE TABLE linked.things (
    id serial, part int, mood linked.mood, places linked.place[], o object AS (a int), address ip, during tsrange,
    note varchar(3) DEFAULT 'low', low int, high int, PRIMARY KEY (id, part),
    CONSTRAINT ordered CHECK (low < high AND o['a'] > length('"note"'))
) CLUSTERED INTO 1 SHARDS;
COMMENT ON TABLE linked.things IS 'Things';
CREATE VIEW linked.some_things AS SELECT id, mood FROM linked.things;
CREATE MATERIALIZED VIEW linked.counts AS SELECT count(*) FROM linked.things WITH NO DATA;
CREATE FUNCTION linked.twice(int, text[]) RETURNS int LANGUAGE javascript AS 'function twice(a, b) {return 2 * a}';
CREATE ROLE linked_role;
CREATE USER linked_user;
GRANT linked_role TO linked_user;
CREATE SERVER linked FOREIGN DATA WRAPPER postgres_fdw OPTIONS (host '127.0.0.1');
CREATE FOREIGN TABLE linked.far (id int) SERVER linked;
CREATE PUBLICATION linked FOR TABLE linked.things
"""
CLEAN_UP = """
DROP PUBLICATION linked; DROP SERVER linked CASCADE; DROP SCHEMA linked CASCADE; DROP USER linked_user;
DROP ROLE linked_role
"""
REFERENCES = "SELECT fktable::text, fkcols, pktable::text, pkcols, is_array, is_opt FROM pg_get_catalog_foreign_keys()"


@pytest.fixture(scope="module", autouse=True)
def objects(cluster):
    with psycopg.connect(cluster.nodes[0].dsn, autocommit=True) as connection:
        connection.execute(OBJECTS)
        yield
        connection.execute(CLEAN_UP)


@pytest.mark.parametrize("compatibility", ["cratedb", "postgres"])
def test_every_reference_between_catalogs_resolves(connect, postgres_database, compatibility):
    session = connect(options=f"-c compatibility={compatibility}")
    catalogs = {name for (name,) in session.execute("SELECT tablename FROM pg_tables WHERE schemaname = 'pg_catalog'")}

    @functools.cache
    def has_rows(table):
        return table in catalogs and session.execute(f"SELECT 1 FROM {table} LIMIT 1").fetchall()

    @functools.cache
    def read(table, *columns):
        return set(session.execute(f"SELECT {', '.join(f'{column}::int' for column in columns)} FROM {table}"))

    dangling = {}
    for table, columns, target, keys, is_array, is_optional in postgres_database.execute(REFERENCES):
        if not has_rows(table):
            continue
        if is_array:
            columns[-1] = f"unnest({columns[-1]}::int[])"
        references = read(table, *columns)
        if is_optional or columns == ["rngmultitypid"]:  # 0 and NULL refer to nothing, and there are no multiranges.
            references = set(filter(all, references))
        if missing := references - read(target, *keys):
            dangling[table, *columns] = list(missing)[:5]
    assert has_rows("pg_enum")
    assert not dangling, str(dangling)


def test_types_are_told_apart_by_their_receive_functions_as_npgsql_does(connect):
    query = """SELECT t.typname, p.proname, p.prorettype::int FROM pg_type t JOIN pg_proc p ON p.oid = t.typreceive
        WHERE t.typname IN ('int4', '_int4', 'tsrange') OR t.oid = 'linked.mood'::regtype ORDER BY 1"""
    assert connect().execute(query).fetchall() == [
        ("_int4", "array_recv", 2277),
        ("int4", "int4recv", 23),
        ("mood", "enum_recv", 3500),
        ("tsrange", "range_recv", 3831),
    ]


def test_constraints_list_the_columns_that_they_use(connect):
    query = """SELECT constraint_name, column_name FROM information_schema.constraint_column_usage
        WHERE table_schema = 'linked' AND table_name = 'things' ORDER BY 1, 2"""
    assert connect().execute(query).fetchall() == [
        *(("ordered", column) for column in ("high", "low", "o")),
        *(("things_pkey", column) for column in ("id", "part")),
    ]


def test_oidvectortypes_names_the_arguments_of_a_function(connect):
    query = "SELECT oidvectortypes(proargtypes) FROM pg_proc WHERE proname = 'twice' AND pronargs = 2"
    assert connect().execute(query).fetchall() == [("integer, text[]",)]


def test_sequences_are_described_as_in_postgres(connect, postgres_database):
    query = """SELECT *, pg_sequence_last_value(('counted.' || sequence_name)::regclass)
        FROM information_schema.sequences WHERE sequence_schema = 'counted' ORDER BY sequence_name"""
    answers = []
    for session in (connect(), postgres_database):
        session.execute("""CREATE SCHEMA counted; CREATE SEQUENCE counted.down AS smallint INCREMENT -2;
            CREATE TABLE counted.things (a serial, b int GENERATED ALWAYS AS IDENTITY);
            SELECT setval('counted.down', -7)""")
        answers.append([row[1:] for row in session.execute(query)])
        session.execute("DROP SCHEMA counted CASCADE")
    assert answers[0] == answers[1]


def test_xmin_is_hidden_and_grows_when_a_definition_changes(connect):
    session = connect()
    assert "xmin" not in [column.name for column in session.execute("SELECT * FROM pg_class LIMIT 0").description]
    query = "SELECT xmin::varchar::bigint FROM pg_class WHERE oid = 'linked.things'::regclass"
    before = session.execute(query).fetchone()
    session.execute("ALTER TABLE linked.things ADD COLUMN later int")
    assert session.execute(query).fetchone() > before


ORIGINS = """CREATE TABLE linked.people (gone int, id int PRIMARY KEY, name text); ALTER TABLE linked.people DROP gone;
CREATE VIEW linked.names AS SELECT name AS called, id + 1 AS next FROM linked.people; SET search_path = linked"""


def test_result_columns_name_the_same_tables_and_columns_as_in_postgres(connect, postgres_database):
    def describe(session, query, **options):
        result = session.execute(query, **options).pgresult
        find = "SELECT attrelid::regclass::text, attname::text FROM pg_attribute WHERE attrelid = %s AND attnum = %s"
        return [
            session.execute(find, (result.ftable(n), result.ftablecol(n))).fetchone() for n in range(result.nfields)
        ]

    session = connect()
    postgres_database.execute("CREATE SCHEMA linked")
    for database in (session, postgres_database):
        database.execute(ORIGINS)
        database.execute("DECLARE held CURSOR WITH HOLD FOR SELECT name FROM people")
    for query in (
        "SELECT * FROM people",
        "SELECT name AS other, id + 1, name FROM people WHERE id = 1",
        "SELECT name AS other, id + 1, name FROM people WHERE id = 2",
        "SELECT n.*, p.id FROM names n LEFT JOIN people p ON p.name = n.called ORDER BY p.name LIMIT 1",
        "SELECT name, max(id) FROM people GROUP BY name",
        "SELECT DISTINCT b FROM (SELECT id, name FROM people) AS s (a, b)",
        "WITH w AS (SELECT id FROM people) SELECT id, (SELECT name FROM people LIMIT 1) FROM w",
        "SELECT id FROM people UNION ALL SELECT next FROM names",
        "FETCH 1 FROM held",
    ):
        expected = describe(postgres_database, query)
        assert describe(session, query) == describe(session, query, prepare=True) == expected, query
