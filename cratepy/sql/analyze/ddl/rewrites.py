"""Analyzes the forms of ALTER TABLE that change a column's type or index. They rewrite all rows.

The rules and messages follow PostgreSQL's, with one exception: a cast that the statement does not write itself must not
round or cut a value.

For example, ``ALTER COLUMN x TYPE integer`` fails if a row has 1.5, unless it says ``USING x::integer``. A plan holds
the *target*, which is the new definition, and the *conversion* of each row. It *moves rows* if their ids or shards may
change. Start at ``change_type`` or ``change_index``.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from cratepy.errors import CrateError, SQLParseError, TypeMismatch, UnsupportedFeature
from cratepy.functions import registry
from cratepy.model.catalog.cut_keys import WarningText
from cratepy.model.catalog.key_rules import list_generated
from cratepy.model.catalog.names import quoted_name
from cratepy.model.catalog.schema import ColumnDefinition, Identity, TableDefinition, check_total_columns
from cratepy.model.catalog.subcolumns import split_path
from cratepy.model.catalog.table_blocks import check_blocks
from cratepy.model.cluster.commands import AddColumns, ChangeTable
from cratepy.model.cluster.partitions import check_all_blocks
from cratepy.model.plan.expressions import Call, Cast, Column, Expression, Literal
from cratepy.model.plan.plans import NoOperationPlan, RewritePlan
from cratepy.model.plan.row_conversions import UNCAST_VALUE_ID, RowConversion, TypeChange
from cratepy.model.plan.walk import column_ids
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.ddl.column_definitions import (
    column_at,
    has_written_precision,
    is_declared_varchar,
    resolve_column_type,
    with_column,
)
from cratepy.sql.analyze.ddl.index_keys import adapt_indexes
from cratepy.sql.analyze.ddl.indexes import column_index, custom_analyzers
from cratepy.sql.analyze.ddl.table_definitions import check_key_column
from cratepy.sql.analyze.expression.coercion import cast_to
from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer
from cratepy.sql.analyze.expression.session_zone import build_cast
from cratepy.sql.analyze.expression.stored_expressions import (
    analyze_checks,
    analyze_generated,
    default_expression,
    has_sequence_default,
    referenced_column_names,
    table_scope,
)
from cratepy.sql.parse import statement_tree, tree
from cratepy.types.data_types import (
    BOOLEAN,
    CHARACTER_KINDS,
    DATETIME_KINDS,
    JSON_TEXT_KINDS,
    NUMERIC_KINDS,
    TEXT,
    DataType,
    TypeKind,
    innermost,
    with_element,
    with_millis,
)
from cratepy.types.values import INTEGER_RANGES

#: The kinds within which values are converted without USING, provided that they stay the same.
_FAMILIES: Final = (NUMERIC_KINDS, DATETIME_KINDS, JSON_TEXT_KINDS)


def plan_rewrite(
    context: Context,
    table: TableDefinition,
    target: TableDefinition,
    conversion: RowConversion,
    *,
    used: Iterable[int],
    moves_rows: bool = False,
) -> RewritePlan:
    """Return the plan that rewrites a table to the definition ``target``.

    ``used`` has the oids of the columns that the conversion reads or changes.
    """
    check_blocks(table, "READ")
    oids = set(used)
    # A missing value stands in for rows that predate its column. The rewrite stores it, converted, in those rows.
    converted = {change.oid for change in (conversion.type_change, *conversion.key_changes) if change is not None}
    columns = (replace(c, missing_value=b"") if c.missing_value and c.oid in converted else c for c in target.columns)
    return RewritePlan(
        target=adapt_indexes(context, table, replace(target, columns=tuple(columns))),
        conversion=conversion,
        used_columns=tuple(column for column in table.columns if column.oid in oids),
        moves_rows=moves_rows,
    )


def with_added_columns(table: TableDefinition, added: AddColumns) -> TableDefinition:
    """Return the definition with what an ADD COLUMN adds, as the target of a rewrite.

    Raise SQLParseError if it has too many columns.
    """
    first = table.next_column_oid or max(column.oid for column in table.columns) + 1
    columns = tuple(replace(column, oid=oid) for oid, column in enumerate(added.columns, first))
    indexes = tuple(replace(index, oid=oid) for oid, index in enumerate(added.indexes, first + len(columns)))
    grown = {column.oid: column for column in added.object_fields}
    known_analyzers = {analyzer.name for analyzer in table.analyzers}
    target = replace(
        table,
        columns=(*(grown.get(column.oid, column) for column in table.columns), *columns),
        indexes=(*table.indexes, *indexes),
        analyzers=(
            *table.analyzers,
            *(analyzer for analyzer in added.analyzers if analyzer.name not in known_analyzers),
        ),
        checks=(*table.checks, *added.checks),
        next_column_oid=first + len(columns) + len(indexes),
    )
    check_total_columns(target)
    return target


# --- ALTER COLUMN SET INDEX ------------------------------------------------------------------------------------------


def change_index(
    context: Context, node: statement_tree.AlterTableNode, table: TableDefinition
) -> RewritePlan | NoOperationPlan:
    """Analyze ALTER COLUMN … SET INDEX USING FULLTEXT. It does nothing if the column has exactly this index."""
    if len(node.paths[0]) > 1:
        raise UnsupportedFeature("SET INDEX is supported only for top-level columns")
    old = column_at(table, node.paths[0])
    if old.name in table.partitioned_by:
        raise UnsupportedFeature(f'cannot index column "{old.name}": it is part of the partition key')
    index, analyzer, searching = column_index(context, node.columns[0], old.type)
    column = replace(old, index=index, analyzer=analyzer, search_analyzer=searching)
    if column == old:
        return NoOperationPlan(notice=f'column "{old.name}" already has this index, skipping')
    # If the table has a copy of a custom analyzer of that name, its other indexes depend on that copy.
    used = {other_column.analyzer for other_column in table.columns if other_column is not old} | {
        other_index.analyzer for other_index in table.indexes
    }
    kept = tuple(definition for definition in table.analyzers if definition.name in used)
    added = () if analyzer in used else custom_analyzers(context, [column], [])
    target = replace(with_column(table, column), analyzers=(*kept, *added))
    return plan_rewrite(context, table, target, RowConversion(), used=[column.oid])


# --- ALTER COLUMN TYPE -----------------------------------------------------------------------------------------------


def change_type(
    context: Context, node: statement_tree.AlterTableNode, table: TableDefinition
) -> RewritePlan | ChangeTable:
    """Analyze ALTER COLUMN … TYPE. If every stored value stays valid as it is, only the definition changes."""
    assert node.type is not None
    column = column_at(table, node.paths[0])
    new = resolve_column_type(context, statement_tree.ColumnDef(name=column.name, type=node.type))
    column = replace(
        column,
        is_varchar=is_declared_varchar(context, node.type, new),
        has_written_precision=has_written_precision(context, node.type, new),
    )
    old, itself = column.type, tree.Name((column.name,))
    is_plain = node.using is None or _is_cast_of(node.using, column.name, node.type)
    is_longer = new.length is None or (old.length is not None and old.length <= new.length)
    if is_plain and (old == new or (old.kind == new.kind == TypeKind.TEXT and is_longer)):
        return ChangeTable(definition=adapt_indexes(context, table, with_column(table, replace(column, type=new))))
    obstacle = _find_obstacle(table, column, new)
    if is_plain and old == with_millis(new) and (obstacle or not context.target.has_table_rewrites):
        # Migration tools restate the types that earlier versions accepted, in which TIMESTAMP(6) had milliseconds.
        context.notices.append(WarningText(f"Column {column.name} stays in milliseconds. Add a column and UPDATE it"))
        return ChangeTable(definition=table)
    if obstacle:
        raise UnsupportedFeature(f'cannot alter type of column "{column.name}": {obstacle}')
    if not is_plain:
        context.catalog.access.require("DML", table.name.schema, table.name.name)
    # A written cast may round or cut values, except between integers and to text.
    is_exact = new == TEXT or (old.is_integer and new.is_integer)
    changes_values = node.using is not None and not (is_plain and is_exact)
    if changes_values:
        check_all_blocks(context.catalog.state, table, "UPDATE")
    value = _analyze_using(context, table, node.using or itself)
    if isinstance(value, Literal) and value.type.kind in (TypeKind.TEXT, TypeKind.UNDEFINED):
        value = cast_to(context, value, new)
    if not _is_assignable(value.type, new):
        subject = "column" if node.using is None else "result of USING clause for column"
        hint = f"specify USING {quoted_name(column.name)}::{new.name}" if node.using is None else "add a cast"
        raise TypeMismatch(
            f'{subject} "{column.name}" cannot be cast automatically to type {new.name}. You might need to {hint}'
        )
    target = with_column(table, _with_type(context, column, new))
    analyze_generated(context, target)
    not_valid = {check.name for check in target.checks if not check.is_validated}
    validated = (check for check in analyze_checks(context, target) if check.name not in not_valid)
    checks = tuple(check for check in validated if column.oid in column_ids(check.expression))
    conversion = RowConversion(type_change=_build_type_change(context, column.oid, value, new), checks=checks)
    used = {column.oid}.union(column_ids(value), *(column_ids(check.expression) for check in checks))
    moves_rows = _moves_rows(target, column, value)
    plan = plan_rewrite(context, table, target, conversion, used=used, moves_rows=moves_rows)
    return replace(plan, changes_values=changes_values)


def _is_cast_of(using: tree.Node, name: str, written: tree.TypeName) -> bool:
    """Return True if a USING expression only casts the column to the written type."""
    match using:
        case tree.CastNode(tree.Name(parts), target):
            return (parts, target) == ((name,), written)
        case _:
            return False


def _find_obstacle(table: TableDefinition, column: ColumnDefinition, new: DataType) -> str:
    """Return the reason why a column cannot be rewritten to a type, or an empty string if it can."""
    name, element = column.name, innermost(new)
    if any(split_path(path)[0] == name for path in table.partitioned_by):
        return "it is part of the partition key"
    for path, sql in list_generated(table).items():
        if name in referenced_column_names(sql):
            return f'it is used by generated column "{path}"'
    if any(split_path(check.array_path)[0] == name for check in table.checks):
        return "a constraint tests each of its elements"
    indexed = [path for index in table.indexes for path in index.columns]
    if (column.index == "fulltext" and element != TEXT) or (name in indexed and element.kind != TypeKind.TEXT):
        return "it has a full-text index, which needs the type text"
    paths = (*table.primary_key, table.clustered_by or "", *indexed, *table.required_parts)
    for path in (*paths, *(part.path for part in table.part_defaults)):
        if path != name and split_path(path)[0] == name:
            return f"{path} is in a key, index, default or constraint"
    if column.identity is not None and not new.is_integer:
        return "it has a sequence, which needs an integer type"
    return ""


def _analyze_using(context: Context, table: TableDefinition, using: tree.Node) -> Expression:
    """Analyze the USING expression. Raise UnsupportedFeature if it needs more than the columns of one row."""
    scope, _ = table_scope(context, table)
    value = ExpressionAnalyzer(context, scope, clause="USING").analyze(using)
    if context.parameter_types or context.reads_catalog or column_ids(value) - {c.oid for c in table.columns}:
        raise UnsupportedFeature("USING cannot have parameters, system columns or lookups in the catalog")
    return value


def _is_assignable(source: DataType, target: DataType) -> bool:
    """Return True if values may be converted to a column's type without a written cast."""
    if source.element is not None and target.element is not None:
        return _is_assignable(source.element, target.element)
    is_related = source.kind == target.kind or any(source.kind in kinds and target.kind in kinds for kinds in _FAMILIES)
    return (is_related or target.kind in CHARACTER_KINDS) and registry.can_cast(source, target, explicit=True)


