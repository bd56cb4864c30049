"""Remembers what a session has changed since BEGIN, so that it can tell its client what a ROLLBACK leaves behind.

Without transactions, ROLLBACK undoes nothing. After ``BEGIN`` and an INSERT into ``t``,
``describe_changes`` then returns "transactions are off: the changes to doc.t stay".

Tools such as dbt and Flyway show the error of a failed statement, but not the warning of the ROLLBACK that follows it.
The error therefore says which changes stay.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from cratepy import limits
from cratepy.errors import CrateError, JobKilled, SavepointUnknown
from cratepy.execution.bound_statement import RowWrite, bind_statement
from cratepy.model.catalog.names import RelationName
from cratepy.model.cluster import commands
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan import plans
from cratepy.model.plan.plans import CompiledStatement, Plan, key_read
from cratepy.statements.session.copied_data import CopiedData
from cratepy.statements.session.session_settings import SettingsSnapshot
from cratepy.statements.session.unrefreshed_writes import UnrefreshedWrites

#: Stands for users, functions, settings and whatever else has no table.
_OTHER_OBJECTS: Final = "the catalog"
#: Stands for the tables whose names are not kept.
UNNAMED_TABLES: Final = "unlisted tables"
#: The statements that a message names.
NAMED_STATEMENTS_MAX: Final = 10


class TransactionBlock:
    """The changes and savepoints of a session since BEGIN."""

    def __init__(self) -> None:
        #: The number of changes so far.
        self.change_count = 0
        self.written = UnrefreshedWrites()
        self.copied = CopiedData()
        #: The savepoint names, oldest first, each with the value of ``change_count`` when it was set.
        self.savepoints: list[tuple[str | None, int]] = []
        #: The settings at BEGIN and at each savepoint, by depth. A session that was saved and restored lacks them.
        self.settings: dict[int, SettingsSnapshot] = {}
        #: The bytes that the savepoints up to each depth keep in those.
        self.settings_bytes: dict[int, int] = {}
        #: The names of what was changed, each with the number of its last change.
        self._changed: dict[str, int] = {}
        #: The same for failed statements, which may have written some of their rows.
        self._perhaps_changed: dict[str, int] = {}
        #: The same for what a transaction has changed for good without a step in its undo log.
        self._lasting: dict[str, int] = {}
        self.has_warned_of_isolation = False
        #: True once a transaction has run a query or a write, which fixes its isolation level and READ ONLY.
        self.has_run_query = False

    def find_savepoint(self, name: str | None) -> int:
        """Return the index of the newest savepoint with this name. Raises SavepointUnknown."""
        for index in reversed(range(len(self.savepoints))):
            if self.savepoints[index][0] == name:
                return index
        raise SavepointUnknown(f'savepoint "{name}" does not exist')

    def record_change(self, compiled: CompiledStatement, outcome: int | BaseException, state: ClusterState) -> None:
        """Record what a statement has changed, given its row count or its error."""
        plan = compiled.plan
        writes = () if isinstance(plan, plans.CreateTableAsPlan) else bind_statement(plan).writes
        if isinstance(outcome, BaseException):
            for write in writes:
                if _may_have_written(write, outcome) or write is not writes[-1]:
                    self.add(str(write.table), is_certain=False)
        elif writes:
            # The count of a WITH that modifies data is that of its last step.
            if outcome or (isinstance(plan, plans.MultiStepPlan) and plan.merge is None):
                for write in writes:
                    self.add(str(write.table), is_certain=True)
        elif state.version > compiled.state_version:  # CREATE TABLE IF NOT EXISTS, for example, may do nothing.
            self.add(str(find_altered_relation(plan, state) or _OTHER_OBJECTS), is_certain=True)

    def add(self, name: str, *, is_certain: bool) -> None:
        """Count a change of the named table."""
        names = self._changed if is_certain else self._perhaps_changed
        if name not in names and len(names) >= limits.SESSION_WRITTEN_TABLES_MAX:
            name = UNNAMED_TABLES
        self.change_count += 1
        names[name] = self.change_count

    def add_lasting(self, description: str) -> None:
        """Count a change that a transaction cannot undo."""
        if description not in self._lasting and len(self._lasting) >= NAMED_STATEMENTS_MAX:
            description = "further statements, and any writes that they have committed"
        self.change_count += 1
        self._lasting[description] = self.change_count

    def describe_changes(self, since: int = 0, staying: Sequence[str] = ()) -> str:
        """Return a sentence about the changes after the first ``since`` ones and those that an undo has left, or ""."""
        changed = [name for name, number in self._changed.items() if number > since]
        doubtful = [name for name, number in self._perhaps_changed.items() if number > since and name not in changed]
        parts = []
        if changed:
            parts.append(f"the changes to {', '.join(changed)}")
        if doubtful:
            parts.append(f"any changes of a failed statement to {', '.join(doubtful)}")
        sentences = [f"transactions are off: {' and '.join(parts)} stay"] if parts else []
        if lasting := [*(text for text, number in self._lasting.items() if number > since), *staying]:
            sentences.append(f"these changes cannot be undone, and stay: {'; '.join(dict.fromkeys(lasting))}")
        return ", and ".join(sentences)


def _may_have_written(write: RowWrite, error: BaseException) -> bool:
    """Return False if a failed write has certainly changed nothing, because its only row was refused."""
    if not isinstance(error, CrateError) or isinstance(error, JobKilled) or error.http_status >= 500:
        return True
    if not isinstance(write, plans.InsertPlan):
        read = key_read(write.find)
        return read is None or len(read.keys) != 1 or read.key_list is not None
    rows = write.columns_data[0] if write.columns_data else write.rows
    return rows is None or len(rows) != 1


def find_altered_relation(plan: Plan, state: ClusterState) -> RelationName | None:
    """Return the table or view that a DDL statement has created, altered or dropped, if there is one."""
    match plan:
        case plans.RewritePlan(target=definition) | plans.KeyUpdatePlan(rewrite=plans.RewritePlan(target=definition)):
            return definition.name
        case plans.RefreshViewPlan() | plans.ChangeHistoryPlan() | plans.ExtendViewPlan():
            return plan.view
        case plans.ResizePlan(table_uuid=uuid) | plans.CommandPlan(command=commands.AddColumns(table_uuid=uuid)):
            table = state.current(uuid)
            return None if table is None else table.definition.name
        case plans.CommandPlan() | plans.CreateTableAsPlan() | plans.CreateMaterializedViewPlan():
            match plan.command:
                case commands.CreateTable() | commands.ChangeTable():
                    return plan.command.definition.name
                case commands.DropTable() | commands.RenameTable() | commands.AlterTableSettings():
                    return plan.command.name
                case commands.CreateView():
                    return plan.command.view.name
    return None
