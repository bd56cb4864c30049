"""Analyzes the targets of writes: column lists, assignments and RETURNING.

The main question is whether to cast a value. ``SET x = 1.5`` casts it if the type of ``x`` was *declared*
(``cast_declared``). If the type was *inferred* from earlier values, the value stays *raw* (``keep_raw_value``), so that
the writer can widen the column or refuse the value instead of changing it. Start at ``analyze_assignment``.

In the expressions of a write, the id of a table column is its oid. The ids of system columns are in
``SYSTEM_COLUMN_IDS``.
"""

from __future__ import annotations

from collections.abc import Iterable

from cratepy.errors import (
    ColumnUnknown,
    ColumnValidation,
    ConversionError,
    Fault,
    GeneratedAlways,
    InvalidColumnName,
    RelationUnknown,
    SQLParseError,
    UnsupportedFeature,
)
from cratepy.model.catalog.cut_keys import WarningText
from cratepy.model.catalog.inferred_types import declared_type, is_declared_untyped, is_inferred_at
from cratepy.model.catalog.kept_conflicts import keeps_conflicts, without_keys
from cratepy.model.catalog.key_rules import is_made_by_keys
from cratepy.model.catalog.names import check_column_name
from cratepy.model.catalog.schema import SYSTEM_COLUMNS, ColumnDefinition, Keys, TableDefinition
from cratepy.model.catalog.sequences import SequenceDefinition
from cratepy.model.plan.expressions import Column, Expression, Literal, Parameter, strip_casts
from cratepy.model.plan.relations import Item, OutputColumn
from cratepy.model.plan.walk import column_ids, referenced_columns
from cratepy.model.settings.session_settings import TRANSACTIONS
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.ddl.sequences import find_assigned_sequence
from cratepy.sql.analyze.expression import stored_expressions
from cratepy.sql.analyze.expression.assignment_casts import apply_assignment_cast
from cratepy.sql.analyze.expression.coercion import (
    cast_to,
    default_to_any_json,
    keep_key_digits,
    read_key_as_array,
    to_exact_numeric,
)
from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer
from cratepy.sql.analyze.expression.key_numbers import restore_key_value
from cratepy.sql.analyze.expression.key_types import converts_keys, needs_text_key, remove_key_types
from cratepy.sql.analyze.expression.key_values import reals_as_doubles, to_key_value
from cratepy.sql.analyze.expression.literals import expand_quoted_path
from cratepy.sql.analyze.expression.naming import format_syntax_node, item_name
from cratepy.sql.analyze.expression.postgres_casts import decimals_as_doubles
from cratepy.sql.analyze.expression.scales import show_scales
from cratepy.sql.analyze.expression.storable import check_storable
from cratepy.sql.analyze.expression.timestamp_precision import keep_micros
from cratepy.sql.analyze.query.scope import Scope, TableSource
from cratepy.sql.analyze.similar_names import unknown_column
from cratepy.sql.parse import tree
from cratepy.types.cast_rules import common_type
from cratepy.types.data_types import (
    ANY_JSON,
    BIGINT,
    DATETIME_KINDS,
    DOUBLE,
    LONG_INTEGER,
    NUMERIC,
    TEXT,
    UNDEFINED,
    DataType,
    TypeKind,
    array_of,
    innermost,
    is_undetermined,
    with_element,
    with_micros,
)
from cratepy.types.numeric_keys import (
    LONG_NUMBER,
    decode_exactly,
    find_rounded_fraction,
    has_numeric_keys,
    quote_long_numbers,
)
from cratepy.types.object_numbers import TYPED_NUMBER_KINDS
from cratepy.types.zoned_casts import depends_on_zone


def highest_oid(table: TableDefinition) -> int:
    """Return an upper bound on the table's column oids, including the next one to be assigned."""
    return max([table.next_column_oid, *(column.oid for column in table.columns)])


