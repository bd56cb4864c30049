"""Analyzes INSERT: casts its values or query to the column types, and adds defaults, generated columns and checks.

Start at ``analyze_insert``. The rows come in one of three forms: ``node.rows`` has plain literals by column (see
``literal_columns``), ``node.long_values`` a long VALUES list that is still text (see ``long_inserts``), and
``node.query`` any other VALUES list or a query.

The *targets* are the columns that get values. A value is cast to a *declared* type, but not to one that was *inferred*
from earlier data: 1.5 for an inferred bigint widens the column instead of losing its fraction.
"""

from __future__ import annotations

import functools
import itertools

import msgspec

from cratepy.errors import ColumnUnknown, Fault, NotNullViolation, SQLParseError, UnsupportedFeature
from cratepy.model.catalog.cut_keys import cut_inferred_warning, cut_key_warning, cuts_digits, has_finer_digits
from cratepy.model.catalog.inferred_types import declared_type, takes_raw_values, widen
from cratepy.model.catalog.schema import NEW_COLUMN_IDS, ColumnDefinition, TableDefinition
from cratepy.model.catalog.subcolumns import split_path
from cratepy.model.plan.expressions import Cast, Column, Expression, Literal, Parameter
from cratepy.model.plan.plans import ComputedValues, ConflictAction, InsertPlan
from cratepy.model.plan.relations import Item, OutputColumn, Project, Relation
from cratepy.model.settings.session_settings import TRANSACTIONS
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.ddl.sequences import (
    SequencesByColumn,
    SequenceTargets,
    extract_sequence_columns,
    omitted_sequence_columns,
)
from cratepy.sql.analyze.dml.conflict_subqueries import build_conflict_query
from cratepy.sql.analyze.dml.conflict_targets import find_arbiters
from cratepy.sql.analyze.dml.key_updates import may_move_rows
from cratepy.sql.analyze.dml.literal_columns import convert_literal_columns, needs_analysis, to_values_query
from cratepy.sql.analyze.dml.long_inserts import LongColumn, read_long_values
from cratepy.sql.analyze.dml.target_reads import check_deciding_reads, check_returning, note_target
from cratepy.sql.analyze.dml.targets import (
    analyze_assignment,
    cast_declared,
    dynamic_type,
    has_fraction,
    highest_oid,
    is_time_for_text,
    keep_raw_value,
    list_drawn_columns,
    needs_zone,
    returned_columns,
    returning_items,
    target_names,
)
from cratepy.sql.analyze.expression import stored_expressions
from cratepy.sql.analyze.expression.assignment_casts import apply_assignment_cast
from cratepy.sql.analyze.expression.coercion import NUMERIC_DIGITS_MAX, cast_to
from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer
from cratepy.sql.analyze.expression.key_types import remove_key_types
from cratepy.sql.analyze.expression.timestamp_precision import keep_micros
from cratepy.sql.analyze.query.queries import QueryRelation, analyze_query, build_values, cast_output
from cratepy.sql.analyze.query.scope import Scope
from cratepy.sql.analyzed_statements import AnalyzedInsert, AnalyzedQuery
from cratepy.sql.parse import statement_tree, tree
from cratepy.sql.parse.statement_tree import LongValues
from cratepy.types.cast_rules import stored_common_type
from cratepy.types.data_types import (
    UNDEFINED,
    DataType,
    Field,
    TypeKind,
    bounded_numeric,
    innermost,
    is_undetermined,
    with_element,
    with_micros,
)


