"""Defines the undo logs, in which the cluster state keeps the inverses of the DDL of open transactions.

A log has one *step* for each command. :mod:`cratepy.cluster.metadata.undo` derives and applies the steps.

For example, the step of ``ALTER TABLE t ADD COLUMN c int`` has a ``ChangedTable`` with the definitions before and
after it, and lists the new column as created. A ROLLBACK applies the inverses, and a COMMIT discards them.

- A *subject* is what a step concerns: a table or another object, or one column of a table.
- A step *stays* if a rollback cannot take it back, as for the DROP TABLE of an older table.
- A *guard* is a subject whose change can be undone only while no other session has used it. A dropped unique index,
  for example, cannot come back once another session may have written a duplicate.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import partial
from typing import Final, Literal

import msgspec
from msgspec.structs import replace

from cratepy.model.catalog.catalog_objects import CatalogObject
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.roles import Privilege
from cratepy.model.catalog.schema import ColumnDefinition, ForeignKey, TableDefinition, ViewDefinition
from cratepy.model.catalog.sequences import Counter, SequenceDefinition

#: The oid of a relation, sequence or type, and the oid of one of its columns or WHOLE.
Subject = tuple[int, int]
WHOLE: Final = 0
#: Stands for whatever has no oid. No transaction has created it, so a change of it always stays.
UNKNOWN_SUBJECT: Final[Subject] = (0, WHOLE)


class _Inverse(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag_field="$"):
    """What is needed to take back one change. ``before`` is None for a new object, and ``after`` for a dropped one."""


class CreatedTable(_Inverse, frozen=True, kw_only=True, tag="created_table"):
    oid: int


class ChangedTable(_Inverse, frozen=True, kw_only=True, tag="changed_table"):
    """Both definitions have only the columns and the lists of constraints that differ."""

    before: TableDefinition
    after: TableDefinition
    #: The columns which the former constraints and indexes name, as they were after the change.
    needed_columns: tuple[ColumnDefinition, ...] = ()
    #: The keys of the sequences, types and functions that the former definition uses.
    needed_objects: tuple[str, ...] = ()


class RenamedRelation(_Inverse, frozen=True, kw_only=True, tag="renamed_relation"):
    oid: int
    before: RelationName
    after: RelationName
    #: As in the command RenameTable.
    keeps_key_name: bool = False


class RenamedType(_Inverse, frozen=True, kw_only=True, tag="renamed_type"):
    oid: int
    before: RelationName
    after: RelationName


class ChangedView(_Inverse, frozen=True, kw_only=True, tag="view"):
    before: ViewDefinition | None
    after: ViewDefinition | None


class ChangedSequence(_Inverse, frozen=True, kw_only=True, tag="sequence"):
    before: SequenceDefinition | None
    after: SequenceDefinition | None
    counter: Counter | None = None


class ChangedObject(_Inverse, frozen=True, kw_only=True, tag="object"):
    before: CatalogObject | None
    after: CatalogObject | None


class ChangedSchema(_Inverse, frozen=True, kw_only=True, tag="schema"):
    name: str
    is_created: bool
    #: True if relations had the schema before CREATE SCHEMA declared it.
    was_in_use: bool = False


class ChangedPrivileges(_Inverse, frozen=True, kw_only=True, tag="privileges"):
    role: str
    role_id: int
    added: tuple[Privilege, ...]
    removed: tuple[Privilege, ...]


Inverse = (
    CreatedTable
    | ChangedTable
    | RenamedRelation
    | RenamedType
    | ChangedView
    | ChangedSequence
    | ChangedObject
    | ChangedSchema
    | ChangedPrivileges
)


class UndoStamp(msgspec.Struct, frozen=True, kw_only=True):
    """Says to which log and statement a command belongs."""

    log_id: str
    node_id: str
    #: The ephemeral id of the session's node.
    process_id: str
    user: str
    started_ms: int
    #: The number of the statement in its transaction, and its beginning.
    statement: int
    text: str
    #: True once the master has confirmed the log. If it is missing then, it has been undone, and must not begin again.
    is_known: bool


class UndoStep(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The effect of one command."""

    log_id: str
    number: int
    statement: int
    text: str
    inverses: tuple[Inverse, ...] = ()
    created: tuple[Subject, ...] = ()
    renamed: tuple[Subject, ...] = ()
    #: What has changed beyond repair. The step stays, unless these are removed by the undo of earlier steps.
    destroyed: tuple[Subject, ...] = ()
    #: The inverses are safe only while no other session has written or altered these. ``used`` has those that one has.
    guarded: tuple[Subject, ...] = ()
    used: tuple[Subject, ...] = ()
    #: The oids of the views that named the created and renamed objects before those existed.
    earlier_readers: tuple[int, ...] = ()
    #: The first oid that was free after the command.
    next_oid: int = 0
    #: If the command began a rewrite, the uuid that the table gets from it. The step counts only if that succeeds.
    mirror_uuid: str = ""

    @property
    def key(self) -> str:
        """The step's key in the cluster state."""
        return f"{self.log_id} {self.number}"


