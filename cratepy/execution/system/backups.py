"""Provides ``sys.snapshot_policies`` and ``sys.backups``, from the cluster state and without reading a repository."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from cratepy.execution.system.view import Provider, Row, SystemView
from cratepy.model.catalog.roles import Access
from cratepy.model.cluster.partitions import partition_ident
from cratepy.model.cluster.snapshot_policies import BackupOutcomes, PolicyTable

_HIDDEN_ERROR: Final = "The error is shown only to users who can see all tables, because it may name one"


def _policies(view: SystemView) -> Iterator[Row]:
    """Yield the rows of ``sys.snapshot_policies``, without the tables that the user may not see."""
    state, now_ms = view.whole_state, view.context.now_ms
    access, sees_all = Access(state.roles, view.context.user), _sees_all_tables(view)
    for policy in state.snapshot_policies.values():
        options, upkeep = policy.options, policy.upkeep
        tables = [table for table in policy.tables or () if access.sees(table.name.schema, table.name.name)]
        is_shown = sees_all and len(tables) == len(policy.tables or ())
        running = state.snapshots.get(policy.running_id or "")
        due_ms = policy.find_next_execution(now_ms)
        yield {
            "name": policy.name,
            "repository": policy.repository,
            "owner": policy.owner,
            "tables": None if policy.tables is None else [_format_table(table, access) for table in tables],
            **{name: getattr(options, name) for name in options.__struct_fields__},
            "running_snapshot": None if running is None else running.name,
            "wait_reason": None if running is None else _show_error(running.reason, is_shown=is_shown),
            "next_run": None if due_ms is None else max(due_ms, now_ms),
            "is_overdue": policy.is_overdue(now_ms),
            **_describe_outcomes(policy.outcomes, is_shown=is_shown),
            "last_verification": upkeep.verified_ms,
            "last_verified_snapshot": upkeep.verified_name,
            "verification_error": _show_error(upkeep.verification_error, is_shown=is_shown),
            "cleanup_error": _show_error(upkeep.cleanup_error, is_shown=is_shown),
        }


def _backups(view: SystemView) -> Iterator[Row]:
    """Yield a row for each repository, with the outcomes of this cluster's snapshots in it."""
    state, is_shown = view.whole_state, _sees_all_tables(view)
    for name in state.repositories:
        yield {"repository": name, **_describe_outcomes(state.backups.get(name, BackupOutcomes()), is_shown=is_shown)}


def _describe_outcomes(outcomes: BackupOutcomes, *, is_shown: bool) -> Row:
    last_good = outcomes.last_good
    return {
        "last_success": None if last_good is None else last_good.started_ms,
        "last_success_snapshot": None if last_good is None else last_good.name,
        "last_failure": outcomes.failed_ms,
        "last_error": _show_error(outcomes.error, is_shown=is_shown),
        "consecutive_failures": outcomes.failures,
    }


def _sees_all_tables(view: SystemView) -> bool:
    tables = view.whole_state.tables
    return all(uuid in view.state.tables or not table.definition.is_permanent for uuid, table in tables.items())


def _show_error(error: str, *, is_shown: bool) -> str | None:
    return (error if is_shown else _HIDDEN_ERROR) if error else None


def _format_table(table: PolicyTable, access: Access) -> str:
    """Return a table's name, followed by the ident of its partition. That holds values, so it takes DDL to see it."""
    if table.partition is None or not access.may("DDL", table.name.schema, table.name.name):
        return str(table.name)
    return f"{table.name} PARTITION {partition_ident(table.partition)}"


PROVIDERS: Final[Mapping[str, Provider]] = {"snapshot_policies": _policies, "backups": _backups}