def target_names(table: TableDefinition, columns: tuple[tree.Node, ...]) -> tuple[str, ...]:
    """Validate the column list of a write, and return its names. An empty list means all columns, in table order."""
    if not columns:
        return tuple(column.name for column in table.columns)
    targets: list[str] = []
    for node in columns:
        if not isinstance(node, tree.Name) or len(node.parts) != 1:
            raise UnsupportedFeature(f"Cannot insert into part of a column: {format_syntax_node(node)}")
        name = node.parts[0]
        if name in SYSTEM_COLUMNS:
            raise InvalidColumnName(f'"{name}" Cannot write to system column')
        if name in targets:
            raise SQLParseError(f'column "{name}" specified more than once', fault=Fault.DUPLICATE_COLUMN)
        if table.column(name) is None:
            check_new_column(table, name)
        targets.append(name)
    return tuple(targets)


def check_new_column(table: TableDefinition, name: str) -> None:
    """Raise ColumnUnknown or InvalidColumnName if a write may not add this column to the table dynamically."""
    if table.column_policy == "strict":
        raise unknown_column(name, (column.name for column in table.columns))
    check_column_name(name)


def dynamic_type(kind: DataType) -> DataType:
    """Return the type of a column that is added dynamically for an expression of type ``kind``.

    Integer types become bigint, and real becomes double precision. A numeric without a declared precision becomes
    numeric(38) if it is known to be a whole number that fits, and double precision otherwise. Strings become text. The
    result is undefined if only the values can decide. Raise UnsupportedFeature for a type that cannot be stored or has
    to be declared.
    """
    if kind.kind == TypeKind.ARRAY:
        assert kind.element is not None
        element = dynamic_type(kind.element)
        return UNDEFINED if element.kind == TypeKind.UNDEFINED else array_of(element)
    if kind.is_integer:
        return BIGINT
    if kind.kind == TypeKind.NUMERIC and kind.precision is None:
        is_whole = kind.bounds is not None and kind.bounds[1] == 0
        return LONG_INTEGER if is_whole and common_type(kind, LONG_INTEGER) == LONG_INTEGER else DOUBLE
    if kind.kind == TypeKind.REAL:
        return DOUBLE
    if kind.kind in (TypeKind.TEXT, TypeKind.CHARACTER):
        return TEXT
    if kind.kind in (TypeKind.UNDEFINED, TypeKind.OBJECT):
        # The fields of an object are inferred from its values.
        return UNDEFINED
    if kind.kind in (TypeKind.BYTEA, TypeKind.JSON, TypeKind.JSONB) or kind.named is not None:
        raise UnsupportedFeature(f"A column of type `{kind.name}` has to be declared")
    check_storable(kind)
    return kind


def has_fraction(expression: Expression) -> bool:
    """Return True if the expression is numeric and its value may have a fractional part."""
    if isinstance(expression, Literal) and isinstance(expression.value, float):
        return not expression.value.is_integer()
    element = innermost(expression.type)
    return element.is_numeric and not element.is_integer


def needs_zone(context: Context, source: DataType, inferred: DataType) -> bool:
    """Return True if values for a column of an inferred type must be cast first, because the writer works in UTC."""
    is_typed = innermost(source).kind != TypeKind.UNDEFINED and innermost(inferred).kind == TypeKind.TIMESTAMPTZ
    return context.zone is not None and is_typed and depends_on_zone(source, inferred)