def analyze_insert(
    context: Context, node: statement_tree.InsertNode, table: TableDefinition | None = None
) -> AnalyzedInsert:
    """Analyze an INSERT into the table that it names, or into ``table`` if the caller has resolved the name."""
    table = table or context.catalog.table(node.name, "INSERT")
    context.start_ids_above(highest_oid(table))
    note_target(context, table)
    if node.query is None and node.rows is None and node.long_values is None:
        given = tuple(tree.Name((column.name,)) for column in table.columns if column.generated_sql is None)
        row = (tree.DefaultKeyword(),) * len(given)
        node = msgspec.structs.replace(node, columns=given, query=tree.Query(tree.ValuesNode((row,))))
    targets = target_names(table, node.columns)
    if context.is_postgres and not node.columns:
        targets = targets[: _count_values(node)]
    if node.rows is not None and needs_analysis(context, [_target_type(table, name) for name in targets], node.rows):
        node = msgspec.structs.replace(node, rows=None, query=to_values_query(node.rows))
    long_columns = None
    if node.long_values is None:
        node, targets = _omit_generated_defaults(table, targets, node)
        node, numbered = extract_sequence_columns(context, table, targets, node)
    else:
        _check_width(table, targets, node.long_values.width, None)
        targets = targets[: node.long_values.width]
        sequences = SequenceTargets(context, table, targets)
        long_columns = _analyze_long_values(context, table, targets, node.long_values, sequences)
        targets, numbered = tuple(long_columns), sequences.finish(overrides_identity=node.overrides_identity)
    types = [_target_type(table, name) for name in targets]
    _check_key_given(table, (*targets, *numbered))
    rows = columns_data = None
    query: AnalyzedQuery | None = None
    computed: list[ComputedValues] = []
    if long_columns is not None:
        columns_data = tuple(column.values for column in long_columns.values())
        for index, (name, column) in enumerate(long_columns.items()):
            types[index] = _finish_long_column(context, table, name, column, numbered)
            computed += (ComputedValues(index, *run) for run in column.computed)
    elif node.rows is not None:
        _check_width(table, targets, len(node.rows.columns), None)
        targets, types = targets[: len(node.rows.columns)], types[: len(node.rows.columns)]
        columns_data = convert_literal_columns(context, table, targets, types, node.rows)
        # Kind "n" stands for numbers with a decimal point.
        types = [
            widen(kind) if "n" in kinds and _may_widen(table, name) else kind
            for name, kind, kinds in zip(targets, types, node.rows.kinds, strict=True)
        ]
    else:
        assert node.query is not None
        values, source = _plain_values(node.query), None
        if values is not None:
            width = len(values.rows[0])
            _check_width(table, targets, width, None)
            targets, types = targets[:width], types[:width]
            analyzer = ExpressionAnalyzer(context, Scope(with_names=context.with_names), clause="VALUES")
            rows = _analyze_rows(analyzer, table, targets, types, values)
            # Subqueries need the query path. A query has no DEFAULT, so it takes the analyzed rows.
            if analyzer.applies:
                has_default = any(isinstance(value, tree.DefaultKeyword) for row in values.rows for value in row)
                source, rows = build_values(context, rows, analyzer.applies) if has_default else None, None
        if rows is None:
            source = source or _analyze_source_query(context, types, node.query)
            if context.is_postgres and not node.columns and (width := len(source.columns)) < len(targets):
                targets, types = targets[:width], types[:width]  # Only now is the width of a * known.
                numbered = numbered | omitted_sequence_columns(context, table, targets)
                _check_key_given(table, (*targets, *numbered))
            query = _cast_source_query(context, table, targets, types, source)
            targets = targets[: len(query.columns)]
    if rows is not None:
        _check_key_values(table, targets, rows, numbered)
        rows, types = _infer_new_column_types(context, rows, types)
        types = [
            widen(kind) if _may_widen(table, name) and any(has_fraction(row[index]) for row in rows) else kind
            for index, (name, kind) in enumerate(zip(targets, types, strict=True))
        ]
    elif query is not None:
        types = [column.type for column in query.columns]
    added = tuple(
        Field(name, kind) for name, kind in zip(targets, types, strict=True) if _values_decide_type(table, name, kind)
    )
    conflict = conflict_query = None
    if node.conflict is not None:
        arbiters = find_arbiters(context, table, node.conflict, node.alias)
        conflict, conflict_query = _analyze_on_conflict(context, table, added, node.conflict, node.alias)
        moves_rows = context.session.settings.get(TRANSACTIONS) == "on" and may_move_rows(table, conflict.assignments)
        conflict = msgspec.structs.replace(
            conflict,
            arbiters=arbiters,
            moves_rows=moves_rows,
            drawn=list_drawn_columns(context, conflict.assignments),
            refuses_repeats=len(rows or ()) != 1 and _refuses_repeats(context, table, conflict),
        )
    _, inserted = stored_expressions.table_scope(context, table, node.alias)
    returning = returning_items(context, node.returning, inserted)
    if conflict is not None and conflict.assignments:
        check_returning(context, table, returning)
    else:  # The rows are the user's own, with their defaults.
        check_deciding_reads(context, table, inserted)
    plan = InsertPlan(
        table_uuid=table.uuid,
        table=table.name,
        table_columns=table.columns,
        primary_key=table.primary_key,
        targets=targets,
        rows=rows,
        columns_data=columns_data,
        computed=tuple(computed),
        conflict=conflict,
        returning=returning,
        defaults=stored_expressions.analyze_defaults(context, table, targets),
        generated=stored_expressions.analyze_generated(context, table),
        checks=stored_expressions.analyze_checks(context, table),
        new_columns=added,
        numbered=tuple(numbered.items()),
    )
    return AnalyzedInsert(
        plan=plan, query=query, conflict_query=conflict_query, columns=returned_columns(plan.returning)
    )


