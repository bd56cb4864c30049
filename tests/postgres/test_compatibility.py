"""Tests how a session gets its ``compatibility``, and what depends on it outside of a single statement."""

import contextlib

import psycopg
import pytest

AS_POSTGRES = "-c compatibility=postgres"


def one(session, query, *parameters, **options):
    return session.execute(query, parameters or None, **options).fetchone()[0]


def test_the_connection_overrides_the_user_and_the_user_overrides_the_cluster(connect):
    admin = connect()
    admin.execute("CREATE USER conservative WITH (compatibility = 'CrateDB', password = 'secret')")
    admin.execute("SET GLOBAL compatibility = 'postgres'")
    try:
        assert one(admin, "SHOW compatibility") == "cratedb"
        assert one(connect(), "SHOW compatibility") == "postgres"
        assert one(admin, "SELECT settings['compatibility'] FROM sys.cluster") == "postgres"
        login = {"user": "conservative", "password": "secret"}
        assert one(connect(**login), "SHOW compatibility") == "cratedb"
        assert one(connect(**login, options=AS_POSTGRES), "SHOW compatibility") == "postgres"
    finally:
        admin.execute("DROP USER conservative")
        admin.execute("RESET GLOBAL compatibility")


def test_reset_returns_to_the_compatibility_of_the_connection(connect):
    session = connect(options=AS_POSTGRES)
    session.execute("SET compatibility = cratedb")
    assert one(session, "SHOW catalog_types") == "crate"
    session.execute("RESET ALL")
    assert one(session, "SELECT current_setting('compatibility')") == "postgres"
    assert one(session, "SHOW catalog_types") == "postgres"


@pytest.mark.parametrize("prefix", ["SET", "SET GLOBAL", "CREATE USER curious WITH"])
def test_an_unknown_compatibility_is_refused(connect, prefix):
    setting = "(compatibility = 'oracle')" if "USER" in prefix else "compatibility = 'oracle'"
    with pytest.raises(psycopg.Error, match=r"oracle.*cratedb"):
        connect().execute(f"{prefix} {setting}")


@pytest.mark.parametrize(("options", "zone"), [("", "UTC"), (AS_POSTGRES, "Asia/Tokyo")])
def test_the_time_zone_of_the_startup_packet_counts_for_postgres(connect, monkeypatch, options, zone):
    monkeypatch.setenv("PGTZ", "Asia/Tokyo")
    assert one(connect(options=options), "SHOW timezone") == zone


@pytest.fixture
def sessions(connect, request):
    """Yield a session for each compatibility, by name, in a schema of their own."""
    schema = f"compatibility_{abs(hash(request.node.name))}"
    opened = {name: connect(options=f"-c compatibility={name} -c search_path={schema}") for name in MEANINGS}
    opened["cratedb"].execute(f"CREATE SCHEMA {schema}")
    yield opened
    opened["cratedb"].execute(f"DROP SCHEMA {schema} CASCADE")


#: What ``s ~ 'b'``, ``2.7::int`` and the digits of a timestamp's second give for each compatibility.
MEANINGS = {"cratedb": (False, 2, 123000), "postgres": (True, 3, 123456)}
EXPRESSIONS = "s ~ 'b' AS found, 2.7::int AS n, extract(microsecond FROM '2024-01-01 00:00:00.123456'::timestamp) AS t"
TABLE = (
    "CREATE TABLE t (s TEXT CHECK (s !~ 'x'), n INT DEFAULT 2.7, at TIMESTAMP,"
    " found BOOLEAN GENERATED ALWAYS AS (s ~ 'b')) CLUSTERED INTO 1 SHARDS"
)


def assert_table_has_meaning(session, name):
    written = "INSERT INTO t (s, at) VALUES ('abc', '2024-01-01 00:00:00.123456')"
    assert session.execute(f"{written} RETURNING found, n, extract(microsecond FROM at)").fetchone() == MEANINGS[name]
    with pytest.raises(psycopg.Error, match="CHECK") if name == "postgres" else contextlib.nullcontext():
        session.execute("INSERT INTO t (s) VALUES ('axe')")


@pytest.mark.parametrize("creator", MEANINGS)
def test_a_table_keeps_its_meaning_for_every_session_and_through_show_create(sessions, creator):
    sessions[creator].execute(TABLE)
    for name, session in sessions.items():
        assert_table_has_meaning(session, creator)
        shown = one(session, "SHOW CREATE TABLE t")
        assert ("/* compatibility=" in shown) == (name != creator)
        session.execute("DROP TABLE t")
        session.execute(shown)
        assert_table_has_meaning(session, creator)


