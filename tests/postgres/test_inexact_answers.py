"""Tests that an answer which is not PostgreSQL's comes with a warning, unless it is CrateDB's."""

import struct
from datetime import datetime

import pytest
from psycopg.types.range import Range

#: A statement, a value for it that needs no warning, one that does, and a part of that warning.
WARNED = [
    ("SELECT 'a' < 'B' COLLATE {}", 'pg_catalog."C"', '"en-x-icu"', "COLLATE en-x-icu"),
    ("SELECT ('{}={{7,8}}'::int[])[1]", "[1:2]", "[0:1]", "first index"),
    ("INSERT INTO kept (list) VALUES ('{}={{7}}')", "[1:1]", "[5:5]", "first index"),
    ("INSERT INTO kept (span) VALUES ('[2026-01-01 00:00:00.{},)')", "123", "1234", "milliseconds"),
    ("SELECT tsrange('2026-01-01 00:00:00.{}', NULL)", "123", "1234", "milliseconds"),
    ("SELECT tsrange({}, NULL) FROM kept", "coarse", "fine", "milliseconds"),
    ("CREATE TEMP TABLE clock (t time({})); DROP TABLE clock", "6", "0", "six digits"),
    ("SELECT '{}'::float8 * 10", "Infinity", "1e308", "out of range"),
    ("SELECT '12:00{}'::timetz", "+01", "", "UTC"),
    ("ALTER TABLE kept ALTER moment SET DEFAULT {}", "'2026-01-01 00:00'", "make_date(2026, 1, 1)", "UTC"),
    ("SELECT {} FROM kept a JOIN kept b USING (fine), kept c JOIN kept d USING (fine)", "a.fine", "fine", "ambiguous"),
    ("SELECT pg_has_role('crate', '{}')", "usage", "select", "MEMBER"),
]


@pytest.mark.parametrize(("statement", "exact", "inexact", "warning"), WARNED)
def test_only_the_inexact_form_of_a_statement_warns(connect, statement, exact, inexact, warning):
    session = connect(options="-c compatibility=postgres -c TimeZone=Europe/Berlin")
    session.execute(
        "CREATE TEMP TABLE kept (list int[], span tsrange, coarse timestamp(3), fine timestamp, moment timestamptz)"
    )
    for value in (exact, inexact, exact, inexact):  # The repetitions use cached plans.
        session.told.clear()
        session.execute(statement.format(value))
        assert [warning in told for told in session.told] == [True] * (value == inexact)


def test_a_view_warns_of_its_collation(connect):
    session = connect()
    session.execute("""CREATE TEMP VIEW collated AS SELECT 'a' < 'B' COLLATE "de_DE" AS is_less""")
    session.told.clear()
    session.execute("SELECT * FROM collated")
    assert session.told == ["COLLATE de_DE has no effect: strings are compared by code point"]


@pytest.mark.parametrize("placeholder", ["%t", "%b"])
def test_a_range_parameter_warns_if_it_loses_digits(connect, placeholder):
    session = connect()
    for micros, count in ((1_000, 0), (1_001, 1)):
        span = Range(datetime(2026, 1, 1), datetime(2026, 1, 2, microsecond=micros))
        session.execute(f"SELECT {placeholder}::tsrange", (span,))
        assert len(session.told) == count


def test_the_default_compatibility_keeps_the_answers_of_cratedb(connect):
    session = connect()
    session.execute("BEGIN; SET TIME ZONE 'Asia/Tokyo'; ROLLBACK")
    session.execute("CREATE TEMP TABLE t (id int, seen timestamp DEFAULT now(), moment timestamptz DEFAULT now())")
    assert session.told == ["The default of seen is computed in UTC, unless it names a time zone"]
    query = (
        "INSERT INTO t (id) VALUES (1) RETURNING seen = moment AT TIME ZONE 'UTC', [2.7]::int[],"
        " array_position([1], 1, 0), regexp_replace('cats', 'cat|cats', '')"
    )
    assert session.execute(query).fetchall() == [(True, [2], None, "s")]


