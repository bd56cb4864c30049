"""Tests that no construct changes its operands, however a value is sent, and that statements by key agree with that.

The values lie on the stored ones, just beside them and outside their type's range. Python's decimals give the answers.
"""

import random
from datetime import UTC, datetime, timedelta
from decimal import Decimal

import psycopg
import pytest

from harness.processes import SqlError
from tests import effort
from tests.processes.connections import with_asyncpg

#: For each type, the stored values and the further ones to compare with. A double holds each one's digits or bits.
NUMBERS = {
    "SMALLINT": (["-7", "0", "9", "32767"], ["9.4", "8.6", "-7.5", "9.0", "32768", "65545", "5000000000"]),
    "INTEGER": (["-7", "0", "9", "16777217"], ["9.4", "8.6", "-0.5", "16777216", "4294967305", "1" + "0" * 25]),
    "BIGINT": (["0", "9", "9007199254740992", "9007199254740993"], ["9.5", "9007199254740994", "18446744073709551625"]),
    "NUMERIC(5, 2)": (["-1.26", "0", "2.99", "999.99"], ["2.986", "2.994", "2.990", "-1.264", "0.001", "1000", "5000"]),
    "NUMERIC(20)": (["0", "9", "9007199254740993"], ["9.4", "8.6", "9007199254740992", "1" + "0" * 25]),
    "REAL": (["-1.5", "0", "9", "16777216"], ["9.25", "16777217", "16777218"]),
    "DOUBLE PRECISION": (["-1.5", "0", "9", "0.1"], ["9.25", "0.10000000001", "5000000000"]),
}
#: Conditions on the column ``x`` with two values, and their meaning.
CONDITIONS = {
    "x = {a} OR {b} = x": lambda x, a, b: x in (a, b),
    "x > {a} AND x <> {b}": lambda x, a, b: x > a and x != b,
    "x IN ({a}, {b})": lambda x, a, b: x in (a, b),
    "x NOT IN ({a}, {b})": lambda x, a, b: x not in (a, b),
    "x BETWEEN {a} AND {b}": lambda x, a, b: a <= x <= b,
    "x IS DISTINCT FROM {a} AND x <= {b}": lambda x, a, b: x != a and x <= b,
    "(x, x) >= ({a}, {b})": lambda x, a, b: (x, x) >= (a, b),
    "(x, x) IS NOT DISTINCT FROM ({a}, {b})": lambda x, a, b: x == a == b,
    "CASE x WHEN {a} THEN TRUE WHEN {b} THEN TRUE END": lambda x, a, b: x in (a, b),
    "x = ANY (ARRAY[{a}]) OR x > ALL (ARRAY[{b}])": lambda x, a, b: x == a or x > b,
    "{a} = ANY (ARRAY[x]) OR array_position(ARRAY[x], {b}) = 1": lambda x, a, b: x in (a, b),
    "{a} IN (SELECT x) OR {b} < ALL (SELECT x)": lambda x, a, b: x == a or b < x,
}
#: Conditions in which the values become results. A float makes floats of all, so these are tried with exact types.
RESULTS = {
    "greatest(x, {a}) = x AND least(x, {b}) = x": lambda x, a, b: a <= x <= b,
    "nullif(x, {a}) IS NULL OR coalesce({b}, x) = x": lambda x, a, b: x in (a, b),
    "CASE WHEN x IS NULL THEN x ELSE {a} END = x OR ARRAY[x, {b}][2] = x": lambda x, a, b: x in (a, b),
    "x IN (SELECT x FROM {t} WHERE FALSE UNION SELECT {a} UNION SELECT {b})": lambda x, a, b: x in (a, b),
    "x IN (SELECT lag(x, 9, {a}) OVER () FROM {t} UNION SELECT lead(x, 9, {b}) OVER () FROM {t})": (
        lambda x, a, b: x in (a, b)
    ),
}
WAYS = ("literal", "quoted", "json", "json string", "typed", "binary", "untyped")


