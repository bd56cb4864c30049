"""With PostgreSQL's compatibility, numerics have its trailing zeros, and times as text are in the session's zone."""

import pytest

from tests import effort
from tests.processes.beside_postgres import ZONES, assert_same, open_servers, read_texts, start_round

TABLE = (
    "CREATE TABLE bills (id INT PRIMARY KEY, total NUMERIC(8, 2), rate NUMERIC(5, 3), n INT, free NUMERIC,"
    " at TIMESTAMPTZ, pause INTERVAL, f FLOAT8)"
)
ROWS = (
    "(1, 4.00, 0.100, 2, 1.5, '2026-06-01 00:30Z', '90 minutes', 1),"
    " (2, 4.40, 0.250, 3, 2, '2026-01-01 00:30:00.5Z', '1 day', 2.5), (3, NULL, NULL, 0, NULL, NULL, NULL, NULL),"
    " (4, 0, 0, 1, 0, '1890-01-01 00:00Z', '0', 1e20), (5, -10, 1, 10, 100, NULL, NULL, NULL)"
)
#: Each query shows the expression ``{0}`` in other ways, or after it has passed through other operators.
QUERIES = (
    "SELECT {0}, ({0})::text, ({0}) || ' EUR', to_jsonb({0}), format('%s', {0}), scale({0}) FROM bills ORDER BY id",
    "SELECT sum({0}), min({0}), max({0})::text, jsonb_agg({0} ORDER BY id), array_agg({0} ORDER BY id) FROM bills",
    "SELECT sum({0}) OVER w, lag({0}) OVER w, ROW({0}), ARRAY[{0}]::text FROM bills WINDOW w AS (ORDER BY id)"
    " ORDER BY id",
    "WITH c AS MATERIALIZED (SELECT id, {0} AS x FROM bills)"
    " SELECT c.x, d.x::text, (SELECT max(x) FROM c) FROM c JOIN c AS d USING (id) ORDER BY id",
    "SELECT x, count(*) FROM (SELECT {0} AS x FROM bills UNION ALL SELECT -({0}) FROM bills) AS t GROUP BY x"
    " ORDER BY x",
)
TEXTS = (
    "format('%s %L %s %s %s', at, at, pause, f, ARRAY[at])", "concat(at, pause, ARRAY[at], ROW(at))",
    "concat_ws(',', at, pause)", "'x' || at", "quote_literal(at)", "quote_nullable(pause)", "ROW(at, pause, f)",
    "ROW(at, pause, f)::text", "ARRAY[pause]::text", "array_to_string(ARRAY[at], ',')", "to_json(at)",
    "to_jsonb(ARRAY[at])", "to_json(pause)", "jsonb_build_object('a', at)", "jsonb_build_array(at, pause)",
    "array_to_json(ARRAY[at])", "row_to_json(ROW(at))", "tstzrange(at, NULL)",
    "to_json(tstzrange(at, NULL))", "string_agg(at::text, ',') OVER (ORDER BY id)", "timetz '01:02+02'",
)  # fmt: skip


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    with open_servers(tmp_path_factory.mktemp("output")) as sessions:
        for session in sessions:
            session.execute(TABLE)
            session.execute(f"INSERT INTO bills VALUES {ROWS}")
        sessions[0].execute("REFRESH TABLE bills")
        yield sessions


def draw_numeric(rng, depth):
    """Return an expression whose scale is the same in all rows."""
    if not depth:
        return rng.choice(("total", "rate", "n::numeric", "4.20", "1.50e1", "'0.10'::numeric", "round(free, 2)"))
    one, other = draw_numeric(rng, depth - 1), draw_numeric(rng, rng.randrange(depth))
    digits = rng.randint(-1, 5)
    return rng.choice((
        f"({one} + {other})", f"({one} - {other})", f"({one} * {other})", f"({one} % 3.0)", f"abs({one})", f"(- {one})",
        f"round({one} / 7, {digits})", f"trunc({one}, {digits})", f"ceil({one})", f"({one})::numeric(20, 4)::numeric",
        f"coalesce({one}, - {one})", f"CASE WHEN n > 1 THEN {one} END", f"nullif({one}, 4)",
    ))  # fmt: skip


