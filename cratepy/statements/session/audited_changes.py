"""Finds out how far a change has reached, so that the audit log can bound the rows for those that anyone can make."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from cratepy.errors import CrateError, ResourceUnknown
from cratepy.execution.results import Result
from cratepy.model.catalog.roles import Access
from cratepy.model.plan.audit_events import AuditEvent, find_audit_event
from cratepy.model.plan.plans import CompiledStatement, KillPlan, SessionCallsPlan
from cratepy.statements.audit.recorder import Change, Reach
from cratepy.statements.session.compiling import ClusterView


async def run_and_assess(
    run: Callable[[], Awaitable[Result]],
    compiled: CompiledStatement,
    change: Change,
    cluster: ClusterView,
    user: str,
) -> Result:
    """Run a statement that the audit log records, and note its outcome in ``change``."""
    before, plan, event = cluster.state, compiled.plan, find_audit_event(compiled)
    access = Access(before.roles, user)
    is_definition = event in (AuditEvent.SCHEMA, AuditEvent.PRIVILEGES) and compiled.tag != "TRUNCATE TABLE"
    is_own_account = event is AuditEvent.PRIVILEGES and compiled.tag.startswith("ALTER") and not access.may("AL")
    if is_own_account or isinstance(plan, KillPlan | SessionCallsPlan):
        change.reach = Reach.OWN
    try:
        result = await run()
    except CrateError as error:
        # After an error of the cluster, such as a timeout, the change may still take effect.
        if is_definition and error.http_status < 500 and cluster.state.version == before.version:
            change.reach = Reach.NOTHING
        raise
    change.failure = result.unraised_error
    if isinstance(plan, KillPlan):
        has_effect = result.rowcount > 0
    elif isinstance(plan, SessionCallsPlan):
        has_effect = any(row[index] for row in result.rows or () for index, _ in plan.calls)
        if not has_effect:
            change.failure = ResourceUnknown("No session was found")
    else:
        has_effect = not is_definition or cluster.state.version != before.version
    if not has_effect:
        change.reach = Reach.NOTHING
    return result
