"""Text that a user has put in quotes never becomes SQL, wherever a statement is printed and parsed again."""

from __future__ import annotations

import contextlib
import logging

import pytest
from sqlglot.dialects.dialect import Dialect

from cratepy.errors import CrateError, UnsupportedFeature
from cratepy.functions.catalog.pg_functions import check_definition
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.table_text import create_table_text
from cratepy.sql.dialects.translation import translate_statements
from cratepy.sql.parse.parser import parse
from cratepy.sql.parse.tokens import tokenize_statements
from tests.sql.analyze.helpers import with_tables


def _keys(text: str) -> set[str]:
    found = set()
    for cursor in tokenize_statements(text):
        while cursor.key:
            found.add(cursor.key)
            cursor.advance()
    return found


def leaks(dialect: str, functions: list[str]) -> list[str]:
    """Return the translations in which a part of a string argument has become a word of the statement."""
    found = []
    for function in functions:
        for payload in ("'(SELECT leak)'", "'a'' || leak || ''b'", "'$.\"a'' || leak || ''b\"'"):
            for arguments in ("{}", "{}, a", "a, {}", "{}, a, b", "a, {}, b", "a, b, {}"):
                with contextlib.suppress(CrateError):
                    ((_, text),) = (
                        translate_statements(f"SELECT {function}({arguments.format(payload)})", dialect) or ()
                    )
                    if "leak" in _keys(text):
                        found.append(text)
    return found


@pytest.mark.parametrize("dialect", ["postgres", "snowflake"])
def test_no_string_argument_of_a_time_or_json_function_escapes_its_quotes(
    dialect: str, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.ERROR, "sqlglot")
    parser = Dialect.get_or_raise(dialect).parser()
    names = sorted({*parser.FUNCTIONS, *parser.FUNCTION_PARSERS})
    assert leaks(dialect, [name for name in names if name.startswith(("DATE", "TIMESTAMP", "JSON_EX", "EXTR"))]) == []


@pytest.mark.parametrize(
    ("dialect", "text", "ours"),
    [
        ("postgres", "SELECT date_bin('1 hour', t, '2020-01-01')", "SELECT DATE_BIN('1 hour', t, '2020-01-01')"),
        ("duckdb", 'SELECT time_bucket(i, t, "Origin")', 'SELECT TIME_BUCKET(i, t, "Origin")'),
        ("postgres", "SELECT date_part('year', t)", "SELECT DATE_PART('year', t)"),
        ("mysql", "SELECT date_format(t, '%Y-%m')", "SELECT TO_CHAR(CAST(t AS TIMESTAMP), 'YYYY-MM')"),
        ("mysql", r"SELECT 'pg_catalog.\' OR 1 -- '", "SELECT 'pg_catalog.'' OR 1 -- '"),
        ("mysql", "SET application_name = 'it''s'", "SET application_name = 'it''s'"),
    ],
)
def test_quoted_text_keeps_its_meaning(dialect: str, text: str, ours: str) -> None:
    assert translate_statements(text, dialect) == [(0, ours)]


def test_the_query_of_a_driver_is_not_translated() -> None:
    assert translate_statements("SELECT * FROM pg_catalog.pg_class", "mysql") is None
    assert translate_statements("SELECT 'pg_catalog.pg_class'::regclass", "mysql") is None


def test_a_statement_that_is_not_translated_refuses_escapes_of_the_dialect() -> None:
    with pytest.raises(UnsupportedFeature, match="would be read as SQL"):
        translate_statements(r"DECLARE c CURSOR FOR SELECT 'a\' UNION SELECT user -- '", "mysql")


ANALYZER = """CREATE ANALYZER "a'); --" (TOKENIZER standard)"""


def _table(text: str) -> TableDefinition:
    (entry,) = with_tables(ANALYZER, text).tables.values()
    return entry.definition


@pytest.mark.parametrize(
    "definition",
    [
        '(x int, CONSTRAINT "c CHECK (x > 0)); GRANT ALL TO u; --" CHECK (x > 0), CONSTRAINT "Select" CHECK (x < 9))',
        "(x text INDEX USING FULLTEXT WITH (analyzer = 'a''); --'))",
        "(x text, INDEX i USING FULLTEXT (x) WITH (analyzer = 'a''); --'))",
        "(o object AS (x text INDEX USING FULLTEXT WITH (analyzer = 'a''); --')))",
        '("x[) --" text, INDEX i USING FULLTEXT ("x[) --"))',
        """(x int) WITH ("routing.allocation.exclude.rack" = 'n''); --')""",
        "(x int DEFAULT 1 -- one\n NOT NULL, y int AS x + 1 -- two\n NOT NULL, CONSTRAINT c CHECK (x > 0 -- three\n))",
        '("a(" int, "b)" int, y int AS ("a(") + ("b)"))',
        "(x int, y int AS (x /*(*/) + (x /*)*/))",
        "(x boolean DEFAULT (1 IS NULL) NOT NULL, y boolean AS (x AND x) NOT NULL)",
    ],
)
def test_show_create_table_recreates_the_same_table(definition: str) -> None:
    table = _table(f"CREATE TABLE t {definition}")
    again = _table(create_table_text(table))
    assert (again.columns, again.checks, again.indexes) == (table.columns, table.checks, table.indexes)
    assert again.settings == table.settings
    for check in table.checks:
        assert len(parse(f"ALTER TABLE t ADD {check_definition(check)}; SELECT 1")) == 2


@pytest.mark.parametrize(
    ("written", "stored"),
    [
        ("$$ x $$ <> x", '$$ x $$ <> "x"'),
        (r"E'\' x ' <> x", r"""E'\' x ' <> "x" """.strip()),
        ("'a' /* x */ <> x", "'a' /* x */ <> \"x\""),
        ("{x = 1}['x'] = length(x)", "{x = 1}['x'] = length(\"x\")"),
    ],
)
def test_only_column_names_are_quoted_in_a_stored_expression(written: str, stored: str) -> None:
    assert _table(f"CREATE TABLE t (x text, CHECK ({written}))").checks[0].sql == stored
