"""Prints stored SQL, and reads nested comments."""

import random

import pytest

from cratepy.errors import ParsingError, UnsupportedFeature
from cratepy.model.catalog.stored_sql import print_stored_sql
from cratepy.model.masking import mask_secrets
from cratepy.sql.parse.parser import parse
from cratepy.sql.parse.tree import is_same_syntax
from tests import effort


@pytest.mark.parametrize(
    ("stored", "printed"),
    [
        ("SELECT x /* logs/*.txt */ FROM t -- last", "SELECT x FROM t"),
        ("SELECT x /* in ms */, y /* a = b */ FROM t", "SELECT x /* in ms */, y FROM t"),
        ("SELECT x, -- one\n  y -/**/-1", "SELECT x,\n  y - -1"),
        ("SELECT /* compatibility=postgres */ 1 /* other */", "SELECT /* compatibility=postgres */ 1"),
        ("SELECT /**/ /* compatibility=postgres */ 1", "SELECT 1"),
        ("(/* compatibility=cratedb */ \"x\" ~ '/*')", "(/* compatibility=cratedb */ \"x\" ~ '/*')"),
        ("SELECT a[1:PORT], a[1:2], {k:'USER'}, x::text", "SELECT a[1: PORT], a[1:2], {k: 'USER'}, x::text"),
        ("SELECT $é$it's$$\\$é$, E'\\''", "SELECT 'it''s$$\\', E'\\''"),
        ("SELECT\u00a0A@e, a <@ b", 'SELECT "a@e", a <@ b'),
    ],
)
def test_stored_sql_is_printed_so_that_psql_reads_the_same_tokens(stored: str, printed: str) -> None:
    assert print_stored_sql(stored) == printed


@pytest.mark.parametrize(
    "query",
    [
        "SELECT thread_id FROM t WHERE key = 'cpu' AND password = 'x' AND url = 'https://a:b@c/?token=d'",
        "SELECT * FROM read_csv('/data/password=1/a.csv', types => {key = 'text'}) WHERE key = 'cpu'",
        "SELECT 'read_csv(x, key => ''a'')', * FROM read_json('s3://bucket/a@b', secret_key => NULL)",
    ],
)
def test_nothing_but_credentials_is_masked(query: str) -> None:
    assert print_stored_sql(query) == query


@pytest.mark.parametrize(
    "call",
    [
        "read_csv('s3://id:hush@bucket/a')",
        "read_csv /* a */ ('s3://a/b', /* b */ secret_key /* c */ => 'hush')",
        "READ_CSV /* password = 'hush' */ ($$s3://id:hush@bucket/a$$)",
        "pg_catalog.\"read_json\"(['/a', E's3:\\x2f/id:hush\\100bucket/a'])",
        "read_file('s3://id:' || 'hush' || '@bucket/a')",
        "read_csv('s3://a/b', secret_key := 'hush', access_key:='hush')",
        "read_file(concat('https://host/a?sig=', 'hush'))",
        "read_parquet('az://a/b', key = 'hu' || lower('hush'), \"sas_token\" => $$hush$$, (access_key => 'hush'))",
        "read_csv('s3://a/b', (secret_key) => ('hush'), endpoint => 'https://id:hush@host')",
    ],
)
def test_credentials_of_files_are_masked(call: str) -> None:
    printed = print_stored_sql(f"SELECT (SELECT 1 FROM {call} WHERE key = 'cpu')")
    assert "hush" not in printed
    assert printed.endswith(") WHERE key = 'cpu')")
    parse(printed)


def test_printing_keeps_the_syntax_tree_of_any_accepted_text() -> None:
    """Random sequences of awkward tokens are printed if the parser accepts them."""
    operands = (
        "a",
        "e",
        "b",
        "A@e",
        "é$",
        '"q""\n"',
        "1",
        "1.e2",
        "'\\'",
        "E'\\''",
        "$$'$$",
        "$t$$$$t$",
        "b'1'",
        "{k:a}",
    )
    operators = ("-", "- -", "*", "/", "||", "<@", "@>", " like", ",", "::text,", "[1:", "]", "(", ")", "as", "")
    gaps = ("", "", " ", "\u2003", "\x1c", "/**/", "/* /* ' */", "--'\r", "-- $$\n", "/*/ */")
    generator, accepted = random.Random(effort.seed(0)), 0
    for _ in range(effort.choose(short=3000, long=200_000)):
        kinds = (gaps, operands, gaps, operators) * generator.randint(1, 3)
        text = "SELECT " + "".join(map(generator.choice, kinds[:-1]))
        try:
            (stored,) = parse(text)
        except ParsingError, UnsupportedFeature:
            continue
        accepted += 1
        printed = print_stored_sql(stored.text)
        assert is_same_syntax(parse(printed)[0].tree, stored.tree), text
        assert "/*" not in printed, text
    assert accepted > 300


@pytest.mark.parametrize(
    ("text", "meaning"),
    [
        ("SELECT 1 /* a /* b */ ' */ + 2", "SELECT 1 + 2"),
        ("/* /* /* */ ; */ */ SELECT '/* /*', $$ /* $$ /* /**/ */", "SELECT '/* /*', ' /* '"),
        ("SELECT 1 /* logs/*.txt */ + 2", "SELECT 1 + 2"),
        ("SELECT 1 /* /* */ + 2 -- */", "SELECT 1 + 2"),
    ],
)
def test_comments_nest_unless_the_text_is_valid_without_that(text: str, meaning: str) -> None:
    assert is_same_syntax(parse(text)[0].tree, parse(meaning)[0].tree)


@pytest.mark.parametrize("name", ["a", "a$", "é€", "a@"])
def test_an_operator_with_an_at_sign_ends_any_name(name: str) -> None:
    assert is_same_syntax(parse(f"SELECT {name}@>b")[0].tree, parse(f"SELECT {name} @> b")[0].tree)


def test_a_nested_comment_does_not_hide_a_secret_from_masking() -> None:
    assert "hush" not in mask_secrets("CREATE USER u /* /* */ ' */ WITH (password = $$hush$$) -- '")
