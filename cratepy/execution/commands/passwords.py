"""Executes the statements on users and tokens. A secret is converted to a verifier before anything leaves this node."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import msgspec
import trio

from cratepy import limits
from cratepy.errors import VersionConflict
from cratepy.execution.commands.statements import run_command
from cratepy.execution.inline_work import compute_inline_or_in_thread
from cratepy.execution.results import Result
from cratepy.model.catalog.passwords import make_verifier
from cratepy.model.cluster.commands import AlterRole, CreateRole, CreateToken
from cratepy.model.plan.expressions import Expression
from cratepy.model.plan.plans import CompiledStatement, RolePlan, StatementContext
from cratepy.model.token_secrets import digest_secret, make_secret

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService

replace = msgspec.structs.replace


async def run_role_command(
    plan: RolePlan,
    compiled: CompiledStatement,
    context: StatementContext,
    cluster: ClusterService,
    value_of: Callable[[Expression, StatementContext], Any],
) -> Result:
    """Add the verifier of a password or a new token to the plan's command, and submit it to the master.

    The result of CREATE TOKEN is the only place where its secret appears. Raises the master's error if it rejects the
    command, and BadRequest for an invalid password.
    """
    command = plan.command
    if isinstance(command, CreateToken):
        secret = make_secret()
        token = replace(command.token, digest=digest_secret(secret), created_ms=context.now_ms)
        await _submit_with_verifier(replace(command, token=token), secret, cluster)
        return Result(columns=compiled.columns, rows=[(secret,)], rowcount=1)
    if plan.password is not None:
        assert isinstance(command, CreateRole | AlterRole)
        password = await compute_inline_or_in_thread(context, value_of, plan.password, context)
        if password is not None:
            return await _submit_with_verifier(command, password, cluster)
        if isinstance(command, AlterRole):
            command = replace(command, password="")
    return await run_command(command, cluster)


async def _submit_with_verifier(
    command: CreateRole | AlterRole | CreateToken, secret: str, cluster: ClusterService
) -> Result:
    """Submit the command with the secret's verifier. Try again if another statement has changed the user's salt."""
    for _ in range(limits.ROUTING_RETRIES_MAX):
        with contextlib.suppress(VersionConflict):
            return await run_command(await _add_verifier(command, secret, cluster), cluster)
    return await run_command(await _add_verifier(command, secret, cluster), cluster)


async def _add_verifier(
    command: CreateRole | AlterRole | CreateToken, secret: str, cluster: ClusterService
) -> CreateRole | AlterRole | CreateToken:
    """Return the command with the secret's verifier. A password gets a new salt unless the user has tokens."""

    async def derive(like: str | None) -> str:
        return str(await trio.to_thread.run_sync(make_verifier, secret, like))

    if isinstance(command, CreateRole):
        return CreateRole(replace(command.role, password=await derive(None)))
    if isinstance(command, AlterRole):
        role = cluster.state.roles.get(command.name)
        return replace(command, password=await derive(role.first_verifier if role and role.tokens else None))
    role = cluster.state.roles.get(command.user)
    return replace(command, token=replace(command.token, verifier=await derive(role.first_verifier if role else None)))
