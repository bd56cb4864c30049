"""Tests CrateDB's error messages for missing objects and for unsupported syntax."""

from __future__ import annotations

import pytest

from tests.sql.analyze.helpers import error_of, with_tables


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("drop repository nosuch", "RepositoryMissingException[[nosuch] missing]"),
        ("alter repository nosuch set (a = 1)", "RepositoryMissingException[[nosuch] missing]"),
        ("drop snapshot nosuch.snap", "RepositoryMissingException[[nosuch] missing]"),
        ("drop function s.nosuch(int, array(text))", ("UserDefinedFunctionUnknownException[Cannot resolve user defined "
        "function: "
        "'s.nosuch(integer, "
        "text_array)']")),
        ("drop publication nosuch", "PublicationUnknownException[Publication 'nosuch' unknown]"),
        ("alter publication nosuch add table t", "PublicationUnknownException[Publication 'nosuch' unknown]"),
        ("drop subscription nosuch", "SubscriptionUnknownException[Subscription 'nosuch' unknown]"),
        ("drop server nosuch cascade", "ResourceNotFoundException[Server `nosuch` not found]"),
        ("drop foreign table nosuch", "RelationUnknown[Relation 'doc.nosuch' unknown]"),
        ("drop blob table nosuch", "RelationUnknown[Relation 'blob.nosuch' unknown]"),
        ("drop function nosuch", ("UnsupportedFeatureException[DROP FUNCTION without the types of its parameters is "
        "not supported]")),
        ("drop repository if exists nosuch", ("ParsingException[line 1:17: mismatched input 'if' expecting an "
        "identifier]")),
        ("drop user mapping for crate server s", ("ResourceNotFoundException[No user mapping found for user "
        "`crate` and "
        "server `s`]")),
        ("select * from sys.nodes tablesample system (1)", ("UnsupportedFeatureException[TABLESAMPLE clause can only "
        "be applied to tables]")),
        ("declare c binary cursor for select 1", ("UnsupportedFeatureException[BINARY mode in DECLARE is not "
        "supported]")),
    ],
)  # fmt: skip
def test_a_missing_object_or_feature_gives_the_expected_error(text: str, error: str) -> None:
    assert error_of(text) == error


@pytest.mark.parametrize(
    ("clause", "error"),
    [
        ("day = 1", '"day" is no known partition column'),
        ("month = 1, month = 2", 'The PARTITION clause repeats a column and lacks "site"'),
    ],
)
def test_a_wrong_partition_clause_names_the_column(clause: str, error: str) -> None:
    state = with_tables("create table p (day int, month int, site int) partitioned by (month, site)")
    assert error_of(f"alter table p partition ({clause}) close", state) == f"SQLParseException[{error}]"
