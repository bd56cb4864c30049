"""Executes CREATE USER and ALTER USER. The password is converted to a verifier before anything leaves this node."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import msgspec
import trio

from cratepy.execution.commands.statements import run_command
from cratepy.execution.results import Result
from cratepy.model.catalog.passwords import make_verifier
from cratepy.model.cluster.commands import CreateRole
from cratepy.model.plan.expressions import Expression
from cratepy.model.plan.plans import RolePlan, StatementContext

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService

replace = msgspec.structs.replace


async def run_role_command(
    plan: RolePlan,
    context: StatementContext,
    cluster: ClusterService,
    value_of: Callable[[Expression, StatementContext], Any],
) -> Result:
    """Replace the plan's password with a verifier, and submit the command that creates or alters the role to the
    master.

    Raises the master's error if it rejects the command, and BadRequest for an invalid password.
    """
    command = plan.command
    if plan.password is not None:
        password = value_of(plan.password, context)
        verifier = "" if password is None else str(await trio.to_thread.run_sync(make_verifier, password))
        if isinstance(command, CreateRole):
            command = CreateRole(replace(command.role, password=verifier or None))
        else:
            command = replace(command, password=verifier)
    return await run_command(command, cluster)
