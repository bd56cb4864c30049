"""Analyzes the statements that change the expired rows of a rollup: INSERT, DELETE, and the restore of a dump.

An *expired row* holds the aggregates of source rows that retention has removed. Together they are the view's *history*.
Start at ``analyze_history_change`` or ``analyze_history_restore``.

An inserted row has the view's own columns. It is stored like any expired row, with the keys and with those partial
results that follow from its values. :mod:`cratepy.sql.plan.rollups.group_parts` reads what is stored beside them.

For example, ``avg(v)`` of doubles is stored as a sum and a count. A row with ``avg(v)`` 2.5 and ``count(v)`` 4 gives
the sum 10. Without the count, the sum is *unknown*: one hidden column says so, and another keeps the *given* 2.5.
"""

from __future__ import annotations

import dataclasses
import itertools
from collections.abc import Iterable, Mapping

from msgspec.structs import replace

from cratepy.errors import (
    OperationOnInaccessibleRelation,
    SQLParseError,
    TypeMismatch,
    UnsupportedFeature,
    ViewNotPopulated,
)
from cratepy.functions.aggregate.moments import is_mean_refinement
from cratepy.functions.aggregate.partial import EXACT_SUM, split_aggregate
from cratepy.model.catalog.inferred_types import types_by_keys
from cratepy.model.catalog.rollup_history import add_columns, name_history_table, read_history_comment
from cratepy.model.catalog.rollups import (
    BUCKET_COLUMN,
    EXPIRED_COLUMN,
    HIDDEN_PREFIX,
    IMPORTED_COLUMN,
    name_given_column,
    name_unknown_column,
)
from cratepy.model.catalog.schema import ColumnDefinition, TableDefinition
from cratepy.model.catalog.table_blocks import check_blocks
from cratepy.model.cluster.view_dependencies import has_same_shape
from cratepy.model.plan.expressions import TRUE, Aggregate, Call, Cast, Column, Expression
from cratepy.model.plan.plans import ChangeHistoryPlan, InsertPlan
from cratepy.model.plan.relations import Item, OutputColumn, Project, Relation, Scan, ScanColumn, Values
from cratepy.model.plan.walk import column_ids, item_reference, reference, substitute
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.dml.inserts import analyze_insert
from cratepy.sql.analyze.dml.literal_columns import to_values_query
from cratepy.sql.analyze.dml.update_delete import analyze_delete
from cratepy.sql.analyze.query.rollups import complete_columns, describe_rollup, with_current_types
from cratepy.sql.analyzed_statements import AnalyzedHistoryChange, AnalyzedInsert, AnalyzedQuery
from cratepy.sql.parse import statement_tree
from cratepy.sql.parse.long_values import parse_all_values
from cratepy.sql.plan.rollups.definition import (
    Rollup,
    StoredValue,
    canonical_key,
    cast_if_needed,
    cast_stored,
    is_document,
)
from cratepy.sql.plan.rollups.widening import find_columns
from cratepy.types.casts import JSON_SCALAR_TYPES
from cratepy.types.data_types import ANY_JSON, BOOLEAN, DOUBLE, JSONB, TEXT, DataType, innermost, with_element

#: The values for the columns of a rollup's table, by name.
_Row = dict[str, Expression]


def find_owned_rollup(context: Context, name: tuple[str, ...], *, is_restored: bool = False) -> TableDefinition | None:
    """Return the rollup of this name if the user is its owner, the superuser or an administrator who restores it."""
    found, access = context.catalog.find(name), context.catalog.access
    if not isinstance(found, TableDefinition) or found.materialized is None or found.rollup is None:
        return None
    is_admitted = access.may("AL") if is_restored else access.is_superuser
    return found if is_admitted or access.user == found.materialized.owner else None


