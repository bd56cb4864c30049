"""Tests the analysis and the effects of statements on users, roles and privileges."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from cratepy.cluster.metadata.commands import apply
from cratepy.errors import CrateError, UnsupportedFeature, VersionConflict
from cratepy.model.catalog.named_tokens import NamedToken
from cratepy.model.catalog.passwords import make_verifier
from cratepy.model.catalog.roles import JwtIdentity, Role
from cratepy.model.cluster.commands import AlterRole, Command, CreateToken
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.expressions import Literal
from cratepy.model.plan.plans import CommandPlan, RolePlan
from cratepy.protocols.node.capabilities import Capability
from cratepy.sql.analyzed_statements import AnalyzedDirect
from cratepy.sql.session_view import SessionView
from cratepy.sql.upgrades import make_target
from cratepy.types.data_types import TEXT
from tests.named_limits import limits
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
        (
            "grant files on schema doc to u",
            "SQLParseException[The privilege FILES applies to the whole cluster, so it takes no ON]",
        ),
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
            "grant update on table t to u",
            (
                "UnsupportedFeatureException[The privilege UPDATE (the privileges are DQL, DML, DDL, INSERT and AL) is "
                "not supported]"
            ),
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


def test_reset_all_removes_only_the_session_settings() -> None:
    created = "create user u with (jwt = {iss = 'https://i', username = 'x'}, max_statement_time = '1s') nologin"
    state = apply(after(created), AlterRole(name="u", password="verifier", settings={"search_path": "a"}))
    reset = apply(state, command_of("alter user u reset all", state))
    assert reset.roles["u"] == replace(state.roles["u"], settings={})


def test_login_makes_a_user_of_a_role_that_nobody_has() -> None:
    assert after("create role r nologin").roles["r"] == Role(name="r", is_user=False)
    assert after("create role r", "alter role r with login").roles["r"] == Role(name="r", is_user=True)
    with pytest.raises(CrateError, match="granted to others"):
        after("create role r", "create user u", "grant r to u", "alter role r login")


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("create user v login nologin", "only once"),
        ("create user v connection limit -2", "invalid connection limit"),
        ("create user v valid until 'soon'", "soon"),
        ("alter user u set (max_statement_time = -1)", "between 1 and"),
        ("alter user u set (max_statement_time = '9999d')", "between 1 and"),
        ("alter user u set (max_statement_memory = '1kb')", "between 1048576 and"),
        ("alter role r set (max_statement_time = '1s')", "ROLE is not allowed"),
        ("create token t for r", "ROLE is not allowed"),
        ("create token t for crate", "superuser"),
        ("create token t for nosuch", "does not exist"),
        ('create token "" for u', "name of a token"),
        ("drop token t for u", "does not exist"),
    ],
)
def test_invalid_limits_and_tokens_are_refused(text: str, message: str) -> None:
    with pytest.raises(CrateError, match=message):
        after("create user u", "create role r", text)


def test_the_tokens_of_a_user_are_limited_and_share_a_salt() -> None:
    verifier, other = str(make_verifier("a")), str(make_verifier("b"))
    state = after("create user u")

    def add(name: str, verifier: str) -> ClusterState:
        return apply(state, CreateToken(user="u", token=NamedToken(name=name, verifier=verifier)))

    state = add("0", verifier)
    with pytest.raises(CrateError, match="already exists"):
        add("0", verifier)
    with pytest.raises(VersionConflict):
        add("1", other)
    with pytest.raises(VersionConflict):
        apply(state, AlterRole(name="u", password=other))
    for number in range(1, limits.TOKENS_PER_USER_MAX):
        state = add(str(number), verifier)
    with pytest.raises(CrateError, match="at most"):
        add("more", verifier)


def test_what_an_older_node_would_drop_waits_for_the_upgrade() -> None:
    older = SessionView(target=make_target(Capability.AGENT_CREDENTIALS - 1))
    for text in (
        "create user v nologin",
        "alter user u connection limit 1",
        "alter user u valid until '2100-01-01'",
        "alter user u set (max_statement_memory = '1gb')",
        "deny insert to u",
        "create token t for u",
        "drop token if exists t for u",
    ):
        with pytest.raises(UnsupportedFeature, match="until all nodes"):
            analysis(text, session=older)
    for text in ("create user v login", "create role v nologin", "alter user u reset all", "revoke all from u"):
        assert "INSERT" not in repr(analysis(text, session=older).statement)


@pytest.mark.parametrize(("written", "stored"), [
    ("search_path to a, b", {"search_path": "a, b"}),
    ("search_path to default", {"search_path": None}),
    ("(statement_timeout = default, enable_hashjoin = false)", {"statement_timeout": None, "enable_hashjoin": False}),
    ("statement_timeout = interval '5 minutes'", {"statement_timeout": "300000ms"}),
    ("sql_dialect = mysql", {"sql_dialect": "mysql"}),
    ("(lock_timeout = '5s', intervalstyle = 'ISO_8601')", {"lock_timeout": "5s", "intervalstyle": "iso_8601"}),
    ("time zone local", {"timezone": None}),
    ("time zone interval '+02:00' hour to minute", {"timezone": "<+02>-02"}),
])  # fmt: skip
def test_alter_user_takes_the_forms_of_set(written: str, stored: dict[str, object]) -> None:
    command = command_of(f"alter user ann set {written}")
    assert isinstance(command, AlterRole)
    assert command.settings == stored


@pytest.mark.parametrize("value", ["'off'", "'2 hrs'", "-1", "interval '-1 second'", "interval '1 year'"])
def test_a_user_cannot_have_a_timeout_that_set_refuses(value: str) -> None:
    assert "Invalid interval format" in error_of(f"create user ann with (statement_timeout = {value})")
