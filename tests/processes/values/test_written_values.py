"""Tests values whose meaning depends on their route: strings of digits as times, and numerics that are no numbers."""

from __future__ import annotations

from datetime import date, datetime
from decimal import Decimal

import psycopg
import pytest

from harness.processes import SqlError

pytestmark = pytest.mark.one_node

_MARK = "/* compatibility=postgres */"
#: PostgreSQL 15 gives the same answers, except that it refuses fourteen digits too.
DIGITS = {
    "240107": datetime(2024, 1, 7),
    " 19991231 ": datetime(1999, 12, 31),
    "700107 1305": datetime(1970, 1, 7, 13, 5),
    "20240107130500": datetime(2024, 1, 7, 13, 5),
    "1700000000000": None,
    "2024": None,
    "-5": None,
}


@pytest.mark.parametrize(("text", "right"), DIGITS.items())
def test_every_route_reads_digits_as_a_date_or_refuses_them(cluster, tmp_path, text, right):
    node, file = cluster.nodes[0], tmp_path / "times.csv"
    file.write_text(f"ts\n{text}\n")
    with psycopg.connect(node.dsn, autocommit=True) as connection:
        run = connection.execute
        run("SET compatibility = postgres")
        run("CREATE TABLE digit_times (ts timestamp) CLUSTERED INTO 1 SHARDS")
        run("PREPARE put AS INSERT INTO digit_times VALUES ($1)")

        def copy() -> None:
            with connection.cursor().copy("COPY digit_times FROM STDIN") as stream:
                stream.write(f"{text}\n")

        insert = f"INSERT {_MARK} INTO digit_times"
        routes = (
            (1, lambda: run(f"{insert} VALUES ('{text}')")),
            (50, lambda: run(f"{insert} VALUES " + ", ".join([f"('{text}')"] * 50))),
            (1, lambda: run(f"{insert} SELECT s::timestamp FROM unnest(ARRAY['{text}']) u (s)")),
            (1, lambda: run(f"{insert} SELECT unnest('{{\"{text}\"}}'::timestamp[])")),
            (1, lambda: run(f"{insert} SELECT unnest(%s::timestamp[])", [f'{{"{text}"}}'])),
            (1, lambda: run(f"{insert} VALUES (%s)", [text])),
            (1, lambda: run(f"EXECUTE put('{text}')")),
            (1, copy),
            (1, lambda: run(f"COPY digit_times FROM '{file}' WITH (fail_fast = true)")),
            (1, lambda: node.sql(f"{insert} VALUES (?)", [text])),
            (5, lambda: node.sql(f"{insert} VALUES (?)", bulk_args=[[text]] * 5)),
        )
        try:
            for _, route in routes:
                if right is None:
                    with pytest.raises((psycopg.Error, SqlError), match="spell no date"):
                        route()
                else:
                    route()
            run("REFRESH TABLE digit_times")
            found = run("SELECT ts, count(*) FROM digit_times GROUP BY ts").fetchall()
            assert found == ([(right, sum(count for count, _ in routes))] if right else [])
            tried = run("SELECT try_cast(s AS date) FROM unnest(%s::text[]) u (s)", [[text]]).fetchall()
            assert tried == [(right and date(right.year, right.month, right.day),)]
        finally:
            run("DROP TABLE digit_times")


def test_numbers_and_the_default_compatibility_still_count_milliseconds(cluster):
    node = cluster.nodes[0]
    assert node.sql("SELECT '1700000000000'::timestamp")["rows"] == [[1_700_000_000_000]]
    assert node.sql(f"SELECT {_MARK} extract(year FROM ?::timestamp)::int", [1_700_000_000_000])["rows"] == [[2023]]


@pytest.mark.parametrize("value", ["NaN", "Infinity", Decimal("NaN"), Decimal("Infinity")])
def test_a_parameter_among_numerics_may_be_no_number(cluster, value):
    with psycopg.connect(cluster.nodes[0].dsn, autocommit=True) as connection:
        for test in ("big NOT IN (%s, 0.5)", "n < %s", "n < %b" if isinstance(value, Decimal) else "n <> %s"):
            query = f"SELECT {test} FROM (VALUES (9007199254740993, 1.5::numeric(3, 1))) v (big, n)"
            assert connection.execute(query, [value]).fetchall() == [(True,)], test
        assert connection.execute("SELECT 1::numeric = ANY (%s)", [f"{{1,{value}}}"]).fetchall() == [(True,)]