def keep_raw_value(context: Context, expression: Expression, inferred: DataType) -> Expression:
    """Prepare a value for a column or key whose type is ``inferred``, without casting it.

    The writer checks each value. An untyped parameter is described to the client as having the inferred type.
    """
    if innermost(inferred).has_micros:
        expression = keep_micros(context, expression)
    if needs_zone(context, expression.type, inferred):
        expression = cast_to(context, expression, with_micros(inferred))
    if is_time_for_text(expression.type, inferred):
        return cast_to(context, keep_micros(context, expression), inferred)
    if isinstance(expression, Parameter):
        if not (innermost(inferred).has_micros or innermost(expression.type).has_micros):
            context.parameters_for_inferred_types.add(expression.index)  # A raw integer would be milliseconds.
        if expression.type.kind != TypeKind.UNDEFINED:
            return expression
        if innermost(inferred).kind == TypeKind.NUMERIC:
            inferred = with_element(inferred, NUMERIC)  # A decoder would round to the column's digits.
        if innermost(inferred).is_timestamp and not innermost(inferred).has_micros:
            return context.infer_parameter_type(expression, inferred)  # A cast may round.
        return cast_to(context, expression, inferred)
    if isinstance(expression, Literal) and expression.written is not None and inferred.kind == TypeKind.NUMERIC:
        return to_exact_numeric(expression)
    expression = decimals_as_doubles(context, default_to_any_json(expression))
    return remove_key_types(context, expression, UNDEFINED, is_stored=True)


def is_time_for_text(source: DataType, inferred: DataType) -> bool:
    """Return True if times go to an inferred text. The plan casts them, because the writer would only see numbers."""
    return innermost(source).kind in DATETIME_KINDS and with_element(source, TEXT) == inferred


def cast_declared(
    context: Context,
    expression: Expression,
    column: ColumnDefinition,
    kind: DataType,
    keys: Keys = (),
    *,
    table: TableDefinition,
) -> Expression:
    """Cast the expression to ``kind``, the type at ``keys`` of the column, except for keys with inferred types.

    The values of those keys are left as they are. If the table keeps conflicts (values that do not fit their key's
    type), the writer decides about the declared keys of a parameter, and of a constant that cannot be cast.
    """
    if expression.type == kind and not isinstance(expression, Parameter | Literal):
        return expression
    expression = apply_assignment_cast(context, expression, kind)
    declared = declared_type(column, kind, keys)
    if innermost(kind).kind == TypeKind.OBJECT and isinstance(expression, Literal):
        _warn_of_rounding(context, expression.value if expression.type == TEXT else expression.written, declared)
    if innermost(kind).kind == TypeKind.OBJECT and isinstance(given := strip_casts(expression), Parameter):
        context.lossy_parameters[given.index] = declared
    expression = remove_key_types(context, keep_key_digits(context, expression, kind), kind, declared, is_stored=True)
    if isinstance(expression, Literal):
        if declared != kind or keeps_conflicts(table):  # The cast may then not know the numeric keys.
            if expression.type == TEXT and expression.value is not None and has_numeric_keys(kind):
                expression = Literal(quote_long_numbers(expression.value, kind), TEXT)
        try:
            return cast_to(context, expression, declared)
        except ConversionError:
            if not keeps_conflicts(table):
                raise
            return cast_to(context, expression, without_keys(declared))
    if isinstance(expression, Parameter) and keeps_conflicts(table):
        return cast_to(context, expression, without_keys(declared))
    return cast_to(context, expression, declared)


def _warn_of_rounding(context: Context, written: str | None, declared: DataType) -> None:
    """Warn if the JSON text of a constant has a fraction that loses digits because its key is not declared."""
    data = (written or "").encode(errors="replace")
    if LONG_NUMBER.search(data) and (number := find_rounded_fraction(decode_exactly(data), declared)) is not None:
        warning = f"A long fraction is stored as {float(number)}. Declare its key as NUMERIC to keep all digits"
        context.notices.append(WarningText(warning))