class Sender:
    """Runs statements with two numbers, which it sends in one of the ``WAYS``."""

    def __init__(self, node, session):
        self.node, self.session = node, session

    def run(self, way, sql, a, b, table):
        if way in ("literal", "quoted"):
            a, b = (f"'{one}'" if way == "quoted" else one for one in (a, b))
            return self.node.sql(sql.format(a=a, b=b, t=table))["rows"]
        if way.startswith("json"):
            values = [one if way == "json string" else to_json(one) for one in (a, b)]
            return self.node.sql(sql.format(a="$1", b="$2", t=table), values)["rows"]
        values = (a, b) if way == "untyped" else [Decimal(one) if "." in one else int(one) for one in (a, b)]
        mark = "%b" if way == "binary" else "%t"
        return self.session.execute(sql.format(a=mark, b=mark, t=table), values).fetchall()


def to_json(text):
    return float(text) if "." in text else int(text)


def may_be_refused(kind, way, values):
    """Return True if a string that is no value of the column's integer type is sent, which PostgreSQL refuses too."""
    if not kind.endswith(("INT", "INTEGER")) or way not in ("json string", "untyped", "quoted"):
        return False
    bits = {"SMALLINT": 15, "INTEGER": 31, "BIGINT": 63}[kind]
    return any("." in one or abs(int(one)) >= 2**bits for one in values)


def pick_values(choices, kind, way):
    """Choose two values. A string that meets a real is read as one, so it gets no value that would be rounded."""
    stored, others = NUMBERS[kind]
    is_read = kind == "REAL" and way in ("quoted", "json string", "untyped")
    return [choices.choice([one for one in (*stored, *others) if not is_read or one != "16777217"]) for _ in "ab"]


@pytest.mark.parametrize("kind", NUMBERS)
def test_no_construct_changes_a_number(cluster, connect, kind):
    choices, sender = random.Random(effort.seed(kind)), Sender(cluster.nodes[0], connect())
    table, stored = f"compared_{list(NUMBERS).index(kind)}", NUMBERS[kind][0]
    sender.node.sql(f"CREATE TABLE {table} (n INT, x {kind}) CLUSTERED BY (x) INTO 2 SHARDS")
    sender.node.sql(f"INSERT INTO {table} VALUES " + ", ".join(f"({n}, '{one}')" for n, one in enumerate(stored)))
    sender.node.sql(f"REFRESH TABLE {table}")
    conditions = CONDITIONS | (RESULTS if kind.startswith(("NUMERIC", "SMALLINT", "INTEGER")) else {})
    wrong = []
    for condition, holds in conditions.items():
        # Literals are repeated until a plan template serves them.
        for way in effort.choose(short=choices.sample(WAYS, 2), long=WAYS):
            for _ in range(effort.choose(short=5 if way in WAYS[:2] else 2, long=12)):
                a, b = pick_values(choices, kind, way)
                try:
                    rows = sender.run(way, f"SELECT n FROM {table} WHERE {condition}", a, b, table)
                except (SqlError, psycopg.Error) as error:
                    if not may_be_refused(kind, way, (a, b)) or "Cannot cast" not in str(error):
                        wrong.append((condition, way, a, b, str(error)))
                    continue
                right = [n for n, one in enumerate(stored) if holds(Decimal(one), Decimal(a), Decimal(b))]
                if sorted(n for (n,) in rows) != right:
                    wrong.append((condition, way, a, b, rows))
    sender.node.sql(f"DROP TABLE {table}")
    assert wrong == []