def analyze_history_change(
    context: Context, node: statement_tree.InsertNode | statement_tree.DeleteNode, view: TableDefinition
) -> AnalyzedHistoryChange:
    """Analyze an INSERT or DELETE of a rollup that the user owns."""
    assert view.materialized is not None
    context.catalog.access.require("DDL", view.name.schema, view.name.name)
    context.require("Changing the expired buckets of a materialized view")
    if not view.materialized.is_populated:
        raise ViewNotPopulated(f'materialized view "{view.name}" has not been populated. Use REFRESH MATERIALIZED VIEW')
    if node.returning or (isinstance(node, statement_tree.InsertNode) and node.conflict is not None):
        raise UnsupportedFeature("The expired buckets of a materialized view take no RETURNING or ON CONFLICT")
    state = context.catalog.state
    rollup, typed = describe_rollup(view, state, context.fold), with_current_types(view, state, context.fold)
    shown = replace(typed, columns=typed.visible_columns, materialized=None, column_policy="strict")
    if isinstance(node, statement_tree.InsertNode):
        columns = tuple(map(_without_casts_of_keys, shown.columns)) if rollup.has_documents else shown.columns
        columns = tuple(replace(column, type=_choose_given_type(column.type)) for column in columns)
        shown = replace(shown, columns=columns, clustered_by=None, partitioned_by=())
        return _analyze_import(context, node, rollup, shown)
    check_blocks(view, "DELETE")
    # The planner knows the scan of the expired rows by this name.
    history = replace(shown, name=name_history_table(view.name))
    delete = analyze_delete(context, replace(node, alias=node.alias or view.name.name), history)
    plan = ChangeHistoryPlan(view=view.name, view_oid=view.oid, columns=view.columns)
    return AnalyzedHistoryChange(plan=plan, write=replace(delete, table=view.name))


def _without_casts_of_keys(column: ColumnDefinition) -> ColumnDefinition:
    """Mark the object keys that have one of JSON's own types as inferred, so that inserted values are not cast."""
    found = types_by_keys(column.type)
    native = (keys for keys, kind in found if keys and innermost(kind) in JSON_SCALAR_TYPES.values())
    return replace(column, inferred_keys=tuple(native))


def _cast_given(value: Expression, kind: DataType) -> Expression:
    """Return an inserted value with this type. The keys of an object stay as they are."""
    if value.type != kind and is_document(kind) and has_same_shape(value.type, kind):
        return cast_stored(cast_stored(value, with_element(kind, TEXT)), kind)
    return cast_if_needed(value, kind)


def _analyze_import(
    context: Context, node: statement_tree.InsertNode, rollup: Rollup, shown: TableDefinition
) -> AnalyzedHistoryChange:
    """Analyze an INSERT into a rollup. ``shown`` is a table with the view's own columns."""
    if node.rows is not None:
        node = replace(node, rows=None, query=to_values_query(node.rows))
    if node.long_values is not None:
        node = replace(node, long_values=None, query=parse_all_values(node.long_values))
    written = analyze_insert(context, node, shown)
    types = {column.name: column.type for column in shown.columns}
    if written.query is not None:
        relation, columns, tables = written.query.relation, written.query.columns, written.query.tables
    else:
        columns, tables = tuple(OutputColumn(context.next_id(), name, types[name]) for name in written.plan.targets), ()
        rows = (
            tuple(_cast_given(value, column.type) for value, column in zip(row, columns, strict=True))
            for row in written.plan.rows or ()
        )
        relation = Values(rows=tuple(rows), columns=columns)
    positions = {column.name: position for position, column in enumerate(shown.columns)}
    given = {positions[name]: reference(column) for name, column in zip(written.plan.targets, columns, strict=True)}
    keys = _find_keys(rollup, given)
    row = {rollup.stored_keys[canonical_key(key.expression)].column_name: keys[key.id] for key in rollup.groups.keys}
    change = _build_insert(context, rollup, relation, row | _list_aggregates(rollup, given), keys, tables=tables)
    assert isinstance(change.write, AnalyzedInsert)
    stored = rollup.table.column(BUCKET_COLUMN)
    assert stored is not None
    bucket = Column(stored.oid, stored.name, stored.type)
    is_start = Call("op_=", (rollup.apply_to_bucket(rollup.bucketing.expression, bucket), bucket), BOOLEAN)
    checks = (Item(context.next_id(), "time_is_start_of_bucket", is_start),)
    return replace(change, write=replace(change.write, plan=replace(change.write.plan, checks=checks)))


