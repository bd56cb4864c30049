"""Compares all digits of quotients, means and deviations of numerics with PostgreSQL's."""

from decimal import Decimal

import pytest

from tests.postgres.test_padded_strings import IN_ENGINE, POSTGRES

TABLE = """
CREATE TABLE amounts (id int, at timestamptz, g int, w numeric(38, 18), p numeric(12, 2), r numeric(6, 4),
    b numeric(30, 2), n bigint);
INSERT INTO amounts SELECT i, '2020-01-01'::timestamptz + i * interval '1 hour', i % 4,
    CASE WHEN i % 3 = 0 THEN 1000000 WHEN i % 7 <> 0 THEN i * i * 7919 % 100003 - 500 END, (i * 37 % 9991 - 900) * 0.01,
    1 + i % 97 * 0.01, i * 12345678901234567890.0, i % 13 + 1 FROM generate_series(1, 200) s (i)
"""
AGGREGATES = """avg(w); avg(p); avg(b); avg(DISTINCT w); avg(w) FILTER (WHERE id > 9); sum(w) / count(*); avg(w * r)
avg(coalesce(w, 0)); sum(w / n); sum(round(w / n, 17)); sum(w / 2); stddev(w); stddev_pop(b); variance(w); var_pop(p)
var_samp(p * 1.50); var_pop(DISTINCT g - 1.0); stddev(w) FILTER (WHERE id = 1); stddev_pop(w) FILTER (WHERE id = 1)
var_pop(w) FILTER (WHERE false); stddev(n::numeric); stddev(w) / avg(w)"""
OF_ROWS = """w / 3; w / n; n / w; p / r; b / r; p / n; (w + 1) / 3; w * r / 3; 1000000.000000000000000000 / n; id / 3.0
id / 3.00000000000000000000000; (SELECT max(w) FROM amounts) / n; round(w / 3, 18); (w / 3)::numeric(38, 18); w / 3 / 7
log(2, abs(w)); avg(w) OVER (); avg(w) OVER (ORDER BY id ROWS 2 PRECEDING); variance(w) OVER (PARTITION BY g)
stddev(w) OVER (ORDER BY id ROWS 2 PRECEDING); stddev_pop(p) OVER (ORDER BY id); w / sum(w) OVER ()"""
DAYS = "SELECT date_trunc('day', at) AS day, avg(w) AS mean, stddev(w) AS spread, variance(p) FROM amounts GROUP BY 1"


def split(expressions):
    return expressions.replace("\n", "; ").split("; ")


@pytest.fixture
def session(connect, postgres_database):
    session = connect(options=POSTGRES)
    postgres_database.execute(f"SET TIME ZONE 'UTC'; {TABLE}")
    session.execute(f"{TABLE}; REFRESH TABLE amounts")
    yield session
    session.execute("DROP TABLE amounts CASCADE")


@pytest.mark.parametrize("closed", ["", IN_ENGINE])
def test_the_digits_are_those_of_postgres(session, postgres_database, closed):
    session.execute(f"SET closed_access_paths = '{closed}'")
    queries = [
        *(f"SELECT {one} FROM amounts GROUP BY g ORDER BY g" for one in split(AGGREGATES)),
        *(f"SELECT {one} FROM amounts ORDER BY id" for one in split(OF_ROWS)),
        *(f"SELECT {one} FROM amounts WHERE id = 3" for one in split(OF_ROWS)),
        "SELECT avg(x)::text FROM (SELECT sum(w) AS x FROM amounts WHERE id < 8 GROUP BY g % 3) AS s",
    ]
    answers = [{query: one.execute(query).fetchall() for query in queries} for one in (session, postgres_database)]
    assert answers[0] == answers[1]


def test_a_rollup_has_the_same_digits(session, postgres_database):
    session.execute(f"CREATE MATERIALIZED VIEW amount_days AS {DAYS}; REFRESH MATERIALIZED VIEW amount_days")
    weeks = f"{DAYS.replace('day', 'week')} ORDER BY 1"
    assert "amount_days" in session.execute(f"EXPLAIN {weeks}").fetchone()[0]
    for ours, theirs in (("TABLE amount_days ORDER BY 1", f"{DAYS} ORDER BY 1"), (weeks, weeks)):
        assert session.execute(ours).fetchall() == postgres_database.execute(theirs).fetchall()


def test_a_statement_that_returns_with_another_constant_gets_its_scale(session):
    for zeros in (1, 1, 1, 1, 24, 24, 24, 1):
        (found,) = session.execute(f"SELECT id / 3.{'0' * zeros} FROM amounts WHERE id = 1").fetchone()
        assert found == Decimal("0." + "3" * max(zeros, 20))


@pytest.mark.parametrize("window", ["", "OVER ()"])
def test_a_numeric_without_a_precision_has_a_geometric_mean(session, window):
    values = "SELECT id::text::numeric * id AS x FROM amounts WHERE id IN (1, 3)"
    assert session.execute(f"SELECT geometric_mean(x) {window} FROM ({values}) q").fetchone() == (pytest.approx(3),)


def test_a_copied_column_keeps_its_scale_in_an_update(session):
    session.execute("CREATE TEMP TABLE copied AS SELECT w + 0 AS x FROM amounts WHERE id = 3")
    assert session.execute("UPDATE copied SET x = x / 3 RETURNING x::text").fetchone() == ("333333." + "3" * 18,)


def test_an_earlier_generated_column_keeps_its_digits(session, connect):
    restoring = connect(options=f"{POSTGRES} -c dump_mode=restore")
    for creator, digits in ((restoring, 12), (session, 18)):
        creator.execute("CREATE TABLE thirds (w numeric(38, 18), x numeric(38, 18) GENERATED ALWAYS AS (w * 1 / 3))")
        found = session.execute("INSERT INTO thirds (w) VALUES (1000000) RETURNING x").fetchone()
        session.execute("DROP TABLE thirds")
        assert found == (Decimal("333333." + "3" * digits),)