@pytest.mark.parametrize("compatibility", ["cratedb", "postgres"])
@pytest.mark.parametrize("kind", NUMBERS)
def test_statements_by_key_see_the_latest_write(cluster, connect, kind, compatibility):
    choices, sender = random.Random(effort.seed(kind)), Sender(cluster.nodes[0], connect())
    table, stored = f"keyed_{list(NUMBERS).index(kind)}", NUMBERS[kind][0]
    sender.node.sql(f"CREATE TABLE {table} (x {kind} PRIMARY KEY, n INT) WITH (refresh_interval = 0)")
    insert = f"INSERT INTO {table} VALUES {', '.join(f'({one!r}, {n})' for n, one in enumerate(stored))}"
    sender.node.sql(insert)
    hint, wrong = f"/* compatibility={compatibility} */", []
    statements = (f"SELECT {hint} n FROM {{t}} WHERE {{w}}", f"UPDATE {hint} {{t}} SET n = n WHERE {{w}} RETURNING n")
    for condition in ("x = {a} OR x = {b}", "x IN ({a}, {b})", "x = ANY (ARRAY[{a}, {b}])"):
        for way in WAYS:
            for _ in range(effort.choose(short=1, long=8)):
                a, b = pick_values(choices, kind, way)
                if way != "quoted" and ("ANY" in condition or compatibility == "postgres") and kind == "REAL":
                    a, b = (one.replace("16777217", "16777218") for one in (a, b))  # A list is read as reals.
                sql = choices.choice(statements).format(t=table, w=condition)
                try:
                    rows = sender.run(way, sql, a, b, table)
                except (SqlError, psycopg.Error) as error:
                    if not may_be_refused(kind, way, (a, b)) or "Cannot cast" not in str(error):
                        wrong.append((sql, way, a, b, str(error)))
                    continue
                right = [n for n, one in enumerate(stored) if Decimal(one) in (Decimal(a), Decimal(b))]
                if sorted(n for (n,) in rows) != right:
                    wrong.append((sql, way, a, b, rows))
    sender.node.sql(f"DROP TABLE {table}")
    assert wrong == []


@pytest.mark.parametrize(
    ("condition", "values"),
    [("k = ?", [6]), ("k IN (6, 7)", []), ("k = ? OR k = ?", [7, 6]), ("k = ANY (?)", [[6, 7]])],
)
def test_a_change_by_a_text_key_and_a_number_sees_the_latest_write(cluster, condition, values):
    node = cluster.nodes[0]
    node.sql("CREATE TABLE text_keys (k TEXT PRIMARY KEY, n INT) WITH (refresh_interval = 0)")
    node.sql("INSERT INTO text_keys VALUES ('5', 0), ('6', 0)")
    assert node.sql(f"UPDATE text_keys SET n = 1 WHERE {condition} RETURNING k", values)["rows"] == [["6"]]
    node.sql("INSERT INTO text_keys VALUES ('06', 2)")
    assert sorted(node.sql(f"DELETE FROM text_keys WHERE {condition} RETURNING n", values)["rows"]) == [[1], [2]]
    node.sql("DROP TABLE text_keys")


def test_a_string_in_a_list_is_read_as_the_widest_integer(cluster):
    query = "SELECT /* compatibility=postgres */ x FROM unnest([7, 32767]::smallint[]) AS t (x) WHERE x IN "
    assert cluster.nodes[0].sql(query + "(32767, '-40000')")["rows"] == [[32767]]


def test_bulk_arguments_keep_their_fractions(cluster):
    node = cluster.nodes[0]
    node.sql("CREATE TABLE bulk_seats (id INT PRIMARY KEY, n INT) WITH (refresh_interval = 0)")
    node.sql("INSERT INTO bulk_seats SELECT i, 0 FROM generate_series(1, 9) AS g (i)")

    def count_rows(sql, *rows):
        return [max(one["rowcount"], 0) for one in node.sql(sql, bulk_args=rows)["results"]]

    assert count_rows("DELETE FROM bulk_seats WHERE id = ?", [9.4], [1], [2.0], [8.5]) == [0, 1, 1, 0]
    assert count_rows("DELETE FROM bulk_seats WHERE id = ?", [9.4], ["3"], [2**40]) == [0, 1, 0]
    assert count_rows("UPDATE bulk_seats SET n = $1 WHERE id = $1", [9.4], ["4"]) == [0, 1]
    assert count_rows("DELETE FROM bulk_seats WHERE id = ANY (?)", [[9.4, "5"]], [[6]]) == [1, 1]
    assert node.sql("SELECT id FROM bulk_seats WHERE id = ANY (?)", [[9.4, "7"]])["rows"] == [[7]]
    node.sql("DROP TABLE bulk_seats")


