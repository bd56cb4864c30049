"""Fits DDL, which takes effect at once and is never undone, into a transaction.

A migration often fills a column and then adds a constraint to it. Such DDL would miss the uncommitted rows, or wait for
its own transaction, so the earlier writes are committed first. A later ROLLBACK names both.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection
from typing import TYPE_CHECKING, Final

from cratepy.execution.results import Result
from cratepy.model.catalog.cut_keys import WarningText
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.temporary_schemas import is_temporary
from cratepy.model.cluster import commands
from cratepy.model.cluster.partitions import full_definition
from cratepy.model.cluster.state import ClusterState
from cratepy.model.masking import mask_secrets
from cratepy.model.plan import plans
from cratepy.statements.session.transaction_block import find_altered_relation

if TYPE_CHECKING:
    from cratepy.statements.session.session import Session

#: The characters of a statement by which a ROLLBACK names it.
NAMED_STATEMENT_CHARS_MAX: Final = 80


async def run_schema_change(
    session: Session, compiled: plans.CompiledStatement, run: Callable[[], Awaitable[Result]]
) -> Result:
    """Run a statement that no ROLLBACK can undo, and remember it. Its nested statements count as a part of it."""
    transaction, cluster, warnings = session.transaction, session.services.cluster, []
    tables = _list_held_tables(session)
    if tables and _needs_commit(compiled.plan, tables, cluster.state):
        writes = f"the earlier writes to {', '.join(sorted(map(str, tables)))}"
        await transaction.commit_early(writes)
        warnings.append(WarningText(f"This statement has committed {writes}, and released their locks"))
    version = cluster.state.version
    transaction.is_in_schema_change = True
    try:
        result = await run()
    finally:
        transaction.is_in_schema_change = False
    if cluster.state.version > version:  # CREATE TABLE IF NOT EXISTS, for example, may do nothing.
        session.transaction_block.add_lasting(_name_statement(compiled.text))
    result.notices += tuple(warnings)
    return result


def _list_held_tables(session: Session) -> set[RelationName]:
    """Return the tables that the session's transaction has written or locked."""
    if (current := session.transaction.current) is None:
        return set()
    state = session.services.cluster.state
    uuids = {*current.tables, *(uuid for uuid, _ in current.primaries)}
    return {full_definition(state, table).name for table in map(state.current, uuids) if table is not None}


def _needs_commit(plan: plans.Plan, tables: Collection[RelationName], state: ClusterState) -> bool:
    """Return True if a statement may have to see the uncommitted rows of these tables, or would invalidate them."""
    match plan:
        case plans.CreateTableAsPlan() | plans.CommandPlan(command=commands.CreateTable()):
            return False
        case (
            plans.CreateMaterializedViewPlan()
            | plans.RefreshViewPlan()
            | plans.ExtendViewPlan()
            | plans.ChangeHistoryPlan()
            | plans.RestoreSnapshotPlan()
            | plans.CommandPlan(command=commands.DropPartitions() | commands.MovePartition())
        ):
            return True
        case plans.DeallocatePlan():
            return any(is_temporary(name.schema) for name in tables)
        case plans.CommandPlan(command=commands.DropSchema(names=schemas)):
            return any(name.schema in schemas for name in tables)
        case plans.CommandPlan(command=commands.SwapTables(source=source, target=target)):
            return source in tables or target in tables
        case plans.AddColumnsPlan() | plans.ConstraintPlan():
            return plan.table in tables
        case plans.UniquePlan():
            return plan.command.definition.name in tables
        case _:
            return find_altered_relation(plan, state) in tables


def _name_statement(text: str) -> str:
    """Return the beginning of a statement on one line, without its secrets."""
    lines = (line for line in mask_secrets(text).splitlines() if not line.lstrip().startswith("--"))
    words = " ".join(" ".join(lines).split())
    return words if len(words) <= NAMED_STATEMENT_CHARS_MAX else f"{words[:NAMED_STATEMENT_CHARS_MAX]}…"
