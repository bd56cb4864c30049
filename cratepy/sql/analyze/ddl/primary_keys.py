"""Analyzes the forms of ALTER TABLE that add, drop or replace a primary key.

The key decides the id and the shard of each row, so each of them is a rewrite of the table (``rewrites``). Rows keep
their ids when the key is dropped, and are then routed by those.

A *rewrite* copies all rows into a table with the new definition, which is called ``target`` here. ``context.target`` is
something else: what all nodes can run during a rolling upgrade. ``node.key_index`` is the index of ``ADD PRIMARY KEY
USING INDEX``. ``dump_mode`` is RESTORE while a session runs the output of pg_dump.
"""

from __future__ import annotations

from msgspec.structs import replace

from cratepy.errors import (
    CrateError,
    DependentObjects,
    Fault,
    InvalidTableDefinition,
    SQLParseError,
    UnsupportedFeature,
)
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.roles import Access
from cratepy.model.catalog.schema import TableDefinition, primary_key_name
from cratepy.model.catalog.subcolumns import split_path
from cratepy.model.catalog.unique_placement import list_key_columns
from cratepy.model.cluster.index_names import name_primary_key
from cratepy.model.cluster.state import ClusterState
from cratepy.model.cluster.state_reads import get_whole_state
from cratepy.model.cluster.view_dependencies import find_protected_views
from cratepy.model.plan.plans import NoOperationPlan, RewritePlan, ScriptPlan
from cratepy.model.plan.row_conversions import RowConversion
from cratepy.model.settings.session_settings import RESTORE
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.ddl.rewrites import plan_rewrite
from cratepy.sql.analyze.ddl.table_definitions import analyze_key_columns, check_key_column
from cratepy.sql.analyze.ddl.unique_constraints import find_adoptable_index, shrink_for_indexes
from cratepy.sql.analyze.ddl.view_cycles import try_reading
from cratepy.sql.parse.statement_tree import AlterTableNode


def names_primary_key(table: TableDefinition, name: str) -> bool:
    """Return True if the table has a primary key, and that constraint has this name."""
    return bool(table.primary_key) and name == primary_key_name(table)


def add_primary_key(context: Context, node: AlterTableNode, table: TableDefinition) -> RewritePlan | NoOperationPlan:
    """Analyze ADD PRIMARY KEY. It does nothing if the table has exactly this key."""
    if not node.key_index and table.primary_key == (key := analyze_key_columns(table, node.key)):
        if context.dump_mode == RESTORE:  # In our dumps, a comment in CREATE TABLE has declared the key.
            return NoOperationPlan()
        return NoOperationPlan(notice=f'table "{table.name}" already has this primary key, skipping')
    if table.primary_key:
        raise InvalidTableDefinition(f'multiple primary keys for table "{table.name}" are not allowed')
    if context.accepts_unenforced and not context.target.has_table_rewrites and not node.key_index:
        return NoOperationPlan(notice=f"PRIMARY KEY ({', '.join(key)}) is not added: some nodes are not upgraded")
    return _plan_rows(context, table, _with_written_key(context, node, table))


def add_key_columns(
    context: Context, table: TableDefinition, target: TableDefinition, key: tuple[str, ...]
) -> RewritePlan:
    """Analyze ADD COLUMN … PRIMARY KEY, which extends the primary key of an empty table by the new columns ``key``."""
    for name in key:
        check_key_column(target, name)
    return _plan_rows(context, table, _with_key(target, (*table.primary_key, *key)))


def replace_primary_key(context: Context, node: AlterTableNode, table: TableDefinition) -> RewritePlan | ScriptPlan:
    """Analyze DROP CONSTRAINT followed by ADD PRIMARY KEY. If the new key fails, one rewrite leaves the old one."""
    dropped, added = node.parts
    if not names_primary_key(table, dropped.names[0]) or context.dump_mode == RESTORE:
        return ScriptPlan(texts=node.part_texts, are_independent=False)
    return plan_dropped_key(context, table, _with_written_key(context, added, without_key(table)))


def without_key(table: TableDefinition) -> TableDefinition:
    """Return a definition without its primary key, whose columns stay NOT NULL."""
    key = table.primary_key
    # These parts of the key are fields of objects. Their NOT NULL is kept in required_parts.
    parts = (path for path in key if table.column(path) is None)
    return replace(
        table,
        primary_key=(),
        primary_key_name=None,
        clustered_by=_find_declared_routing(table),
        columns=tuple(replace(column, is_nullable=False) if column.name in key else column for column in table.columns),
        required_parts=tuple(dict.fromkeys((*table.required_parts, *parts))),
    )