def _convert_for_new_target(
    context: Context, value: Expression, column: ColumnDefinition | None, keys: Keys
) -> Expression:
    """Prepare a value for a column or key without a type. Unless it is IGNORED, it takes the value's type."""
    if keys and isinstance(value, Literal):
        _warn_of_rounding(context, value.written, UNDEFINED)
    owner = UNDEFINED if column is None else column.type
    for key in keys:
        if (inner := innermost(owner).field(key)) is None:
            break
        owner = inner
    place = ANY_JSON if innermost(owner).has_untyped_keys else UNDEFINED
    element = innermost(value.type)
    if place != ANY_JSON and element.kind == TypeKind.NUMERIC and dynamic_type(element) == DOUBLE:
        return cast_to(context, value, dynamic_type(value.type))  # A whole quotient must not make a key of integers.
    if keys and element.kind in (*TYPED_NUMBER_KINDS, TypeKind.BYTEA) and converts_keys(context):
        if place == ANY_JSON or element.precision is None or not needs_text_key(context, keys[-1], element):
            return to_key_value(context, value)
    return cast_to(context, remove_key_types(context, value, place, is_stored=True), dynamic_type(value.type))


def _keys_of(target: tree.Node) -> Keys:
    """Return the keys of objects in the left side of an assignment, without the indexes of arrays."""
    if not isinstance(target, tree.Subscript):
        return ()
    return (*_keys_of(target.base), *((target.index.value,) if isinstance(target.index, tree.StringLiteral) else ()))


def analyze_assignment(
    context: Context,
    table: TableDefinition,
    a: ExpressionAnalyzer,
    target: tree.Node,
    node: tree.Node,
    *,
    may_change_key: bool = False,
) -> Item:
    """Analyze ``column = value`` or ``o['a'] = value`` into an item that is named by the assigned path.

    The value is cast to the target's declared type. It is not cast to a type that was inferred from data, and a new
    column or key takes its type from the value. Raise an error if the target may not be updated. With
    ``may_change_key``, a whole column of the primary key may. With transactions, so may all that places a row.
    """
    if isinstance(target, tree.Name) and table.column(target.parts[-1]) is None:
        target = expand_quoted_path(target) or target
    name, kind, column = _resolve_assignment_target(table, target)
    if column is not None:
        if context.session.settings.get(TRANSACTIONS) != "on":
            if not (may_change_key and name == column.name and name in table.primary_key):
                _check_stays_on_shard(table, column.name, name)
            _check_stays_in_partition(table, column.name, name, _keys_of(target))
        is_always = column.identity is not None and column.identity.kind == "always"
        if is_always and not isinstance(node, tree.DefaultKeyword):
            raise GeneratedAlways(f'Column "{name}" is GENERATED ALWAYS, and can only be updated to DEFAULT')
        if name == column.name and (sequence := find_assigned_sequence(context, table, column, node)) is not None:
            number = Column(context.next_id(), "nextval", BIGINT)
            context.drawn_columns[number.id] = sequence
            return Item(context.next_id(), name, cast_to(context, number, kind))
    if isinstance(node, tree.DefaultKeyword):
        return Item(context.next_id(), name, _analyze_assigned_default(context, table, name, kind))
    expression = a.analyze(node)
    keys = _keys_of(target)
    if keys and is_undetermined(kind):
        expression = restore_key_value(context, expression)
    is_inferred = column is not None and is_inferred_at(column, keys)
    if (is_inferred and not is_undetermined(kind) and innermost(kind).kind != TypeKind.OBJECT) or (
        is_undetermined(kind) and not keys and innermost(expression.type).kind == TypeKind.NUMERIC
    ):
        if keys and innermost(kind) in (BIGINT, DOUBLE):
            expression = reals_as_doubles(context, expression)
        return Item(context.next_id(), name, keep_raw_value(context, expression, kind))
    if is_undetermined(kind):
        if kind.element and not keys and isinstance(expression, Parameter) and expression.type == TEXT:
            # An argument with mixed elements is planned as text. The writer chooses its type, as for an INSERT.
            return Item(context.next_id(), name, keep_raw_value(context, expression, UNDEFINED))
        return Item(context.next_id(), name, _convert_for_new_target(context, expression, column, keys))
    try:
        cast = (
            cast_to(context, expression, kind)
            if column is None
            else cast_declared(context, expression, column, kind, keys, table=table)
        )
    except SQLParseError as error:
        if error.fault is Fault.WRONG_LENGTH:
            raise
        raise ColumnValidation(
            f"Validation failed for {name}: Cannot cast expression `{format_syntax_node(node)}` of type "
            f"`{expression.type.name}` to `{kind.name}`",
            fault=Fault.INVALID_VALUE if isinstance(error, ConversionError) else Fault.NO_ASSIGNMENT,
        ) from error
    return Item(context.next_id(), name, cast)


