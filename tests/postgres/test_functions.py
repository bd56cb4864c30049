"""Compares the built-in functions and operators with those of a PostgreSQL server.

The overloads come from ``pg_proc`` and ``pg_operator``, for every name that the registry has. A new function is
therefore compared without a change here, and an overload that it lacks is a difference.
"""

import itertools
import random

import psycopg
import pytest
from psycopg import errors

from cratepy.functions import registry
from cratepy.functions.left_out import REASONS
from tests import effort
from tests.fuzz.servers import postgres_dsn
from tests.postgres.function_calls import (
    NAMES,
    OF_SERVER,
    Failure,
    generate_queries,
    is_same,
    list_overloads,
    run_query,
)
from tests.postgres.function_differences import LEFT_OUT_OVERLOADS, is_known

#: The functions for users whose types cratepy has, without those that implement operators, casts, indexes and
#: aggregates, or that administer the server.
FUNCTIONS_OF_OUR_TYPES = """
SELECT DISTINCT proname::text FROM pg_proc p, obj_description(p.oid, 'pg_proc') AS description
WHERE pronamespace = 'pg_catalog'::regnamespace AND proname !~ '^(pg_|binary_upgrade|has_)'
  AND description !~ '^(deprecated|I/O|.internal|implementation of)'
  AND proargtypes::oid[] || prorettype <@ (
    SELECT array_agg(id) FROM pg_type, unnest(ARRAY[oid, typarray]) AS id WHERE typname = ANY ('{
      bool, int2, int4, int8, float4, float8, numeric, text, name, bytea, bit, varbit, json, jsonb, jsonpath, date,
      time, timetz, timestamp, timestamptz, interval, uuid, record, void, any, anyarray, anyelement, anynonarray,
      anycompatible, anycompatiblearray}'))
  AND p.oid NOT IN (
    SELECT castfunc FROM pg_cast UNION SELECT amproc FROM pg_amproc UNION SELECT typsend FROM pg_type UNION
    SELECT unnest(ARRAY[aggtransfn, aggfinalfn, aggcombinefn, aggmtransfn, aggminvtransfn, aggmfinalfn])
    FROM pg_aggregate)
"""
#: PostgreSQL's functions behind syntax that cratepy has too, or that the analyzer expresses by others.
SYNTAX = {"like", "overlaps", "similar_to_escape", "timeofday", "timestamp", "timestamptz"}
#: The functions that PostgreSQL has too, but for which no arguments are generated. QUERIES has those for records.
NOT_GENERATED = {
    *("enum_first", "enum_last", "enum_range", "row_to_json"),
    *(f"{kind}_{verb}_record{s}" for kind in ("json", "jsonb") for verb in ("to", "populate") for s in ("", "set")),
}
SETUP = (
    "CREATE TYPE compared_point AS (x integer, y text)",
    "CREATE TABLE compared (id integer, line text, doc jsonb)",
    """INSERT INTO compared VALUES (1, 'a, b,c', '[{"x": 1, "y": "p"}, {"x": null}]')""",
    "CREATE VIEW stored AS SELECT id, (r.p).x, r.y, normalize(line, NFD) IS NFD NORMALIZED AS a, line ^@ 'a' AS b, "
    "doc @? '$[0]' AS c FROM compared, jsonb_to_recordset(doc) AS r (p compared_point, y varchar(3))",
    "INSERT INTO compared VALUES (2, NULL, NULL), (3, '', '[]')",
)
#: Calls on columns, special syntax, and arguments that the generator does not write.
QUERIES = (
    "SELECT id, part, n FROM compared, regexp_split_to_table(line, ', *') WITH ORDINALITY AS p (part, n) ORDER BY 1, 3",
    "SELECT id, part, n FROM compared, string_to_table(line, ',') WITH ORDINALITY AS p (part, n) ORDER BY 1, 3",
    "SELECT id, v, n FROM compared, jsonb_path_query(doc, '$[*].x') WITH ORDINALITY AS p (v, n) ORDER BY 1, 3",
    "SELECT regexp_split_to_table(line, ',') AS part FROM compared ORDER BY 1",
    "SELECT id, r.* FROM compared, jsonb_to_recordset(doc) AS r (x integer, y text) ORDER BY 1, 2",
    "SELECT id, x FROM compared LEFT JOIN LATERAL jsonb_to_recordset(doc) AS r (x integer) ON true ORDER BY 1, 2",
    "SELECT id, x FROM compared, jsonb_to_record(doc -> 0) AS r (x bigint) ORDER BY 1",
    "SELECT id, r.* FROM compared, jsonb_populate_recordset(NULL::compared_point, doc) AS r ORDER BY 1, 2",
    """SELECT * FROM json_to_record('{"a": [1, null], "b": {"c": 1}, "d": "2024-01-02", "e": null, "n": 1.256, """
    """"t": true, "s": "2024-01-02 03:04:05"}') AS (a int[], b jsonb, d date, e json, n numeric(4, 2), t text, """
    "s timestamp, z int)",
    """SELECT (p).y FROM json_to_recordset('[{"p": {"y": 2}}, {}]') AS t (p compared_point)""",
    """SELECT * FROM json_populate_record('(1,a)'::compared_point, '{"y": null, "z": 1}')""",
    """SELECT (jsonb_populate_record('(1,a)'::compared_point, '{"x": 2}'))::text""",
    """SELECT * FROM json_populate_recordset('(1,a)'::compared_point, '[{"x": 2}, {}]') AS t (first)""",
    "SELECT id, doc @? '$[*] ? (@.x == 1)', doc @@ '$.size() > 0', line ^@ 'a,' FROM compared ORDER BY 1",
    """SELECT jsonb_path_query_first('{"a": 1}', '$.a'::jsonpath), '{"a": 1}'::jsonb #- string_to_array('a', ',')""",
    "SELECT normalize('ﬁ', NFKC), 'ä' IS NORMALIZED, 'ä' IS NOT NFD NORMALIZED, num_nulls(NULL, 1, 'a')",
    "SELECT array_fill(7, ARRAY[2, 1]), array_dims(array_fill('a'::text, '{1,2,3}')), array_ndims(ARRAY[ARRAY[1]])",
    "SELECT json_object('{a,1,b,2}'), jsonb_object('{a,b}', '{1,2}'), jsonb_object(ARRAY[ARRAY['a', '1']])",
    "SELECT array_to_json(ARRAY[1, 2], true)::text, row_to_json(r, true)::text FROM (SELECT 1 AS a, 2 AS b) r",
    "SELECT (sind(30) = 0.5 AND cosd(60) = 0.5 AND tand(45) = 1 AND asind(0.5) = 30 AND acosd(-0.5) = 120)",
    "SELECT n, hashtext(left(repeat('näme ', 9), n)) FROM generate_series(0, 40) AS lengths (n) ORDER BY n",
    "SELECT gcd(1.5, 2.5), lcm(id, 6), div(-9.5, 4), to_hex(-id), cbrt(27), log10(1000) FROM compared ORDER BY 2, 4",
    "SELECT bit_xor(id), bit_xor(DISTINCT id / 2), bit_xor(id) FILTER (WHERE id > 5) FROM compared",
    "SELECT id / 2, bit_xor(id) FROM compared GROUP BY 1 ORDER BY 1",
    "SELECT bit_xor(id) OVER (ORDER BY id ROWS 1 PRECEDING) FROM compared ORDER BY id",
    "SELECT regexp_replace(line, '[a-z]', 'X', 2, 2), regexp_like(line, 'B', 'i') FROM compared ORDER BY id",
    *(
        f"SELECT {name}({value}) WITHIN GROUP (ORDER BY line {order}) FILTER (WHERE id <> {skipped}) FROM compared"
        for name in ("rank", "dense_rank", "percent_rank", "cume_dist")
        for value, order, skipped in (("'a'", "", 0), ("''", "DESC", 0), ("NULL::text", "NULLS FIRST", 3))
    ),
    "SELECT rank(1, 'b') WITHIN GROUP (ORDER BY id / 2, line DESC), cume_dist(1) WITHIN GROUP (ORDER BY id) "
    "FROM compared GROUP BY id > 1 ORDER BY id > 1",
    "SELECT percent_rank(1) WITHIN GROUP (ORDER BY id) FROM compared WHERE id > 9",
    "SELECT host('10.0.0.1'::inet), family('10.0.0.1'::inet), family('::1'::inet)",
    """SELECT jsonb_path_query('[1, 2]', '$[*] ? (@ > $a)', vars => '{"a": 1}')""",
    "SELECT jsonb_path_exists('1', 'strict $.a', silent => true)",
    "SELECT jsonb_set('{}', '{a}', '1', create_if_missing => false)",
    "SELECT * FROM jsonb_path_query('1', 'strict $.a', silent => true)",
    "SELECT convert('\\xe4', 'LATIN9', 'SQL_ASCII'), convert('\\xe4', 'sql_ascii', 'LATIN1')",
    "SELECT regexp_like('(?i)a', '(?i)a', 'q'), regexp_like('A', '(?i)a', 'q'), regexp_like('A.', '(?iq)a.')",
    "SELECT * FROM stored ORDER BY 1, 2",
    "SELECT set_bit(B'0101', 0, 1) = B'1101', trim(BOTH 'a'::bytea FROM 'aba'::bytea)",
)


