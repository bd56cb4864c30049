"""Runs a query's operators over a few rows in Python. The engine takes milliseconds to start, and a row takes
microseconds here.

It declines if there are too many rows or an operator needs the engine. It serves a SELECT without FROM, lookups by key
or by an index and their joins, searches for rare words, and monitoring queries on system tables; a node that gets
nothing else never loads the engine. Both executors return the same results, and a test runs every operator in each.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from operator import itemgetter
from typing import Any, Final

import pyarrow as pa

from cratepy.execution.batches import batch_of_rows
from cratepy.execution.engine.batch_sizes import BatchTooLarge
from cratepy.execution.engine.constants import compute_constants
from cratepy.execution.engine.inputs import FragmentInput
from cratepy.execution.engine.kernels import collect_within_limit, encode_values
from cratepy.execution.rows.hashed_rows import PYTHON_ORDERED_KINDS, prepare_groups, prepare_join
from cratepy.functions.evaluate import evaluate_expression
from cratepy.functions.registry import declaration_of
from cratepy.model.plan.derived import derive
from cratepy.model.plan.expressions import (
    Aggregate,
    Call,
    Cast,
    Column,
    Expression,
    Literal,
    OuterColumn,
    Parameter,
    SortKey,
    Window,
    conjuncts,
)
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import (
    Aggregation,
    ExchangeInput,
    Filter,
    Join,
    KeyRead,
    Limit,
    OutputColumn,
    Project,
    Relation,
    RowCount,
    Scan,
    Sort,
    SystemScan,
    Values,
    output_columns,
)
from cratepy.model.plan.walk import count_nodes, subexpressions
from cratepy.model.settings.access_paths import AccessPath, Declined, note_path, run_path
from cratepy.resources.work_budget import NeedsWorkerThread, WorkBudget
from cratepy.support.records import dataclass
from cratepy.types.arrow import from_arrow
from cratepy.types.data_types import BIGINT, DataType, TypeKind
from cratepy.types.memory_checks import check_result
from cratepy.types.value_sizes import value_bytes
from cratepy.types.values import INTEGER_RANGES

Row = tuple[Any, ...]
Rows = list[Row]
_Evaluating = Scan | KeyRead | SystemScan | Filter | Project

#: The most values (rows times expressions) to evaluate here. They take a few milliseconds, as long as starting the
#: engine.
VALUES_MAX: Final = 256
#: A large expression counts as one value per this many nodes.
_NODES_PER_VALUE: Final = 32
#: So many rows are joined or grouped in the time that one value takes.
_HASHED_ROWS_PER_VALUE: Final = 8


@dataclass(frozen=True, slots=True)
class RowInput:
    """A leaf's input as tuples of SQL values, as a key lookup returns them."""

    columns: tuple[OutputColumn, ...]
    rows: Rows

    def to_fragment_input(self) -> FragmentInput:
        """Convert the rows to an input for the engine."""
        return FragmentInput(self.columns, [[batch_of_rows(self.rows, self.columns)]])

    def to_lazy_input(self, remaining_scan: Scan | None) -> FragmentInput:
        """Return an input for any executor. A few rows become a batch only if this executor declines them."""
        if len(self.rows) > VALUES_MAX:
            return replace(self.to_fragment_input(), remaining_scan=remaining_scan)
        return FragmentInput(self.columns, [_LazyBatches(self)], remaining_scan=remaining_scan, rows=self.rows)


class _LazyBatches(Sequence[pa.RecordBatch]):
    """The one batch of some rows, which is built when it is first used."""

    def __init__(self, given: RowInput) -> None:
        self._given = given
        self._batches: list[pa.RecordBatch] = []

    def __len__(self) -> int:
        return 1

    def __getitem__(self, index: int | slice) -> Any:
        if not self._batches:
            self._batches = [batch_of_rows(self._given.rows, self._given.columns)]
        return self._batches[index]


Input = FragmentInput | RowInput


class NeedsEngine(Exception):
    """The row or array executor cannot handle these values. The engine must run the operators or report the error."""


def try_run_in_python(
    relation: Relation,
    inputs: Sequence[Input],
    context: StatementContext,
    *,
    values_max: int = VALUES_MAX,
) -> Rows | None:
    """Run the relation in Python over the inputs of its leaves, and return its rows, or None if it cannot be run here.

    At most ``values_max`` values are evaluated, and no more bytes than the event loop can afford. Raise the error of an
    expression that fails.
    """
    if len(inputs) > 1 and not has_tuples(inputs):
        return None
    return run_path(AccessPath.FEW_ROWS, context, _attempt, relation, inputs, context, values_max)