def _find_keys(rollup: Rollup, given: Mapping[int, Expression]) -> dict[int, Expression]:
    """Return the inserted value of each group key by its id. Raise a CrateError unless all are among the columns."""
    keys, name, written = {}, rollup.table.name, rollup.written_bucket
    own_ids = {item.id for item in (*rollup.groups.keys, *rollup.groups.aggregates)}
    if joined := [position for position in given if not column_ids(rollup.outputs[position]) <= own_ids]:
        raise OperationOnInaccessibleRelation(
            f'Cannot insert into column "{rollup.table.columns[joined[0]].name}" of materialized view "{name}": '
            "it comes from the join, which runs when the view is read"
        )
    for key in (written, *(key for key in rollup.groups.keys[1:] if key is not written)):
        positions = [position for position, output in enumerate(rollup.outputs) if output == item_reference(key)]
        if not positions:
            raise OperationOnInaccessibleRelation(
                f'Cannot insert into materialized view "{name}": it groups by an expression that is none of its columns'
            )
        if (position := next(filter(given.__contains__, positions), None)) is None:
            column = rollup.table.columns[positions[0]].name
            raise SQLParseError(f"Column `{column}` is required but is missing from the insert statement")
        keys[key.id] = _cast_given(given[position], key.expression.type)
    return keys | {rollup.groups.keys[0].id: rollup.scale.to_column_ticks(keys[written.id])}


def _list_aggregates(rollup: Rollup, given: Mapping[int, Expression]) -> _Row:
    """Return the hidden columns that an inserted row fills, apart from its keys."""
    aggregates = {item.id: item.expression for item in rollup.groups.aggregates}
    aggregate_by_position = {
        position: aggregates[output.id]
        for position, output in enumerate(rollup.outputs)
        if isinstance(output, Column) and output.id in aggregates
    }
    known = [(aggregate, given[position]) for position, aggregate in aggregate_by_position.items() if position in given]
    known += _list_sums_of_means(rollup, given, known)
    derived = {key: _derive(value.expression, known) for key, value in rollup.stored_aggregates.items()}
    row: _Row = {
        rollup.stored_aggregates[key].column_name: derivation
        for key, derivation in derived.items()
        if derivation is not None
    }
    for position, output in enumerate(rollup.outputs):
        needed = list_needed_values(
            aggregates[column_id] for column_id in column_ids(output) if column_id in aggregates
        )
        is_known = all(derived[canonical_key(needed_aggregate)] is not None for needed_aggregate in needed)
        aggregate, value = aggregate_by_position.get(position), given.get(position)
        function = aggregate.function if isinstance(aggregate, Aggregate) else ""
        is_key = isinstance(output, Column) and aggregate is None
        if not is_known:
            row[name_unknown_column(position)] = TRUE
        elif function == "count" and value is not None:
            row[name_unknown_column(position)] = Call("op_isnull", (value,), BOOLEAN)
        if value is not None and not is_key and not (is_known and function in ("count", "sum", "min", "max")):
            row |= _store_given(position, value)
    return row | {IMPORTED_COLUMN: TRUE}


def _store_given(position: int, value: Expression) -> _Row:
    """Return the hidden column that keeps a value of one of the view's own columns as it was given."""
    kind = StoredValue(value, "").column_type
    return {name_given_column(position, kind.kind.name.lower()): cast_if_needed(value, kind)}


def _choose_given_type(kind: DataType) -> DataType:
    """Return the type in which a column of a view is given: ``jsonb`` for the values of an undeclared key."""
    return JSONB if kind == ANY_JSON else kind


