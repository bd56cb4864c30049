"""Tests statements in other SQL dialects, against DuckDB and SQLite themselves and against the manuals
of the others.
"""

import sqlite3

import duckdb
import psycopg
import pytest

pytestmark = pytest.mark.one_node

TABLE = "CREATE TABLE said (id int, name text, x double precision, d timestamp)"
ROWS = (
    """INSERT INTO said VALUES (1, 'Ann', 1.6, '2024-01-31 10:00:00'), (2, 'bob', NULL, '2024-03-01 23:30:00'), (3, """
    """NULL, -2.7, NULL)"""
)
LIVE = {
    "duckdb": """FROM said SELECT id / 2, id // 2, x::int ORDER BY x DESC
        SELECT year(d), count(), count_if(x > 0), arg_max(name, id) FROM said GROUP BY ALL ORDER BY 1
        SELECT median(x), variance(x), stddev(x), approx_count_distinct(name), list(id ORDER BY id) FROM said
        SELECT strftime(d, '%Y/%m/%d %H'), epoch(d), date_trunc('hour', d)::timestamp, \
date_part('year', d), d + INTERVAL 1 DAY FROM said ORDER BY id
        SELECT regexp_matches(name, 'n+'), contains(name, 'o'), ends_with(name, 'b'), try_cast(name AS int) \
FROM said ORDER BY id
        SELECT id FROM said QUALIFY row_number() OVER (ORDER BY x) = 1
        SELECT [1, 2, 3][2], string_split('a,b', ','), ifnull(NULL, 2), 2 ** 3, log(100), (1 > 0)::int, '7'::int
        SELECT date_diff('day', d, TIMESTAMP '2024-03-02 00:00:00'), date_diff('month', d, DATE '2024-04-01') \
FROM said ORDER BY id
        SELECT name || 'x', concat(name, 'x'), greatest(x, id), round(x) FROM said ORDER BY id""",
    "sqlite": """SELECT [id], id / 2, CAST(x AS integer), iif(x > 0, 'y', 'n') FROM said ORDER BY x
        SELECT name FROM said WHERE name LIKE 'a%' OR instr(name, 'o') > 0 ORDER BY id LIMIT 1, 5
        SELECT group_concat(name, '-'), max(id) FROM said WHERE id == 1
        SELECT strftime('%Y-%m', d), substr(name, 2), max(id, 2), id / 0 FROM said ORDER BY id""",
}


@pytest.fixture(scope="module")
def connection(cluster):
    with psycopg.connect(
        cluster.nodes[0].dsn, autocommit=True, cursor_factory=psycopg.RawCursor, prepare_threshold=None
    ) as connection:
        connection.execute(f"{TABLE}; {ROWS}")
        yield connection
        connection.execute("DROP TABLE said")


def rounded(rows):
    return [[round(value, 9) if isinstance(value, float) else value for value in row] for row in rows]


@pytest.mark.parametrize(
    ("dialect", "query"), [(name, line.strip()) for name in LIVE for line in LIVE[name].splitlines()]
)
def test_the_result_matches_that_of_duckdb_or_sqlite(connection, dialect, query):
    peer = {"duckdb": duckdb, "sqlite": sqlite3}[dialect].connect(":memory:")
    peer.execute(TABLE)
    peer.execute(ROWS)
    connection.execute(f"SET sql_dialect = {dialect}")
    assert rounded(connection.execute(query).fetchall()) == rounded(peer.execute(query).fetchall())


@pytest.mark.parametrize(
    ("dialect", "query", "row"),
    [
        (
            "mysql",
            "SELECT `name`, \"a;b\", 'it\\'s', id DIV 2 FROM said ORDER BY id LIMIT 1, 1 # x",
            ("bob", "a;b", "it's", 1),
        ),
        (
            "mysql",
            (
                "SELECT DATE_FORMAT(DATE_ADD(d, INTERVAL 1 DAY), '%d.%m.%Y'), DATEDIFF('2024-02-02', d) FROM said "
                "WHERE id = 1"
            ),
            ("01.02.2024", 2),
        ),
        (
            "mysql",
            "SELECT GROUP_CONCAT(name ORDER BY id SEPARATOR '|'), CONCAT('a', NULL) FROM said",
            ("Ann|bob", None),
        ),
        (
            "bigquery",
            "SELECT COUNTIF(x > 0), SAFE_DIVIDE(1, 0), SAFE_CAST('x' AS INT64), [5, 6][OFFSET(0)] FROM `doc.said`",
            (1, None, None, 5),
        ),
        ("mysql", "SELECT LOG(2, 8), LOG2(8), LOG10(1000), LOG(1)", (3, 3, 3, 0)),
        ("bigquery", "SELECT LOG(8, 2)", (3,)),
        ("bigquery", "SELECT SUM(n) FROM UNNEST([1, 2]) AS n", (3,)),
        (
            "snowflake",
            "SELECT IFF(x > 0, 1, 0), NVL(x, 0), ZEROIFNULL(x), MONTH(DATEADD(month, 1, d)) FROM said WHERE id = 2",
            (0, 0, 0, 4),
        ),
        ("clickhouse", "SELECT count(), uniq(name), argMax(name, x), countIf(id > 1) FROM said", (3, 2, "Ann", 2)),
        ("tsql", "SELECT TOP 1 [name], LEN(name), ISNULL(x, 0) FROM said ORDER BY id", ("Ann", 3, 1.6)),
    ],
)
def test_the_answer_is_the_documented_one(connection, dialect, query, row):
    connection.execute(f"SET sql_dialect = {dialect}")
    assert connection.execute(query).fetchall() == [row]


def test_ddl_parameters_and_native_statements_work_in_another_dialect(connection):
    connection.execute("SET sql_dialect = mysql")
    connection.execute(
        "CREATE TABLE `my` (a INT PRIMARY KEY, b DATETIME, c MEDIUMTEXT); INSERT INTO my (a) VALUES (1), (2), (3)"
    )
    connection.execute("REFRESH TABLE my")
    assert connection.execute("SELECT a FROM my ORDER BY a LIMIT ?, ?", [2, 1]).fetchall() == [(3,)]
    assert connection.execute("SELECT `a` FROM my WHERE a = $1", [2]).fetchall() == [(2,)]
    assert "doc.my" in connection.execute("EXPLAIN SELECT `a` FROM my").fetchone()[0]
    connection.execute("DROP TABLE `my`")


def test_parse_and_translation_errors_report_their_position(connection):
    connection.execute("SET sql_dialect = duckdb")
    with pytest.raises(psycopg.errors.SyntaxError, match="line 2:"):
        connection.execute("SELECT 1;\nSELECT (1 FROM said")
    with pytest.raises(psycopg.errors.FeatureNotSupported, match=r"line 2:\d+: .* cannot be translated from duckdb"):
        connection.execute("SELECT 1,\n  [v + 1 FOR v IN [1]]")