@pytest.fixture(scope="module")
def postgres():
    with postgres_dsn() as dsn:
        if dsn is None:
            pytest.skip("needs PostgreSQL: apt-get install postgresql")
        with psycopg.connect(dsn, autocommit=True, prepare_threshold=None) as connection:
            connection.execute("CREATE DATABASE compared TEMPLATE template0 ENCODING 'UTF8' LOCALE 'C.UTF-8'")
        with psycopg.connect(dsn, dbname="compared", autocommit=True, prepare_threshold=None) as connection:
            connection.execute("SET TIME ZONE 'UTC'")
            yield connection


@pytest.fixture
def sessions(connect):
    """A session with PostgreSQL's compatibility, and one with CrateDB's."""
    opened = connect(prepare_threshold=None), connect(prepare_threshold=None)
    opened[0].execute("SET compatibility = postgres")
    return opened


def test_generated_calls_give_the_results_of_postgres(postgres, sessions):
    differences = []
    for overload in list_overloads(postgres):
        is_new = registry.is_added(overload.name) and registry.protocol_level_of(overload.name) >= 13
        queries = generate_queries(overload, random.Random(effort.seed(str(overload))))
        for number, query in enumerate(itertools.islice(queries, effort.choose(short=4 if is_new else 1, long=25))):
            ours, theirs = run_query(sessions[is_new and number % 2], query), run_query(postgres, query)
            if not is_same(ours, theirs) and not is_known(overload, query, ours, theirs):
                differences.append(f"{query} gives {ours}, but PostgreSQL gives {theirs}")
    assert not differences, "\n".join(differences)