def _with_type(context: Context, column: ColumnDefinition, new: DataType) -> ColumnDefinition:
    """Return the column with a declared type. Raise TypeMismatch if its default does not fit that type."""
    mismatch = TypeMismatch(f'default for column "{column.name}" cannot be cast automatically to type {new.name}')
    if has_sequence_default(column):
        if not (new.is_numeric or new.kind == TypeKind.TEXT):
            raise mismatch
    elif column.default_sql is not None:
        try:
            default_expression(context, column.default_sql, new)
        except CrateError as error:
            raise mismatch from error
    keeps_index = column.index == "fulltext" or (column.index == "off" and new.kind != TypeKind.OBJECT)
    return replace(
        column,
        type=new,
        identity=None if column.identity is None else _retype_identity(column.identity, new),
        index=column.index if keeps_index else "plain",
        index_options=column.index_options if new.kind == column.type.kind == TypeKind.FLOAT_VECTOR else (),
        is_inferred=False,
        inferred_keys=(),
        large_integers=(),
    )


def _retype_identity(identity: Identity, new: DataType) -> Identity:
    """Return a column's sequence with another integer type. A bound that was the old type's becomes the new type's."""
    options = identity.options
    (old_low, old_high), (low, high) = INTEGER_RANGES[options.type.kind], INTEGER_RANGES[new.kind]
    minimum = low if options.minimum == old_low else options.minimum
    maximum = high if options.maximum == old_high else options.maximum
    if not low <= minimum <= options.start <= maximum <= high:
        raise SQLParseError(f"The range of the column's sequence does not fit {new.name}")
    return replace(identity, options=replace(options, type=new, minimum=minimum, maximum=maximum))