def _analyze_long_values(
    context: Context, table: TableDefinition, targets: tuple[str, ...], values: LongValues, sequences: SequenceTargets
) -> dict[str, LongColumn]:
    """Analyze a long VALUES list by target. A generated column for which every row says DEFAULT is left out."""
    a = ExpressionAnalyzer(context, Scope(), clause="VALUES")

    def analyze_value(name: str, kind: DataType, node: tree.Node, number: int) -> Expression:
        return _analyze_value(context, a, table, name, kind, sequences.extract(name, node), number)

    columns = {name: LongColumn(context, table, name, _target_type(table, name), analyze_value) for name in targets}
    read_long_values(values, list(columns.values()))
    sequences.given.update(name for name, column in columns.items() if not column.has_only_defaults)
    generated = {column.name for column in table.columns if column.generated_sql is not None}
    return {
        name: column for name, column in columns.items() if not (name in generated and column.has_only_defaults)
    } or columns


def _finish_long_column(
    context: Context, table: TableDefinition, name: str, column: LongColumn, numbered: SequencesByColumn
) -> DataType:
    """Check one target of a long VALUES list, and return the type of its values."""
    kind, expressions = _target_type(table, name), [expression for _, run in column.computed for expression in run]
    if name in table.primary_key and name not in numbered and column.values.count(None) > len(expressions):
        raise NotNullViolation("A primary key value must not be NULL", fault=Fault.NULL_KEY)
    if kind.kind == TypeKind.UNDEFINED and expressions:
        rows, (kind,) = _infer_new_column_types(context, tuple(zip(expressions, strict=True)), [kind])
        kept = (value for (value,) in rows)
        column.computed = [(places, list(itertools.islice(kept, len(places)))) for places, _ in column.computed]
    has_fractions = _may_widen(table, name) and (column.has_decimals or any(map(has_fraction, expressions)))
    return widen(kind) if has_fractions else kind


def _infer_new_column_types(
    context: Context, rows: tuple[tuple[Expression, ...], ...], types: list[DataType]
) -> tuple[tuple[tuple[Expression, ...], ...], list[DataType]]:
    """Infer one type for each new column, and return the rows and the column types.

    A type stays undefined if only the runtime values can decide it. The values are not cast to the inferred type.
    """
    indexes = [index for index, kind in enumerate(types) if kind.kind == TypeKind.UNDEFINED]
    if not indexes:
        return rows, types
    types = list(types)
    for index in indexes:
        given = [_keep_written_digits(context, row[index]).type for row in rows]
        if not any(map(_is_unconstrained_numeric, given)):
            types[index] = functools.reduce(stored_common_type, map(dynamic_type, given))
    return tuple(
        tuple(
            keep_raw_value(context, value, types[index]) if index in indexes else value
            for index, value in enumerate(row)
        )
        for row in rows
    ), types


def _keep_written_digits(context: Context, value: Expression) -> Expression:
    """Give microseconds to a value for a new column if it is a timestamp parameter, or a constant that has some."""
    written = value.argument if isinstance(value, Cast) else value
    has_digits = has_finer_digits([written.value]) if isinstance(written, Literal) else isinstance(written, Parameter)
    return keep_micros(context, value) if has_digits and context.target.has_microseconds else value


