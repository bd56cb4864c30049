"""Analyzes the type and the DEFAULT of a column or sub-column, and finds and replaces columns in a definition."""

from __future__ import annotations

import contextlib

from msgspec.structs import replace

from cratepy.errors import ColumnUnknown, CrateError, SQLParseError, UnsupportedFeature
from cratepy.limits import ARRAY_DEPTH_MAX
from cratepy.model.catalog.cut_keys import WarningText
from cratepy.model.catalog.full_text import subcolumn_path
from cratepy.model.catalog.inferred_types import is_declared_untyped
from cratepy.model.catalog.names import quoted_name
from cratepy.model.catalog.schema import ColumnDefinition, TableDefinition
from cratepy.model.catalog.stored_compatibility import ZONED_DEFAULTS_REVISION
from cratepy.model.catalog.table_text import type_text
from cratepy.model.plan.expressions import Expression
from cratepy.model.plan.plans import ScriptPlan
from cratepy.model.settings.session_settings import RESTORE
from cratepy.plan_analysis.volatility import is_immutable
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.ddl.sequences import nextval_sequence
from cratepy.sql.analyze.expression.coercion import cast_to, resolve_type_name
from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer
from cratepy.sql.analyze.expression.inexact_values import warn_of_collations, warn_of_precision
from cratepy.sql.analyze.expression.storable import check_storable
from cratepy.sql.analyze.expression.stored_expressions import (
    as_written,
    parse_stored_sql,
    referenced_column_names,
    to_stored_sql,
)
from cratepy.sql.analyze.expression.stored_times import fix_expression_times
from cratepy.sql.analyze.query.scope import Scope
from cratepy.sql.analyze.similar_names import unknown_column
from cratepy.sql.analyze.view_binding import walk_syntax
from cratepy.sql.parse import statement_tree, tree
from cratepy.types.data_types import (
    NUMERIC,
    TEXT,
    UNDEFINED,
    DataType,
    Field,
    TypeKind,
    array_of,
    innermost,
    object_of,
    with_element,
)
from cratepy.types.time_zones import TimeZone, require_zone


def resolve_column_type(context: Context, written: statement_tree.ColumnDef) -> DataType:
    """Resolve the declared type of a column.

    Raise SQLParseError or UnsupportedFeature if it is missing or not storable.
    """
    if written.type is None:
        raise SQLParseError(
            f"Column [{written.name}]: data type needs to be provided or column should be defined as a generated "
            "expression"
        )
    result = resolve_type_name(context, _without_undefined(context, written.name, written.type))
    check_storable(object_of((Field(written.name, result),)) if written.path and _is_open(result) else result)
    if _is_open(result):
        context.require("A NUMERIC column without a precision")
    warn_of_collations(context, [written.collation])
    warn_of_precision(context, written.type, result)
    if context.dump_mode == RESTORE and _is_open(result):
        context.notices.append(
            f"Column {written.name} is a NUMERIC without a precision, which keeps no trailing zeros after the point"
        )
    return result


def find_untyped_arrays(node: statement_tree.CreateTableNode) -> dict[str, DataType]:
    """Return the types of the columns that are declared as ``ARRAY(UNDEFINED)``, and wait for their first elements.

    A column is not among them if a rule, an index or an expression of the table needs to know its type.
    """
    untyped = [column for column in node.columns if column.type and column.type.name == "undefined"]
    used = _find_used_columns(node) if untyped else set()
    found = {}
    for column in untyped:
        assert column.type is not None
        has_rules = column.default or column.generated or column.is_primary_key or column.index == "fulltext"
        if 0 < column.type.depth <= ARRAY_DEPTH_MAX and not (has_rules or column.uniques or column.name in used):
            found[column.name] = UNDEFINED
            for _ in range(column.type.depth):
                found[column.name] = array_of(found[column.name])
    return found


def plan_array_types(
    context: Context, node: statement_tree.AlterTableNode | statement_tree.CreateIndexNode, text: str
) -> ScriptPlan | None:
    """Return a script that first makes text of the declared ``ARRAY(UNDEFINED)`` columns that a new rule uses.

    That is the rule of ``find_untyped_arrays``. Return None if the statement, whose text is given, needs none.
    """
    used = _find_used_columns(node)
    if isinstance(node, statement_tree.CreateIndexNode):
        name, needs_types = node.table, node.is_unique
    else:
        name, needs_types = node.name, node.action in ("add", "add_check", "add_unique", "set_default")
        used.update(path[0] for path in node.paths)
    if not (needs_types and used and isinstance(table := context.catalog.find(name), TableDefinition)):
        return None
    head = f"ALTER TABLE {quoted_name(table.name.schema, table.name.name)} ALTER COLUMN"
    changes = [
        f"{head} {quoted_name(column.name)} TYPE {type_text(with_element(column.type, TEXT), 0, '', {}, {})}"
        for column in table.columns
        if column.name in used and is_declared_untyped(column)
    ]
    return ScriptPlan(texts=(*changes, text), are_independent=False) if changes else None