def test_a_frame_of_milliseconds_ignores_the_clocks(connect):
    query = (
        "SELECT count(*) OVER (ORDER BY t RANGE 86400000 PRECEDING), count(*) OVER (ORDER BY t RANGE %s PRECEDING)"
        " FROM unnest(['2026-10-24 12:00', '2026-10-25 12:00']::timestamptz[]) v (t) ORDER BY t"
    )
    assert connect(options="-c TimeZone=Europe/Berlin").execute(query, ("1 day",)).fetchall() == [(1, 1), (1, 2)]


def test_restored_definitions_keep_the_meaning_that_their_comments_name(connect):
    restoring, session = connect(), connect(options="-c compatibility=postgres -c TimeZone=Asia/Tokyo")
    restoring.execute("SET dump_mode = restore")
    query = (
        "ARRAY[2.7]::int[] AS list, array_position(ARRAY[1], 1, 0) AS place, regexp_substr('ab', 'a|ab') AS word, *"
        " FROM (VALUES (1)) a (y), (VALUES (2)) b (x) JOIN (VALUES (2)) c (x) USING (x)"
    )
    for mark, row, hours in (("", ([2], None, "a", 2, 1), 0), ("/* revised rules 3 */", ([3], 1, "ab", 1, 2), 9)):
        restoring.execute(f"CREATE VIEW restored_view AS SELECT {mark} {query}")
        restoring.execute(f"CREATE TABLE restored_default (seen timestamp DEFAULT ({mark} now()))")
        assert session.execute("SELECT * FROM restored_view").fetchall() == [row]
        offset = "extract(hour FROM seen - (now() AT TIME ZONE 'UTC'))"
        assert session.execute(f"INSERT INTO restored_default VALUES (DEFAULT) RETURNING {offset}").fetchone() == (
            hours,
        )
        shown = "SELECT adbin FROM pg_attrdef WHERE adrelid = 'doc.restored_default'::regclass"
        assert session.execute(shown).fetchone() == ("now()",)
        assert mark in connect(options="-c dump_mode=dump").execute(shown).fetchone()[0]
        session.execute("DROP VIEW restored_view; DROP TABLE restored_default")


def test_the_dump_of_a_view_keeps_both_merged_columns_after_a_table_has_grown(connect):
    session = connect(options="-c compatibility=postgres")
    session.execute("CREATE TABLE grown AS SELECT unnest(ARRAY[1, 2]) AS x")
    session.execute(
        "CREATE VIEW both_keys (x, y) AS SELECT * FROM grown a FULL JOIN grown b USING (x),"
        " grown c JOIN grown d USING (x) WHERE a.x < c.x"
    )
    session.execute("ALTER TABLE grown ADD COLUMN later int")
    (oid,) = session.execute("SELECT oid FROM pg_class WHERE relname = 'both_keys'").fetchone()
    dumping = connect(options="-c dump_mode=dump")
    (text,) = dumping.execute(f"SELECT pg_catalog.pg_get_viewdef('{oid}'::pg_catalog.oid)").fetchone()
    assert session.execute(text).fetchall() == session.execute("TABLE both_keys").fetchall() == [(1, 2)]
    session.execute("DROP VIEW both_keys; DROP TABLE grown")


def test_pg_has_role_tells_its_privileges_apart(connect):
    session = connect()
    session.execute("CREATE ROLE crew; CREATE USER sailor; GRANT crew TO sailor; GRANT DQL TO crew")
    privileges = ["MEMBER", "usage", "set", "member with admin option", "usage with grant option, member"]
    query = "SELECT array_agg(pg_has_role('sailor', 'crew', p)) FROM unnest(%s::text[]) p"
    assert session.execute(query, (privileges,)).fetchone() == ([True, True, True, False, True],)
    session.execute("DENY DQL ON SCHEMA doc TO sailor; GRANT AL TO sailor")
    assert session.execute(query, (privileges,)).fetchone() == ([True, False, False, True, True],)
    session.execute("DROP USER sailor; DROP ROLE crew")


