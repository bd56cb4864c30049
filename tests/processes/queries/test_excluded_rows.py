"""A query does not fail because of a row that its WHERE, HAVING or LIMIT has left out.

Each way to exclude rows meets each way to compute something from the others. The table ``mixed`` has excluded rows
with a divisor of zero, and ``clean`` has the same rows with a harmless one.
The queries run with the default settings, and as they would on large tables, where the engine does all the work.
"""

import psycopg
import pytest

pytestmark = pytest.mark.one_node

ROWS = 3_000
ONLY_ENGINE = "few_rows, small_batches, row_selection, dictionary_filters, comparisons, leading_rows, code_groups"
#: Each has the columns ``s``, ``id`` and ``n``, and leaves out all rows whose ``s`` is 'x'.
SOURCES = {
    "a pattern": "SELECT * FROM {table} WHERE s LIKE '%%a%%'",
    "a function": "SELECT * FROM {table} WHERE md5(s) = md5('a')",
    "a volatile condition": "SELECT * FROM {table} WHERE s = 'a' OR random() < 0",
    "one without columns": "SELECT * FROM {table} WHERE clock_timestamp() < '2000-01-01'",
    "one beside a column": "SELECT * FROM {table} WHERE s = 'a' AND random() < 0",
    "a sorted input": "SELECT * FROM (SELECT * FROM {table} ORDER BY -id) t WHERE s = 'a' OR random() < 0",
    "a false parameter": "SELECT * FROM {table} WHERE current_user = %(user)s",
    "a false parameter and a column": "SELECT * FROM {table} WHERE current_user = %(user)s AND s LIKE '%%a%%'",
    "a false subquery": "SELECT * FROM {table} WHERE (SELECT max(id) FROM {table}) < 0",
    "having": "SELECT max(s) AS s, max(id) AS id, min(n) AS n FROM {table} t GROUP BY t.id HAVING max(s) = 'a'",
    "an outer join": "SELECT t.s, t.id, t.n FROM clean c LEFT JOIN {table} t USING (id) WHERE coalesce(t.s, 'a') = 'a'",
    "a window": "SELECT * FROM (SELECT min(s) OVER (PARTITION BY id) AS s, id, n FROM {table}) t WHERE s = 'a'",
    "a limit": f"SELECT upper(s) AS s, id, n FROM {{table}} ORDER BY 1 LIMIT {ROWS * 2 // 3}",
}
READERS = (
    "SELECT s, id / n FROM ({source}) q",
    "SELECT s, id / n + 1, id / n + 2 FROM ({source}) q",
    "SELECT s, sum(id / n), max(id / n) FROM ({source}) q GROUP BY s",
    "SELECT s, count(DISTINCT id / n) FROM ({source}) q GROUP BY s",
    "SELECT s, mod(id / n, 5), count(*) FROM ({source}) q GROUP BY 1, 2",
    "SELECT s FROM ({source}) q ORDER BY id / n LIMIT 2",
    "SELECT s, unnest([id / n]) FROM ({source}) q",
    "SELECT DISTINCT s, sum(id / n) OVER (PARTITION BY s) FROM ({source}) q",
    "SELECT s, id / n FROM ({source}) q UNION ALL SELECT 'b', 1",
)


@pytest.fixture(scope="module")
def session(cluster):
    with psycopg.connect(cluster.nodes[0].dsn, dbname="excluded", autocommit=True) as connection:
        for table, divisor in {"mixed": 0, "clean": 1}.items():
            connection.execute(f"CREATE TABLE {table} (s text, id int, n int)")
            connection.execute(
                f"INSERT INTO {table} SELECT if(g % 3 = 0, 'x', 'a'), g, if(g % 3 = 0, {divisor}, g % 3)"
                f" FROM generate_series(1, {ROWS}) g"
            )
        connection.execute("OPTIMIZE TABLE mixed, clean")
        yield connection
        connection.execute("DROP SCHEMA excluded CASCADE")


