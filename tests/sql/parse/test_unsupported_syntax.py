"""Tests that PostgreSQL's syntax is parsed or refused by name, and that a real syntax error remains one.

``postgres_syntax.txt`` has statements that PostgreSQL 15 parses, with the commands and clauses of its manual.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

import pytest

from cratepy.errors import ParsingError, UnsupportedFeature
from cratepy.sql.parse.parser import parse


def test_no_valid_statement_of_postgresql_is_a_syntax_error() -> None:
    for line in Path(__file__).with_name("postgres_syntax.txt").read_text().splitlines():
        with suppress(UnsupportedFeature):
            parse(line.replace("<newline>", "\n"))


@pytest.mark.parametrize(
    ("text", "name"),
    [
        ("CREATE OR REPLACE LANGUAGE l", "CREATE LANGUAGE"),
        ("LOAD 'library'", "LOAD"),
        ("ALTER TABLE t SET SCHEMA s", "SET SCHEMA in ALTER TABLE"),
        ("CREATE TABLE t (a int) INHERITS (u)", "INHERITS in a table's definition"),
        ("DELETE FROM t WHERE CURRENT OF c", "WHERE CURRENT OF"),
        ("SELECT * FROM ROWS FROM (f())", "ROWS FROM"),
        (f"SELECT {'1, ' * 100} a <<= b", "The operator <<="),
    ],
)
def test_the_refusal_names_the_construct(text: str, name: str) -> None:
    with pytest.raises(UnsupportedFeature) as caught:
        parse(text)
    assert (caught.value.message, caught.value.sqlstate) == (f"{name} is not supported", "0A000")


@pytest.mark.parametrize(
    "text",
    [
        "SELEC 1",
        "CREATE TABEL t (a int)",
        "DROP POLICY",
        "SELECT 1 FROM t WHERE",
        "SELECT * FROM t NATURAL CROSS JOIN u",
        "SELECT 'a' 'b'",
        "SELECT a FROM t ORDER BY a USING",
        "SELECT sum(a) OVER (EXCLUDE TIES) FROM t",
        "ALTER TABLE t RENAME TO",
        "INSERT INTO t VALUES (1",
    ],
)
def test_a_syntax_error_remains_one(text: str) -> None:
    with pytest.raises(ParsingError):
        parse(text)