@pytest.mark.parametrize("kind", ["VIEW", "MATERIALIZED VIEW"])
@pytest.mark.parametrize("creator", MEANINGS)
def test_a_view_keeps_its_meaning_for_every_session_and_through_its_definition(sessions, creator, kind):
    sessions[creator].execute(f"CREATE {kind} v AS SELECT {EXPRESSIONS} FROM (VALUES ('abc')) q (s)")
    for name, session in sessions.items():
        shown = one(session, "SELECT pg_get_viewdef('v'::regclass)")
        assert ("/* compatibility=" in shown) == (name != creator)
        session.execute(f"DROP {kind} v")
        session.execute(f"CREATE {kind} v AS {shown}")
        for reader in sessions.values():
            if kind != "VIEW":
                reader.execute(f"REFRESH {kind} v")
            assert reader.execute("SELECT * FROM v").fetchone() == MEANINGS[creator]
            assert one(reader, "SELECT 'abc' ~ 'b' FROM v") == (reader is sessions["postgres"])


def test_a_restored_table_keeps_its_meaning(sessions, cluster):
    writer = sessions["cratedb"]
    sessions["postgres"].execute(TABLE)
    writer.execute(f"CREATE REPOSITORY meanings TYPE fs WITH (location = '{cluster.directory / 'meanings'}')")
    writer.execute("CREATE SNAPSHOT meanings.one TABLE t WITH (wait_for_completion = true)")
    writer.execute("DROP TABLE t")
    writer.execute("RESTORE SNAPSHOT meanings.one ALL WITH (wait_for_completion = true)")
    writer.execute("DROP REPOSITORY meanings")
    assert_table_has_meaning(writer, "postgres")


def test_cached_and_prepared_plans_follow_the_compatibility(connect):
    session = connect()
    session.execute("PREPARE rounded AS SELECT 2.7::int AS n")
    for name in (*MEANINGS, *MEANINGS):
        session.execute(f"SET compatibility = {name}")
        assert (
            one(session, "SELECT 2.7::int AS n", prepare=True) == one(session, "EXECUTE rounded") == MEANINGS[name][1]
        )


def test_a_plan_template_does_not_read_a_compact_date_as_milliseconds(sessions):
    session = sessions["postgres"]
    session.execute("CREATE TABLE t (at TIMESTAMP); INSERT INTO t VALUES ('2024-01-05')")
    days = ("2024-01-01", "2024-01-02", "2024-01-03", "2024-01-04", "20240107", "now")
    assert [one(session, f"SELECT count(*) FROM t WHERE at > '{day}'") for day in days] == [1, 1, 1, 1, 0, 0]


def test_decimal_literals_still_work_where_only_cratedb_has_them(sessions):
    session = sessions["postgres"]
    session.execute(
        "CREATE TABLE t (at TIMESTAMP, p GEO_POINT, v FLOAT_VECTOR(2), o OBJECT, s TEXT INDEX USING FULLTEXT)"
        " WITH (column_policy = 'dynamic')"
    )
    session.execute("INSERT INTO t (at, p, v, o, s, added) VALUES (1.5, [9.5, 47.25], [0.5, 1.5], {a = 2.0}, 'x', 2.0)")
    query = (
        "SELECT at::text, distance(p, [9.5, 47.25]), o, {b = 1.5}, pg_typeof(o['a']), pg_typeof(added) FROM t"
        " WHERE at < 1.6 AND knn_match(v, [0.5, 1.0], 1) AND MATCH (s 1.5, 'x') USING best_fields WITH (boost = 0.5)"
    )
    found = session.execute(query).fetchone()
    assert found == ("1970-01-01 00:00:01.5", 0, {"a": 2.0}, {"b": 1.5}, "double precision", "double precision")