def test_written_queries_give_the_results_of_postgres_in_both_compatibilities(postgres, sessions):
    for statement in SETUP:
        postgres.execute(statement)
        sessions[0].execute(statement)
    sessions[0].execute("REFRESH TABLE compared")
    results = [
        (query, run_query(one, query), postgres.execute(query).fetchall()) for query in QUERIES for one in sessions
    ]
    sessions[0].execute("DROP VIEW stored; DROP TABLE compared; DROP TYPE compared_point")
    differences = [result for result in results if not is_same(*result[1:])]
    assert not differences, "\n".join(map(str, differences))


def test_every_function_that_postgres_has_too_is_compared(postgres):
    shared = {name for (name,) in postgres.execute(f"{FUNCTIONS_OF_OUR_TYPES} AND provolatile = 'i'")} & NAMES
    compared = {overload.name for overload in list_overloads(postgres)}
    assert not {name for name in shared - compared - NOT_GENERATED if not OF_SERVER.match(name)}


def test_every_function_for_our_types_is_there_or_listed_as_left_out(postgres):
    missing = {name for (name,) in postgres.execute(FUNCTIONS_OF_OUR_TYPES)} - NAMES - SYNTAX - REASONS.keys()
    assert not missing, sorted(missing)


def test_only_what_postgres_has_and_we_lack_is_listed_as_left_out(postgres, sessions):
    assert not REASONS.keys() - {name for (name,) in postgres.execute("SELECT proname::text FROM pg_proc")}
    assert not REASONS.keys() & NAMES
    overloads = {str(overload): overload for overload in list_overloads(postgres)}
    for name in " ".join(LEFT_OUT_OVERLOADS.values()).split():
        queries = itertools.islice(generate_queries(overloads[name], random.Random(name)), 3)
        assert any(isinstance(run_query(sessions[0], query), Failure) for query in queries), name


