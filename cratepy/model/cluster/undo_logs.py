"""Defines the undo logs, in which the cluster state keeps the inverses of the DDL of open transactions.

A log has one *step* for each command. :mod:`cratepy.cluster.metadata.undo` derives and applies the steps.

For example, the step of ``ALTER TABLE t ADD COLUMN c int`` has a ``ChangedTable`` with the definitions before and
after it, and lists the new column as created. A ROLLBACK applies the inverses, and a COMMIT discards them.

- A *subject* is what a step concerns: a table or another object, or one column of a table.
- A step *stays* if a rollback cannot take it back, as for the DROP TABLE of an older table.
- A *guard* is a subject whose change can be undone only while no other session has used it. A dropped unique index,
  for example, cannot come back once another session may have written a duplicate.

The master keeps the logs. A *command* is one change of the cluster state, and a statement may send several. The *commit
table* is the internal table in which one write decides whether a transaction has committed. The functions at the end
tell snapshots which constraints to doubt, and tell writes which guards they would use.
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
#: Stands for whatever has no oid. No step lists it as created, so a step that lists it as destroyed always stays.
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
    #: The id of the process of the session's node, which changes when that node restarts.
    process_id: str
    user: str
    started_ms: int
    #: The number of the statement in its transaction, and the beginning of its SQL.
    statement: int
    text: str
    #: True once the master has confirmed that the log exists. If the master later lacks the log, then it has been
    #: undone, and this command must not begin a new one.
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
    #: The subjects whose change has no inverse. The step then stays, unless the rollback removes these subjects anyway,
    #: because earlier steps created them.
    destroyed: tuple[Subject, ...] = ()
    #: The inverses are safe only while no other session has written or altered these subjects.
    guarded: tuple[Subject, ...] = ()
    #: Those of ``guarded`` that another session has written or altered since.
    used: tuple[Subject, ...] = ()
    #: The oids of the views that named the created and renamed objects before those existed.
    earlier_readers: tuple[int, ...] = ()
    #: The first oid that was free after the command.
    next_oid: int = 0
    #: If the command began a rewrite, which copies the table in the background, this is the uuid of the copy. The step
    #: counts only if the rewrite succeeds.
    mirror_uuid: str = ""

    @property
    def key(self) -> str:
        """The step's key in the cluster state."""
        return f"{self.log_id} {self.number}"


class UndoLog(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The state of one transaction's log.

    A log is *open* while its transaction runs. It is *prepared* once the transaction may commit by a write to the
    commit table, and *closed* while that table is asked whether it did. It is *reported* if its undo is over, but some
    statements have stayed, and no client has been told of them.
    """

    id: str
    node_id: str
    process_id: str
    user: str
    started_ms: int
    phase: Literal["open", "prepared", "closed", "reported"] = "open"
    #: Rises with each step and each prepare. Each of them thus changes the cluster state, which succeeds only if a
    #: majority of the nodes agrees.
    change_count: int = 0
    #: The commands of earlier statements are refused, because they were sent before a ROLLBACK TO.
    first_statement: int = 0
    #: The statements that the latest undo could not take back, with the reasons.
    staying: tuple[str, ...] = ()


def list_steps(steps: Mapping[str, UndoStep], log_id: str, first_statement: int = 0) -> list[UndoStep]:
    """Return the steps of a log from a statement on, in their order."""
    found = (step for step in steps.values() if step.log_id == log_id and step.statement >= first_statement)
    return sorted(found, key=lambda step: step.number)


def is_within(subject: Subject, subjects: Iterable[Subject]) -> bool:
    """Return True if a subject is one of some others, or a column of one."""
    return subject in subjects or (subject[0], WHOLE) in subjects


def doubt_open_constraints(table: TableDefinition, steps: Iterable[UndoStep]) -> TableDefinition:
    """Return a table's definition for a snapshot, without the constraints that open transactions have established.

    Such a constraint may hold only because of uncommitted changes of rows, which the snapshot lacks. So these checks
    and foreign keys count as not validated, and columns that have become NOT NULL may be NULL again.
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


#: For each oid, the guards that no other session has used. ``{7: {("log1", WHOLE), ("log2", 3)}}`` means that one log
#: guards all of table 7, and another its column 3.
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