def test_varchar_is_told_from_text_only_with_postgresqls_catalog_types(connect):
    default, session = connect(), connect(1, options="-c catalog_types=postgres")
    default.execute("""
        CREATE TABLE spelled (a varchar, b text, c character varying[], d varchar(3)[], e text) CLUSTERED INTO 1 SHARDS;
        ALTER TABLE spelled ADD COLUMN f varchar; ALTER TABLE spelled ALTER COLUMN e TYPE varchar;
        CREATE TABLE respelled AS SELECT a, b, upper(a) AS c FROM spelled
    """)
    types = (
        "SELECT array_agg(concat(udt_schema, '.', udt_name, ' ', data_type) ORDER BY column_name) "
        "FROM information_schema.columns WHERE table_name = %s"
    )
    varchar, text = "pg_catalog.varchar character varying", "pg_catalog.text text"
    arrays = ["pg_catalog._varchar ARRAY"] * 2
    assert one(session, types, "spelled") == [varchar, text, *arrays, varchar, varchar]
    assert one(session, types, "respelled") == [varchar, text, text]
    assert one(default, types, "respelled") == [".text text"] * 3
    assert '"a" VARCHAR,\n   "b" TEXT,\n   "c" ARRAY(VARCHAR),' in one(session, "SHOW CREATE TABLE spelled")
    assert '"a" TEXT,\n   "b" TEXT,\n   "c" ARRAY(TEXT),' in one(default, "SHOW CREATE TABLE spelled")
    attributes = (
        "SELECT array_agg(format_type(atttypid, atttypmod) ORDER BY attnum) FROM pg_attribute "
        "WHERE attrelid = 'spelled'::regclass AND attnum < 5"
    )
    expected = ["character varying", "text", "character varying[]", "character varying(3)[]"]
    assert one(connect(options=AS_POSTGRES), attributes) == expected
    assert one(session, """SELECT '"pg_catalog"."_varchar"'::regtype::text""") == "character varying[]"
    default.execute("DROP TABLE spelled; DROP TABLE respelled")


def test_values_may_leave_out_the_last_columns_of_an_insert_without_a_column_list(connect):
    session = connect(options=AS_POSTGRES)
    session.execute("CREATE TABLE short (a int, b text DEFAULT 'x', id serial, c int) CLUSTERED INTO 1 SHARDS")
    assert session.execute("INSERT INTO short VALUES (1) RETURNING *").fetchone() == (1, "x", 1, None)
    assert session.execute("INSERT INTO short VALUES (%s + 1, 'y') RETURNING *", [1]).fetchone() == (2, "y", 2, None)
    for refused_by, rest in (
        (session, "(a, b) VALUES (1)"),
        (session, "VALUES (1, 'x', 1, 1, 1)"),
        (connect(), "VALUES (1)"),
    ):
        with pytest.raises(psycopg.Error, match="Number of target columns"):
            refused_by.execute(f"INSERT INTO short {rest}")
    session.execute("DROP TABLE short")


def test_a_default_names_its_sequence_as_a_regclass_does(sessions):
    session = sessions["postgres"]
    session.execute("CREATE TABLE t (id serial)")
    default = one(session, "SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef WHERE adrelid = 't'::regclass")
    assert default == "nextval('t_id_seq'::regclass)"


def test_only_catalog_spelling_changes_identities_defaults_and_a_regclass(sessions):
    session = sessions["postgres"]
    session.execute("CREATE TABLE t (a int GENERATED ALWAYS AS IDENTITY, b bool DEFAULT FALSE, c timestamp)")
    columns = "FROM information_schema.columns WHERE table_schema = current_schema AND table_name = 't'"
    query = f"SELECT is_identity, 'pg_class'::regclass AS r {columns} AND "
    default = f"SELECT column_default {columns} AND column_name = 'b'"
    assert session.execute(query + "is_identity").fetchall() == [(True, "1259")]
    assert one(session, default) == "FALSE"
    assert one(session, "SELECT atttypmod FROM pg_attribute WHERE attrelid = 't'::regclass AND attname = 'c'") == 6
    session.execute(f"SET catalog_spelling = postgres; CREATE VIEW v AS {query} is_identity")
    assert session.execute(query + "is_identity = 'YES'").fetchall() == [("YES", "pg_class")]
    assert one(session, default) == "false"
    for reader in sessions.values():
        assert reader.execute("SELECT is_identity, r::int FROM v").fetchall() == [(True, 1259)]


@pytest.mark.parametrize("name", ["pg_stat_statements", "pg_stat_statements_info", "pg_statio_all_tables"])
def test_an_added_catalog_does_not_hide_a_table_of_the_user(sessions, name):
    session = sessions["cratedb"]
    session.execute(f"CREATE TABLE {name} (mine int) CLUSTERED INTO 1 SHARDS; INSERT INTO {name} VALUES (7)")
    assert one(session, f"SELECT mine FROM {name}") == 7
    assert one(session, f"SELECT '{name}'::regclass <> 'pg_catalog.{name}'::regclass")
    session.execute(f"DROP TABLE {name}; SELECT * FROM {name}")


def test_the_reset_of_statements_does_not_hide_a_function_of_the_user(sessions):
    session, call = sessions["cratedb"], "pg_stat_statements_reset()"
    session.execute(f"CREATE FUNCTION {call} RETURNS int LANGUAGE javascript AS 'function {call} {{ return 7; }}'")
    assert one(session, f"SELECT {call}") == 7
