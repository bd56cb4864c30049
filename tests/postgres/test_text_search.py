"""Compares text search and pg_trgm with PostgreSQL's, and searches with an index with those without one."""

import itertools
import math
import random

import psycopg
import pytest
from psycopg import errors

from cratepy.types.text_queries import list_operands, read_query
from cratepy.types.text_vectors import read_vector
from tests import effort
from tests.postgres.function_calls import Failure, is_same, run_query
from tests.postgres.search_texts import generate_query, generate_search, read_texts
from tests.postgres.test_dumps import dump, restore

#: The most that the words of each language may differ by their stems. The reference has the measured shares.
OTHER_STEMS = {"simple": 0, "english": 0.01, "german": 0.07, "french": 0.005, "russian": 0.005}
HEADLINE_OPTIONS = ("", "MaxWords=10, MinWords=4", "MaxFragments=2,MaxWords=8,MinWords=3", "HighlightAll=true")
VECTORS = ("words", "to_tsvector('simple', body)", "strip(words) || 'w0x:1B' || words")
ODD_TEXTS = (
    "foo-bar-1 a1-b2 foo-12 12-foo foo--bar é-a 1.2.3 -1.2.3 +5 1e-5 1.5e3x 2020-01-02 it's İI ΣΑΣ 中文 a_b",
    "a.b a.bc.d 1.bc a-b.cd:80 a.bc/x?y=1,z) a.bc1 a+b@x.com me@x http://a.bc/d ftp://1.2.3.4/x ../a/b ~/a U.S.A.",
    '<a href="x y">b</a> <br/> <!-- c d --> <?xml x?> <a,b> a<b c>d <script>x y</script> z &amp; &#12; &a b;',
    "x" * 2_047 + " long " + "again " * 17_000 + "end",
)
TABLE = """CREATE TABLE d (id int PRIMARY KEY, title varchar(80), body text, lang regconfig DEFAULT 'english',
w tsvector, q tsquery, g tsvector GENERATED ALWAYS AS (
setweight(to_tsvector('english', coalesce(title, '')), 'A') || to_tsvector('english'::regconfig, body)) STORED)"""
STATEMENTS = r"""
CREATE EXTENSION IF NOT EXISTS plpgsql
CREATE INDEX ON d USING gin (g)
CREATE INDEX ON d USING gin (title gin_trgm_ops)
INSERT INTO d (id, title, body, w, q) VALUES (1, 'Fat cats', 'The fat cats ate rats', 'a:1 b:2A', 'a & b')
INSERT INTO d (id, body, w, q) VALUES (2, 'leaking kettles', to_tsvector('kettles'), to_tsquery('kettle:*'))
INSERT INTO d (id, title, body, w, q) VALUES (3, 'x', NULL, NULL, NULL), (4, '', '', '', '')
SELECT *, w @@ q, q @@ w, length(w), numnode(q), to_tsvector(lang, body), strip(g) FROM d ORDER BY id
SELECT w || NULL, w || 'z:1', q && 'z', q || q, !!q, q <-> q, w::text, to_json(w), w = g FROM d ORDER BY id
SELECT g @@ 'cat & fat:A', body @@ to_tsquery('cats'), body @@ 'Cats', 'cats' @@ q FROM d ORDER BY id
SELECT id FROM d, to_tsquery('cat | kettle') query WHERE query @@ g ORDER BY ts_rank(g, query) DESC
SELECT id FROM d LEFT JOIN to_tsquery('cat | kettle') query ON id = 2 WHERE g @@ query
SELECT id, g @@ query FROM d LEFT JOIN to_tsquery('cat') query ON g @@ query ORDER BY id
SELECT ts_rank('{0.1,0.2,0.4,1}', g, 'cat'), ts_rank_cd(ARRAY[0.5, -1, 0.4, 0.9], g, 'cat', 2) FROM d ORDER BY id
SELECT ts_headline(body, q), ts_headline(body, 'cat'::tsquery, 'StartSel=''['', StopSel="]"') FROM d ORDER BY id
SELECT 'a'::tsquery && 'b' || 'c' <-> 'd' && !!'e'::tsquery, 'a'::tsquery && ('b'::tsquery || 'c')
SELECT tsquery_phrase('a', 'b', 3), to_tsquery('(the | a) <-> cat <-> (an <2> the) <-> dog'), to_tsquery('!the')
SELECT websearch_to_tsquery('or a- "the" or or - x:y (z) "open'), websearch_to_tsquery(''), to_tsquery(' ')
SELECT $$'a''b':3,1a,3C \'c  d\ e:99999$$::tsvector, $$'a b':*ba<0>c\&|!(d)$$::tsquery
SELECT to_tsvector('{"a": "fat cats", "b": ["the", "rats", 1]}'::jsonb), to_tsvector(NULL), plainto_tsquery(NULL)
SELECT setweight('a:1 b:2', 'b', '{a}'), ts_delete('a b'::tsvector, ARRAY['a']), ts_filter('a:1A b:2', '{a}')
SELECT array_to_tsvector('{b,a}'::text[]), tsvector_to_array('a b'), to_tsvector('pg_catalog.german', 'Häuser')
UPDATE d SET w = setweight(to_tsvector(title), 'A') || to_tsvector(substring(body for 7)) WHERE g @@ 'cat'
CREATE VIEW v AS SELECT id, w, !!q && q || q AS n, title <<-> 'a' AS x, title<%'a' AS y FROM d WHERE g @@ '!x'
SELECT * FROM v ORDER BY id
SELECT format_type(atttypid, atttypmod) FROM pg_attribute WHERE attrelid = 'd'::regclass AND attnum > 0 ORDER BY attnum
SET default_text_search_config = simple
SELECT to_tsvector(body), get_current_ts_config(), current_setting('default_text_search_config') FROM d ORDER BY id
SELECT 'word' % 'words', 'word' <-> 'words', show_trgm('a_Bc'), show_limit(), public.similarity('', '')
SELECT 'cat' <% title, title %> 'cat', 'cat' <<% title, title %>> 'cats' FROM d ORDER BY id
SELECT 'cat' <<-> title, title <->> 'cat', 'cat' <<<-> title, title <->>> 'cat' FROM d ORDER BY id
SELECT id FROM d WHERE title % 'fat cat' ORDER BY title <-> 'cat'
SET pg_trgm.similarity_threshold = 0.9
SELECT id FROM d WHERE title % 'fat cat'
SELECT set_limit(0.25)
SELECT id, show_limit() FROM d WHERE title % 'fat cat'
"""
INVALID = """
SELECT to_tsvector('klingon', 'x')
SELECT to_tsquery('a b')
SELECT to_tsquery('a <99999> b')
SELECT ts_rank('{2,1,1,1}', 'a:1'::tsvector, 'a')
SELECT ts_headline('a', 'a'::tsquery, 'Colour=red')
SELECT ts_headline('a', 'a'::tsquery, 'MinWords=50')
SET pg_trgm.similarity_threshold = 9
"""


