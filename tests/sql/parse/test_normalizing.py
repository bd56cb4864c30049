"""Tests the texts and ids that ``pg_stat_statements`` has for statements."""

from __future__ import annotations

import pytest

from cratepy.sql.parse.normalizing import NORMALIZED_BYTES_MAX, normalize_statement
from cratepy.sql.parse.parser import parse


def normalize(text: str, schema: str = "doc") -> tuple[int, str]:
    return normalize_statement(parse(text)[0], [schema], lambda _: False)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("SELECT a - 1, -2.5e3, .5, -.5, 1_000, b'01'", "SELECT a - $1, $2, $3, $4, $5, $6"),
        (r"SELECT 'a''b', E'c\'d', $$e'f$$, $x$g$$h$x$", "SELECT $1, $2, $3, $4"),
        ("/* a */ SELECT/*+ b */x -- c'\n FROM \"T\" /* d /* e */ f' */", 'SELECT x FROM "T"'),
        ("SELECT true, NULL, a IS NOT NULL, date '2020-01-01'", "SELECT $1, $2, a IS NOT NULL, date $3"),
        ("SELECT o['k'], {a = 'x'}, [[1, 2], [3]]", "SELECT o[$1], {a = $2}, [[$3 /*, ... */] /*, ... */]"),
        ("SELECT a, b FROM t ORDER BY 2 DESC, 1 LIMIT 5", "SELECT a, b FROM t ORDER BY 2 DESC, 1 LIMIT $1"),
        ("DELETE FROM t WHERE a IN (1, b, 2) OR f(1, 2)", "DELETE FROM t WHERE a IN ($1, b /*, ... */) OR f($2, $3)"),
        ("CREATE TABLE t (a text DEFAULT 'x')", "CREATE TABLE t (a text DEFAULT $1)"),
        ("CREATE SEQUENCE s INCREMENT BY 5", "CREATE SEQUENCE s INCREMENT BY $1"),
        ("SELECT a FROM t ORDER BY 42 - a", "SELECT a FROM t ORDER BY $1 - a"),
        ("UPDATE u SET password = 'x', a = 1 WHERE b = 2", "UPDATE u SET password = $1, a = $2 WHERE b = $3"),
        ("COMMENT ON TABLE t IS 'x'", "COMMENT ON TABLE t IS $1"),
    ],
)
def test_values_and_comments_are_left_out(text: str, expected: str) -> None:
    assert normalize(text)[1] == expected


@pytest.mark.parametrize("quote", ["'", '"', "", "$$"])
@pytest.mark.parametrize(
    "text",
    [
        "CREATE USER u PASSWORD {}",
        "CREATE USER u (password = {})",
        "ALTER USER u SET (password = {})",
        "CREATE REPOSITORY r TYPE s3 WITH (anything = {})",
        "COPY t FROM 'x' WITH (secret = {})",
        "SELECT * FROM read_csv('x', secret => {})",
    ],
)
def test_neither_the_text_nor_the_id_depends_on_a_secret(text: str, quote: str) -> None:
    assert len({normalize(text.format(f"{quote}{secret}{quote}")) for secret in ("hunter2", "swordfish")}) == 1


@pytest.mark.parametrize(
    ("text", "item", "count"),
    [
        ("SELECT 1 FROM t WHERE a IN ({})", "-7", 3_000),
        ("SELECT 1 FROM t WHERE (a, b) IN ({})", "('x'::uuid, ?)", 30),
        ("SELECT 1 FROM t WHERE a = ANY (ARRAY[{}])", "'x'", 30),
        ("INSERT INTO t (a, b) VALUES {}", "(1, NULL)", 100),
        ("INSERT INTO t (a, b) VALUES {} RETURNING a, 'x'", f"(1, '{'x' * 1_000}')", 300),
    ],
    ids=["numbers", "pairs", "array", "literal rows", "long values"],
)
def test_lists_of_any_length_have_one_shape(text: str, item: str, count: int) -> None:
    one, two, many = (normalize(text.format(", ".join([item] * length))) for length in (1, 2, count))
    assert one[0] == two[0]
    assert two == many


def test_the_id_ignores_spelling_but_not_names_or_the_search_path() -> None:
    same = ("SELECT a FROM t WHERE b = -1", "select A from t\nwhere b=?", "SELECT a FROM t WHERE b = $1")
    (query_id,) = {normalize(text)[0] for text in same}
    assert query_id not in (normalize("SELECT a FROM t WHERE c = 1")[0], normalize(same[0], "other")[0])


def test_a_long_text_is_cut_and_keeps_its_own_id() -> None:
    first, second = (normalize(f"SELECT {'größe, ' * 1_000}{last}") for last in "ab")
    assert first[0] != second[0]
    assert len(first[1].encode()) <= NORMALIZED_BYTES_MAX