def _list_sums_of_means(
    rollup: Rollup, given: Mapping[int, Expression], known: list[tuple[Expression, Expression]]
) -> list[tuple[Expression, Expression]]:
    """Return the sums that follow from inserted means with PostgreSQL's meaning, which are quotients of aggregates."""
    aggregates, sums = {item.id: item.expression for item in rollup.groups.aggregates}, []
    for position, mean in given.items():
        match rollup.outputs[position]:
            case Call("_postgres_divide", (Column(total) | Cast(Column(total)), Cast(Column(count)), *_)):
                rows = next(
                    (value for known_aggregate, value in known if known_aggregate == aggregates.get(count)), None
                )
                if rows is not None and total in aggregates:
                    product = _multiply(mean, rows)
                    # A cast to an integer may cut off the fraction, and one to a numeric rounds.
                    sums.append(
                        (aggregates[total], Cast(product, EXACT_SUM) if aggregates[total].type.is_integer else product)
                    )
    return sums


def _multiply(mean: Expression, count: Expression) -> Expression:
    return Call("op_*", (cast_if_needed(mean, DOUBLE), cast_if_needed(count, DOUBLE)), DOUBLE)


def list_needed_values(aggregates: Iterable[Expression]) -> list[Expression]:
    """Return the stored values from which aggregates are merged: their partial results, or else they themselves."""
    needed: list[Expression] = []
    for aggregate in aggregates:
        assert isinstance(aggregate, Aggregate)
        split = split_aggregate(aggregate, itertools.count().__next__)
        needed += [aggregate] if split is None else [item.expression for item in split.partial]
    return [value for value in needed if not is_mean_refinement(value)]


def _derive(stored: Expression, known: list[tuple[Expression, Expression]]) -> Expression | None:
    """Return a stored aggregate from the inserted values of aggregates, or None if it does not follow from them."""
    assert isinstance(stored, Aggregate)

    def find(function: str) -> Expression | None:
        wanted = canonical_key(_without_type(stored, function))
        return next(
            (
                value
                for known_aggregate, value in known
                if canonical_key(_without_type(known_aggregate, None)) == wanted
            ),
            None,
        )

    value = next(
        (value for known_aggregate, value in known if canonical_key(known_aggregate) == canonical_key(stored)), None
    )
    if value is None and stored.function in ("sum", "_sum_exact") and (value := find("sum")) is None:
        mean, count = find("avg"), find("count")
        if mean is not None and count is not None and stored.type == DOUBLE:
            value = _multiply(mean, count)
    return None if value is None else _cast_given(value, stored.type)


def _without_type(aggregate: Expression, function: str | None) -> Aggregate:
    """Return an aggregate without its implicit casts and its own type, for comparisons. ``function`` renames it."""
    assert isinstance(aggregate, Aggregate)
    arguments = (
        argument.argument if isinstance(argument, Cast) and argument.is_implicit else argument
        for argument in aggregate.arguments
    )
    return replace(aggregate, function=function or aggregate.function, arguments=tuple(arguments), type=DOUBLE)


def _build_insert(
    context: Context,
    rollup: Rollup,
    relation: Relation,
    row: _Row,
    keys: Mapping[int, Expression],
    *,
    tables: tuple[str, ...],
    described: Iterable[ColumnDefinition] = (),
) -> AnalyzedHistoryChange:
    """Build the change that stores a row of expressions for each row of a relation, as an expired row.

    The view's table gets the columns that it lacks, as ``described`` or else with the types of their values.
    """
    view = rollup.table
    row = row | {name: substitute(output, keys) for name, output in rollup.filled_outputs.items()}
    row[EXPIRED_COLUMN] = TRUE
    needed = {name: ColumnDefinition(oid=0, name=name, type=value.type) for name, value in row.items()}
    added = tuple((needed | {column.name: column for column in described}).values())
    types = {column.name: column.type for column in add_columns(view, complete_columns(rollup), added)}
    items = tuple(Item(context.next_id(), name, cast_stored(value, types[name])) for name, value in row.items())
    columns = tuple(OutputColumn(item.id, item.name, item.expression.type) for item in items)
    insert = AnalyzedInsert(
        plan=InsertPlan(table_uuid=view.uuid, table=view.name, table_columns=view.columns, targets=tuple(row)),
        query=AnalyzedQuery(relation=Project(relation, items), columns=columns, tables=tables),
        columns=None,
    )
    plan = ChangeHistoryPlan(view=view.name, view_oid=view.oid, columns=view.columns, added=added)
    return AnalyzedHistoryChange(plan=plan, write=insert)