@pytest.fixture
def postgres(shared_postgres):
    """Yield a session in a database whose locale knows the letters of all scripts."""
    with psycopg.connect(shared_postgres.dsn, autocommit=True) as owner:
        owner.execute("CREATE DATABASE searched TEMPLATE template0 ENCODING 'UTF8' LOCALE 'C.UTF-8'")
        with psycopg.connect(shared_postgres.dsn, dbname="searched", autocommit=True) as connection:
            connection.execute("CREATE EXTENSION pg_trgm; SET default_text_search_config = english")
            yield connection
        owner.execute("DROP DATABASE searched")


@pytest.fixture
def session(connect):
    opened = connect(options="-c profile=postgres -c search_path=searched", prepare_threshold=None)
    opened.execute("CREATE SCHEMA searched")
    yield opened
    opened.execute("DROP SCHEMA searched CASCADE")


def run(session, statement):
    """Return the rows of a statement, or None if it has none. Floats are rounded."""
    cursor = session.execute(statement)
    rows = cursor.fetchall() if cursor.description else None
    return rows and [[round(value, 6) if isinstance(value, float) else value for value in row] for row in rows]


def test_statements_give_the_results_and_errors_of_postgres(session, postgres):
    session.execute("CREATE EXTENSION pg_trgm")
    for statement in (TABLE, *STATEMENTS.strip().splitlines()):
        assert run(session, statement) == run(postgres, statement), statement
    assert any("no indexes of trigrams" in notice for notice in session.told)
    for statement in INVALID.strip().splitlines():
        ours, theirs = run_query(session, statement), run_query(postgres, statement)
        assert ours.sqlstate == theirs.sqlstate, statement
    for text in ("a:0", "a:", "'a", "''", "a:1x", "a &", "(a", "a <- b", ":a b", "x" * 3_000):
        for cast in (psycopg.sql.SQL("SELECT {}::" + kind).format(text) for kind in ("tsvector", "tsquery")):
            assert is_same(run_query(session, cast), run_query(postgres, cast)), cast
    for text in ODD_TEXTS:
        vector = "SELECT to_tsvector('simple', %s)", [text]
        assert session.execute(*vector).fetchall() == postgres.execute(*vector).fetchall()


