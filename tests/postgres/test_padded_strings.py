"""Compares the trailing spaces of ``char(n)``, and the bounds of slices, with PostgreSQL."""

import pytest

from cratepy.model.settings.access_paths import AccessPath

POSTGRES = "-c compatibility=postgres"
IN_ENGINE = f"{AccessPath.FEW_ROWS}, {AccessPath.SMALL_BATCHES}, {AccessPath.SHORT_FRAGMENTS}"
TABLE = """
CREATE TABLE padded (id int, c char(5), d char(3), v varchar(6), u varchar, t text, cs char(4)[], vs varchar(6)[],
    items int[], pos int, is_same boolean GENERATED ALWAYS AS (c = u) STORED);
INSERT INTO padded (id, c, d, v, u, t, cs, vs, items, pos) VALUES
    (1, 'cd', 'cd', 'cd ', 'cd  ', 'cd ', '{cd,x}', '{"cd ",x}', '{7,8,9}', NULL),
    (2, 'ab', 'b', 'ab', 'ab', 'ab', '{ab}', '{ab}', '{7,8,9}', 2),
    (3, '', '', ' ', ' ', ' ', '{""}', '{" "}', NULL, 1),
    (4, NULL, 'a', 'a  ', NULL, NULL, NULL, NULL, '{}', NULL),
    (5, ' a b', 'a', 'cd', 'a!', 'a!', '{a,NULL}', '{}', '{1,2}', 0),
    (6, 'a', NULL, 'a!', 'a ', 'a', '{}', '{NULL}', '{1,2}', -1)
"""
#: Expressions over one row, separated by semicolons.
EXPRESSIONS = """
c = v; u = c; c = t; c <> v; c < v; c >= u; c < t; c = d; c = 'cd '; c = 'cd '::text; c = 'cd '::varchar; is_same
c = v::text; c = t::varchar; c = v || ''; c = 'cd '::bpchar; t::bpchar; c::bpchar; length(t::bpchar); (c, 1) = (v, 1)
c IS DISTINCT FROM v; c BETWEEN v AND u; c IN (v, 'zz'); c IN (t, 'zz'); v IN (c, 'a'); c NOT IN (u, t); t IN (c, d)
c IN ('cd '::text, 'x'); c = ANY (vs); v = ANY (cs); t = ANY (cs); 'cd ' = ANY (cs); c = ANY (ARRAY['cd'])
c = ANY (ARRAY['cd ']); c = ANY ('{"cd "}'); c <> ALL (ARRAY[u]); c = ANY (ARRAY['cd'::bpchar]); c = coalesce(u, 'z')
c IN (SELECT u FROM padded); v IN (SELECT c FROM padded); c IN (SELECT t FROM padded)
(c, id) IN (SELECT v, id FROM padded); c = (SELECT u FROM padded WHERE id = 1); CASE c WHEN v THEN 1 END
nullif(c, v); nullif(u, c); nullif(c, t); nullif(d, c); coalesce(c, v); coalesce(t, c); coalesce(c, 'x'); coalesce(d, c)
CASE WHEN id < 3 THEN c ELSE v END; CASE WHEN id < 3 THEN v ELSE c END; greatest(c, 'b'); coalesce(c, 'x') = 'cd '
coalesce(c, 'x') = coalesce(c, 'x '); coalesce(c, 'x') = t; length(coalesce(c, 'x ')); coalesce(c, 'x') || '|'
concat(c, '|', d, id); concat_ws(d, c, 'b'); concat(coalesce(c, 'x'), '|'); format('%s|%L', c, d); c || d; c || v
c LIKE 'cd'; c LIKE 'cd___'; v LIKE c; 'cd' ~ c; c ~ ' $'; c LIKE ANY (ARRAY['cd']); c ILIKE ALL (ARRAY['cd _%'])
length(c); octet_length(c); upper(c); rpad(c, 7, '*'); c::text; c::varchar(4); c::char(7); v::char(5); to_json(c)::text
ARRAY[c, d]; ARRAY[c, v]; array_position(cs, 'cd  '); array_remove(cs, 'cd'); array_append(cs, 'z'); cs || c
cs @> '{"cd "}'; cs = '{cd,x}'; cs && ARRAY[d]; lag(c, 1, 'x') OVER (ORDER BY id)
count(*) OVER (PARTITION BY coalesce(c, 'a')); rank() OVER (ORDER BY coalesce(c, 'a'))
items[1:2]; items[pos:2]; items[1:pos]; items[:pos]; items[pos:]; items[NULL:2]; items[1:NULL]; items[:]; items[0:2]
items[:0]; items[2:1]; items[2:99]; cardinality(items[pos:pos + 1]); items[(SELECT NULL::int):2]
"""
QUERIES = [
    *(f"SELECT {one} FROM padded ORDER BY id" for one in EXPRESSIONS.strip().replace("\n", "; ").split("; ")),
    *(f"SELECT count(*) FROM padded a JOIN padded b ON a.c = b.{other}" for other in "dvut"),
    *(
        f"SELECT count(*) FROM (SELECT {first} FROM padded {operation} SELECT {second} FROM padded) AS q"
        for operation in ("UNION", "INTERSECT", "EXCEPT", "INTERSECT ALL")
        for first, second in ("cv", "vc", "ct")
    ),
    # PostgreSQL's INTERSECT shows the values of the operand that it expects to be smaller.
    *(
        f"SELECT {first} FROM padded WHERE id IN (1, 2, 4) {operation} SELECT {second} FROM padded ORDER BY 1"
        for operation in ("INTERSECT", "EXCEPT", "INTERSECT ALL", "EXCEPT ALL")
        for first, second in ("cv", "cd", "dc", ("c, id", "u, 1"))
    ),
    "SELECT c FROM padded INTERSECT SELECT v FROM padded INTERSECT SELECT d FROM padded ORDER BY 1",
    "SELECT c FROM padded EXCEPT SELECT v FROM padded EXCEPT SELECT d FROM padded ORDER BY 1",
    "SELECT ARRAY[c] FROM padded INTERSECT SELECT ARRAY[d] FROM padded ORDER BY 1",
    "SELECT count(*) FROM (SELECT c AS k FROM padded) a JOIN (SELECT u AS k FROM padded) b USING (k)",
    "WITH w AS MATERIALIZED (SELECT u AS k FROM padded UNION SELECT v FROM padded) SELECT count(*) FROM w, padded "
    "WHERE k = c",
    "SELECT count(*) FROM padded a WHERE EXISTS (SELECT 1 FROM padded b WHERE b.c = a.u)",
    "SELECT coalesce(c, 'x'), count(*) FROM padded GROUP BY 1 ORDER BY 1",
    "SELECT count(*) FROM padded GROUP BY coalesce(c, 'a') ORDER BY 1",
    "SELECT count(DISTINCT coalesce(c, 'a')), concat(max(c), '|') FROM padded",
    "SELECT id FROM padded ORDER BY coalesce(c, 'a'), id DESC",
]


