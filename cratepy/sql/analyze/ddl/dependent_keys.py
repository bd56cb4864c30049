"""Analyzes what DROP and TRUNCATE mean for the enforced foreign keys that refer to their tables.

A statement that concerns several tables becomes a script. The errors here name the keys that the user may see, and the
master refuses a DROP again in case a key has been added meanwhile (:mod:`cratepy.cluster.metadata.enforced_keys`).

A *script* is a list of statements that run in order. If ``orders`` refers to ``customers``, then ``DROP TABLE
customers, orders`` becomes ``DROP TABLE orders`` and ``DROP TABLE customers``. If the keys form a cycle, the script
first drops the *backward* ones, which contradict the order of its tables.

A `Reference` is a foreign key together with its *child* table, which declares it, and its *parent* table, which it
refers to. With ``are_independent=False``, each statement of a script relies on the earlier ones.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from cratepy.errors import DependentObjects, MissingPrivilege, UnsupportedFeature
from cratepy.model.catalog.dump_hints import format_hint
from cratepy.model.catalog.foreign_keys import find_foreign_key
from cratepy.model.catalog.key_targets import is_unique_key
from cratepy.model.catalog.names import quoted_name
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.sequences import own_sequences
from cratepy.model.cluster.commands import ChangeTable
from cratepy.model.cluster.references import Reference, find_references
from cratepy.model.plan.plans import CommandPlan, Plan, RewritePlan, ScriptPlan
from cratepy.sql.analyze.context import Context
from cratepy.sql.parse import statement_tree

#: A comment that marks a TRUNCATE as one step of a script. Its child tables have been emptied by earlier steps, so
#: their keys do not forbid it. A user who writes the comment gains nothing, since rows are checked as in a DELETE.
_TRUNCATE_STEP: Final = format_hint("truncate", "step")


def check_may_drop(context: Context, table: TableDefinition, *, dropped: Sequence[TableDefinition] = ()) -> None:
    """Raise DependentObjects if a key refers to a table, unless its own table is ``dropped`` too."""
    gone = {other.uuid for other in (table, *dropped)}
    for reference in _list_children(context, table):
        if reference.child.uuid not in gone:
            raise DependentObjects(
                f"cannot drop table {table.name.name} because {_describe(context, reference)} depends on it. Use "
                "DROP … CASCADE to drop the foreign key too"
            )


def plan_drop_tables(context: Context, node: statement_tree.DropNode) -> ScriptPlan:
    """Plan a DROP TABLE of several tables, so that no table is dropped while a key of another one refers to it."""
    head = "DROP TABLE IF EXISTS" if node.if_exists else "DROP TABLE"
    found = {name: context.catalog.find(name) for name in node.names}
    tables = [table for table in found.values() if isinstance(table, TableDefinition)]
    if node.cascade or not any(_list_children(context, table) for table in tables):
        return ScriptPlan(texts=tuple(f"{head} {quoted_name(*name)}{' CASCADE' * node.cascade}" for name in found))
    for name, relation in found.items():
        if relation is not None or not node.if_exists:
            check_may_drop(context, context.catalog.table(name, "DROP"), dropped=tables)
    ordered, backward = _order_children_first(context, tables)
    drops = (f"{head} {_quote(table)}" for table in ordered)
    return ScriptPlan(texts=(*map(_format_key_drop, backward), *drops), are_independent=False)


def plan_key_drops(context: Context, node: statement_tree.Statement, text: str, plan: Plan) -> ScriptPlan | None:
    """Return a script if a DROP COLUMN, CONSTRAINT or INDEX with CASCADE removes a unique key that foreign keys need.

    Raise DependentObjects if it does so without CASCADE.
    """
    match node:
        case statement_tree.AlterTableNode(action="drop" | "drop_constraint"):
            cascade = node.cascade
        case statement_tree.AlterTableNode(action="replace_primary_key"):
            cascade = node.parts[0].cascade
        case statement_tree.ChangeIndexNode(tag="DROP INDEX"):
            cascade = node.cascade
        case _:
            return None
    match plan:
        case CommandPlan(command=ChangeTable(definition=changed)) | RewritePlan(target=changed):
            lost = [reference for reference in _list_children(context, changed) if _is_lost(reference, changed)]
        case _:
            return None
    for reference in lost:
        name = reference.child.name
        if not cascade or not context.catalog.access.may("DDL", name.schema, name.name):
            raise DependentObjects(
                f"cannot drop a unique key of table {changed.name.name} because {_describe(context, reference)} "
                "depends on it. CASCADE drops the foreign key too, and needs the privilege DDL on its table"
            )
    return ScriptPlan(texts=(*map(_format_key_drop, lost), text), are_independent=False) if lost else None


def _is_lost(reference: Reference, parent: TableDefinition) -> bool:
    """Return True if a foreign key remains, but the changed parent no longer has a unique key for it."""
    if reference.child.uuid == parent.uuid and find_foreign_key(parent, reference.key.name) is None:
        return False  # The statement drops this key itself.
    return not is_unique_key(parent, reference.key.target_columns)


def plan_truncate(context: Context, node: statement_tree.DeleteNode, text: str) -> ScriptPlan | None:
    """Return the script for a TRUNCATE of several tables or with sequences to restart, or None for one step.

    Raise UnsupportedFeature if a table that is not truncated refers to one that is.
    """
    if text.rstrip().endswith(_TRUNCATE_STEP):
        return None
    named = (context.catalog.table(name, "DELETE") for name in (node.name, *node.truncated_too))
    tables = list({table.uuid: table for table in named}.values())
    uuids = {table.uuid for table in tables}
    for table in tables:  # The list grows by the tables that CASCADE reaches.
        for reference in _list_children(context, table):
            if reference.child.uuid not in uuids:
                _check_may_truncate(context, reference, cascade=node.cascade)
                uuids.add(reference.child.uuid)
                tables.append(reference.child)
    sequences = own_sequences(tables if node.restarts_identity else [])
    restarts = [f"ALTER SEQUENCE {quoted_name(found.name.schema, found.name.name)} RESTART" for found in sequences]
    if len(tables) == 1 and not restarts:
        return None
    ordered, backward = _order_children_first(context, tables)
    steps = (f"TRUNCATE {_quote(table)}{_TRUNCATE_STEP if _list_children(context, table) else ''}" for table in ordered)
    # No order suits a cycle, but the keys of one statement are checked when all its tables are empty.
    deletes = ", ".join(f"step_{number} AS (DELETE FROM {_quote(table)})" for number, table in enumerate(ordered))
    together = [f"WITH {deletes} SELECT 1"] if backward else []
    return ScriptPlan(texts=(*together, *steps, *restarts))


def _check_may_truncate(context: Context, reference: Reference, *, cascade: bool) -> None:
    if not cascade:
        raise UnsupportedFeature(
            f"cannot truncate a table referenced in a foreign key constraint: {_describe(context, reference)} refers "
            f"to {reference.parent.name.name}. Truncate both at the same time, or use TRUNCATE … CASCADE"
        )
    name, access = reference.child.name, context.catalog.access
    if not access.may("DML", name.schema, name.name):
        raise MissingPrivilege(f"Missing 'DML' privilege for user '{access.user}' on a table that CASCADE reaches")
    context.notices.append(f'truncate cascades to table "{name.name}"')


def _order_children_first(
    context: Context, tables: Iterable[TableDefinition]
) -> tuple[list[TableDefinition], list[Reference]]:
    """Return the tables with each one before its parents, and the keys for which a cycle has prevented that."""
    waiting = {table.uuid: table for table in tables}
    children = {uuid: _list_children(context, table) for uuid, table in waiting.items()}
    ordered: list[TableDefinition] = []
    backward: list[Reference] = []

    def list_waiting(uuid: str) -> list[Reference]:
        return [found for found in children[uuid] if found.child.uuid in waiting and found.child.uuid != uuid]

    while waiting:
        ready = [uuid for uuid in waiting if not list_waiting(uuid)]
        if not ready:
            # Each remaining table has a child that is waiting too. Break the cycle at the first one.
            ready = [next(iter(waiting))]
            backward += list_waiting(ready[0])
        ordered += map(waiting.pop, ready)
    return ordered, backward


def _list_children(context: Context, table: TableDefinition) -> Sequence[Reference]:
    """Return the enforced foreign keys that refer to a table."""
    return find_references(context.catalog.state, table.uuid).from_children


def _describe(context: Context, reference: Reference) -> str:
    name = reference.child.name
    if not context.catalog.access.sees(name.schema, name.name):
        return "a foreign key of another table"
    return f"constraint {reference.key.name} on table {name.name}"


def _format_key_drop(reference: Reference) -> str:
    return f"ALTER TABLE {_quote(reference.child)} DROP CONSTRAINT {quoted_name(reference.key.name)}"


def _quote(table: TableDefinition) -> str:
    return quoted_name(table.name.schema, table.name.name)