def test_the_binary_forms_are_those_of_postgres(session, postgres):
    values = {
        "tsvector": "b:2,1A é a:16383",
        "tsquery": "a:*AB & !(b | c <2> d <-> (e <-> f)) & g",
        "regconfig": "simple",
    }
    for kind, text in values.items():
        query = f"SELECT '{text}'::{kind}"
        data = postgres.execute(query, binary=True).pgresult.get_value(0, 0)
        assert session.execute(query, binary=True).pgresult.get_value(0, 0) == data

        def send(given, kind=kind):
            return session.pgconn.exec_params(f"SELECT $1::{kind}".encode(), [given], param_formats=[1])

        assert send(data).get_value(0, 0).decode() == postgres.execute(query).fetchone()[0]
        for damaged in (data[:-1], data + b"\0", b"\xff" * len(data)):
            assert send(damaged).error_field(psycopg.pq.DiagnosticField.SQLSTATE)[:2] in (b"22", b"08")


@pytest.mark.parametrize("configuration", effort.choose(short=["simple", "english", "russian"], long=OTHER_STEMS))
def test_real_texts_give_the_tokens_matches_ranks_and_headlines_of_postgres(session, postgres, configuration):
    chance, count = random.Random(effort.seed(configuration)), effort.choose(short=40, long=200)
    if len(texts := read_texts(configuration)) < count:
        pytest.skip("needs postgresql with its translated messages")
    texts = chance.sample(texts, count)
    analysis = (
        f"SELECT to_tsvector('{configuration}', t) FROM unnest(%s::text[]) WITH ORDINALITY AS u (t, n) ORDER BY n"
    )
    ours, theirs = ([row[0] for row in one.execute(analysis, [texts])] for one in (session, postgres))
    entries = [(read_vector(our), read_vector(their)) for our, their in zip(ours, theirs, strict=True)]
    agreements = [our.get(lexeme) == found for our, their in entries for lexeme, found in their.items()]
    assert agreements.count(False) <= OTHER_STEMS[configuration] * len(agreements)
    texts = [text for text, our, their in zip(texts, ours, theirs, strict=True) if our == their]
    for one in (session, postgres):
        one.execute("CREATE TABLE docs (id bigint, body text, words tsvector)")
        one.execute(
            f"INSERT INTO docs SELECT n, t, setweight(to_tsvector('{configuration}', split_part(t, ' ', 1)), 'A') || "
            f"to_tsvector('{configuration}', t) FROM unnest(%s::text[]) WITH ORDINALITY AS u (t, n)",
            [texts],
        )
    matches = 0
    for number, text in enumerate(texts, 1):
        function, search = generate_search(chance, text)
        making = f"SELECT {function}('{configuration}', %s)", [search]
        (query,), (expected,) = (one.execute(*making).fetchone() for one in (session, postgres))
        if query != expected:
            assert configuration != "simple" or search.count("-") > 16, search  # A shortened word has another stem.
            continue
        operands = list(list_operands(read_query(query)))
        has_repetitions = any(
            other.text.startswith(one.text) if one.is_prefix else other.text == one.text
            for one, other in itertools.permutations(operands, 2)
        )
        ranking = (
            f"SELECT id, ts_rank_cd(words, q, %(norm)s), {0 if has_repetitions else 'ts_rank(words, q, %(norm)s)'} "
            "FROM docs, (SELECT %(query)s::tsquery AS q) AS given WHERE words @@ q ORDER BY id",
            {"query": query, "norm": chance.choice([0, 0, 1, 2, 4, 8, 16, 32])},
        )
        ours, theirs = (one.execute(*ranking).fetchall() for one in (session, postgres))
        assert [row[0] for row in ours] == [row[0] for row in theirs], query
        for our, their in zip(sum(ours, ()), sum(theirs, ()), strict=True):
            assert math.isclose(our, their, rel_tol=1e-4, abs_tol=1e-7), query
        matches += len(ours)
        headline = "''" if has_repetitions else f"ts_headline('{configuration}', body, %(query)s::tsquery, %(how)s)"
        others = (
            f"SELECT {headline}, similarity(%(typed)s, body), word_similarity(%(typed)s, body), "
            f"strict_word_similarity(%(typed)s, body) FROM docs WHERE id = {number}",
            {"query": query, "how": chance.choice(HEADLINE_OPTIONS), "typed": search[:20].replace("e", "a", 1)},
        )
        assert session.execute(*others).fetchall() == postgres.execute(*others).fetchall(), query
    assert matches > len(texts) // 2