@pytest.fixture
def session(connect):
    session = connect(options=POSTGRES)
    session.execute(f"{TABLE}; REFRESH TABLE padded")
    yield session
    session.execute("DROP TABLE padded CASCADE")


@pytest.mark.parametrize("closed", ["", IN_ENGINE])
def test_the_answers_are_those_of_postgres(session, postgres_database, closed):
    postgres_database.execute(TABLE)
    session.execute(f"SET closed_access_paths = '{closed}'")
    answers = [{query: one.execute(query).fetchall() for query in QUERIES} for one in (session, postgres_database)]
    assert answers[0] == answers[1]


def test_parameters_follow_the_same_rules(session):
    query = "SELECT c = %s, c = %s::varchar, c = %s::text, items[%s:%s] FROM padded WHERE id = 1"
    assert session.execute(query, ["cd ", "cd ", "cd ", None, 2]).fetchall() == [(True, True, False, None)]
    assert session.execute(query, ["cd", "cd", "cd", 0, 2]).fetchall() == [(True, True, True, [7, 8])]


def test_cratedb_and_earlier_definitions_keep_their_answers(session, connect):
    query = "c = v AS a, concat(c, '|') AS b, items[pos:2] AS c, coalesce(c, 'x') AS d FROM padded WHERE id = 1"
    earlier, revised = [(False, "cd|", [7, 8], "cd")], [(True, "cd   |", None, "cd   ")]
    cratedb, restoring = connect(), connect(options=f"{POSTGRES} -c dump_mode=restore")
    assert cratedb.execute(f"SELECT {query}").fetchall() == earlier
    session.execute(f"CREATE VIEW padded_new AS SELECT {query}")
    restoring.execute(f"CREATE VIEW padded_old AS SELECT {query}")
    assert cratedb.execute("TABLE padded_new").fetchall() == revised
    assert session.execute("TABLE padded_old").fetchall() == earlier
    assert "follows the rules of an earlier version" in session.told[0]