def _plain_values(query: tree.Query) -> tree.ValuesNode | None:
    """Return the query's VALUES list if it has no WITH, ORDER BY, LIMIT or OFFSET, and otherwise None."""
    if isinstance(query.body, tree.ValuesNode) and not (
        query.with_items or query.order_by or query.limit or query.offset
    ):
        return query.body
    return None


def _count_values(node: statement_tree.InsertNode) -> int | None:
    """Return the number of values in the first row of an INSERT, or None if only the analysis can tell."""
    if node.long_values is not None:
        return node.long_values.width
    if node.rows is not None:
        return len(node.rows.columns)
    first: object = node.query
    while isinstance(first, tree.Query | tree.SetNode):
        first = first.body if isinstance(first, tree.Query) else first.left
    if isinstance(first, tree.ValuesNode):
        return len(first.rows[0])
    if not isinstance(first, tree.Select):
        return None
    may_expand = any(isinstance(item.expression, tree.Star | tree.FieldOf) for item in first.items)
    return None if may_expand else len(first.items) or None


def _omit_generated_defaults(
    table: TableDefinition, targets: tuple[str, ...], node: statement_tree.InsertNode
) -> tuple[statement_tree.InsertNode, tuple[str, ...]]:
    """Return the INSERT and its targets without the generated columns for which every row says DEFAULT."""
    generated = {column.name for column in table.columns if column.generated_sql is not None}
    values = _plain_values(node.query) if generated and node.query is not None else None
    if node.query is None or values is None or {len(row) for row in values.rows} != {len(targets)}:
        return node, targets
    kept = [
        index
        for index, name in enumerate(targets)
        if name not in generated or not all(isinstance(row[index], tree.DefaultKeyword) for row in values.rows)
    ]
    if len(kept) in (0, len(targets)):
        return node, targets
    rows = tree.ValuesNode(tuple(tuple(row[index] for index in kept) for row in values.rows))
    query = msgspec.structs.replace(node.query, body=rows)
    return msgspec.structs.replace(node, query=query), tuple(targets[index] for index in kept)


def _target_type(table: TableDefinition, name: str) -> DataType:
    """Return a target column's type. It is undefined if the column is new, or has only held ``[]`` so far."""
    column = table.column(name)
    return UNDEFINED if column is None or is_undetermined(column.type) else column.type


def _is_inferred(table: TableDefinition, name: str) -> bool:
    """Return True if the column's type was inferred from data, not declared, and values reach it without a cast.

    Return False if the column does not exist.
    """
    column = table.column(name)
    return column is not None and column.is_inferred and takes_raw_values(column)


def _may_widen(table: TableDefinition, name: str) -> bool:
    """Return True if the column has an integer type inferred from data, which a fractional value would widen."""
    return _is_inferred(table, name) and innermost(_target_type(table, name)).is_integer


def _is_unconstrained_numeric(kind: DataType) -> bool:
    """Return True for a numeric without precision. Only the values show which storable type can hold them."""
    return innermost(kind).kind == TypeKind.NUMERIC and innermost(kind).precision is None


def _values_decide_type(table: TableDefinition, name: str, kind: DataType) -> bool:
    """Return True if the inserted values, of type ``kind``, decide the column's type.

    They do if the column has no type yet, or if its type was inferred from earlier data and differs from ``kind``.
    """
    known = _target_type(table, name)
    return known.kind == TypeKind.UNDEFINED or (_is_inferred(table, name) and kind != known)


def _check_width(table: TableDefinition, targets: tuple[str, ...], width: int, sources: tuple[str, ...] | None) -> None:
    """Raise SQLParseError unless there are as many values as target columns.

    If the targets are all columns of the table, VALUES may omit trailing generated columns. ``sources`` holds the
    column names of an INSERT's query, and is None for VALUES.
    """
    is_all = targets == tuple(column.name for column in table.columns)
    if width == len(targets) or (
        is_all and width < len(targets) and sources is None and width > 0 and _rest_is_generated(table, width)
    ):
        return
    shown = ", ".join(sources if sources is not None else tuple(f"col{i + 1}" for i in range(width)))
    raise SQLParseError(
        f"Number of target columns ({', '.join(targets)}) of insert statement doesn't match number of source columns "
        f"({shown})"
    )