def test_a_regular_expression_can_name_a_plain_index(connect):
    session = connect()
    session.execute(
        "CREATE TEMP TABLE t (id int, a text, o object AS (b text),"
        " INDEX one USING PLAIN (a), INDEX two USING PLAIN (a, o['b']))"
    )
    session.execute("INSERT INTO t VALUES (1, 'Ada', NULL), (2, 'Bo', {b = 'Al'}), (3, 'Cy', NULL), (4, NULL, NULL)")
    for condition, ids in (("one ~ 'A.*'", [1]), ("u.two ~* 'a.*'", [1, 2]), ("two !~ 'A.*'", [3])):
        assert session.execute(f"SELECT array_agg(id ORDER BY id) FROM t u WHERE {condition}").fetchone() == (ids,)
    session.execute("CREATE TEMP VIEW v AS SELECT id FROM t WHERE one ~ 'B.'")
    assert session.execute("TABLE v").fetchall() == [(2,)]
    assert session.execute("DELETE FROM t WHERE two ~ %s", ("A.*",)).rowcount == 2


def test_two_merged_columns_get_distinct_names_where_those_are_needed(connect):
    session = connect()
    query = (
        "SELECT * FROM (VALUES (1)) a (x) JOIN (VALUES (1)) b (x) USING (x),"
        " (VALUES (2)) c (x) JOIN (VALUES (2)) d (x) USING (x)"
    )
    assert [column.name for column in session.execute(query).description] == ["x", "x"]
    session.execute(f"CREATE TEMP VIEW v AS {query}; CREATE TEMP TABLE t AS {query}")
    for source in ("v", "t", f"({query}) AS s"):
        assert session.execute(f"SELECT x_1, x FROM {source}").fetchall() == [(1, 2)]
    assert session.execute(f"{query} ORDER BY x").fetchall() == [(1, 2)]


def test_an_overflow_of_columns_warns_only_if_the_result_has_it(connect):
    session = connect(options="-c compatibility=postgres")
    session.execute("CREATE TEMP TABLE t (id int PRIMARY KEY, f float8); INSERT INTO t VALUES (1, 1), (2, 1e308)")
    for query in ("f * 10 FROM t WHERE id = %s", "f * n FROM t, generate_series(1, 9000) n WHERE id <= %s"):
        for key in (1, 2, 1, 2):
            session.told.clear()
            session.execute(f"SELECT {query}", (key,), prepare=True)
            assert ["Infinity" in told for told in session.told] == [True] * (key == 2)


def test_parameters_warn_of_lost_bounds_and_digits(connect):
    session = connect()
    session.execute("CREATE TEMP TABLE t (list int[], o object AS (n numeric(30, 25)))")
    long = '{"n": 0.12345678901234567891}'
    for column, exact, inexact in (("list", "[1:1]={7}", "[0:0]={7}"), ("o", long, long.replace("n", "m"))):
        for count in (1, 40):
            for value in (exact, inexact):
                session.told.clear()
                session.cursor().executemany(f"INSERT INTO t ({column}) VALUES (%s) -- {count}", [(value,)] * count)
                assert bool(session.told) == (value == inexact), (value, count)
    for lower in (1, 0):
        session.told.clear()
        array = struct.pack("!7i", 1, 0, 23, 1, lower, 4, 7)
        assert session.pgconn.exec_params(b"SELECT $1::int[]", [array], [1007], [1]).get_value(0, 0) == b"{7}"
        assert len(session.told) == 1 - lower


def test_base64_has_lines_only_with_the_compatibility_of_postgres(connect):
    query = "SELECT array_agg(length(encode(repeat('a', n)::bytea, 'base64'))) FROM unnest([56, 57, 114]) AS s (n)"
    assert connect(options="-c compatibility=postgres").execute(query).fetchone() == ([76, 77, 154],)
    assert connect().execute(query).fetchone() == ([76, 76, 152],)


def test_a_function_takes_a_shape_parameter_as_text(connect):
    query = "SELECT intersects('POINT (1 1)'::geo_shape, %s)"
    assert connect().execute(query, ("POLYGON ((0 0, 2 0, 2 2, 0 2, 0 0))",)).fetchone() == (True,)


def test_each_execution_of_a_prepared_insert_gets_its_warning(connect):
    session = connect()
    session.execute("CREATE TEMP TABLE t (name text)")
    for _ in range(4):
        session.execute('INSERT INTO t VALUES (%s COLLATE "de_DE")', ("a",), prepare=True)
    assert ["COLLATE" in told for told in session.told] == [True] * 4
