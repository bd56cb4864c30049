"""Compiles a write's plan into a write program: the steps that turn the supplied values into complete rows.

For ``INSERT INTO t (id, ts) VALUES (?, ?)``, the program adds the other columns' defaults and generated values, checks
the constraints, and computes the row's id and shard. ``WriteProgram.complete`` lists these steps, which are implemented
in :mod:`~cratepy.execution.writes.rows.steps`.

`WriteProgram` is the columnar path, which handles blocks of any content. `RowInsert` and `RowChange` are the single-row
path, which takes microseconds and uses no Arrow, engine or thread. They are compiled for one version of the table. When
they return None, the row takes the columnar path, with the same outcome. There, a ``fit`` function converts one value
for its column, and raises if it cannot.
"""

from __future__ import annotations

import contextlib
import decimal
import struct
from collections.abc import Callable, Mapping, Sequence, Set
from dataclasses import replace
from functools import partial
from typing import Any, Final, NamedTuple

import pyarrow as pa

from cratepy import limits
from cratepy.errors import CrateError, VersionConflict
from cratepy.execution.column_values import ValueConverter
from cratepy.execution.engine.constants import compute_constants
from cratepy.execution.engine.engine import Engine
from cratepy.execution.writes.rows.column_changes import find_column_conflict, has_widened, reject_truncated_fractions
from cratepy.execution.writes.rows.identity import (
    TakeIds,
    make_row_id_function,
    make_row_router,
    set_ids,
    supports_single_row_routing,
)
from cratepy.execution.writes.rows.inferred_types import column_value_converter
from cratepy.execution.writes.rows.layout import TableLayout
from cratepy.execution.writes.rows.row_block import RowBlock, encode_json
from cratepy.execution.writes.rows.row_expressions import try_returning
from cratepy.execution.writes.rows.steps import (
    RowStep,
    add_defaults,
    add_generated,
    check_columns,
    check_key,
    check_utf8,
    compile_check_step,
    compile_generated_step,
    is_single_row_evaluable,
    required_positions,
    run_checks,
)
from cratepy.execution.writes.rows.value_lists import convert_integers, convert_objects, convert_texts, convert_values
from cratepy.functions.evaluate import evaluate_expression
from cratepy.functions.exact_values import has_raw_form, raw_value
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.schema import SYSTEM_COLUMN_IDS, ColumnDefinition
from cratepy.model.catalog.sequences import SequenceDefinition
from cratepy.model.catalog.subcolumns import split_path
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.expressions import Cast, Column, Expression, Literal, Parameter
from cratepy.model.plan.plans import InsertPlan, QueryPlan, StatementContext, UpdatePlan
from cratepy.model.plan.relations import Item
from cratepy.model.plan.walk import column_ids
from cratepy.model.settings.access_paths import AccessPath, may_try, note_path
from cratepy.resources.work_budget import NeedsWorkerThread, WorkBudget
from cratepy.storage.operations import FailureScope
from cratepy.storage.rows.missing_values import fill_missing, stored_field
from cratepy.storage.rows.tuple_rows import TupleRow, TupleRows
from cratepy.support.records import dataclass
from cratepy.types.canonical_strings import json_text
from cratepy.types.casts import convert
from cratepy.types.data_types import BOOLEAN, DOUBLE, TEXT, UNDEFINED, DataType, Field, TypeKind
from cratepy.types.input_casts import convert_parameter
from cratepy.types.registry import definition_of

#: The Python types of raw values, which a column of inferred type accepts without a cast.
_RAW_TYPES: Final = frozenset[type]({bool, int, float, decimal.Decimal, str, list, dict})
#: The types whose columns store every value of a Python type as it is.
_UNCHECKED_TYPES: Final[Mapping[DataType, type]] = {DOUBLE: float, BOOLEAN: bool}
#: The bounds that ``_find_unchanged_bound`` tries, largest first.
_INTEGER_BOUNDS: Final = tuple(2**bits - 1 for bits in (63, 53, 44, 31, 15, 7))
#: From this many rows of parameters on, checking a column at once is faster than checking each value.
_BY_COLUMN_ROWS_MIN: Final = 8
#: The exceptions by which a single-row step signals that the row must take the columnar path.
_FALLBACK_ERRORS: Final = (
    NeedsWorkerThread,
    CrateError,
    IndexError,
    ValueError,
    OverflowError,
    TypeError,
    struct.error,
    decimal.DecimalException,
    pa.ArrowException,
)