def _rest_is_generated(table: TableDefinition, width: int) -> bool:
    """Return True if all columns after the first ``width`` are generated, so that VALUES may omit them."""
    return all(column.generated_sql is not None for column in table.columns[width:])


def _check_key_given(table: TableDefinition, targets: tuple[str, ...]) -> None:
    """Raise SQLParseError if a primary key column is omitted, has no default and is not generated."""
    for name in (*table.primary_key, *((table.clustered_by,) if table.clustered_by else ())):
        column = table.column(name)
        base = name if column is not None else split_path(name)[0]
        is_computed = any(part.path == name for part in table.part_defaults)
        if column is None and base not in targets and name in table.primary_key and not is_computed:
            raise SQLParseError(f"Column `{name}` is required but is missing from the insert statement")
        if name in targets or column is None or column.default_sql is not None or column.generated_sql is not None:
            continue
        if name in table.primary_key:
            raise SQLParseError(f"Column `{name}` is required but is missing from the insert statement")


def _check_key_values(
    table: TableDefinition,
    targets: tuple[str, ...],
    rows: tuple[tuple[Expression, ...], ...],
    numbered: SequencesByColumn,
) -> None:
    """Raise NotNullViolation if a row has a NULL literal for a primary key column without a sequence."""
    for name in table.primary_key:
        if name in targets and name not in numbered:
            index = targets.index(name)
            for row in rows:
                if isinstance(row[index], Literal) and row[index].value is None:  # type: ignore[union-attr]
                    raise NotNullViolation("A primary key value must not be NULL", fault=Fault.NULL_KEY)


def _analyze_rows(
    a: ExpressionAnalyzer,
    table: TableDefinition,
    targets: tuple[str, ...],
    types: list[DataType],
    values: tree.ValuesNode,
) -> tuple[tuple[Expression, ...], ...]:
    """Analyze the rows of a VALUES list, and cast each value for its target."""
    width = len(values.rows[0])
    if any(len(row) != width for row in values.rows):
        raise SQLParseError("VALUES lists must all be the same length")
    rows: list[tuple[Expression, ...]] = []
    for number, row in enumerate(values.rows, 1):
        rows.append(
            tuple(
                _analyze_value(a.context, a, table, name, kind, node, number)
                for name, kind, node in zip(targets, types, row, strict=True)
            )
        )
    return tuple(rows)


def _analyze_value(
    context: Context,
    a: ExpressionAnalyzer,
    table: TableDefinition,
    name: str,
    kind: DataType,
    node: tree.Node,
    number: int,
) -> Expression:
    """Analyze one element of a VALUES row, and cast it to ``kind`` if the column ``name`` has a declared type.

    DEFAULT becomes the column's default, or NULL. ``number`` is the row number for errors.
    """
    if isinstance(node, tree.DefaultKeyword):
        column = table.column(name)
        default = None if column is None else stored_expressions.column_default(context, table, column)
        return Literal(None, kind) if default is None else default
    try:
        expression = a.analyze(node)
    except ColumnUnknown as error:
        if isinstance(node, tree.Name):
            raise UnsupportedFeature(
                "Columns cannot be used in this context. Maybe you wanted to use a string literal which requires "
                "single "
                f"quotes: '{node.parts[-1]}'"
            ) from error
        raise
    column = table.column(name)
    if column is None or kind.kind == TypeKind.UNDEFINED:
        return expression
    if cuts_digits(table, name):
        _watch_digits(context, cut_key_warning(name), expression)
    elif column.is_inferred and all(
        data_type.is_timestamp and not data_type.has_micros for data_type in (kind, expression.type)
    ):
        _watch_digits(context, cut_inferred_warning(name), expression)
    if takes_raw_values(column):
        return keep_raw_value(context, expression, kind)
    if (
        isinstance(expression, Parameter)
        and expression.type.kind == TypeKind.UNDEFINED
        and innermost(kind).kind == TypeKind.OBJECT
    ):
        # The writer checks each value, so a row of a bulk request that has a non-object here fails on its own.
        context.parameters_for_inferred_types.add(expression.index)
    try:
        return cast_declared(context, expression, column, kind, table=table)
    except SQLParseError as error:
        if (
            kind.kind == TypeKind.FLOAT_VECTOR
            and isinstance(expression, Literal)
            and isinstance(expression.value, list)
        ):
            if kind.length is not None and len(expression.value) != kind.length:
                raise SQLParseError("The number of vector dimensions does not match the field type") from error
        if error.fault is Fault.WRONG_LENGTH:
            raise
        if (isinstance(expression, Literal) and expression.type.kind == TypeKind.ARRAY) or error.fault is Fault.NO_CAST:
            raise SQLParseError(
                f"Cannot convert VALUES element in row {number} of type `{expression.type.name}` to `{kind.name}` for "
                f"`{name}`",
                fault=Fault.NO_ASSIGNMENT,
            ) from error
        raise