def test_untyped_parameters_are_described_by_kind_and_keep_their_digits(cluster):
    async def work(connection):
        await connection.execute("CREATE TEMP TABLE t (price NUMERIC(5, 2) PRIMARY KEY, n INT, paid NUMERIC(5, 2))")
        await connection.execute("INSERT INTO t VALUES (2.99, 1, 2.99)")
        statement = await connection.prepare("SELECT n FROM t WHERE price = ANY ($1) AND n IN ($2, $3)")
        assert [one.name for one in statement.get_parameters()] == ["numeric[]", "int4", "int4"]
        assert await statement.fetchval([Decimal("2.994"), Decimal(5000)], 1, 2) is None
        assert await statement.fetchval([Decimal("2.990")], 1, 2) == 1
        # Only the assignment rounds a parameter that is also compared.
        update = "UPDATE t SET paid = $1 WHERE price = 2.99 AND paid < $1 RETURNING paid"
        assert await connection.fetchval(update, Decimal("2.994")) == Decimal("2.99")

    with_asyncpg(cluster.nodes[0], work)


def test_a_fraction_in_a_list_does_not_round_an_untyped_long_integer(cluster):
    async def work(connection):
        await connection.execute("CREATE TEMP TABLE t (big BIGINT PRIMARY KEY)")
        await connection.execute(f"INSERT INTO t VALUES ({2**53}), ({2**53 + 1})")
        rows = await connection.fetch("SELECT big FROM t WHERE big IN ($1, $2, -0.4)", 10**20, 2**53 + 1)
        assert [row["big"] for row in rows] == [2**53 + 1]

    with_asyncpg(cluster.nodes[0], work)


def test_a_double_finds_by_key_the_bigints_that_a_scan_finds(connect):
    session = connect()
    session.execute("CREATE TEMP TABLE t (id BIGINT PRIMARY KEY)")
    session.execute("INSERT INTO t SELECT 9007199254740990 + i FROM generate_series(0, 9) AS g (i)")
    by_key = session.execute("SELECT id %% 100 FROM t WHERE id = %s ORDER BY id", [2.0**53 + 4]).fetchall()
    session.execute("REFRESH TABLE t")
    scanned = session.execute("SELECT id %% 100 FROM t WHERE id + 0 = %s ORDER BY id", [2.0**53 + 4]).fetchall()
    assert by_key == scanned == [(95,), (96,), (97,)]


@pytest.mark.parametrize("compatibility", ["cratedb", "postgres"])
def test_a_moment_finds_by_key_the_local_times_that_a_scan_finds(connect, compatibility):
    session = connect()
    for setting in (f"compatibility = {compatibility}", "TIME ZONE 'Europe/Berlin'", "read_own_writes = off"):
        session.execute(f"SET {setting}")
    # The clocks skipped 02:30 in March, and showed it twice in October.
    times = ["2024-03-31 00:00", "2024-03-31 02:30", "2024-03-31 03:30", "2024-10-27 02:30", "2024-10-28 00:00"]
    hours = [datetime(2024, *day, 22, tzinfo=UTC) for day in ((3, 30), (10, 26), (10, 27))]
    moments = [hour + timedelta(minutes=minutes) for hour in hours for minutes in (60, 150, 210)]
    for kind in ("DATE", "TIMESTAMP"):
        session.execute(f"CREATE TEMP TABLE t (k {kind} PRIMARY KEY, n INT) WITH (refresh_interval = 0)")
        session.execute("SELECT sum(n) FROM t")  # The first scan of a table refreshes it.
        session.execute("INSERT INTO t SELECT unnest(%s::text[]), 0 ON CONFLICT DO NOTHING", [times])
        by_key = [session.execute("UPDATE t SET n = 1 WHERE k = %s", [one]).rowcount for one in moments]
        session.execute("REFRESH TABLE t")
        scanned = [session.execute("SELECT n FROM t WHERE k = %s OR n < 0", [one]).rowcount for one in moments]
        assert by_key == scanned
        assert sum(scanned) == (2 if kind == "DATE" else 5)
        session.execute("DROP TABLE t")