@dataclass(frozen=True, slots=True)
class Changes:
    """The changes that an UPDATE or ON CONFLICT DO UPDATE makes to a row.

    Column references in the items use table oids.
    """

    assignments: tuple[Item, ...]
    generated: tuple[Item, ...]
    checks: tuple[Item, ...]
    #: Rows for which this condition is not true are left unchanged.
    condition: Item | None = None
    #: The columns that the table had when the statement was compiled.
    table_columns: tuple[ColumnDefinition, ...] = ()
    returning: tuple[Item, ...] = ()
    #: The subqueries of ON CONFLICT, as in ConflictAction.
    query: QueryPlan | None = None
    query_inputs: tuple[Column, ...] = ()
    #: The table's defaults. Only those of the keys of assigned objects apply.
    defaults: tuple[Item, ...] = ()
    #: In a bulk upsert, the columns that stand for parameters, by id. Each has a value for every proposed row.
    parameters: tuple[tuple[int, pa.Array], ...] = ()
    #: If True, the new rows may have other primary keys and routing values, and the caller moves them.
    moves_rows: bool = False
    #: As in UpdatePlan.
    drawn: tuple[tuple[int, SequenceDefinition], ...] = ()

    def find_conflict(self, layout: TableLayout) -> VersionConflict | None:
        """Return an error if a column that the changes use has been dropped or renamed, and None otherwise."""
        condition = () if self.condition is None else (self.condition,)
        computed = (
            *self.assignments,
            *self.generated,
            *condition,
            *(Item(0, "", query_input) for query_input in self.query_inputs),
        )
        return find_column_conflict(self.table_columns, layout, computed=computed)

    def select_generated(self, layout: TableLayout) -> tuple[list[Item], set[str]]:
        """Return the generated columns to compute, and the names of the columns whose values must not change by that.

        A generated primary key or partition column is computed only if it or one of its source columns is assigned.
        Unless rows may move, the row fails if the result differs.
        """
        table, given = layout.definition, {item.name for item in self.assignments}
        fixed = {*table.primary_key, *table.partitioned_by}
        fixed.update(part.path for part in table.part_defaults if part.path == table.clustered_by)
        if not any(item.name in fixed for item in self.generated):
            return list(self.generated), given
        columns = (layout.find(name) or layout.find(name.partition("[")[0]) for name in given)
        assigned = {column.oid for column in columns if column is not None}
        items = [
            item for item in self.generated if item.name not in fixed - given or assigned & column_ids(item.expression)
        ]
        return items, given if self.moves_rows else given | fixed