class UndoLog(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The state of one transaction's log.

    A log is *prepared* once the commit table may decide it, and *closed* while the table is asked whether it has. It
    is *reported* if its undo is over, and has left something of which no client has been told.
    """

    id: str
    node_id: str
    process_id: str
    user: str
    started_ms: int
    phase: Literal["open", "prepared", "closed", "reported"] = "open"
    #: Rises with each step and each prepare, which therefore needs a majority of the nodes.
    change_count: int = 0
    #: The commands of earlier statements are refused, because they were sent before a ROLLBACK TO.
    first_statement: int = 0
    #: The statements that the latest undo has left, with the reasons.
    staying: tuple[str, ...] = ()


def list_steps(steps: Mapping[str, UndoStep], log_id: str, first_statement: int = 0) -> list[UndoStep]:
    """Return the steps of a log from a statement on, in their order."""
    found = (step for step in steps.values() if step.log_id == log_id and step.statement >= first_statement)
    return sorted(found, key=lambda step: step.number)


def is_within(subject: Subject, subjects: Iterable[Subject]) -> bool:
    """Return True if a subject is one of some others, or a column of one."""
    return subject in subjects or (subject[0], WHOLE) in subjects


def doubt_open_constraints(table: TableDefinition, steps: Iterable[UndoStep]) -> TableDefinition:
    """Return a definition without the promises of open transactions, which may hold only with their uncommitted rows.

    Their checks and foreign keys count as not validated, and their columns may be NULL.
    """
    inverses = (inverse for step in steps for inverse in step.inverses)
    for change in inverses:
        if not isinstance(change, ChangedTable) or change.after.oid != table.oid:
            continue
        names = _list_validated(change.after) - _list_validated(change.before)
        nullable = {column.oid for column in change.before.columns if column.is_nullable}
        checks = (replace(check, is_validated=False) if check.name in names else check for check in table.checks)
        columns = (
            replace(column, is_nullable=True)
            if column.oid in nullable and column.name not in table.primary_key
            else column
            for column in table.columns
        )
        table = replace(table, checks=tuple(checks), columns=tuple(columns))
        table = table.change_foreign_keys(partial(_doubt_key, names))
    return table


def _list_validated(table: TableDefinition) -> set[str]:
    keys = (key for column in table.columns for key in column.foreign_keys)
    return {check.name for check in table.checks if check.is_validated} | {key.name for key in keys if key.is_validated}


def _doubt_key(names: set[str], key: ForeignKey) -> ForeignKey:
    return replace(key, is_validated=False) if key.name in names else key


#: For each oid, the guards that no other session has used, as the ids of their logs and their columns.
Guards = Mapping[int, set[tuple[str, int]]]
#: A cache with one entry: the steps of the latest call of ``index_guards``, and its result.
_LAST_GUARDS: Final[list[tuple[Mapping[str, UndoStep], Guards]]] = [({}, {})]


def index_guards(steps: Mapping[str, UndoStep]) -> Guards:
    """Return the unused guards of all logs. The result is computed once for each version of the steps."""
    known, guards = _LAST_GUARDS[0]
    if known is not steps:
        found: dict[int, set[tuple[str, int]]] = {}
        for step in steps.values():
            for oid, column in step.guarded:
                if (oid, column) not in step.used:
                    found.setdefault(oid, set()).add((step.log_id, column))
        guards = found
        _LAST_GUARDS[0] = steps, guards
    return guards
