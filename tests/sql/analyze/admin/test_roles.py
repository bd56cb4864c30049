"""Tests the analysis and the effects of statements on users, roles and privileges."""

from __future__ import annotations

import pytest

from cratepy.cluster.metadata.commands import apply
from cratepy.errors import CrateError
from cratepy.model.catalog.roles import JwtIdentity, Role
from cratepy.model.cluster.commands import Command
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.expressions import Literal
from cratepy.model.plan.plans import CommandPlan, RolePlan
from cratepy.sql.analyzed_statements import AnalyzedDirect
from cratepy.types.data_types import TEXT
from tests.sql.analyze.helpers import TABLES, analysis, error_of


def command_of(text: str, state: ClusterState = TABLES) -> Command:
    statement = analysis(text, state).statement
    assert isinstance(statement, AnalyzedDirect)
    assert isinstance(statement.plan, CommandPlan | RolePlan)
    return statement.plan.command


def after(*texts: str) -> ClusterState:
    state = TABLES
    for text in texts:
        state = apply(state, command_of(text, state))
    return state


def test_a_user_has_options() -> None:
    statement = analysis(
        "CREATE USER u WITH (password = 'pw', jwt = {iss = 'https://i', username = 'x'}, statement_timeout = '10s')"
    ).statement
    assert isinstance(statement, AnalyzedDirect)
    assert isinstance(statement.plan, RolePlan)
    assert statement.plan.password == Literal("pw", TEXT)
    role = command_of("create user u with (jwt = {iss = 'https://i', username = 'x'}, statement_timeout = '10s')").role
    assert role == Role(
        name="u",
        is_user=True,
        jwt=JwtIdentity(iss="https://i", username="x"),
        settings={"statement_timeout": "10s"},
    )
    assert not analysis("create user u password 'x'").is_cacheable


def test_options_are_changed_and_removed() -> None:
    state = after("create user u with (statement_timeout = '10s', search_path = 'a')")
    state = apply(state, command_of("alter user u set (search_path = 'b', enable_hashjoin = false)", state))
    assert state.roles["u"].settings == {"statement_timeout": "10s", "search_path": "b", "enable_hashjoin": False}
    state = apply(state, command_of("alter user u reset (search_path, statement_timeout)", state))
    assert state.roles["u"].settings == {"enable_hashjoin": False}
    assert apply(state, command_of("alter role u reset all", state)).roles["u"].settings == {}


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("create user u with (nosuch = 1)", "SQLParseException[Setting 'nosuch' is not supported]"),
        ("create user u with (server_version = '1')", "SQLParseException[Setting 'server_version' is not supported]"),
        (
            "create user u with (jwt = {iss = 'x'})",
            ("SQLParseException[JWT property 'username' must have a non-null value]"),
        ),
        (
            "create user u with (jwt = {who = 'x'})",
            ("SQLParseException[Only 'iss', 'username' and 'aud' JWT properties are allowed, got 'who']"),
        ),
        (
            "create role r with (password = 'x')",
            ("UnsupportedFeatureException[Creating a ROLE with a password is not allowed, use CREATE USER instead]"),
        ),
        ("create user u with", "ParsingException[line 1:19: mismatched input '<EOF>' expecting {'(', 'PASSWORD'}]"),
        ("alter user u", "ParsingException[line 1:13: mismatched input '<EOF>' expecting 'RESET']"),
        ("grant reading on table t to u", "SQLParseException[Unknown privilege type 'reading']"),
        ("grant dml on table t, gone to u", "RelationUnknown[Relation 'gone' unknown]"),
        (
            "grant dql on view t to u",
            (
                "OperationOnInaccessibleRelationException[Expected doc.t to be a VIEW securable but got a "
                "relation "
                "of type "
                "BASE_TABLE]"
            ),
        ),
        (
            "grant dql on schema information_schema to u",
            ("UnsupportedFeatureException[GRANT/DENY/REVOKE Privileges on information_schema is not supported]"),
        ),
        ("grant dql on schema a.b to u", "SQLParseException[A schema has one name, not 'a.b']"),
        ("deny r to u", "SQLParseException[Roles can be granted and revoked, not denied]"),
        (
            "grant select on table t to u",
            ("ParsingException[line 1:7: mismatched input 'select' expecting an identifier]"),
        ),
        ("grant dql from u", "ParsingException[line 1:11: mismatched input 'from' expecting 'TO']"),
        ("set session authorization eve", "RoleUnknownException[Role 'eve' does not exist]"),
    ],
)
def test_the_analyzer_refuses_invalid_statements(text: str, error: str) -> None:
    assert error_of(text) == error


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("create user crate", "Role 'crate' already exists"),
        ('create user ""', "The name of a role cannot be empty"),
        ("create role u", "Role 'u' already exists"),
        ("drop user crate", "Cannot drop a superuser 'crate'"),
        ("drop user nosuch", "Role 'nosuch' does not exist"),
        ("drop role r", "Cannot drop ROLE: r as it is granted on role: u"),
        ("alter user nosuch reset all", "Role 'nosuch' does not exist"),
        ("alter user crate set (password = 'x')", "Role 'crate' does not exist"),
        ("grant dql to nosuch", "Role 'nosuch' does not exist"),
        ("grant dql to crate", "Cannot alter privileges for superuser 'crate'"),
        ("grant nosuch to u", "Role 'nosuch' does not exist"),
        ("grant u to r", "Cannot GRANT a USER to a ROLE"),
        ("grant crate to u", "Cannot GRANT a USER to a ROLE"),
        ("grant r to crate", "Cannot alter roles for superuser 'crate'"),
        ("grant r to r", "Cannot grant role r to itself as a cycle will be created"),
        ("grant s to r", "Cannot grant role s to r, r is a parent role of s and a cycle will be created"),
    ],
)
def test_the_master_refuses_invalid_commands(text: str, error: str) -> None:
    state = after("create user u", "create role r", "create role s", "grant r to u, s")
    with pytest.raises(CrateError) as raised:
        apply(state, command_of(text, state))
    assert raised.value.message == error


def test_privileges_are_renamed_and_dropped_with_their_relation() -> None:
    state = after("create user u", "grant dql on table t to u", "grant dml on schema doc to u")
    state = apply(state, command_of("alter table t rename to t2", state))
    assert [privilege.on.ident for privilege in state.roles["u"].privileges] == ["doc", "doc.t2"]
    state = apply(state, command_of("drop table t2", state))
    assert [privilege.on.ident for privilege in state.roles["u"].privileges] == ["doc"]