def analyze_history_restore(context: Context, name: tuple[str, ...]) -> AnalyzedHistoryChange | None:
    """Analyze the REFRESH of a dump as the restore of the view's expired rows, or return None if it has none."""
    view = find_owned_rollup(context, name, is_restored=True)
    history_name = None if view is None else name_history_table(view.name)
    table = None if history_name is None else context.catalog.find((history_name.schema, history_name.name))
    if (
        view is None
        or not isinstance(table, TableDefinition)
        or table.column(BUCKET_COLUMN.removeprefix(HIDDEN_PREFIX)) is None
    ):
        return None
    context.require("Restoring the expired buckets of a materialized view")
    context.catalog.access.require("DQL", table.name.schema, table.name.name)
    rollup, described = describe_rollup(view, context.catalog.state, context.fold), read_history_comment(table)
    scanned = tuple(
        ScanColumn(context.next_id(), stored_column.name, stored_column.type, f"c{stored_column.oid}")
        for stored_column in table.columns
    )
    row: _Row = {
        HIDDEN_PREFIX + scan_column.name: Column(scan_column.id, scan_column.name, scan_column.type)
        for scan_column in scanned
    }
    dumped = [
        ColumnDefinition(
            oid=0,
            name=HIDDEN_PREFIX + stored_column.name,
            type=stored_column.type,
            roles=described.roles.get(stored_column.name, ()),
        )
        for stored_column in table.columns
    ]
    completed = replace(view, columns=add_columns(view, complete_columns(rollup), dumped))

    def read(expression: Expression, source: Rollup = rollup) -> Expression:
        value, kind = {**source.stored_keys, **source.stored_aggregates}[canonical_key(expression)], expression.type
        columns = find_columns(dataclasses.replace(source, table=completed), value)
        found = [cast_stored(row[stored_column.name], kind) for stored_column in columns if stored_column.name in row]
        if not found:
            raise TypeMismatch(f"'{table.name}' has no column for {value.label} of materialized view '{view.name}'")
        return Call("coalesce", tuple(found), kind) if len(found) > 1 else found[0]

    for item in rollup.groups.aggregates:
        try:
            for value in list_needed_values([item.expression]):
                read(value)
        except TypeMismatch:
            # An earlier version may have stored another aggregate, such as the average of intervals without their sum.
            earlier = describe_rollup(view, context.catalog.state, context.fold, has_exact_values=False)
            positions = [
                position
                for position, rollup_output in enumerate(rollup.outputs)
                if item.id in column_ids(rollup_output)
            ]
            if rollup.join is not None or any(item.id in column_ids(condition) for condition in rollup.having):
                raise
            for position in positions:
                output, stored = earlier.outputs[position], (*earlier.groups.keys, *earlier.groups.aggregates)
                values = {
                    stored_item.id: read(stored_item.expression, earlier)
                    for stored_item in stored
                    if stored_item.id in column_ids(output)
                }
                given = cast_if_needed(substitute(output, values), _choose_given_type(rollup.outputs[position].type))
                for column, value in _store_given(position, given).items():
                    row[column] = Call("coalesce", (row[column], value), value.type) if column in row else value
                row[name_unknown_column(position)] = TRUE
    keys = {key.id: read(key.expression) for key in rollup.groups.keys}
    scan = Scan(table_uuid=table.uuid, table=table.name, columns=scanned)
    change = _build_insert(context, rollup, scan, row, keys, tables=(table.uuid,), described=dumped)
    plan = replace(change.plan, dump=table.name, dump_uuid=table.uuid, expired=described.expired, skips=described.skips)
    return replace(change, plan=plan)