def list_drawn_columns(context: Context, assignments: Iterable[Item]) -> tuple[tuple[int, SequenceDefinition], ...]:
    """Return the ids of the columns that stand for ``nextval`` in these assignments, each with its sequence."""
    read = column_ids(*(item.expression for item in assignments)) if context.drawn_columns else ()
    return tuple((key, sequence) for key, sequence in context.drawn_columns.items() if key in read)


def _analyze_assigned_default(context: Context, table: TableDefinition, path: str, kind: DataType) -> Expression:
    """Return the value of ``SET path = DEFAULT`` for a column or key of this type."""
    defaults = {column.name: column.default_sql for column in table.columns}
    defaults |= {part.path: part.sql for part in table.part_defaults if not part.is_generated}
    sql = defaults.get(path)
    if sql is not None:
        return stored_expressions.default_expression(context, sql, kind)
    return Literal({} if is_made_by_keys(table, path) and kind.kind == TypeKind.OBJECT else None, kind)


def _check_stays_on_shard(table: TableDefinition, name: str, shown: str) -> None:
    """Raise ColumnValidation if the assignment would change a primary key or routing column.

    ``name`` is the top-level column, and ``shown`` is the assigned path: that column or one of its sub-columns.
    """
    if any(_assignment_changes_key(name, shown, key) for key in table.primary_key):
        raise ColumnValidation(
            f"Validation failed for {name}: Updating a primary key is not supported in ON CONFLICT, MERGE or WITH, or "
            "inside an object. Insert the row with its new key and delete the old one"
        )
    if table.clustered_by is not None and _assignment_changes_key(name, shown, table.clustered_by):
        raise ColumnValidation(f"Validation failed for {name}: Updating a clustered-by column is not supported")


def _check_stays_in_partition(table: TableDefinition, name: str, shown: str, keys: Keys) -> None:
    """Raise ColumnValidation if the assignment would change a partition column, or a value that it is generated from.

    Other ``keys`` of the same object may change. The writer then computes the partition again, and compares it.
    """
    if any(_assignment_changes_key(name, shown, key) for key in table.partitioned_by):
        raise ColumnValidation(f"Validation failed for {name}: Updating a partitioned-by column is not supported")
    assigned = (name, *keys)
    for key in table.partitioned_by:
        column = table.column(key)
        if column is None or column.generated_sql is None:
            continue
        sources = stored_expressions.referenced_paths(column.generated_sql)
        if any(source[: len(assigned)] == assigned[: len(source)] for source in sources):
            raise ColumnValidation(
                f"Validation failed for {name}: Updating a column which is referenced in a partitioned by "
                "generated column "
                "expression is not supported"
            )


def _assignment_changes_key(name: str, shown: str, key: str) -> bool:
    """Return True if assigning to the path ``shown`` changes ``key``: they are equal, or one contains the other."""
    return name == key or shown == key or key.startswith(f"{shown}[") or shown.startswith(f"{key}[")