@pytest.mark.parametrize("closed", ["", ONLY_ENGINE], ids=["default", "engine"])
@pytest.mark.parametrize("source", SOURCES.values(), ids=SOURCES)
def test_an_expression_is_not_computed_for_excluded_rows(session, source, closed):
    def ask(reader, table):
        query = reader.format(source=source.format(table=table))
        return sorted(session.execute(query, {"user": "nobody"}).fetchall())

    session.execute(f"SET closed_access_paths = '{closed}'")
    for reader in READERS:
        assert ask(reader, "mixed") == ask(reader, "clean"), reader


def test_it_still_fails_for_a_row_that_is_included(session):
    with pytest.raises(psycopg.errors.DivisionByZero):
        session.execute("SELECT s, id / n FROM mixed WHERE s LIKE '%x%'")


@pytest.mark.parametrize(("length", "limit"), [(120, ""), (80, "LIMIT 900"), (80, "LIMIT 1000000")])
def test_a_long_chain_of_filters_and_expressions_is_not_too_deep(session, length, limit):
    step = "SELECT id + n - n AS id, n FROM t{} WHERE id + n > 0"
    steps = ", ".join(f"t{number + 1} AS ({step.format(number)} {limit})" for number in range(length))
    session.execute(f"SET closed_access_paths = '{ONLY_ENGINE}'")
    query = f"WITH t0 AS (SELECT id, n FROM clean WHERE id < 9), {steps} SELECT sum(id) FROM t{length}"
    assert session.execute(query).fetchall() == [(36,)]


@pytest.mark.parametrize("counts", [[10**9] * 60, [10**9] * 15 + [900] * 55], ids=["large", "large and small"])
def test_a_long_chain_with_large_limits_reads_only_the_start_of_an_endless_input(session, counts):
    step = "SELECT id + n - n AS id, n FROM t{} WHERE id + n > 0 LIMIT {}"
    steps = ", ".join(f"t{number + 1} AS ({step.format(number, count)})" for number, count in enumerate(counts))
    endless = "t0 (id, n) AS (SELECT 1, 1 UNION ALL SELECT id + 1, n FROM t0)"
    query = f"WITH RECURSIVE {endless}, {steps} SELECT id FROM t{len(counts)} LIMIT 3"
    assert len(session.execute(query).fetchall()) == 3


@pytest.mark.parametrize(
    "query",
    [
        "SELECT r FROM (SELECT *, random() AS r FROM clean) s WHERE r < 0.5 AND id / n >= 0",
        "SELECT r FROM (SELECT random() AS r FROM clean WHERE md5(s) <> '') s WHERE r < 0.5",
        *(
            f"SELECT r FROM (SELECT random() AS r FROM generate_series(1, {2 * ROWS}) g WHERE g % 2 = 0 {limit}) s"
            " WHERE r < 0.5"
            for limit in ("OFFSET 0", f"LIMIT {2**63 - 1}", "LIMIT (SELECT NULL::int)", f"LIMIT {ROWS}")
        ),
        "SELECT r FROM (SELECT random() AS r FROM clean WHERE md5(s) <> '') s GROUP BY r HAVING r < 0.5",
        "SELECT r FROM (SELECT random() AS r FROM clean a JOIN clean b USING (id) WHERE a.n + b.n > 0) s WHERE r < 0.5",
        "SELECT r FROM clean c LEFT JOIN (SELECT id, random() AS r FROM clean WHERE id / n >= 0) s"
        " ON s.id = c.id AND r < 0.5 WHERE r IS NOT NULL",
    ],
)
def test_a_condition_tests_the_random_value_that_is_returned(session, query):
    session.execute(f"SET closed_access_paths = '{ONLY_ENGINE}'")
    values = [value for (value,) in session.execute(query)]
    assert 0.4 * ROWS < len(values) < 0.6 * ROWS
    assert max(values) < 0.5