def test_an_index_changes_no_answer_even_for_a_transaction_s_own_rows(session):
    chance = random.Random(effort.seed("lexemes"))
    words = [f"w{number}x" for number in range(60)] + ["é" * 200 + "a", "é" * 200 + "b"]
    odd = ["'it''s':1", "'a\\\\b':2 w1x:3", "' '", "'x ' w2x", "':1 '", "w3x w4x", "", None]

    def insert(first, count):
        texts = [" ".join(chance.choices(words, range(len(words), 0, -1), k=5)) for _ in range(count)]
        session.execute(
            "INSERT INTO docs SELECT %s + n, t, setweight(to_tsvector('simple', t), CASE n %% 2 WHEN 0 THEN 'A' "
            "ELSE 'D' END) FROM unnest(%s::text[]) WITH ORDINALITY AS u (t, n)",
            [first, texts],
        )

    def compare(count):
        queries = [generate_query(chance, words, 2) for _ in range(count)]
        for query in (*queries, words[-1], "'it''s' | 'a\\\\b'", "' ' | ':1 '", "!' '", "w3x <-> w4x", ""):
            for vector in VECTORS if query in queries[:3] else VECTORS[:1]:
                search = "SELECT id FROM docs WHERE {} ORDER BY id"
                found = session.execute(search.format(f"{vector} @@ %s::tsquery"), [query]).fetchall()
                # A query that depends on the row is served by neither an index nor a kernel.
                each = f"coalesce({vector}, NULL) @@ CASE WHEN id >= 0 THEN %s::tsquery END IS TRUE"
                assert found == session.execute(search.format(each), [query]).fetchall(), query

    shards = effort.choose(short=1, long=3)
    session.execute(f"CREATE TABLE docs (id int PRIMARY KEY, body text, words tsvector) CLUSTERED INTO {shards} SHARDS")
    insert(10_000, 2_200 * shards)  # A smaller segment has no file for its index.
    session.cursor().executemany("INSERT INTO docs (id, words) VALUES (%s, %s)", list(enumerate(odd)))
    compare(effort.choose(short=2, long=10))
    session.execute("OPTIMIZE TABLE docs")
    session.execute("CREATE INDEX ON docs USING gin (words)")
    session.execute("CREATE INDEX ON docs USING gist (to_tsvector('simple', body))")
    session.execute(f"CREATE INDEX ON docs USING gin (({VECTORS[2]}))")
    for rows in (
        f"docs WHERE {VECTORS[2]} @@ 'w5x'",
        "docs WHERE words @@ plainto_tsquery('w1x w9x')",
        "docs WHERE to_tsvector('simple'::regconfig, body) @@ 'w5:* & !w1x'",
        "docs, to_tsquery('simple', 'w1x | w2x') AS query WHERE query @@ words",
    ):
        assert "stored_indexes: taken" in str(session.execute(f"EXPLAIN ANALYZE SELECT id FROM {rows}").fetchall())
    insert(5_000, 100)
    with session.transaction(force_rollback=True):
        insert(6_000, 50)
        session.execute("UPDATE docs SET words = words || 'fresh:1', body = 'fresh' WHERE words @@ 'w7x & w8x'")
        session.execute("DELETE FROM docs WHERE words @@ 'w9x'")
        assert session.execute("SELECT FROM docs WHERE words @@ 'fresh'").rowcount > 0
        words.append("fresh")
        compare(effort.choose(short=6, long=25))
    assert session.execute("SELECT FROM docs WHERE words @@ 'fresh'").rowcount == 0
    compare(effort.choose(short=8, long=40))


def test_a_dump_restores_vectors_and_their_indexes(session, cluster):
    for statement in (TABLE, *STATEMENTS.strip().splitlines()[:6]):
        session.execute(statement)
    queries = "SELECT * FROM d ORDER BY id", "SELECT indexname FROM pg_indexes WHERE tablename = 'd' ORDER BY 1"
    before = [run(session, query) for query in queries]
    dumped = dump(cluster.nodes[0].dsn, "searched")
    session.execute("DROP SCHEMA searched CASCADE")
    restore(cluster.nodes[0].dsn, dumped)
    session.execute("REFRESH TABLE d")
    assert [run(session, query) for query in queries] == before


