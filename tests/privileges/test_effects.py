"""Runs a short form of ``make privileges``, and checks that its list of statements is complete."""

from __future__ import annotations

import contextlib
import typing

import msgspec
import pytest
import trio

from cratepy.errors import CrateError, MissingPrivilege
from cratepy.model.catalog.names import SUPERUSER
from cratepy.model.catalog.roles import PERMISSIONS, Access, Privilege, Role, Securable
from cratepy.model.cluster.commands import Command
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan import plans
from cratepy.model.plan.authorization import authorize_command, authorize_plan
from cratepy.sql.parse import statement_tree
from cratepy.sql.parse.parser import parse
from tests import effort
from tests.privileges import planted
from tests.privileges.checking import check_catalog_functions, check_statements, check_system_tables, find_leaks
from tests.privileges.node import LocalNode, start_node
from tests.privileges.statements import STATEMENTS
from tests.privileges.users import FIXED_USERS, User, draw_user

NODES = [parsed.tree for _, script in STATEMENTS for parsed in parse(script)]
VARIANTS = {"if_exists", "if_not_exists", "if_table_exists", "is_optional", "or_replace", "cascade", "is_global"}
#: These plans have no effect of their own. They only read, or leave the check to the statements or values they use.
INDIRECT = (
    plans.QueryPlan,
    plans.ExplainPlan,
    plans.DeclarePlan,
    plans.ScriptPlan,
    plans.RoutinePlan,
    plans.PreparePlan,
    plans.CopyStreamPlan,
    plans.SessionCallsPlan,
    plans.ReadPublicationPlan,
    plans.SetPlan,
    plans.NoOperationPlan,
)


def test_users_without_a_privilege_change_nothing_and_see_nothing() -> None:
    async def run() -> list[str]:
        faults = []
        async with start_node() as node:
            for user in (*FIXED_USERS, *map(draw_user, range(effort.choose(short=1, long=2)))):
                await node.run(user.write_script())
                if user.name in ("neighbour", "schemas_denied", "relations_denied"):
                    faults += await check_system_tables(node, user) + await check_catalog_functions(node, user)
                faults += await check_statements(node, user)
        return faults

    assert trio.run(run) == []


def test_no_reply_shows_a_planted_secret() -> None:
    async def run() -> list[str]:
        async with start_node(planted.SETUP) as node:
            users = (*planted.BLIND_USERS, *map(draw_user, range(effort.choose(short=0, long=6))))
            return [fault for user in users for fault in await planted.check_secrets(node, user)]

    assert trio.run(run) == []


@pytest.mark.long
def test_the_checks_notice_what_the_superuser_does() -> None:
    async def run() -> tuple[list[str], list[str], list[str]]:
        async with start_node() as node:
            unaware = User(SUPERUSER)  # The checks believe that this user has no privileges.
            reply = await node.attempt("SELECT * FROM vault.wages", SUPERUSER)
            functions = await check_catalog_functions(node, unaware)
            return find_leaks(unaware, "", reply), functions, await check_statements(node, unaware)

    leaks, functions, statements = trio.run(run)
    assert {"wages_text", "wages_value"} <= set(leaks)
    assert all(name in " ".join(functions) for name in ("format_type", "pg_get_viewdef", "regclass", "pg_table_size"))
    assert statements[-1].endswith("changes the cluster state")


def test_every_kind_and_variant_of_statement_is_run() -> None:
    kinds = typing.get_args(statement_tree.Statement)
    assert {type(node) for node in NODES} == set(kinds)
    for kind in kinds:
        for name in VARIANTS.intersection(kind.__struct_fields__):
            assert {getattr(node, name) for node in NODES if type(node) is kind} == {False, True}, (kind, name)
    drops = {(node.kind, node.if_exists) for node in NODES if isinstance(node, statement_tree.DropNode)}
    assert len(drops) == 2 * len({"table", "view", "materialized view", "schema", "sequence", "type"})


async def _compile_as_superuser(node: LocalNode) -> list[tuple[str, plans.Plan]]:
    compiled = []
    for needs, script in STATEMENTS:
        session = node.open_session(SUPERUSER)
        for text in node.split(script):
            try:
                statement = await session.compile(text)
                compiled.append((needs, statement.plan))
                if isinstance(statement.plan, plans.SetPlan | plans.PreparePlan):
                    await session.execute(statement)
            except CrateError:
                if needs:
                    raise  # A statement that is refused for everyone would test nothing.
        await session.aclose()
    return compiled


def test_the_plan_check_alone_refuses_every_change() -> None:
    """The superuser's plans bypass the analyzer's checks, like those of a statement whose check was forgotten."""

    async def run() -> tuple[list[tuple[str, plans.Plan]], ClusterState]:
        async with start_node() as node:
            return await _compile_as_superuser(node), node.cluster.state

    compiled, state = trio.run(run)
    assert {type(plan) for _, plan in compiled} == set(typing.get_args(plans.Plan))
    for needs, plan in compiled:
        if needs and not isinstance(plan, (*INDIRECT, plans.ExecutePlan, plans.FetchPlan)):
            with pytest.raises(CrateError):
                authorize_plan(plan, state, Access(state.roles, "staff"))


class _Unknown(msgspec.Struct):
    pass


_ADMIN = Role(name="a", is_user=True, privileges=tuple(Privilege(p, Securable(), False, "crate") for p in PERMISSIONS))


def test_a_plan_or_command_without_a_rule_is_refused() -> None:
    for plan in (_Unknown(), plans.CommandPlan(command=_Unknown())):
        with pytest.raises(AssertionError):
            authorize_plan(plan, ClusterState(), Access({"a": _ADMIN}, "a"))


@pytest.mark.parametrize("kind", typing.get_args(Command), ids=lambda kind: kind.__name__)
def test_every_command_has_a_rule(kind: type[msgspec.Struct]) -> None:
    """The command's fields are all None, so a rule may fail on them. Only a missing rule raises AssertionError."""
    command = kind(**dict.fromkeys(kind.__struct_fields__))
    with contextlib.suppress(MissingPrivilege, AttributeError, TypeError):
        authorize_command(command, ClusterState(), Access({}, "guest"))