def has_tuples(inputs: Sequence[Input]) -> bool:
    """Return True if an input was read as tuples, which any other executor would have to turn into arrays first."""
    return any(given.rows is not None for given in inputs)


def _attempt(
    relation: Relation, inputs: Sequence[Input], context: StatementContext, values_max: int
) -> Rows | Declined:
    if not inputs and (row := _as_plain_row(relation, context)) is not None:
        return [row]
    counts, converted = [], 0
    for given in inputs:
        if given.rows is not None:
            counts.append(len(given.rows))
        elif given.unread or given.files:
            return Declined("there are too many rows")
        else:
            counts.append(given.row_count)
            converted += counts[-1] if _needs_rows(relation) else 0
    cost = max(_estimate_cost(relation, iter(counts), may_hash=has_tuples(inputs))[0], converted)
    if cost > values_max:
        return Declined("an operator or function is not supported" if cost == math.inf else "there are too many rows")
    try:
        rows = WorkBudget().run(_execute, relation, iter(inputs), context)
    except NeedsEngine, BatchTooLarge, NeedsWorkerThread:
        return Declined("a value is too large or out of range")
    if context.is_profiled:
        note_path(AccessPath.FEW_ROWS, context, rows=len(rows))
    return rows


def _as_plain_row(relation: Relation, context: StatementContext) -> Row | None:
    """Return the row of a SELECT of literals and integer parameters, or else None.

    Clients ping with ``SELECT 1`` or ``SELECT $1::int``, so speed matters.
    """
    if type(relation) is not Project or type(relation.child) is not Values or relation.child.rows != ((),):
        return None
    row = []
    for item in relation.items:
        source, kind = item.expression, item.expression.type.kind
        if type(source) is Cast and source.type.is_integer and source.argument.type.is_integer:
            source = source.argument  # The cast keeps a value that is in range.
        if type(source) is Literal:
            value = source.value
        elif type(source) is Parameter and source.type.is_integer:
            value = context.parameters[source.index]
        else:
            return None
        if not _is_normalized(value, kind):
            return None
        row.append(value)
    return tuple(row)


# --- cost estimation ---


def _estimate_cost(relation: Relation, counts: Iterator[int], *, may_hash: bool) -> tuple[float, int]:
    """Return the number of values that the relation evaluates (infinite if it needs the engine) and an upper bound on
    its rows. ``counts`` has the rows of each input. Without ``may_hash``, joins and groups are left to arrays.
    """
    match relation:
        case Scan() | KeyRead() | SystemScan():
            rows = next(counts)
            return (0 if relation.filter is None else _expression_cost(relation, rows)), rows
        case ExchangeInput() | RowCount():
            return 0, next(counts)
        case Values(rows=((),)):
            return 0, 1
        case Filter():
            cost, rows = _estimate_cost(relation.child, counts, may_hash=may_hash)
            return cost + _expression_cost(relation, rows), rows
        case Project():
            cost, rows = _estimate_cost(relation.child, counts, may_hash=may_hash)
            is_free = len(derive(relation, _list_picked)[0]) == len(relation.items) or (
                rows == 1 and all(isinstance(item.expression, Column | Literal | Parameter) for item in relation.items)
            )
            return cost + (0 if is_free else _expression_cost(relation, rows)), rows
        case Sort():
            is_sortable = derive(relation, _find_sort_columns) is not None
            return _estimate_cost(relation.child, counts, may_hash=may_hash) if is_sortable else (math.inf, 0)
        case Limit():
            return _estimate_cost(relation.child, counts, may_hash=may_hash)
        case Aggregation(keys=()) if all(_is_count_or_sum(item.expression) for item in relation.aggregates):
            return _estimate_cost(relation.child, counts, may_hash=may_hash)[0], 1
        case Aggregation() if may_hash and derive(relation, prepare_groups) is not None:
            cost, rows = _estimate_cost(relation.child, counts, may_hash=may_hash)
            return cost + rows * (1 + len(relation.aggregates)) / _HASHED_ROWS_PER_VALUE, rows if relation.keys else 1
        case Join() if may_hash and derive(relation, prepare_join) is not None:
            cost, rows = _estimate_cost(relation.left, counts, may_hash=may_hash)
            right_cost, right_rows = _estimate_cost(relation.right, counts, may_hash=may_hash)
            return cost + right_cost + (rows + right_rows) / _HASHED_ROWS_PER_VALUE, rows + right_rows
        case _:
            return math.inf, 0


