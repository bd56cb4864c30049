"""Analyzes ALTER MATERIALIZED VIEW … ADD COLUMN name AS aggregate, which extends the query of a rollup.

``ADD COLUMN lowest AS min(v)`` inserts ``, min(v) AS "lowest"`` before the FROM of the stored query, which is then
analyzed again. The rollup's *expired rows* cannot be recomputed, because retention has removed their source rows.
Unless the new value follows from the aggregates that they store, a hidden column marks it as unknown in them.
"""

from __future__ import annotations

from msgspec.structs import replace

from cratepy.errors import SQLParseError, UnsupportedFeature
from cratepy.model.catalog.kept_conflicts import without_keys
from cratepy.model.catalog.materialized_views import MaterializedView
from cratepy.model.catalog.names import check_column_name, quoted_name
from cratepy.model.catalog.rollups import HISTORY_PREFIX, IMPORTED_COLUMN, name_unknown_column
from cratepy.model.catalog.schema import ColumnDefinition, TableDefinition, check_total_columns
from cratepy.model.catalog.table_blocks import check_blocks
from cratepy.model.plan.plans import ExtendViewPlan
from cratepy.model.plan.walk import column_ids
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.dml.expired_buckets import list_needed_values
from cratepy.sql.analyze.expression.stored_expressions import qualify_user_objects
from cratepy.sql.analyze.query.rollups import (
    analyze_rollup,
    choose_shown_type,
    complete_columns,
    describe_rollup,
    may_differ_from_query,
    warn_of_inexact_values,
)
from cratepy.sql.analyze.view_binding import walk_syntax
from cratepy.sql.parse import statement_tree, tree
from cratepy.sql.parse.tokens import tokenize_statements
from cratepy.sql.plan.rollups.definition import Rollup, canonical_key
from cratepy.sql.plan.rollups.not_incremental import NotIncremental
from cratepy.types.data_types import BOOLEAN


def add_aggregates(context: Context, node: statement_tree.AlterTableNode, view: TableDefinition) -> ExtendViewPlan:
    """Analyze the addition of columns to a rollup that the user owns."""
    assert view.materialized is not None
    context.catalog.access.require("DDL", view.name.schema, view.name.name)
    context.require("Adding a column to a materialized view")
    check_blocks(view, "ALTER")
    old = describe_rollup(view, context.catalog.state, context.fold)
    record, visible = view.materialized, list(view.visible_columns)
    if context.target.has_exact_rollups:
        if not may_differ_from_query(view, context.catalog.state, context.fold):
            record = replace(record, has_exact_values=True)
    first_oid = max(view.next_column_oid, *(column.oid + 1 for column in view.columns))
    for oid, column in enumerate(node.columns, first_oid):
        if column.generated is None or column != statement_tree.ColumnDef(name=column.name, generated=column.generated):
            raise UnsupportedFeature("Add a column to a materialized view as in ADD COLUMN lowest AS min(value)")
        check_column_name(column.name)
        if any(known.name == column.name for known in visible):
            raise SQLParseError(f"The table {view.name} already has a column named {column.name}")
        record = _add_output(context, record, column.name, *column.generated)
        # BOOLEAN is a placeholder until the new query has been analyzed.
        visible.append(ColumnDefinition(oid=oid, name=column.name, type=BOOLEAN))
    table = replace(view, materialized=record, columns=(*visible, *view.columns[len(old.outputs) :]))
    try:
        new = analyze_rollup(table, context.catalog.state, context.fold)
    except NotIncremental as reason:
        raise UnsupportedFeature(f"Materialized view '{view.name}' would not be incremental: {reason}") from None
    _check_same_groups(old, new)
    warn_of_inexact_values(context, table, new)
    if new.has_documents:
        context.require("An aggregate of objects in an incremental materialized view")
    added = range(len(old.outputs), len(visible))
    for position in added:
        visible[position] = replace(visible[position], type=choose_shown_type(new.outputs[position]))
    table = replace(table, columns=(*visible, *table.columns[len(visible) :]))
    columns = complete_columns(analyze_rollup(table, context.catalog.state, context.fold))
    # The keys of the view's objects follow its source, and are not stored as columns.
    check_total_columns(
        replace(
            table,
            columns=tuple(
                replace(visible_column, type=without_keys(visible_column.type)) for visible_column in columns
            ),
        )
    )
    return ExtendViewPlan(
        view=view.name,
        view_oid=view.oid,
        known_columns=view.columns,
        record=record,
        columns=columns,
        unknown=tuple(found for position in added if (found := _find_unknown_rows(old, new, position))),
    )


def _add_output(context: Context, record: MaterializedView, name: str, node: tree.Node, text: str) -> MaterializedView:
    """Return the record of a view whose query has one more output, and is bound to the columns that this reads."""
    item = qualify_user_objects(context.catalog, f"SELECT {text}").removeprefix("SELECT ")
    (cursor,) = tokenize_statements(record.sql)
    depth, previous = 0, ""
    # Find the FROM clause, skipping parentheses and IS DISTINCT FROM.
    while cursor.key and (cursor.key != "from" or depth or previous == "distinct"):
        depth, previous = depth + (cursor.key == "(") - (cursor.key == ")"), cursor.key
        cursor.advance()
    query, offset = list(record.query), cursor.start
    for index, part in enumerate(query if cursor.key else ()):
        if isinstance(part, str) and offset < len(part):
            head = part[:offset]
            query[index] = f"{head if '--' in head else head.rstrip()}, {item} AS {quoted_name(name)} {part[offset:]}"
            break
        offset -= len(part if isinstance(part, str) else part.sql)
    else:
        raise UnsupportedFeature("Cannot add a column to a materialized view whose query is in parentheses")
    named = [child.parts[-1] for child in walk_syntax(node) if isinstance(child, tree.Name)]
    source, *others = record.sources
    table = context.catalog.state.table(source.name)
    read = (
        column_name for column_name in named if table is not None and table.definition.column(column_name) is not None
    )
    source = replace(source, columns=tuple(dict.fromkeys((*source.columns, *read))))
    return replace(record, query=tuple(query), sources=(source, *others), output_names=(*record.output_names, name))


def _check_same_groups(old: Rollup, new: Rollup) -> None:
    """Raise UnsupportedFeature unless everything that is stored for the old query means the same in the new one."""
    names = {key: value.column_name for key, value in {**new.stored_keys, **new.stored_aggregates}.items()}
    is_kept = all(
        names.get(key) == stored.column_name for key, stored in {**old.stored_keys, **old.stored_aggregates}.items()
    )
    if not is_kept or old.stored_keys.keys() != new.stored_keys.keys():
        raise UnsupportedFeature(f"The new column would change what materialized view '{old.table.name}' has stored")


def _find_unknown_rows(old: Rollup, new: Rollup, position: int) -> tuple[str, tuple[str, ...]] | None:
    """Return the hidden column that marks the expired rows which lack a new output, or None if all have it.

    The second item lists boolean columns: a row lacks the output if one of them is true, or if the list is empty.
    """
    used = column_ids(new.outputs[position])
    needed = list_needed_values(item.expression for item in new.groups.aggregates if item.id in used)
    if not all(canonical_key(aggregate) in old.stored_aggregates for aggregate in needed):
        return name_unknown_column(position), ()
    names = (column.name for column in old.table.columns)
    marks = tuple(name for name in names if name == IMPORTED_COLUMN or name.startswith(f"{HISTORY_PREFIX}unknown_"))
    return (name_unknown_column(position), marks) if needed and marks else None