def _resolve_assignment_target(
    table: TableDefinition, target: tree.Node
) -> tuple[str, DataType, ColumnDefinition | None]:
    """Resolve the left side of an assignment to its path, its type and its top-level column.

    The column is None if a dynamic table does not have it yet.
    """
    path: list[tree.Node] = []
    node = target
    while isinstance(node, tree.Subscript):
        path.insert(0, node.index)
        node = node.base
    if not isinstance(node, tree.Name):
        raise SQLParseError(f"Cannot assign to {format_syntax_node(target)}")
    name = node.parts[-1]
    if name in SYSTEM_COLUMNS:
        raise ColumnValidation(f"Validation failed for {name}: Updating a system column is not supported")
    column = table.column(name)
    if column is None:
        check_new_column(table, name)
    kind, shown = UNDEFINED if column is None else column.type, name
    for index in path:
        if isinstance(index, tree.StringLiteral):
            if kind.kind == TypeKind.ARRAY:
                raise SQLParseError("Updating fields of object arrays is not supported")
            if kind.kind not in (TypeKind.OBJECT, TypeKind.UNDEFINED):
                raise ColumnUnknown(f"Column {format_syntax_node(target)} unknown")
            part = kind.field(index.value)
            if part is None and kind.policy == "strict":
                raise ColumnUnknown(f"Column {format_syntax_node(target)} unknown")
            kind = part if part is not None else UNDEFINED
            escaped = index.value.replace("'", "''")
            shown += f"['{escaped}']"
        elif (
            isinstance(index, tree.NumberLiteral)
            and index.text.removeprefix("-").isdigit()
            and kind.kind in (TypeKind.ARRAY, TypeKind.UNDEFINED)
        ):
            if float(index.text) < 1:
                raise UnsupportedFeature("Updating arrays with indexes <= 0 is not supported")
            kind = UNDEFINED if kind.element is None else kind.element
            shown += f"[{index.text}]"
        else:
            raise SQLParseError(f"Cannot assign to {format_syntax_node(target)}")
    return shown, kind, column


def returning_items(
    context: Context, items: tuple[tree.SelectItem, ...], source: TableSource, joined: Scope | None = None
) -> tuple[Item, ...]:
    """Analyze the items of RETURNING. They refer to the table's columns by oid.

    ``joined`` also has the tables of FROM or USING. It applies only to an item that needs them, because ``*`` and a
    name that both sides have stand for the changed table in earlier releases.
    """
    found: list[Item] = []
    for item in items:
        try:
            found += _analyze_returned(context, item, source, Scope(sources=[source]))
        except ColumnUnknown, RelationUnknown, SQLParseError:
            if joined is None:
                raise
            found += _analyze_returned(context, item, source, joined)
    if context.session.settings.get(TRANSACTIONS) == "on":
        if any(column.name == "_seq_no" for column in referenced_columns(found).values()):
            raise UnsupportedFeature("RETURNING _seq_no is not supported with transactions: the commit assigns it")
    return tuple(found)


def _analyze_returned(context: Context, item: tree.SelectItem, source: TableSource, scope: Scope) -> list[Item]:
    if isinstance(item.expression, tree.Star):
        return [Item(context.next_id(), name, column) for name, column in scope.expand_star(item.expression.qualifier)]
    name = item.alias if item.alias is not None else item_name(item.expression, is_postgres=context.is_postgres)
    value = ExpressionAnalyzer(context, scope, clause="RETURNING").analyze(item.expression)
    if is_undetermined(value.type) and _reads_untyped_array(value, source):
        # A driver learns the result's type before the write types the column. Text can show any element.
        value = cast_to(context, value, with_element(value.type, TEXT))
    elif is_undetermined(value.type):  # The write itself may give a key its first value.
        value = default_to_any_json(value) if value.type.element is None else read_key_as_array(context, value)
    return [Item(context.next_id(), name, show_scales(context, value))]


def _reads_untyped_array(value: Expression, source: TableSource) -> bool:
    """Return True if an item of RETURNING reads a declared ``ARRAY(UNDEFINED)`` that has no type yet."""
    assert isinstance(source.definition, TableDefinition)
    read = column_ids(value)
    return any(column.oid in read and is_declared_untyped(column) for column in source.definition.columns)


def returned_columns(items: tuple[Item, ...]) -> tuple[OutputColumn, ...] | None:
    """Return the output columns of a RETURNING clause, or None if there is no such clause."""
    return tuple(OutputColumn(item.id, item.name, item.expression.type) for item in items) if items else None