def test_what_had_a_meaning_keeps_it(session):
    session.execute("CREATE TYPE tsquery AS ENUM ('own')")
    body = "function similarity() { return 7; }"
    session.execute(f"CREATE FUNCTION similarity(text, text) RETURNS int LANGUAGE javascript AS '{body}'")
    session.execute("CREATE TABLE t (kind tsquery, doc text, path text, n text, is_one boolean AS doc @@ '$.a == 1')")
    session.execute("""INSERT INTO t (kind, doc, path, n) VALUES ('own', '{"a": 1}', '$.a == 1', '7')""")
    assert isinstance(run_query(session, "SELECT 'other'::tsquery"), Failure)
    assert run(
        session,
        "SELECT kind, 'a'::pg_catalog.tsquery, is_one, doc @@ path, similarity(n, n), n % 4, '[3,0]' <-> '[0,4]', "
        "ARRAY[1] && ARRAY[2] || ARRAY[1] FROM t",
    ) == [["own", "'a'", True, True, 7, 3, 5, True]]


@pytest.mark.parametrize("compatibility", ["cratedb", "postgres"])
def test_texts_are_still_divided_and_untyped_vectors_measured(session, connect, compatibility):
    earlier = connect(options=f"-c compatibility={compatibility} -c search_path=searched")
    earlier.execute("CREATE TABLE t (n text, m text, o object(ignored), rest int AS n % '4')")
    earlier.execute("CREATE VIEW rests AS SELECT n % m AS rest FROM t")
    session.execute("CREATE VIEW alike AS SELECT m FROM t WHERE m <> '' AND n % (n || ' ' || n)")
    session.execute("INSERT INTO t (n, m, o) VALUES ('7', '4', {x = 7, v = [3, 0]})")
    session.execute("REFRESH TABLE t")
    items = "n % m, '7' % '4', o['x'] % m, n % '7 up', o['v'] <-> '[0,4]', ' [3,0]' <-> '[0,4]'"
    assert run(earlier, f"SELECT {items} FROM t") == [[3, 3, 3, True, 5, 5]]
    assert earlier.execute("SELECT n %% %s FROM t", ["4"]).fetchall() == [(3,)]
    assert run(session, "SELECT n % m, n % '7' FROM t") == [[False, True]]
    for reader in (session, earlier):
        assert run(reader, "SELECT t.rest, rests.rest, alike.m FROM t, rests, alike") == [[3, 3, "4"]]


@pytest.mark.parametrize("compatibility", ["cratedb", "postgres"])
def test_only_the_profile_makes_a_view_compare_trigrams(session, connect, compatibility):
    earlier = connect(options=f"-c compatibility={compatibility} -c search_path=searched")
    earlier.execute("CREATE TABLE t (n text, m text); INSERT INTO t VALUES ('7', '4'), ('8', '8'); REFRESH TABLE t")
    for creator, kind, name in [
        (earlier, "VIEW", "odd"),
        (session, "VIEW", "alike"),
        (session, "MATERIALIZED VIEW", "kept"),
    ]:
        creator.execute(f"CREATE {kind} {name} AS SELECT n FROM t WHERE n % m AND n <> ''")
    earlier.execute("CREATE VIEW both_kinds AS SELECT alike.n, t.n % t.m AS rest FROM alike, t WHERE t.n = '7'")
    earlier.execute("REFRESH MATERIALIZED VIEW kept")
    for reader in (session, earlier):
        assert run(reader, "SELECT * FROM odd, alike, kept, both_kinds") == [["7", "8", "8", "8", 3]]


def test_invalid_settings_fail_only_the_calls_that_need_them(connect):
    earlier = connect(options="-c pg_trgm.word_similarity_threshold=high")
    earlier.execute("SET pg_trgm.similarity_threshold = 30; SET default_text_search_config = 'public.own'")
    assert "it is not between 0 and 1" in earlier.told[-2]
    assert run(earlier, "SHOW pg_trgm.similarity_threshold") == [["30"]]
    documents = """(VALUES ('{"a": 1}', '$.a == 1'), ('{"a": 2}', '$.a == 1')) AS v (doc, path)"""
    assert run(earlier, f"SELECT doc @@ path FROM {documents} ORDER BY doc") == [[True], [False]]
    for statement in ("SELECT 'fat cats' @@ 'cat'::text", "SELECT 'word' % 'words'"):
        assert isinstance(run_query(earlier, statement), Failure)


def test_long_queries_work_and_deep_ones_are_refused(session):
    words = " ".join(f"w{number}" for number in range(5_000))
    assert session.execute("SELECT to_tsvector(%s) @@ phraseto_tsquery(%s)", [words, words]).fetchone() == (True,)
    assert session.execute("SELECT word_similarity('a cat', 'cat' || repeat(' a', 20000))").fetchone() == (1,)
    for text in ("(" * 5_000 + "a" + ")" * 5_000, "!" * 5_000 + "a"):
        with pytest.raises(errors.StatementTooComplex):
            session.execute("SELECT to_tsquery('simple', %s)", [text])
