"""Tests that each statement waits for exactly the protocol level that it needs."""

from __future__ import annotations

import ast
from pathlib import Path

import pytest

import cratepy.sql.analyze
from cratepy.sql.session_view import SessionView
from cratepy.sql.upgrades import CONSTRUCTS, make_target
from tests.sql.analyze.helpers import analysis, error_of, with_tables

STATE = with_tables(
    "CREATE TABLE m (k INT, t TIMESTAMPTZ, i INTERVAL, s TEXT)",
    "CREATE TABLE vectors (v FLOAT_VECTOR(2))",
    "CREATE VIEW w AS SELECT 1 AS a",
    "CREATE TYPE e AS ENUM ('a')",
)


@pytest.mark.parametrize(
    ("level", "text", "subject"),
    [
        (6, "SELECT -i FROM m", "The negation of an interval"),
        (6, "CREATE VIEW x AS SELECT to_char(k, '999') AS n FROM m", "to_char of a number"),
        (31, "ALTER TABLE m ADD COLUMN words tsvector", "The type tsvector"),
        (31, "SELECT to_tsvector(s) FROM m", "The function to_tsvector"),
        (31, "SELECT s % 'a' FROM m", "The call (doc.m.s % 'a')"),
        (7, "ALTER TABLE m ADD PRIMARY KEY (k)", "A change of the schema that rewrites the table"),
        (7, "ALTER USER u SET (compatibility = 'postgres')", "The compatibility of a user"),
        (8, "CREATE USER u CONNECTION LIMIT 5", "The limits of a user"),
        (8, "DROP SNAPSHOT POLICY IF EXISTS p", "Snapshot policies"),
        (12, "ALTER USER u SET (sql_dialect = 'mysql')", "The sql_dialect of a user"),
        (13, "SELECT s::timetz + i FROM m", "This operation on a time with time zone"),
        (13, "EXPLAIN SELECT format(s) FROM m", "The call format(doc.m.s)"),
        (13, "SELECT * FROM promql('a{b=~$1}', label_values => ['c'])", "A name or a pattern in label_values"),
        (14, "CREATE ANALYZER a (TOKENIZER logs)", "The tokenizer logs"),
        (28, "CREATE ANALYZER a (TOKENIZER letter, TOKEN_FILTERS (word_delimiter))", "This use of the analyzer a"),
        (15, "SET GLOBAL audit.enabled = true", "The cluster setting audit.enabled"),
        (16, "ALTER REPOSITORY r FORGET DELETIONS", "FORGET DELETIONS"),
        (28, "ALTER TABLE m ADD v FLOAT_VECTOR(2049)", "A vector of 2049 dimensions"),
        (28, "ALTER TABLE vectors ALTER v SET INDEX USING hnsw WITH (similarity = 'cosine')", "similarity cosine"),
        (28, "CREATE VIEW x AS SELECT [k]::vector(1) AS v FROM m", "pgvector's spelling of a vector"),
        (28, "SELECT [k] <=> [1] FROM m", "cosine_distance"),
        (28, "SELECT vector_similarity([k], [1], 'cosine') FROM m", "'cosine')"),
        (27, "ALTER TYPE e RENAME TO f", "Renaming a type"),
        (27, "SELECT * FROM pg_partition_ancestors(1)", "The function pg_partition_ancestors"),
        (18, "ALTER USER u RESET max_rows_per_second", "max_rows_per_second"),
        (18, "DROP ALERT IF EXISTS a", "Rules and receivers"),
        (19, "ALTER USER u SET (role = 'none')", "The role of a user"),
        (19, "ALTER VIEW w SET (security_barrier = true)", "The option security_barrier"),
        (19, "CREATE RECEIVER r TYPE webhook WITH (url = 'http://127.0.0.1', labels = {a = 'b'})", "or certificates"),
    ],
)
def test_a_statement_waits_for_its_level(level: int, text: str, subject: str) -> None:
    analysis(text, STATE, session=SessionView(target=make_target(level)))
    error = error_of(text, STATE, session=SessionView(target=make_target(level - 1)))
    assert f"{subject} cannot be used until all nodes" in error


@pytest.mark.parametrize("text", ["CREATE USER u", "REVOKE ALL FROM u", "RESET GLOBAL compatibility"])
def test_a_command_without_new_parts_runs_beside_the_first_release(text: str) -> None:
    analysis(text, STATE, session=SessionView(target=make_target(3)))


def test_the_analyzer_reports_exactly_the_listed_constructs_and_reads_no_level() -> None:
    reported = set()
    for path in Path(cratepy.sql.analyze.__file__).parent.rglob("*.py"):
        source = path.read_text()
        assert "protocol_level" not in source, path
        assert "all_nodes_have" not in source, path
        for node in ast.walk(ast.parse(source)) if "context.require" in source else ():
            match node:
                case ast.Call(ast.Attribute() as method, [ast.Constant() | ast.JoinedStr() as construct, *_]):
                    if "context.require" in ast.unparse(method):
                        reported.add(ast.literal_eval(construct))
    assert reported == CONSTRUCTS.keys()


def test_a_new_column_may_name_a_similarity_beside_nodes_that_ignore_it() -> None:
    text = "ALTER TABLE m ADD v FLOAT_VECTOR(2) INDEX USING hnsw WITH (similarity = 'cosine')"
    assert "have no effect" in repr(analysis(text, STATE, session=SessionView(target=make_target(27))))