def _watch_digits(context: Context, warning: str, value: Expression) -> None:
    """Warn if a value for a column with milliseconds has more digits, or note the parameter that may have them."""
    while isinstance(value, Cast) and value.type.is_timestamp and not value.argument.type.has_micros:
        value = value.argument
    if isinstance(value, Parameter) and (context.is_postgres or not value.type.has_micros):
        context.key_parameters[value.index] = warning
    elif has_finer_digits([value.value]) if isinstance(value, Literal) else value.type.has_micros:
        context.notices.append(warning)


def _analyze_source_query(context: Context, types: list[DataType], written: tree.Query) -> QueryRelation:
    """Analyze the query of INSERT … SELECT for target columns of these types."""
    context.stores_micros = any(innermost(kind).has_micros for kind in types)
    result = analyze_query(context, written, parent=None, with_names=context.with_names)
    context.stores_micros = False
    return result


def _cast_source_query(
    context: Context,
    table: TableDefinition,
    targets: tuple[str, ...],
    types: list[DataType],
    result: QueryRelation,
) -> AnalyzedQuery:
    """Cast the columns of an INSERT's query to the types of the target columns.

    For a target that is new or whose type was inferred from data, only casts that preserve the values are added.
    """
    names = tuple(column.name for column in result.columns)
    if len(names) != len(targets):
        _check_width(table, targets, len(names), names)
    items: list[Item] = []
    needs_cast = False
    for column, kind, name in zip(result.columns, types, targets, strict=False):
        plain = Column(column.id, column.name, column.type)
        if cuts_digits(table, name):
            _watch_digits(context, cut_key_warning(name), plain)
        wanted = _source_cast_type(table.column(name), kind, column.type)
        if wanted == column.type and needs_zone(context, wanted, kind):
            wanted = with_micros(kind)
        declared = UNDEFINED if kind == UNDEFINED else wanted
        if (converted := remove_key_types(context, plain, kind, declared, is_stored=True)) is not plain:
            needs_cast = True
            items.append(Item(context.next_id(), name, cast_to(context, converted, declared)))
            continue
        if column.type == wanted:
            items.append(Item(column.id, name, plain))
            continue
        needs_cast = True
        try:
            assigned = apply_assignment_cast(context, plain, wanted)
            is_plain = assigned is plain
            cast = (
                cast_output(context, result.relation, plain, wanted) if is_plain else cast_to(context, assigned, wanted)
            )
        except SQLParseError as error:
            raise SQLParseError(
                f"The type '{column.type.name}' of the insert source '{column.name}' is not convertible to the type "
                f"'{wanted.name}' of target column '{name}'",
                fault=Fault.NO_ASSIGNMENT,
            ) from error
        items.append(Item(context.next_id(), name, cast))
    relation: Relation = Project(result.relation, tuple(items)) if needs_cast else result.relation
    columns = tuple(OutputColumn(item.id, item.name, item.expression.type) for item in items)
    return AnalyzedQuery(
        relation=relation, columns=columns if needs_cast else result.columns, tables=tuple(context.tables)
    )