def _find_used_columns(node: statement_tree.Statement) -> set[str]:
    """Return the names that the expressions and the index keys of a statement refer to."""
    used = set[str]()
    for part in walk_syntax(node):
        match part:
            case tree.Name():
                used.add(part.parts[0])
            case statement_tree.IndexKeyNode(text=text) | statement_tree.CreateIndexNode(condition=text) if text:
                with contextlib.suppress(CrateError):  # The analysis of the index reports it.
                    used |= referenced_column_names(text)
    return used


def _without_undefined(context: Context, name: str, written: tree.TypeName) -> tree.TypeName:
    """Replace UNDEFINED, which CrateDB prints for a column or key that has only held NULL or ``[]``.

    Such a key is left undeclared, so that its first value decides its type. A key of a strict object has to be
    declared, and becomes text. So does a column, unless ``find_untyped_arrays`` returns it.
    """
    if written.name == "undefined":
        context.notices.append(f"{name} gets the type TEXT instead of UNDEFINED")
        return replace(written, name="text")
    if not written.columns:
        return written
    keys = []
    for key in written.columns:
        if key.type is None:
            keys.append(key)
            continue
        has_rules = key.default or key.generated or key.checks or key.is_nullable is False or key.is_primary_key
        if key.type.name != "undefined" or written.policy == "strict" or has_rules:
            keys.append(replace(key, type=_without_undefined(context, key.name, key.type)))
    return replace(written, columns=tuple(keys))


def is_declared_varchar(context: Context, written: tree.TypeName | None, kind: DataType) -> bool | None:
    """Return ``ColumnDefinition.is_varchar`` for a column of the type ``kind``, whose name was ``written``."""
    if written is None or innermost(kind) != TEXT or not context.target.has_declared_varchar:
        return None
    return written.name.lower() in ("varchar", "_varchar", "character varying")


def has_written_precision(context: Context, written: tree.TypeName | None, kind: DataType) -> bool | None:
    """Return ``ColumnDefinition.has_written_precision``. Only a session with PostgreSQL's compatibility records it."""
    if written is None or not (context.is_postgres and context.target.has_written_precisions):
        return None
    return bool(written.arguments) if innermost(kind).is_timestamp else None


def _is_open(kind: DataType) -> bool:
    """Return True for NUMERIC without a precision, and for arrays of it."""
    return innermost(kind) == NUMERIC


def analyze_default_sql(context: Context, name: str, default: tuple[tree.Node, str], kind: DataType) -> str:
    """Validate a column's DEFAULT, and return the SQL to store.

    Raise SQLParseError or UnsupportedFeature if invalid.
    """
    node, text = default
    if kind.kind == TypeKind.OBJECT:
        raise SQLParseError(f"Default values are not allowed for object columns: {name}")
    if (
        (kind.is_numeric or kind.kind == TypeKind.TEXT)
        and "[" not in name
        and (sequence := nextval_sequence(context, node))
    ):
        return sequence.default_sql
    a = ExpressionAnalyzer(context, Scope(), clause="DEFAULT")
    try:
        with as_written(context, text):
            expression = a.analyze(node)
    except ColumnUnknown as error:
        if error.subject is None:
            raise
        raise UnsupportedFeature(
            f"Cannot reference columns in DEFAULT expression of `{name}`. "
            f"Maybe you wanted to use a string literal with single quotes instead: '{error.subject}'"
        ) from error
    with as_written(context, text):
        cast_to(context, expression, kind)
        fixed = fix_expression_times(context, text, None, kind)
        _choose_zone(a, name, node if fixed == text else parse_stored_sql(fixed), kind)
    return to_stored_sql(context, fixed)


def _choose_zone(a: ExpressionAnalyzer, name: str, default: tree.Node, kind: DataType) -> None:
    """Mark a default such as ``current_date`` as following the zone of each session, or warn that it does not."""
    context = a.context
    if context.target.revision < ZONED_DEFAULTS_REVISION or (context.zone is None and not context.is_postgres):
        return

    def analyze(zone: TimeZone | None) -> Expression:
        with context.in_zone(zone):
            return cast_to(context, a.analyze(default), kind)

    try:
        # Any other zone shows whether the expression depends on it.
        in_utc, in_zone = analyze(None), analyze(context.zone or require_zone("+01:00"))
        if is_immutable(in_utc):
            in_utc, in_zone = context.fold([in_utc, in_zone])
    except CrateError:
        return  # The error counts only for a row that needs the default.
    if in_utc == in_zone:
        return
    follows = context.is_postgres and not is_immutable(in_utc) and context.adopts_revision(ZONED_DEFAULTS_REVISION)
    if not follows and context.zone is not None:
        context.notices.append(WarningText(f"The default of {name} is computed in UTC, unless it names a time zone"))


def column_at(table: TableDefinition, path: tuple[str, ...]) -> ColumnDefinition:
    """Return the top-level column at the path. Raise ColumnUnknown, or UnsupportedFeature for a sub-column."""
    column = table.column(path[0])
    if column is None:
        raise unknown_column(path[0], (column.name for column in table.columns))
    if len(path) > 1:
        raise UnsupportedFeature(f"Changing a part of an object column is not supported: {subcolumn_path(*path)}")
    return column


def with_column(table: TableDefinition, changed: ColumnDefinition) -> TableDefinition:
    """Return the definition with ``changed`` in place of the column that has the same oid."""
    return replace(table, columns=tuple(changed if known.oid == changed.oid else known for known in table.columns))