def _build_type_change(context: Context, oid: int, value: Expression, new: DataType) -> TypeChange:
    """Return the steps that cast a value to a column's new type and find out whether that has altered it."""
    given = Column(UNCAST_VALUE_ID, "value", value.type)
    if value.type == new:
        return TypeChange(oid=oid, value=value, cast=given, is_altered=None)
    if new.kind in CHARACTER_KINDS:
        # The length is checked as in an INSERT, whereas a cast would cut the string.
        return TypeChange(oid=oid, value=value, cast=build_cast(context, given, TEXT), is_altered=None)
    texts = with_element(new, TEXT)
    if (
        context.has_postgres_profile
        and innermost(new).kind in CHARACTER_KINDS
        and with_element(value.type, TEXT) == texts
    ):
        # The length of an array's elements is checked by the implicit cast, again as in an INSERT.
        cast = build_cast(context, build_cast(context, given, texts), new, is_implicit=True)
        return TypeChange(oid=oid, value=value, cast=cast, is_altered=None)
    is_altered = None
    if innermost(new).kind not in JSON_TEXT_KINDS and registry.can_cast(new, value.type, explicit=True):
        # A value was altered if casting it back does not give the original.
        back = build_cast(context, Column(oid, "value", new), value.type, is_try=True)
        is_altered = Call("op_is_distinct_from", (back, given), BOOLEAN)
    return TypeChange(oid=oid, value=value, cast=build_cast(context, given, new), is_altered=is_altered)


def _moves_rows(target: TableDefinition, column: ColumnDefinition, value: Expression) -> bool:
    """Return True if the new values of a column can change the ids or the shards of rows.

    Each new shard computes these for itself, and they must not change with an UPDATE. Raise UnsupportedFeature if the
    USING expression does not guarantee that.
    """
    key = {*target.primary_key, target.clustered_by}
    if column.name not in key:
        return False
    check_key_column(target, column.name)
    if is_volatile(value) or column_ids(value) - {known.oid for known in target.columns if known.name in key}:
        raise UnsupportedFeature(
            f'The new value of the key column "{column.name}" must depend only on the columns of the key'
        )
    source = value.argument if isinstance(value, Cast) and value.type.is_integer else value
    is_itself = isinstance(source, Column) and source.id == column.oid
    return not (is_itself and column.type.is_integer and column_at(target, (column.name,)).type.is_integer)