@pytest.mark.parametrize(("hint", "code"), [("", "EUR"), (" /* cratepy table: CLUSTERED INTO 1 SHARDS */", "E  ")])
def test_a_restore_keeps_the_constants_of_postgres_whole_and_our_own_tables_as_they_were(connect, hint, code):
    restoring, session = connect(options="-c dump_mode=restore"), connect(options=POSTGRES)
    restoring.execute(
        f"CREATE TABLE padded_prices (id integer{hint}, code character(3) DEFAULT 'EUR'::bpchar, "
        "CONSTRAINT known CHECK ((code = ANY (ARRAY['EUR'::bpchar, 'USD'::bpchar]))))"
    )
    restoring.execute("CREATE VIEW padded_euros AS SELECT id FROM padded_prices WHERE (code = 'EUR'::bpchar)")
    try:
        assert session.execute("INSERT INTO padded_prices VALUES (1) RETURNING code").fetchall() == [(code,)]
        session.execute("REFRESH TABLE padded_prices")
        assert session.execute("TABLE padded_euros").fetchall() == ([] if hint else [(1,)])
    finally:
        session.execute("DROP VIEW padded_euros; DROP TABLE padded_prices")


def test_a_generated_column_and_the_keys_of_an_object_store_a_whole_bpchar(session):
    session.execute(
        "CREATE TABLE padded_made (c char(3), k AS coalesce(c, 'none'), ks AS ARRAY[coalesce(c, 'none')]); "
        "CREATE TABLE padded_keys AS SELECT {k = coalesce(c, 'none'), os = [{k = coalesce(c, 'none')}]} AS o "
        "FROM padded"
    )
    made = session.execute("INSERT INTO padded_made (c) VALUES (NULL) RETURNING k, ks").fetchall()
    keys = session.execute("INSERT INTO padded_keys VALUES ({k = 'abc', os = [{k = 'de'}]}) RETURNING o").fetchall()
    session.execute("DROP TABLE padded_made; DROP TABLE padded_keys")
    assert (made, keys) == ([("none", ["none"])], [({"k": "abc", "os": [{"k": "de"}]},)])


def test_a_bpchar_is_stored_as_text_and_in_rollups(session):
    groups = (
        "SELECT date_trunc('day', at) AS day, coalesce(c, 'x') AS k, count(*) AS n FROM padded_events GROUP BY 1, 2"
    )
    session.execute(
        "CREATE TABLE padded_events (at timestamptz, c char(3)); "
        "INSERT INTO padded_events VALUES ('2020-01-01', 'x'), ('2020-01-01', NULL), ('2020-01-01', 'a'); "
        f"REFRESH TABLE padded_events; CREATE MATERIALIZED VIEW padded_days AS {groups}; "
        "REFRESH MATERIALIZED VIEW padded_days; "
        "CREATE TABLE padded_copy AS SELECT coalesce(c, 'none') AS k FROM padded_events; REFRESH TABLE padded_copy"
    )
    assert session.execute("SELECT k::text, n FROM padded_days ORDER BY 1").fetchall() == [("a", 1), ("x", 2)]
    assert [row[1:] for row in session.execute(f"{groups} ORDER BY 2")] == [("a  ", 1), ("x  ", 2)]
    assert session.execute("SELECT k FROM padded_copy ORDER BY 1").fetchall() == [("a",), ("none",), ("x",)]
    session.execute("DROP TABLE padded_events CASCADE; DROP TABLE padded_copy")