def update_changes(plan: UpdatePlan) -> Changes:
    """Return the assignments, generated columns and checks of an UPDATE plan as `Changes`."""
    return Changes(
        plan.assignments,
        plan.generated,
        plan.checks,
        table_columns=plan.table_columns,
        returning=plan.returning,
        defaults=plan.defaults,
        moves_rows=plan.moves_rows,
        drawn=plan.drawn,
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class WriteProgram:
    """The steps that complete the rows of an insert on the columnar path.

    Column references in the items use table oids.
    """

    table_uuid: str
    table: RelationName
    targets: tuple[str, ...]
    defaults: tuple[Item, ...]
    generated: tuple[Item, ...]
    checks: tuple[Item, ...]
    #: The handling of duplicate keys: an error if None, and skipped if it has no assignments. With ``overwrites`` they
    #: are replaced.
    conflict: Changes | None
    overwrites: bool = False
    #: As in ``ConflictRule``.
    arbiters: tuple[int, ...] | None = ()
    failure_scope: FailureScope = "row"
    #: As in ``ConflictAction``.
    refuses_repeats: bool = False
    #: The ids of the rows of one block, in place of generated ones. A row whose id exists is skipped.
    ids: pa.StringArray | None = None
    #: If True, no row is written if one of the rows' partitions is blocked.
    checks_blocks_first: bool = False
    #: If False, rows that need new keys or wider types raise SchemaChangeNeeded.
    may_change_schema: bool = True
    #: Targets that may be new columns, and the types of their values; see InsertPlan.
    new_columns: tuple[Field, ...] = ()
    #: The columns whose NULLs are replaced by the next values of a sequence.
    numbered: tuple[tuple[str, SequenceDefinition], ...] = ()
    #: The columns that the table had when the statement was compiled.
    table_columns: tuple[ColumnDefinition, ...] = ()
    returning: tuple[Item, ...] = ()

    def find_conflict(self, layout: TableLayout) -> VersionConflict | None:
        """Return an error if a column that the insert writes has been dropped or renamed, and None otherwise."""
        targets = (*self.targets, *(name for name, _ in self.numbered))
        return find_column_conflict(
            self.table_columns, layout, computed=self.generated, targets=targets, defaults=self.defaults
        )

    def rename_targets(self, names: Mapping[str, str]) -> WriteProgram:
        """Return the program with some targets replaced by columns that may be new. Their values keep their types."""
        types = {column.name: column.type for column in self.table_columns}
        types |= {new.name: new.type for new in self.new_columns}
        added = (Field(new, types[old]) for old, new in names.items() if old in types)
        targets = tuple(names.get(name, name) for name in self.targets)
        return replace(self, targets=targets, new_columns=(*self.new_columns, *added))

    def list_added_defaults(self, layout: TableLayout) -> list[ColumnDefinition]:
        """Return the columns that were added with a default after the insert was compiled.

        Its rows count as older than those columns, and get their missing values.
        """
        if layout.columns is self.table_columns or not self.table_columns:
            return []
        known = {column.oid for column in self.table_columns}
        return [column for column in layout.columns if column.missing_value and column.oid not in known]

    def complete(self, block: RowBlock, engine: Engine, context: StatementContext, take_ids: TakeIds) -> None:
        """Turn a block's target columns into writable rows: add defaults and generated columns, check constraints, and
        set ids.

        Invalid rows are added to ``block.errors``.
        """
        check_utf8(block)
        add_defaults(block, self.defaults, engine, context)
        for column in self.list_added_defaults(block.layout):
            block.columns.setdefault(column.oid, fill_missing(stored_field(column), block.count))
        given = {block.layout.by_oid[oid].name for oid in block.columns}
        add_generated(block, self.generated, given, engine, context)
        check_key(block)
        check_columns(block)
        shown = [column for column in map(block.layout.find, self.targets) if column is not None]
        run_checks(block, self.checks, engine, context, shown=shown)
        reject_truncated_fractions(self.returning, block.columns, block.layout, block.errors)
        set_ids(block, take_ids)
        if self.returning and not block.errors:
            columns, key = block.columns, SYSTEM_COLUMN_IDS["_id"]
            if any(key in column_ids(item.expression) for item in self.returning):
                columns = columns | {key: pa.array(list(block.ids), pa.string())}
            block.returning_errors = try_returning(engine, self.returning, columns, block.count, context)
            if block.returning_errors and self.conflict is None:
                raise block.returning_errors[min(block.returning_errors)]


def insert_program(
    plan: InsertPlan, *, targets: tuple[str, ...] | None = None, overwrites: bool = False, scope: FailureScope = "row"
) -> WriteProgram:
    """Build the write program of an INSERT plan. COPY FROM passes the file's columns as ``targets``."""
    conflict = plan.conflict
    return WriteProgram(
        table_uuid=plan.table_uuid,
        table=plan.table,
        targets=plan.targets if targets is None else targets,
        defaults=plan.defaults,
        generated=plan.generated,
        checks=plan.checks,
        conflict=None
        if conflict is None
        else Changes(
            conflict.assignments,
            plan.generated,
            plan.checks,
            conflict.condition,
            plan.table_columns,
            plan.returning,
            conflict.query,
            conflict.query_inputs,
            plan.defaults,
            moves_rows=conflict.moves_rows,
            drawn=conflict.drawn,
        ),
        overwrites=overwrites,
        arbiters=() if conflict is None else conflict.arbiters,
        failure_scope=scope,
        refuses_repeats=conflict is not None and conflict.refuses_repeats,
        new_columns=plan.new_columns,
        numbered=plan.numbered,
        table_columns=plan.table_columns,
        returning=plan.returning,
    )


# --- one row ---------------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class RowChange:
    """An UPDATE or ON CONFLICT DO UPDATE compiled for the single-row path.

    Every column of the table must support that path, or be an object that no assignment changes.
    """

    layout: TableLayout
    #: For each assignment: its index in the row, its expression, and the converter for its value.
    assignments: tuple[tuple[int, Expression, ValueConverter], ...]
    #: Generated columns, then checks.
    steps: tuple[RowStep, ...]
    required: tuple[int, ...]
    #: The indexes of the objects in the row, which are encoded after the steps have read them.
    objects: tuple[int, ...]

    def apply(
        self, context: StatementContext, before: Sequence[Any], proposed: Sequence[Any] | None = None
    ) -> TupleRow | None:
        """Return the row ``before`` with the changes applied, or None if it must take the columnar path.

        That is the general path for batches of rows, which also reports the errors of an invalid row. ``proposed`` is
        the ``excluded`` row of an upsert.
        """
        named: dict[int, Any] = {}
        for position, column in enumerate(self.layout.columns):
            named[column.oid] = before[position]
            if proposed is not None:
                named[-column.oid] = proposed[position]
        row = list(before)
        try:
            for position, expression, fit in self.assignments:
                if isinstance(expression, Parameter):
                    value = _convert_parameter(context.parameters[expression.index], expression.type)
                else:
                    value = WorkBudget().run(evaluate_expression, expression, named, context)
                row[position] = None if value is None else fit(value)
            for step in self.steps:
                step(row, context)
            for position in self.objects:
                if row[position] is not None:
                    row[position] = json_text(row[position]).encode()
                    if len(row[position]) > limits.WRITE_INLINE_BYTES:
                        return None
        except _FALLBACK_ERRORS:
            return None
        for position in self.required:
            if row[position] is None:
                return None
        return TupleRow(self.layout.schema, row)


class _RowValues(NamedTuple):
    """One row of a VALUES list with the defaults of the other columns. Each position is an index in the table's row."""

    #: A template row with the literal values filled in and None elsewhere.
    literals: tuple[Any, ...]
    #: For each parameter: its position, its number, a Python type that is stored as it is, and its converter.
    parameters: tuple[tuple[int, int, type | None, ValueConverter], ...]
    #: The same for parameters whose integers are stored as they are if their magnitude is at most a bound.
    integers: tuple[tuple[int, int, int, ValueConverter], ...]
    #: For each other expression: its position, the expression, and its converter.
    computed: tuple[tuple[int, Expression, ValueConverter], ...]
    #: The positions of the parameters whose strings are stored as they are.
    texts: frozenset[int]


@dataclass(frozen=True, slots=True, kw_only=True)
class RowInsert:
    """An INSERT of one row or a few, compiled for the single-row path."""

    layout: TableLayout
    values: tuple[_RowValues, ...]
    #: Generated columns, then checks.
    steps: tuple[RowStep, ...]
    #: The indexes of the objects in the row, which are encoded after the steps have read them.
    objects: tuple[int, ...]
    required: tuple[int, ...]
    #: None if the ids are generated.
    id_of: Callable[[Sequence[Any]], str] | None
    #: Computes the row's shard key from its id and values.
    shard_key_of: Callable[[ClusterState, str, TupleRow], int]
    skips_duplicates: bool
    #: ON CONFLICT DO UPDATE.
    updates_duplicates: bool

    def build_rows(
        self, context: StatementContext, parameter_rows: Sequence[Sequence[Any]], take_ids: TakeIds
    ) -> TupleRows | None:
        """Build the complete rows of the VALUES list for each row of parameters, and return them with their ids.

        Return None if they must take the columnar path: the general path for batches of rows, which also reports the
        errors of an invalid row.
        """
        if self.objects and not may_try(AccessPath.KNOWN_OBJECTS, context):
            return None
        is_alike = len(parameter_rows) >= _BY_COLUMN_ROWS_MIN and len(self.values) == 1 and not self.values[0].computed
        try:
            rows = (self._complete_by_column if is_alike else self._complete_by_row)(context, parameter_rows)
        except _FALLBACK_ERRORS:
            return None
        if rows is None:
            return None
        if self.objects:
            note_path(AccessPath.KNOWN_OBJECTS, context)
        ids = take_ids(len(rows)) if self.id_of is None else list(map(self.id_of, rows))
        assert len(ids) == len(rows)
        return TupleRows(self.layout.schema, ids, rows)

    def _complete_by_row(
        self, context: StatementContext, parameter_rows: Sequence[Sequence[Any]]
    ) -> list[tuple[Any, ...]] | None:
        rows, object_bytes = [], 0
        for given in parameter_rows:
            for literals, parameters, integers, computed, _ in self.values:
                row = list(literals)
                for position, number, unchanged, fit in parameters:
                    value = given[number]
                    row[position] = value if type(value) is unchanged or value is None else fit(value)
                for position, number, bound, fit in integers:
                    value = given[number]
                    is_unchanged = (type(value) is int and -bound <= value <= bound) or value is None
                    row[position] = value if is_unchanged else fit(value)
                if computed:
                    _compute_values(row, computed, context.with_parameters(given))
                for step in self.steps:
                    step(row, context)
                for position in self.objects:
                    if row[position] is not None:
                        row[position] = encode_json(row[position])
                        object_bytes += len(row[position])
                for position in self.required:
                    if row[position] is None:
                        return None
                if object_bytes > limits.WRITE_INLINE_BYTES:
                    return None
                rows.append(tuple(row))  # The garbage collector stops visiting a tuple of plain values.
        return rows

    def _complete_by_column(
        self, context: StatementContext, parameter_rows: Sequence[Sequence[Any]]
    ) -> list[tuple[Any, ...]] | None:
        """Do what :meth:`_complete_by_row` does for one row of literals and parameters, one column at a time."""
        (values,), given = self.values, list(zip(*parameter_rows, strict=True))
        columns: list[Sequence[Any]] = [(literal,) * len(parameter_rows) for literal in values.literals]
        encoded: dict[int, Sequence[Any]] = {}
        for position, number, unchanged, fit in values.parameters:
            if position in self.objects:
                columns[position], encoded[position] = convert_objects(given[number], fit)
            elif position in values.texts:
                columns[position] = convert_texts(given[number], fit)
            else:
                columns[position] = convert_values(given[number], fit, unchanged)
        for position, number, bound, fit in values.integers:
            columns[position] = convert_integers(given[number], fit, bound)
        if self.steps:
            rows = list(map(list, zip(*columns, strict=True)))
            for step in self.steps:
                for row in rows:
                    step(row, context)
            columns = list(zip(*rows, strict=True))
        object_bytes = 0
        for position in self.objects:
            columns[position] = encoded.get(position) or convert_values(columns[position], encode_json)
            object_bytes += sum(map(len, filter(None, columns[position])))
        if object_bytes > limits.WRITE_INLINE_BYTES or any(None in columns[position] for position in self.required):
            return None
        return list(zip(*columns, strict=True))


def _compute_values(
    row: list[Any], computed: Sequence[tuple[int, Expression, ValueConverter]], context: StatementContext
) -> None:
    """Evaluate expressions that read no column, and store their values in the row."""
    values = WorkBudget().run(compute_constants, [expression for _, expression, _ in computed], context)
    for (position, _, fit), value in zip(computed, values, strict=True):
        row[position] = None if value is None else fit(value)


def _convert_parameter(value: Any, data_type: DataType) -> Any:
    """Convert a parameter's value to its SQL type, unless it already has that type or the type is undefined."""
    return value if data_type is UNDEFINED else convert_parameter(value, data_type)


def _on_raw_value(keep: ValueConverter, data_type: DataType) -> ValueConverter:
    """Adapt ``keep``, a converter of raw values, so that it accepts SQL values of the given type."""
    if not has_raw_form(data_type):
        return keep
    return lambda value: keep(raw_value(value, data_type))


def compile_row_insert(plan: InsertPlan, layout: TableLayout) -> RowInsert | None:
    """Compile an INSERT for the single-row path against this table version.

    Return None if it needs the columnar path.
    """
    if plan.rows is None or plan.returning or plan.new_columns or plan.numbered:
        return None
    if not supports_single_row_routing(layout) or any(layout.key_leaves) or layout.has_costly_analyzers:
        return None
    if plan.conflict is not None and not plan.conflict.handles_primary_key:
        return None
    program = insert_program(plan)
    if program.find_conflict(layout) is not None or program.list_added_defaults(layout):
        return None
    defaults = {item.name: item.expression for item in plan.defaults if item.name in layout.position_by_name}
    names = dict.fromkeys((*plan.targets, *defaults))
    # Only the columnar path fills in the defaults of sub-columns.
    if any(item.name not in names and split_path(item.name)[0] in names for item in plan.defaults):
        return None
    fits = {name: _find_converter(layout.column(name), layout) for name in names}
    rows = [_compile_values(defaults | dict(zip(plan.targets, row, strict=True)), fits, layout) for row in plan.rows]
    values = tuple(row for row in rows if row is not None)
    steps = _compile_row_steps(plan.generated, plan.checks, names.keys(), layout)
    if steps is None or len(values) < len(rows):
        return None
    if program.conflict is not None and program.conflict.assignments:
        change = compile_row_change(program.conflict, layout)
        if change is None or program.conflict.condition is not None or program.conflict.query is not None:
            return None
    return RowInsert(
        layout=layout,
        values=values,
        steps=steps,
        objects=tuple(layout.position_by_name[name] for name in names if _is_object(layout.column(name))),
        required=required_positions(layout),
        id_of=make_row_id_function(layout),
        shard_key_of=make_row_router(layout),
        skips_duplicates=plan.conflict is not None,
        updates_duplicates=plan.conflict is not None and bool(plan.conflict.assignments),
    )


def _is_object(column: ColumnDefinition) -> bool:
    return column.type.kind == TypeKind.OBJECT


def _find_converter(column: ColumnDefinition, layout: TableLayout) -> ValueConverter | None:
    """Return the converter of a column's values, which takes raw values for an object or an inferred column."""
    return layout.known_objects[column.name].convert if _is_object(column) else column_value_converter(column)


def _compile_values(
    expressions: Mapping[str, Expression], fits: Mapping[str, ValueConverter | None], layout: TableLayout
) -> _RowValues | None:
    """Compile the expressions of one row, given by column. Return None if one needs the columnar path."""
    literals: list[Any] = [None] * len(layout.columns)
    parameters = []
    computed = []
    texts = set()
    for name, expression in expressions.items():
        position, fit = layout.position_by_name[name], fits[name]
        column = layout.columns[position]
        if fit is None:
            return None
        if _is_object(column):
            expression = layout.known_objects[name].parameter_of(expression) or expression
        is_raw = column.is_inferred or _is_object(column)
        if is_raw:
            fit = _on_raw_value(fit, expression.type)
        match expression:
            case Literal():
                try:
                    literals[position] = None if expression.value is None else fit(expression.value)
                except _FALLBACK_ERRORS:
                    return None
            case Parameter(index, data_type):
                exact = _RAW_TYPES if is_raw else definition_of(data_type).value_types
                unchanged = _UNCHECKED_TYPES.get(data_type) if data_type == column.type else None
                parameters.append((position, index, unchanged, partial(_fit_parameter, data_type, exact, fit)))
                if data_type == column.type == TEXT:
                    texts.add(position)
            case Cast(argument=Parameter(index, source), is_try=False) if _is_quick_cast(source, expression.type):
                parameters.append((position, index, None, partial(_fit_cast, source, expression, fit)))
            case _:
                computed.append((position, expression, fit))
    bounds = [_find_unchanged_bound(layout.columns[position].type, fit) for position, _, _, fit in parameters]
    return _RowValues(
        tuple(literals),
        tuple(parameter for parameter, bound in zip(parameters, bounds, strict=True) if not bound),
        tuple(
            (parameter[0], parameter[1], bound, parameter[3])
            for parameter, bound in zip(parameters, bounds, strict=True)
            if bound
        ),
        tuple(computed),
        frozenset(texts),
    )


def _find_unchanged_bound(data_type: DataType, fit: ValueConverter) -> int:
    """Return a magnitude up to which a column of integers or timestamps stores an integer as it is, or 0.

    Their converters scale a number or check its range, so one that keeps both ends of a range keeps all of it.
    """
    for bound in _INTEGER_BOUNDS if data_type.is_integer or data_type.is_timestamp else ():
        with contextlib.suppress(*_FALLBACK_ERRORS):
            if (fit(-bound), fit(bound)) == (-bound, bound):
                return bound
    return 0


def _fit_parameter(data_type: DataType, exact: Set[type], fit: ValueConverter, value: Any) -> Any:
    """Convert a parameter to its type unless its Python type is one of ``exact``, and then for its column."""
    return fit(value if type(value) in exact else convert_parameter(value, data_type))


def _is_quick_cast(source: DataType, target: DataType) -> bool:
    """Return True if a cast takes a number, so that neither its time nor its result can be large."""
    return (source.is_integer or source == DOUBLE) and (target.is_integer or target.is_timestamp or target == DOUBLE)


def _fit_cast(source: DataType, cast: Cast, fit: ValueConverter, value: Any) -> Any:
    return fit(convert(value, source, cast.type, is_implicit=cast.is_implicit))


def compile_row_change(changes: Changes, layout: TableLayout) -> RowChange | None:
    """Compile changes for the single-row path against this table version.

    Return None if they need the columnar path.
    """
    if (
        not supports_single_row_routing(layout)
        or (layout.routing is not None and not layout.partitioned_by)
        or layout.has_costly_analyzers
        or changes.find_conflict(layout) is not None
    ):
        return None
    if has_widened(changes.table_columns, layout):
        return None
    fits = {column.name: column_value_converter(column) for column in layout.columns}
    # The columns of ``excluded`` have negative ids.
    known = {*layout.by_oid, *(-oid for oid in layout.by_oid)}
    assignments = []
    for item in changes.assignments:
        fit, column = fits.get(item.name), layout.find(item.name)
        if fit is None or column is None:
            return None
        expression = item.expression
        if not is_single_row_evaluable(expression, expression.type if column.is_inferred else column.type, known):
            return None
        if column.is_inferred:
            fit = _on_raw_value(fit, expression.type)
            if isinstance(expression, Parameter):
                expression = Parameter(expression.index, UNDEFINED)
        assignments.append((layout.position_by_name[item.name], expression, fit))
    generated, given = changes.select_generated(layout)
    steps = _compile_row_steps(generated, changes.checks, given, layout)
    objects = tuple(position for position, fit in enumerate(fits.values()) if fit is None)
    if steps is None or any(layout.columns[position].type.kind is not TypeKind.OBJECT for position in objects):
        return None
    required = required_positions(layout)
    return RowChange(layout=layout, assignments=tuple(assignments), steps=steps, required=required, objects=objects)


def _compile_row_steps(
    generated: Sequence[Item], checks: Sequence[Item], given: Set[str], layout: TableLayout
) -> tuple[RowStep, ...] | None:
    """Compile generated columns and checks into single-row steps. Return None if one needs the columnar path."""
    steps = []
    if generated:
        steps.append(compile_generated_step(generated, given, layout))
    if checks:
        steps.append(compile_check_step(checks, layout))
    found = tuple(step for step in steps if step is not None)
    return found if len(found) == len(steps) else None