def _expression_cost(operator: _Evaluating, rows: int) -> float:
    """Return the cost in values of evaluating an operator's expressions for ``rows`` rows.

    It is infinite if one needs the engine, even for no rows.
    """
    values, doubtful = derive(operator, _weigh_expressions)
    # They are asked again, because the library that a function needs may have been imported since.
    return math.inf if any(map(needs_engine, doubtful)) else values * rows


def _weigh_expressions(operator: _Evaluating) -> tuple[int, list[Expression]]:
    """Return the values that an operator evaluates for each row, and its expressions that need the engine now."""
    if isinstance(operator, Project):
        expressions = [item.expression for item in operator.items]
    else:
        condition = operator.predicate if isinstance(operator, Filter) else operator.filter
        expressions = [] if condition is None else [condition]
    nodes = sum(map(count_nodes, expressions))
    return max(len(expressions), nodes // _NODES_PER_VALUE), list(filter(needs_engine, expressions))


def needs_engine(expression: Expression) -> bool:
    """Return True if the expression has an outer column, an aggregate, a window or a non-deterministic call.

    Also return True for a call that has to import a library, because the engine's threads must make that call.
    """
    for part in subexpressions(expression):
        match part:
            case OuterColumn() | Aggregate() | Window():
                return True
            case Call():
                declaration = declaration_of(part.function)
                if not declaration.is_immutable or declaration.needs_import:
                    return True
    return False


def _find_sort_columns(sort: Sort) -> list[tuple[int, SortKey]] | None:
    """Return each key with its index in a row, or None unless all are columns of types that can be sorted here."""
    indexes = {column.id: i for i, column in enumerate(output_columns(sort))}
    found = [
        (indexes[key.expression.id], key)
        for key in sort.keys
        if isinstance(key.expression, Column) and key.expression.type.kind in PYTHON_ORDERED_KINDS
    ]
    return found if len(found) == len(sort.keys) else None


def _list_picked(project: Project) -> tuple[list[int], tuple[OutputColumn, ...]]:
    """Return the index in an input row of each item that is just a column, and the columns of such a row."""
    columns = output_columns(project.child)
    indexes = {column.id: i for i, column in enumerate(columns)}
    return [indexes[item.expression.id] for item in project.items if isinstance(item.expression, Column)], columns


def _is_count_or_sum(expression: Expression) -> bool:
    """Return True if the aggregate is ``count(*)`` or an unfiltered sum of a bigint column, as used to combine partial
    counts.
    """
    match expression:
        case Aggregate(function="count", arguments=(), filter=None):
            return True
        case Aggregate(function="sum", arguments=(Column() as column,), filter=None, is_distinct=False):
            return column.type == expression.type == BIGINT
        case _:
            return False


def _needs_rows(relation: Relation) -> bool:
    """Return True if the relation needs the values of its leaf's rows, not just their number."""
    match relation:
        case Project() | Limit():
            return _needs_rows(relation.child)
        case Aggregation(child=Scan() | SystemScan() | ExchangeInput() as leaf, keys=()):
            has_filter = not isinstance(leaf, ExchangeInput) and leaf.filter is not None
            return has_filter or any(list(subexpressions(i.expression))[1:] for i in relation.aggregates)
        case _:
            return True


# --- operators ---


def _execute(relation: Relation, inputs: Iterator[Input], context: StatementContext) -> Rows:
    """Execute the relation over the next inputs. Raise NeedsEngine if it needs the engine."""
    match relation:
        case Scan() | KeyRead() | SystemScan():
            rows = _rows_of(given := next(inputs))
            return rows if relation.filter is None else _filter_rows(rows, relation.filter, given.columns, context)
        case ExchangeInput() | RowCount():
            return _rows_of(next(inputs))
        case Values():
            return [()]
        case Filter():
            rows = _execute(relation.child, inputs, context)
            return _filter_rows(rows, relation.predicate, output_columns(relation.child), context)
        case Project():
            rows = _execute(relation.child, inputs, context)
            return _project_rows(rows, relation, context)
        case Sort():
            return _sort_rows(_execute(relation.child, inputs, context), relation)
        case Limit():
            return _execute(relation.child, inputs, context)[limit_slice(relation, context)]
        case Aggregation() if not _needs_rows(relation):
            given = next(inputs)
            return [(given.row_count if given.rows is None else len(given.rows),) * len(relation.aggregates)]
        case Aggregation() if (groups := derive(relation, prepare_groups)) is not None:
            found = groups.run(_execute(relation.child, inputs, context))
        case Join() if (join := derive(relation, prepare_join)) is not None:
            found = join.run(_execute(relation.left, inputs, context), _execute(relation.right, inputs, context))
        case _:
            found = None
    if found is None:
        raise NeedsEngine
    return found


def _rows_of(given: Input) -> Rows:
    """Return an input as rows of SQL values, converting its batches if necessary."""
    if given.rows is not None:
        return given.rows
    return [row for batches in given.partitions for batch in batches for row in rows_of_batch(batch, given.columns)]


def rows_of_batch(batch: pa.RecordBatch, columns: Sequence[OutputColumn]) -> Iterable[Row]:
    """Convert a batch with these columns to tuples of SQL values."""
    values = [from_arrow(batch.column(i), column.type) for i, column in enumerate(columns)]
    return zip(*values, strict=True) if values else [()] * batch.num_rows


def _rows_as_dicts(rows: Rows, columns: Sequence[OutputColumn]) -> Iterator[dict[int, Any]]:
    """Yield each row as a dict from column id to value."""
    ids = [column.id for column in columns]
    return (dict(zip(ids, row, strict=True)) for row in rows)


def _filter_rows(rows: Rows, condition: Expression, columns: Sequence[OutputColumn], context: StatementContext) -> Rows:
    """Return the rows that pass. Unlike AND, a filter does not go on to the next condition after a NULL."""
    named = _rows_as_dicts(rows, columns)
    parts = conjuncts(condition)
    return [
        row
        for row, values in zip(rows, named, strict=True)
        if all(evaluate_expression(part, values, context) is True for part in parts)
    ]


def _project_rows(rows: Rows, project: Project, context: StatementContext) -> Rows:
    items, (picked, columns) = project.items, derive(project, _list_picked)
    if len(picked) > len(columns):
        # A value that is selected many times is one object here, but many strings in the reply.
        check_result("the select list", 0, work_bytes=sum(value_bytes(row[index]) for row in rows for index in picked))
    if len(picked) == len(items) > 1:
        return list(map(itemgetter(*picked), rows))
    if len(picked) == len(items):
        return [tuple([row[index] for index in picked]) for row in rows]
    named = list(_rows_as_dicts(rows, columns))
    computed = []
    for item in items:
        expression = item.expression
        values = collect_within_limit([evaluate_expression(expression, row, context) for row in named], expression.type)
        computed.append(values if isinstance(expression, Column) else _normalize_values(values, expression.type))
    if len(items) - len(picked) > len(context.parameters) > 0:  # So is a parameter that is selected many times.
        check_result(
            "the select list", 0, work_bytes=sum(value_bytes(value) for values in computed for value in values)
        )
    return list(zip(*computed, strict=True))


def _sort_rows(rows: Rows, sort: Sort) -> Rows:
    """Sort the rows by the operator's keys. The sort is stable."""
    for index, key in reversed(derive(sort, _find_sort_columns) or ()):
        known = sorted(
            [row for row in rows if row[index] is not None], key=itemgetter(index), reverse=key.is_descending
        )
        unknown = [row for row in rows if row[index] is None]
        rows = [*unknown, *known] if key.nulls_first else [*known, *unknown]
    return rows


def limit_slice(limit: Limit, context: StatementContext) -> slice:
    """Evaluate LIMIT and OFFSET as a slice. Raise NeedsEngine if one is negative."""
    given = [expression for expression in (limit.offset, limit.count) if expression is not None]
    values = iter(compute_constants(given, context))
    first = 0 if limit.offset is None else next(values) or 0
    count = None if limit.count is None else next(values)
    if first < 0 or (count is not None and count < 0):
        raise NeedsEngine
    return slice(first, None if count is None else first + count)


# --- values ----------------------------------------------------------------------------------------------------------


def _normalize_values(values: list[Any], data_type: DataType) -> list[Any]:
    """Return computed values as a column of the type would return them, with floats and numerics rounded to its
    precision.

    Raise RowOverflow if a value is out of range.
    """
    if all(_is_normalized(value, data_type.kind) for value in values):
        return values
    return from_arrow(encode_values(values, data_type), data_type)


def _is_normalized(value: Any, kind: TypeKind) -> bool:
    """Return True if a column of this kind would certainly return the value unchanged, so that it needs
    no conversion.
    """
    if type(value) is int:
        bounds = INTEGER_RANGES.get(kind)
        return bounds is not None and bounds[0] <= value <= bounds[1]
    return (
        value is None
        or (type(value) is bool and kind == TypeKind.BOOLEAN)
        or (type(value) is str and kind == TypeKind.TEXT)
    )