@pytest.mark.parametrize("seed", range(effort.choose(short=2, long=60)))
def test_generated_expressions_have_the_scale_of_postgresql(servers, seed):
    rng = start_round(servers, seed)
    for query in QUERIES * 3:
        expression = draw_numeric(rng, rng.randint(1, 3))
        assert_same(servers, query.format(expression))
    query = f"SELECT {expression} FROM bills ORDER BY id"
    ours, theirs = (repr(session.execute(query, binary=True).fetchall()) for session in servers)
    assert ours == theirs, query


@pytest.mark.parametrize(
    "query",
    [
        "SELECT n > 2, sum(CASE WHEN n > 2 THEN total ELSE 0 END), coalesce(sum(total) FILTER (WHERE n > 2), 0)"
        " FROM bills GROUP BY 1 ORDER BY 1",
        "SELECT n * 0.50, round(n, 1), (n * 0.50)::text, round(n / 3.0, 2)::text FROM generate_series(-200, 200) AS n",
        "WITH RECURSIVE c (n, x) AS (SELECT 1, 1.50 UNION ALL SELECT n + 1, x + 1 FROM c WHERE n < 3) SELECT * FROM c",
        "SELECT x, y FROM unnest(ARRAY[1.50, 2.00]) AS x, generate_series(1.00, 2.00, 0.50) AS y ORDER BY x, y",
        "VALUES (1.50), (2.00)",
        "SELECT scale(8.4100), min_scale(total), trim_scale(total), scale(free), scale(rate) FROM bills ORDER BY id",
        "UPDATE bills SET n = n WHERE id = 1 RETURNING total * 2, CASE WHEN n > 0 THEN total * 2 END, 1.50",
        "SELECT trunc(n, 2), round(avg(n) OVER (), 2), round(total / 2, 2) FROM bills ORDER BY id",
    ],
)
def test_a_report_has_the_digits_of_postgresql(servers, query):
    assert_same(servers, query)


@pytest.mark.parametrize("kind", ["VIEW", "TABLE", "MATERIALIZED VIEW"])
def test_a_stored_query_keeps_its_scales(servers, kind):
    query = "SELECT date_trunc('day', at, 'UTC') AS day, sum(total) AS s, round(avg(total), 3) || '' AS a FROM bills"
    for session in servers:
        session.execute(f"CREATE {kind} stored AS {query} GROUP BY 1")
    if kind == "TABLE":
        servers[0].execute("REFRESH TABLE stored")
    assert_same(servers, "SELECT s, a, (s * 2)::text FROM stored ORDER BY day")
    for session in servers:
        if kind == "TABLE":
            assert read_texts(session, "INSERT INTO stored (s) VALUES (1.2345) RETURNING s") == [[b"1.2345"]]
        session.execute(f"DROP {kind} stored")


@pytest.mark.parametrize("seed", range(effort.choose(short=2, long=len(ZONES))))
def test_times_as_text_are_in_the_zone_of_the_session(servers, seed):
    start_round(servers, seed)
    assert_same(servers, f"SELECT {', '.join(TEXTS)} FROM bills WHERE id <> 4 ORDER BY id")
    assert_same(servers, "SELECT jsonb_agg(at ORDER BY id), jsonb_object_agg(id, at) FROM bills")


def test_a_generated_column_keeps_the_text_of_earlier_versions(servers):
    session = servers[0]
    session.execute("CREATE TABLE keyed (x NUMERIC(8, 3), name TEXT GENERATED ALWAYS AS (round(x, 2)::text))")
    assert read_texts(session, "INSERT INTO keyed (x) VALUES (4.2) RETURNING name") == [[b"4.2"]]