def has_key_column(table: TableDefinition, node: AlterTableNode) -> bool:
    """Return True if DROP COLUMN names only whole columns, one of which is in the primary key."""
    names = {split_path(path)[0] for path in table.primary_key}
    return all(len(path) == 1 for path in node.paths) and any(path[0] in names for path in node.paths)


def plan_dropped_key(context: Context, table: TableDefinition, target: TableDefinition) -> RewritePlan:
    """Return the plan that rewrites a table to a definition that lacks its primary key, and may have another."""
    context.require("Dropping a primary key")
    _refuse_broken_views(context, table, target)
    return shrink_for_indexes(context, table, _plan_rows(context, table, target))


def _with_written_key(context: Context, node: AlterTableNode, table: TableDefinition) -> TableDefinition:
    """Return a definition that has no primary key with the one of an ADD PRIMARY KEY."""
    name = next(iter(node.names), None)
    if node.key_index:
        context.require("A primary key USING INDEX")
        index = find_adoptable_index(context, table, node.key_index)
        key = analyze_key_columns(table, (), inline=list_key_columns(table, index))
        name = name or index.name
        table = replace(table, sorted_indexes=tuple(other for other in table.sorted_indexes if other != index))
    else:
        key = analyze_key_columns(table, node.key)
    if any(check.name == name for check in table.checks):
        raise SQLParseError(
            f"a check constraint of the same name is already declared [{name}]", fault=Fault.DUPLICATE_CONSTRAINT
        )
    table = _with_key(replace(table, primary_key_name=name), key)
    return name_primary_key(context.catalog.state, table) if context.has_postgres_profile else table


def _with_key(table: TableDefinition, key: tuple[str, ...]) -> TableDefinition:
    """Return a definition with this primary key. Raise UnsupportedFeature if equal keys could be on two shards."""
    clustered_by = _find_declared_routing(table)
    for clause, names in (("PARTITIONED BY", table.partitioned_by), ("CLUSTERED BY", (clustered_by,))):
        for name in names:
            if name is not None and name not in key:
                raise UnsupportedFeature(f'The primary key of "{table.name}" must include its {clause} column {name}')
    if len(key) == 1 and not table.partitioned_by:
        clustered_by = key[0]
    columns = tuple(replace(column, is_nullable=False) if column.name in key else column for column in table.columns)
    return replace(table, columns=columns, primary_key=key, clustered_by=clustered_by)


def _find_declared_routing(table: TableDefinition) -> str | None:
    """Return the CLUSTERED BY column, unless the table has that only because it is the whole primary key."""
    return None if table.primary_key == (table.clustered_by,) else table.clustered_by


def _plan_rows(context: Context, table: TableDefinition, target: TableDefinition) -> RewritePlan:
    """Return the rewrite that gives each row the id and the shard that it has in ``target``."""
    keys = {*table.primary_key, *target.primary_key}
    used = (column.oid for column in target.columns if column.name in keys or column not in table.columns)
    return plan_rewrite(context, table, target, RowConversion(), used=used, moves_rows=True)


def _refuse_broken_views(context: Context, table: TableDefinition, target: TableDefinition) -> None:
    """Raise DependentObjects if a view counts on the key, as ``SELECT id, name … GROUP BY id`` does.

    As for other changes, only the view of an owner with DDL on the table can prevent this one.
    """
    before = get_whole_state(context.catalog.state)
    keyed = replace(table, primary_key=target.primary_key, clustered_by=target.clustered_by)
    after = replace(before, tables={**before.tables, table.uuid: replace(before.tables[table.uuid], definition=keyed)})
    names = [view.name for view in find_protected_views(before, (table.name,))]
    for view in before.views.values():
        is_reader = any(source.name == table.name for source in view.sources)
        if is_reader and Access(before.roles, view.owner).may("DDL", table.name.schema, table.name.name):
            names.append(view.name)
    for name in names:
        if _is_readable(context, before, name) and not _is_readable(context, after, name):
            raise DependentObjects(
                f"cannot drop constraint {primary_key_name(table)} on table {table.name}, because the view {name} "
                "depends on it. Drop the view first"
            )


def _is_readable(context: Context, state: ClusterState, name: RelationName) -> bool:
    try:
        try_reading(context, state, name)
    except CrateError:
        return False
    return True