def _source_cast_type(target: ColumnDefinition | None, kind: DataType, source: DataType) -> DataType:
    """Return the type to which a query's column of type ``source`` is cast for a target column of type ``kind``.

    ``target`` is None for a new column. If the target's type is inferred from data rather than declared, no cast may
    change a value, so the result is often ``source`` itself.
    """
    if source == kind:
        return source
    if target is not None and not takes_raw_values(target):
        return declared_type(target, kind)
    if is_time_for_text(source, kind):
        return kind
    if _is_unconstrained_numeric(source):
        return source
    if kind.kind == TypeKind.UNDEFINED:
        wanted = dynamic_type(source)
        return source if wanted.kind == TypeKind.UNDEFINED else wanted
    is_plain = source.is_integer or source.kind in (TypeKind.TEXT, TypeKind.CHARACTER)
    return kind if source.kind == TypeKind.UNDEFINED or (is_plain and dynamic_type(source) == kind) else source


def _analyze_on_conflict(
    context: Context,
    table: TableDefinition,
    added: tuple[Field, ...],
    written: statement_tree.OnConflict,
    alias: str | None,
) -> tuple[ConflictAction, AnalyzedQuery | None]:
    """Analyze ON CONFLICT. If DO UPDATE has subqueries, also return the query that computes them."""
    if written.assignments is None:
        return ConflictAction(), None
    if not written.columns and written.constraint is None:
        raise SQLParseError("ON CONFLICT <conflict_target> is not allowed to be empty for DO UPDATE")
    widened = tuple(msgspec.structs.replace(column, type=_type_in_conflict(column)) for column in table.columns)
    scope, source = stored_expressions.table_scope(context, msgspec.structs.replace(table, columns=widened), alias)
    # The columns of the proposed row, as in excluded.x, have negative ids. Those of the stored row have their oids.
    excluded: tuple[tuple[str, Expression], ...] = tuple(
        (column.name, Column(-column.oid, column.name, column.type)) for column in widened
    )
    scope.excluded = dict(excluded)
    for index, new in enumerate(added):
        proposed = Column(-(NEW_COLUMN_IDS + index), new.name, new.type)
        if not _is_inferred(table, new.name) or _target_type(table, new.name).kind == TypeKind.UNDEFINED:
            kind = UNDEFINED if _is_unconstrained_numeric(new.type) else new.type
            scope.excluded[new.name] = msgspec.structs.replace(proposed, type=kind)
        elif _may_widen(table, new.name) and has_fraction(proposed):
            scope.excluded[new.name] = msgspec.structs.replace(proposed, type=widen(_target_type(table, new.name)))
    a = ExpressionAnalyzer(context, scope, clause="SET")
    items = tuple(analyze_assignment(context, table, a, target, node) for target, node in written.assignments)
    where_analyzer = ExpressionAnalyzer(context, scope, clause="SET")
    where = None if written.where is None else where_analyzer.analyze_condition(written.where)
    check_deciding_reads(context, table, source)
    if a.applies or where_analyzer.applies:
        return build_conflict_query(context, items, a.applies, where, where_analyzer.applies)
    condition = None if where is None else Item(context.next_id(), "condition", where)
    return ConflictAction(assignments=items, condition=condition), None


def _refuses_repeats(context: Context, table: TableDefinition, conflict: ConflictAction) -> bool:
    """Return True if an upsert must not meet a row twice. One that moves a row frees its id for another row."""
    if not context.has_postgres_profile or context.session.settings.get(TRANSACTIONS) != "on":
        return False
    changes = [item for item in conflict.assignments if not _takes_proposed_value(table, item)]
    return bool(conflict.assignments) and not may_move_rows(table, changes)


def _takes_proposed_value(table: TableDefinition, item: Item) -> bool:
    """Return True for an assignment such as ``id = excluded.id``."""
    column = table.column(item.name)
    return column is not None and isinstance(item.expression, Column) and item.expression.id == -column.oid


def _type_in_conflict(column: ColumnDefinition) -> DataType:
    """Return the type of a column in ON CONFLICT. An inferred numeric has room for all digits that it may widen to."""
    if not column.is_inferred or innermost(column.type).kind != TypeKind.NUMERIC:
        return column.type
    return with_element(column.type, bounded_numeric(2 * NUMERIC_DIGITS_MAX, NUMERIC_DIGITS_MAX))
