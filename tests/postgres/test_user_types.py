"""Tests enums, composite types and ranges (wire formats, later changes, limits), and date styles."""

import asyncpg
import pytest
from hypothesis import given
from hypothesis import strategies as st
from psycopg import errors

from cratepy.functions.scalar.enums_and_composites import encode_sort_key
from cratepy.types.data_types import TEXT, array_of, row_of
from cratepy.types.user_type_values import format_composite, parse_composite
from harness.processes import SqlError
from tests.processes.connections import with_asyncpg

TEXTS = st.none() | st.text(' a,"\\(){}\nNUL')
KEYS = st.tuples(st.floats(allow_nan=False) | st.integers(), st.text(max_size=3), st.lists(st.integers(-11, 11)))


@pytest.mark.long
@given(st.lists(KEYS))
def test_sort_strings_order_like_their_keys(keys):
    assert sorted(keys, key=encode_sort_key) == sorted(keys)


@given(TEXTS, st.lists(TEXTS))
def test_a_composite_value_round_trips_through_its_text_form(text, texts):
    kind = row_of([TEXT, array_of(TEXT)])
    assert parse_composite(format_composite([text, texts], kind), kind) == [text, texts]


def test_binary_values_work_and_a_label_added_later_is_accepted(cluster):
    async def work(connection):
        await connection.execute(
            "CREATE TYPE color AS ENUM ('red'); CREATE TYPE spot AS (c color, r INT4RANGE);"
            "CREATE TABLE spots (id INT, c color, s spot[]) PARTITIONED BY (id)"
        )
        insert = await connection.prepare("INSERT INTO spots VALUES (1, $1, $2) RETURNING s")
        spots = [("red", asyncpg.Range(1, None)), (None, asyncpg.Range(empty=True))]
        assert await insert.fetchval("red", spots) == spots
        with pytest.raises(asyncpg.InvalidTextRepresentationError):
            await insert.fetch("red", [("blue", None)])
        await connection.execute("ALTER TYPE color ADD VALUE 'blue'")
        assert await insert.fetchval("blue", [("blue", None)]) == [("blue", None)]
        assert await connection.fetchval("SELECT max(c) FROM spots") == "blue"
        assert await connection.fetchval("SELECT ROW(1, ROW('a', NULL))") == (1, ("a", None))

    with_asyncpg(cluster.nodes[0], work)


def test_no_write_path_accepts_an_unknown_enum_label(cluster, connect, tmp_path):
    session, node = connect(), cluster.nodes[0]
    session.execute("CREATE TYPE side AS ENUM ('l'); CREATE TABLE sides (s side)")
    (tmp_path / "s.csv").write_text("s\n" + "x\n" * 500)
    (tmp_path / "s.json").write_text('{"s": "x"}\n' * 500)
    for statement, arguments in (
        ("INSERT INTO sides VALUES (?)", ["x"]),
        ("INSERT INTO sides VALUES " + ", ".join(["('x')"] * 500), []),
        ("INSERT INTO sides SELECT * FROM unnest(?)", [["x"] * 500]),
        ("INSERT INTO sides SELECT n::text FROM generate_series(1, 5000) n", []),
        ("COPY sides FROM ?", [str(tmp_path / "s.csv")]),
        ("COPY sides FROM ?", [str(tmp_path / "s.json")]),
    ):
        with pytest.raises(SqlError, match="side"):
            node.sql(statement, arguments)
    with pytest.raises(errors.DataError):
        session.cursor().executemany("INSERT INTO sides VALUES (%b)", [("x",)] * 500)
    with pytest.raises(errors.DataError), session.cursor().copy("COPY sides FROM STDIN") as copy:
        copy.write("x\n" * 500)
    session.execute("REFRESH TABLE sides")
    assert session.execute("SELECT * FROM sides").fetchall() == []


def test_the_nesting_of_rows_is_limited(connect):
    with pytest.raises(errors.FeatureNotSupported, match="deeper than 6"):
        connect().execute("SELECT " + "ROW(" * 30 + "''" + ")" * 30)


def test_asyncpg_skips_rows_of_a_cursor(cluster):
    async def work(connection):
        async with connection.transaction():
            cursor = await connection.cursor("SELECT generate_series(1, 10)")
            assert [await cursor.forward(3), await cursor.fetchrow(), await cursor.forward(100)] == [3, (4,), 6]

    with_asyncpg(cluster.nodes[0], work)


def test_the_catalog_types_setting_decides_the_first_index_of_indkey(connect):
    session = connect()
    session.execute("CREATE TEMP TABLE t (a INT, b INT, PRIMARY KEY (b, a))")
    query = "SELECT indkey, indkey[1] FROM pg_index WHERE indrelid = 't'::regclass"
    assert session.execute(query).fetchone() == ([2, 1], 2)
    session.execute("SET catalog_types = postgres")
    assert session.execute(query).fetchone() == ("2 1", 1)


def test_a_column_named_identity_is_copied(connect):
    session = connect()
    session.execute("CREATE TEMP TABLE t (identity TEXT, b GENERATED ALWAYS AS identity)")
    assert session.execute("INSERT INTO t (identity) VALUES ('x') RETURNING b").fetchone() == ("x",)


def test_a_prepared_statement_follows_datestyle_and_the_client_is_notified(connect):
    session = connect(prepare_threshold=0)
    for style, text in (("German", b"29.02.2024"), ("ISO", b"2024-02-29")):
        session.execute(f"SET DateStyle = {style}")
        for _ in range(3):
            found = session.execute("SELECT '2024-02-29'::date FROM generate_series(1, 5000)")
            assert (found.pgresult.get_value(4999, 0), found.fetchone()[0].day) == (text, 29)


def test_a_type_that_a_check_names_is_not_renamed(connect):
    session = connect()
    session.execute("CREATE TYPE kept.tier AS ENUM ('a', 'b'); CREATE TABLE kept.t (n text CHECK (n::kept.tier > 'a'))")
    with pytest.raises(errors.DependentObjectsStillExist, match="an expression of a table"):
        session.execute("ALTER TYPE kept.tier RENAME TO other")
    session.execute("INSERT INTO kept.t VALUES ('b'); DROP SCHEMA kept CASCADE")
