"""Names the events of the audit log, and decides from a statement's plan which of them it is."""

from __future__ import annotations

from enum import StrEnum
from typing import Final

from cratepy.model.catalog.names import AUDIT_LOG
from cratepy.model.cluster import commands
from cratepy.model.plan import plans


class AuditEvent(StrEnum):
    """The values of the column ``event``. They are stored, and never change."""

    LOGIN = "login"
    FAILED_LOGIN = "failed_login"
    LOGOUT = "logout"
    REFUSAL = "refusal"
    SCHEMA = "schema"
    PRIVILEGES = "privileges"
    SETTINGS = "settings"
    ADMINISTRATION = "administration"
    RETENTION = "retention"
    SLOW = "slow"
    LOG_CHANGE = "log_change"
    START = "start"
    STOP = "stop"
    GAP = "gap"


_PRIVILEGE_COMMANDS: Final = (
    *(commands.CreateRole, commands.AlterRole, commands.DropRole, commands.GrantRoles, commands.ChangePrivileges),
    *(commands.CreateToken, commands.DropToken),
)
_ADMINISTRATION_COMMANDS: Final = (
    *(commands.DropRepository, commands.ForgetDeletions, commands.CreateSnapshotPolicy, commands.AlterSnapshotPolicy),
    *(commands.DropSnapshotPolicy, commands.CreatePublication, commands.AlterPublication, commands.DropPublication),
    *(commands.EnableSubscription, commands.DropSubscription, commands.RerouteShard, commands.MovePartition),
)
#: The functions that do what KILL does, or that erase a record of statements.
_ADMINISTRATION_CALLS: Final = ("pg_cancel_backend", "pg_terminate_backend", "pg_stat_statements_reset")
#: The event of each kind of plan but CommandPlan. A script's steps and a prepared statement are recorded as they run.
EVENTS_BY_PLAN: Final[dict[type, AuditEvent]] = {
    plans.RolePlan: AuditEvent.PRIVILEGES,
    **dict.fromkeys(
        (
            *(plans.CreateTableAsPlan, plans.CreateMaterializedViewPlan, plans.ExtendViewPlan, plans.ImportSchemaPlan),
            *(plans.ResizePlan, plans.RewritePlan, plans.ConstraintPlan, plans.UniquePlan, plans.AddColumnsPlan),
        ),
        AuditEvent.SCHEMA,
    ),
    **dict.fromkeys(
        (
            *(plans.PutRepositoryPlan, plans.CreateSnapshotPlan, plans.DropSnapshotPlan, plans.RestoreSnapshotPlan),
            *(plans.SubscribePlan, plans.ClusterPlan, plans.KillPlan, plans.CopyToPlan, plans.ReleaseLostClusterPlan),
            plans.ReceiverTestPlan,
        ),
        AuditEvent.ADMINISTRATION,
    ),
}


def find_audit_event(compiled: plans.CompiledStatement) -> AuditEvent | None:
    """Return the kind of change that a statement makes, or None if it is recorded only when refused or slow."""
    plan = compiled.plan
    if isinstance(plan, plans.SessionCallsPlan):
        return AuditEvent.ADMINISTRATION if any(name in _ADMINISTRATION_CALLS for _, name in plan.calls) else None
    if not isinstance(plan, plans.CommandPlan):
        is_truncate = compiled.tag == "TRUNCATE TABLE" and not isinstance(plan, plans.ScriptPlan | plans.ExecutePlan)
        return AuditEvent.SCHEMA if is_truncate else EVENTS_BY_PLAN.get(type(plan))
    if isinstance(plan.command, commands.SetClusterSettings):
        return AuditEvent.SETTINGS
    if isinstance(plan.command, _PRIVILEGE_COMMANDS):
        return AuditEvent.PRIVILEGES
    return AuditEvent.ADMINISTRATION if isinstance(plan.command, _ADMINISTRATION_COMMANDS) else AuditEvent.SCHEMA


def changes_audit_log(plan: plans.Plan) -> bool:
    """Return True if the plan inserts, updates or deletes rows of the audit log."""
    match plan:
        case plans.InsertPlan() | plans.UpdatePlan() | plans.DeletePlan() | plans.CopyFromPlan():
            return plan.table == AUDIT_LOG
        case plans.KeyUpdatePlan():
            return changes_audit_log(plan.update)
        case plans.ExplainPlan(analyze=plans.ExplainedWrite() as write):
            return changes_audit_log(write.plan)
        case plans.MultiStepPlan():
            return any(map(changes_audit_log, plan.steps))
        case _:
            return False
