"""Analyzes the statements that check existing rows against a foreign key or a CHECK constraint, or put that off.

These are ADD FOREIGN KEY, VALIDATE CONSTRAINT and ALTER CONSTRAINT. A foreign key is *recorded*, *enforced* for new
writes only (NOT VALID), or also *validated*. VALIDATE CONSTRAINT takes it from either of the first states to the last.

A recorded key is shown in the catalogs, but checks nothing. A `ConstraintPlan` changes the table, and then checks its
rows against the ``condition``, which is empty for a foreign key. If a row fails, the clause ``undo`` removes a new
constraint, and an older one returns to its ``former_state``.
"""

from __future__ import annotations

from msgspec.structs import replace

from cratepy.errors import LockNotAvailable, OperationOnInaccessibleRelation, ResourceUnknown, SQLParseError
from cratepy.model.catalog.foreign_keys import find_foreign_key, replace_foreign_key, stop_enforcing
from cratepy.model.catalog.index_text import list_indexes
from cratepy.model.catalog.names import quoted_name
from cratepy.model.catalog.schema import NOT_VALID, RECORDED, ForeignKey, TableDefinition
from cratepy.model.cluster.commands import ChangeTable
from cratepy.model.plan.plans import CommandPlan, ConstraintPlan, NoOperationPlan
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.ddl import foreign_keys
from cratepy.sql.parse.grammar.unenforced import format_deferral
from cratepy.sql.parse.statement_tree import AlterTableNode

_Plan = CommandPlan | ConstraintPlan | NoOperationPlan


def add_foreign_key(context: Context, node: AlterTableNode, table: TableDefinition) -> _Plan:
    """Analyze ALTER TABLE … ADD FOREIGN KEY."""
    (written,) = node.foreign_keys
    if not foreign_keys.is_enforced(context, written):
        changed = foreign_keys.with_foreign_keys(context, table, (), node.foreign_keys)
        return NoOperationPlan() if changed == table else CommandPlan(command=ChangeTable(definition=changed))
    key = replace(foreign_keys.define_enforced_key(context, table, written), is_validated=False)
    command = ChangeTable(definition=foreign_keys.append_key(table, key))
    # With NOT VALID, the existing rows are not checked.
    if not written.is_valid:
        return CommandPlan(command=command, awaits_writes_to=table.uuid)
    undo = f"DROP CONSTRAINT {quoted_name(key.name)}"
    return ConstraintPlan(command=command, table=table.name, condition="", undo=undo, constraint=key.name)


def validate_constraint(context: Context, node: AlterTableNode, table: TableDefinition) -> _Plan:
    """Analyze ALTER TABLE … VALIDATE CONSTRAINT."""
    (name,) = node.names
    context.require("VALIDATE CONSTRAINT")
    check_not_being_validated(table, name)
    if (key := find_foreign_key(table, name)) is not None:
        return NoOperationPlan() if key.is_validated else _validate_key(context, table, key)
    check = next((check for check in table.checks if check.name == name), None)
    if check is None:
        raise _describe_other(table, name, wanted="a foreign key or check constraint")
    if check.is_validated:
        return NoOperationPlan()
    command = ChangeTable(definition=table)
    return ConstraintPlan(
        command=command, table=table.name, condition=check.sql, undo="", constraint=name, former_state=NOT_VALID
    )


def alter_constraint(context: Context, node: AlterTableNode, table: TableDefinition) -> _Plan:
    """Analyze ALTER TABLE … ALTER CONSTRAINT, which changes whether a foreign key is deferrable or enforced."""
    name, *attributes = node.names
    check_not_being_validated(table, name)
    if (key := find_foreign_key(table, name)) is None:
        raise _describe_other(table, name, wanted="a foreign key constraint")
    if "not valid" in attributes:
        raise SQLParseError("constraints cannot be altered to be NOT VALID")
    changes_deferral = not attributes or not {"enforced", "not enforced"}.issuperset(attributes)
    if "enforced" in attributes and not key.is_enforced:
        if changes_deferral:
            raise SQLParseError("Change the deferral of the foreign key first, and enforce it in another statement")
        return _validate_key(context, table, key)
    if changes_deferral:
        key = replace(key, deferral=format_deferral(attributes))
    if "not enforced" in attributes:
        key = stop_enforcing(key)
    return CommandPlan(command=ChangeTable(definition=replace_foreign_key(table, key)))


def check_not_being_validated(table: TableDefinition, name: str) -> None:
    """Raise LockNotAvailable if another statement is checking the rows against a constraint."""
    if any(verification.constraint == name for verification in table.unverified):
        raise LockNotAvailable(f'The constraint "{name}" is being validated by another statement')


def _validate_key(context: Context, table: TableDefinition, key: ForeignKey) -> ConstraintPlan:
    if not key.is_enforced:
        parent = foreign_keys.find_parent(context, table, (key.target.schema, key.target.name), is_named=False)
        foreign_keys.check_enforceable_key(context, table, key, parent)
    return ConstraintPlan(
        command=ChangeTable(definition=replace_foreign_key(table, replace(key, is_enforced=True))),
        table=table.name,
        condition="",
        undo="",
        constraint=key.name,
        former_state=NOT_VALID if key.is_enforced else RECORDED,
    )


def _describe_other(
    table: TableDefinition, name: str, *, wanted: str
) -> OperationOnInaccessibleRelation | ResourceUnknown:
    """Return the error for a name that is not that of a constraint of the wanted kind."""
    subject = f'constraint "{name}" of relation "{table.name.name}"'
    indexes = (index for index in list_indexes(table) if index.declared is None or index.declared.is_constraint)
    if name in (*(check.name for check in table.checks), *(index.name.name for index in indexes)):
        return OperationOnInaccessibleRelation(f"{subject} is not {wanted}")
    return ResourceUnknown(f"{subject} does not exist")