@pytest.mark.parametrize("call", ["setseed(0.5)", "pg_catalog.xmlagg(1)", "* FROM ts_stat('a')"])
def test_a_left_out_function_is_refused_by_name(connect, call):
    with pytest.raises(
        errors.FeatureNotSupported, match=r"^Unknown function: .*PostgreSQL's \w+ is not supported\. \w"
    ):
        connect().execute(f"SELECT {call}")


@pytest.mark.parametrize("name", ["gcd", "bit_xor", "string_to_table", "json_to_record", "normalize", "setseed"])
def test_a_function_of_a_user_comes_before_a_new_or_left_out_one(connect, name):
    session = connect()
    body = f"function {name}(a) {{ return a + 1; }}"
    session.execute(f"CREATE FUNCTION {name}(integer) RETURNS integer LANGUAGE javascript AS '{body}'")
    try:
        for query in (f"SELECT {name}(1)", f"SELECT * FROM {name}(1)", f"SELECT y FROM unnest([1]) x, {name}(x) y"):
            assert session.execute(query).fetchall() == [(2,)]
    finally:
        session.execute(f"DROP FUNCTION {name}(integer)")


def test_the_new_syntax_works_in_the_definition_of_a_table(connect):
    session = connect()
    session.execute(
        "CREATE TABLE defined (s text CHECK (s ^@ 'ﬁ' AND s IS NORMALIZED), n text AS normalize(s, NFKC), "
        "a integer[] AS array_fill(length(s), [2]), b boolean AS to_jsonb(s) @? '$ ? (@ == 1)' "
        "OR to_jsonb(s) @@ '$ == null')"
    )
    (definition,) = session.execute("SHOW CREATE TABLE defined").fetchone()
    session.execute("DROP TABLE defined")
    session.execute(definition)
    rows = session.execute("INSERT INTO defined (s) VALUES ('ﬁ') RETURNING n, a, b").fetchall()
    with pytest.raises(errors.CheckViolation):
        session.execute("INSERT INTO defined (s) VALUES ('x')")
    session.execute("DROP TABLE defined")
    assert rows == [("fi", [1, 1], False)]


def test_an_untyped_fourth_argument_of_regexp_replace_is_its_flags(sessions):
    for session in sessions:
        assert session.execute("SELECT regexp_replace('aa', 'a', 'b', %s)", ("g",)).fetchall() == [("bb",)]


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (f"jsonb_path_query_array('{'[' * 60}{']' * 60}', '$.**.**.**.** ? (@ == 1)')", "too many steps"),
        (f"jsonb_path_exists('1', '{'(' * 4000}${')' * 4000}')", "nested too deeply"),
        (f"* FROM jsonb_path_query('1', '${'.a' * 4000}')", "nested too deeply"),
        ("jsonb_path_exists('1', repeat('$', 10000))", "longer than the limit"),
        ("jsonb_path_query_first('1e99999', '$ * $')", "more than the limit"),
        ("factorial(32178)", "exceeds the limit"),
        ("array_fill(1, [2000000000, 2000000000])", "more than the limit"),
        ("json_to_record('{}')", "only in FROM"),
        ("* FROM json_to_record('{}')", "names and types"),
        ("""* FROM json_to_record('{"a": "abc"}') AS t (a varchar(2))""", "too long"),
    ],
    ids=lambda value: value[:30],
)
def test_an_invalid_or_too_costly_call_is_refused(connect, call, message):
    with pytest.raises(psycopg.Error, match=message):
        connect().execute(f"SELECT {call}")


def test_long_arguments_give_the_results_of_postgres(postgres, connect):
    query = """SELECT round(ln(factorial(5000)), 10), round(power(factorial(500), 0.001::numeric), 10),
        width_bucket(factorial(5000), 0::numeric, factorial(5001), 1000000),
        md5(normalize('a' || repeat(chr(769) || chr(790), 1000))), btrim('abxba', repeat('ab', 100)),
        regexp_replace('b' || repeat('a', 301), repeat('a', 300), 'c')"""
    assert connect().execute(query).fetchall() == postgres.execute(query).fetchall()
