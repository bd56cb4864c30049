"""Binds the leaves of a fragment to numbered inputs of record batches.

The caller supplies one input per scan or exchange leaf, from left to right. Inputs for VALUES and table functions are
created here. In the resulting tree every leaf is an ``ExchangeInput`` whose ``phase`` is the number of its input. A
scan's filter becomes a Filter operator: the source may have used it to skip rows, but the engine applies it.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterator, Sequence
from dataclasses import field
from typing import Any, Final, Protocol

import pyarrow as pa

from cratepy import limits
from cratepy.errors import CircuitBreaking
from cratepy.execution.engine.kernels import encode_values
from cratepy.execution.lazy_batches import list_row_counts
from cratepy.functions.evaluate import NO_COLUMNS, evaluate_expression
from cratepy.functions.registry import is_table_function, table_function_of
from cratepy.model.plan.expressions import Call, Expression, Literal, OuterColumn
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import (
    ExchangeInput,
    Filter,
    Item,
    KeyRead,
    Limit,
    OutputColumn,
    Project,
    ProjectSet,
    Relation,
    RowCount,
    Scan,
    SystemScan,
    TableFunction,
    Values,
    children,
    output_columns,
    with_children,
)
from cratepy.model.plan.walk import has_columns, subexpressions
from cratepy.plan_analysis.volatility import is_constant
from cratepy.storage.operations import ColumnRange
from cratepy.support.records import dataclass
from cratepy.types.arrow import arrow_schema
from cratepy.types.data_types import BIGINT, TypeKind
from cratepy.types.memory_checks import reserve

#: The name of the dummy column in an input without columns. A batch without columns loses its row count.
ROW_MARKER: Final = "none"
_BATCH_ROWS: Final = 8_192
#: The most rows of a table function that are materialized. More are refused.
TABLE_FUNCTION_ROWS_MAX: Final = 20_000_000
#: A series of up to this many numbers is materialized. The engine generates a longer one incrementally.
SERIES_ROWS_MAX: Final = 100_000
#: The most rows that a set-returning function in the select list may produce for one input row.
SET_ROWS_MAX: Final = 5_000_000
#: ``FIRST_ROWS(call, n)`` stands for the first n rows of a set-returning call. It exists only inside of the engine.
FIRST_ROWS: Final = "_first_rows"


class FoundRows(Protocol):
    """Rows that only the operator that has found them can read. Everything else may just count them."""

    @property
    def row_count(self) -> int: ...


class LazyRows(Protocol):
    """Rows that can be read later, on any thread, and more than once."""

    @property
    def row_count(self) -> int: ...

    def memory_bytes(self) -> int:
        """Estimate the memory that the rows take once they are read."""

    def wide_bytes(self) -> int:
        """Estimate the size of all values if the rows are wide, and otherwise return 0 quickly."""

    def value_bytes(self) -> Sequence[int]:
        """Estimate the average size of a value in each column."""

    def read(self) -> pa.RecordBatch: ...

    def read_slices(self, rows_max: int) -> Iterator[pa.RecordBatch]:
        """Read up to ``rows_max`` rows at a time, with as little memory as their form allows."""


@dataclass(frozen=True, slots=True)
class ParquetFiles:
    """Parquet files that the engine decodes itself.

    ``schema`` has a field for each column of the input, under its name in the files.
    """

    paths: tuple[str, ...]
    schema: pa.Schema
    row_count: int
    #: Rows outside these ranges may be skipped.
    ranges: Sequence[ColumnRange]


@dataclass(frozen=True, slots=True)
class FileChunks:
    """Files that are split into chunks as they are read.

    Each engine thread takes a chunk and parses it. They can be scanned only once.
    """

    #: Yields, for each chunk, a function that parses it.
    chunks: Callable[[], Iterator[Callable[[], pa.RecordBatch]]]
    #: An estimate.
    row_count: int


@dataclass(frozen=True, slots=True)
class FragmentInput:
    """The rows for one leaf of a fragment: its columns (fields ``c<id>``) and the batches of each partition."""

    columns: tuple[OutputColumn, ...]
    partitions: Sequence[Sequence[pa.RecordBatch]]
    #: Rows that have not been read yet, as an alternative to batches.
    unread: Sequence[LazyRows] = ()
    files: ParquetFiles | FileChunks | None = None
    #: True if the engine must pull one batch at a time on its own threads, however few there are.
    is_streamed: bool = False
    #: Set if the rows already satisfy a part of their scan's filter: the scan with the rest of it, and with these
    #: columns. See :func:`with_remaining_scans`.
    remaining_scan: Scan | None = None
    #: Rows in a form of their own, such as the series of a selector of PromQL.
    found: FoundRows | None = None
    #: The rows of ``partitions`` as tuples of SQL values, if they were read that way.
    rows: list[tuple[Any, ...]] | None = None
    #: The number of unread rows and their bytes, once they are known. Each takes a pass over all blocks.
    unread_sizes: dict[str, int] = field(default_factory=dict, init=False, compare=False)

    @property
    def row_count(self) -> int:
        """Return the total number of rows: in memory, not yet read, and in external files."""
        if self.rows is not None:
            return len(self.rows)
        here = sum([sum(list_row_counts(partition)) for partition in self.partitions])
        if self.found is not None:
            here += self.found.row_count
        if self.unread:
            if "rows" not in self.unread_sizes:
                self.unread_sizes["rows"] = sum(part.row_count for part in self.unread)
            here += self.unread_sizes["rows"]
        return here + (self.files.row_count if self.files else 0)


@dataclass(frozen=True, slots=True)
class Series:
    """A long integer series that the engine generates: ``first``, ``first + step`` … ``last``."""

    #: The column of the values, and for WITH ORDINALITY a second one with their numbers.
    columns: tuple[OutputColumn, ...]
    first: int
    last: int
    step: int

    @property
    def row_count(self) -> int:
        return (self.last - self.first) // self.step + 1


EngineInput = FragmentInput | Series


def with_remaining_scans(relation: Relation, inputs: Sequence[FragmentInput]) -> Relation:
    """Return the relation with each scan replaced by its input's ``remaining_scan``, where the input has one.

    That is the part of the scan's work that was not already done when the input was read. ``inputs`` are in the order
    of the relation's leaves.
    """
    if all(given.remaining_scan is None for given in inputs):
        return relation
    return _replace_leaves(relation, iter(inputs))


def _replace_leaves(operator: Relation, inputs: Iterator[FragmentInput]) -> Relation:
    # As a nested function, this would refer to itself, and keep the inputs' files mapped until a garbage collection.
    if isinstance(operator, Scan | SystemScan | ExchangeInput):
        return next(inputs).remaining_scan or operator
    return with_children(operator, [_replace_leaves(child, inputs) for child in children(operator)])


def streamed_row_bytes(given: EngineInput) -> int:
    """Estimate the average size of the rows that are still on disk, in segments or spilled. Narrow ones may give 0."""
    if not isinstance(given, FragmentInput) or not (given.unread or given.is_streamed):
        return 0
    spilled = sum(batch.get_total_buffer_size() for partition in given.partitions for batch in partition)
    return (spilled + sum(part.wide_bytes() for part in given.unread)) // max(given.row_count, 1)


def unread_bytes(given: EngineInput) -> int:
    """Estimate the memory of the input's unread rows once they are read, by extrapolating from its largest block.

    Blocks of wide rows are short, and so are measured one by one.
    """
    if isinstance(given, Series) or not given.unread:
        return 0
    if "bytes" not in given.unread_sizes:
        largest = max(given.unread, key=lambda part: part.row_count)
        of_wide = sum(part.memory_bytes() for part in given.unread if part.wide_bytes())
        given.unread_sizes["bytes"] = max(
            largest.memory_bytes() * given.row_count // max(1, largest.row_count), of_wide
        )
    return given.unread_sizes["bytes"]


class _Binder:
    """A rewriter that replaces the leaves of a relation with numbered inputs and collects those inputs."""

    def __init__(self, given: Sequence[FragmentInput], context: StatementContext) -> None:
        self._given = iter(given)
        self._context = context
        self.inputs: list[EngineInput] = []

    def bind_leaves(self, relation: Relation) -> Relation:
        """Return the relation with its leaves replaced by numbered inputs, which are added to ``inputs``.

        VALUES and table functions are evaluated to make their inputs, unless they refer to an outer query and so stay
        in place. A scan's filter becomes a filter above its input.
        """
        match relation:
            case Scan() | KeyRead() | SystemScan():
                leaf = self._add_input(next(self._given), output_columns(relation))
                return leaf if relation.filter is None else Filter(leaf, relation.filter)
            case RowCount() | ExchangeInput():
                return self._add_input(next(self._given), relation.columns)
            case Values():
                if any(_is_correlated(e) for row in relation.rows for e in row):
                    return relation
                return self._add_input(values_input(relation, self._context), relation.columns)
            case TableFunction():
                if any(_is_correlated(argument) for argument in relation.arguments):
                    return relation
                return self._add_input(table_function_input(relation, self._context), relation.columns)
            case ProjectSet() if (series := _streamed_series(relation, self._context)) is not None:
                return self._add_input(series, series.columns)
            case Limit() if (shortened := self._with_first_rows(relation)) is not None:
                return shortened
            case _:
                return with_children(relation, [self.bind_leaves(child) for child in children(relation)])

    def _with_first_rows(self, limit: Limit) -> Relation | None:
        """Return a LIMIT above set-returning functions with its leaves bound and the functions' rows limited.

        Projections may lie in between. A function in FROM, and ``generate_series`` in a select list, then need to
        generate only the rows that the LIMIT needs. Return None for any other LIMIT, for one that is not constant or is
        too large, and for a function in FROM that refers to an outer query.
        """
        source, projections = limit.child, []
        while isinstance(source, Project):
            projections.append(source)
            source = source.child
        bounds = [bound for bound in (limit.count, limit.offset) if bound is not None]
        if not isinstance(source, ProjectSet | TableFunction) or limit.count is None or any(map(has_columns, bounds)):
            return None
        count, *offset = (evaluate_expression(bound, NO_COLUMNS, self._context) for bound in bounds)
        end = -1 if count is None else count + sum(filter(None, offset))
        if not 0 <= end <= SERIES_ROWS_MAX:
            return None
        bound: Relation
        if isinstance(source, ProjectSet):
            items = (Item(item.id, item.name, _first_rows(item.expression, end)) for item in source.items)
            bound = ProjectSet(self.bind_leaves(source.child), tuple(items))
        elif any(map(_is_correlated, source.arguments)):
            return None
        else:
            bound = self._add_input(table_function_input(source, self._context, rows_max=end), source.columns)
        parents: list[Relation] = [*reversed(projections), limit]
        for parent in parents:
            bound = with_children(parent, [bound])
        return bound

    def _add_input(self, given: EngineInput, columns: tuple[OutputColumn, ...]) -> ExchangeInput:
        """Register an input and return a leaf that reads it."""
        self.inputs.append(given)
        return ExchangeInput(len(self.inputs) - 1, columns)


def bind(
    relation: Relation, given: Sequence[FragmentInput], context: StatementContext
) -> tuple[Relation, list[EngineInput]]:
    """Replace the tree's leaves with numbered inputs.

    Return the new tree and all inputs, including those created for VALUES and table functions.
    """
    binder = _Binder(given, context)
    return binder.bind_leaves(relation), binder.inputs


def _first_rows(call: Expression, count: int) -> Expression:
    """Limit a ``generate_series`` call to its first ``count`` rows. Other calls are returned unchanged."""
    is_series = isinstance(call, Call) and call.function == "generate_series"
    return Call(FIRST_ROWS, (call, Literal(count, BIGINT)), call.type) if is_series else call


def _streamed_series(relation: ProjectSet, context: StatementContext) -> Series | None:
    """Return ``SELECT generate_series(…)`` without FROM as a streamed series if it is too long for one array, or else
    None.
    """
    match relation:
        case ProjectSet(Values(rows=((),)), (Item(expression=Call("generate_series") as call),)):
            if not all(map(is_constant, call.arguments)):
                return None
            values = [evaluate_expression(argument, NO_COLUMNS, context) for argument in call.arguments]
            series = None if None in values else _long_series(output_columns(relation), values)
            return series if series is not None and series.row_count > SET_ROWS_MAX else None
    return None


def _is_correlated(expression: Any) -> bool:
    """Return True if the expression refers to a column of an outer query."""
    return any(isinstance(part, OuterColumn) for part in subexpressions(expression))


# --- inputs from VALUES and table functions ---


def values_input(relation: Values, context: StatementContext) -> FragmentInput:
    """Evaluate the rows of a VALUES relation and return them as a fragment input."""
    rows = ([evaluate_expression(expression, NO_COLUMNS, context) for expression in row] for row in relation.rows)
    return rows_input(relation.columns, rows)


def rows_input(columns: tuple[OutputColumn, ...], rows: Iterator[Sequence[Any]] | Any) -> FragmentInput:
    """Convert rows of SQL values into an input.

    Raise CircuitBreaking if there are more than a node should hold at once.
    """
    batches: list[pa.RecordBatch] = []
    count = 0
    iterator = iter(rows)
    while chunk := list(itertools.islice(iterator, _BATCH_ROWS)):
        count += len(chunk)
        if count > TABLE_FUNCTION_ROWS_MAX:
            raise CircuitBreaking(f"a table function made more than the limit of {TABLE_FUNCTION_ROWS_MAX} rows")
        batches.append(_rows_to_batch(columns, chunk))
    return FragmentInput(columns, [batches])


def _rows_to_batch(columns: tuple[OutputColumn, ...], rows: list[Sequence[Any]]) -> pa.RecordBatch:
    """Encode rows of SQL values as a record batch, reserving memory for it if it is large."""
    if not columns:
        return pa.record_batch({ROW_MARKER: pa.array([None] * len(rows), pa.int8())})
    arrays = [encode_values([row[i] for row in rows], column.type) for i, column in enumerate(columns)]
    batch = pa.RecordBatch.from_arrays(arrays, schema=arrow_schema(columns))
    if (size := batch.get_total_buffer_size()) >= limits.LARGE_BATCH_BYTES:
        reserve("the rows of a table function", size)
    return batch


def table_function_input(
    relation: TableFunction, context: StatementContext, *, rows_max: int | None = None
) -> EngineInput:
    """Evaluate a function in FROM and return its rows as an input.

    Rows after the first ``rows_max`` may be omitted. A long integer ``generate_series`` is returned as a `Series`,
    whose rows the engine generates later.
    """
    values = [evaluate_expression(argument, NO_COLUMNS, context) for argument in relation.arguments]
    if relation.function == "generate_series" and None not in values:
        series = _long_series(relation.columns, values)
        if series is not None:
            return series
    rows: Iterator[Sequence[Any]] = _function_rows(relation, values, context)
    if relation.with_ordinality:
        rows = ((*row, number) for number, row in enumerate(rows, 1))
    return rows_input(relation.columns, itertools.islice(rows, rows_max))


def _function_rows(relation: TableFunction, values: list[Any], context: StatementContext) -> Iterator[Sequence[Any]]:
    """Return the rows of a function in FROM, given the values of its arguments."""
    types = tuple(argument.type for argument in relation.arguments)
    if is_table_function(relation.function):
        return table_function_of(relation.function).rows(values, types)
    # Any scalar function may be used in FROM, and yields one row with one column.
    call = Call(relation.function, relation.arguments, relation.columns[0].type)
    return iter([(evaluate_expression(call, NO_COLUMNS, context),)])


def _long_series(columns: tuple[OutputColumn, ...], values: list[Any]) -> Series | None:
    """Return the ``generate_series`` arguments as a Series if they describe too many integers to materialize, or else
    None.
    """
    if not isinstance(values[0], int) or columns[0].type.kind not in (TypeKind.INTEGER, TypeKind.BIGINT):
        return None
    first, last = values[0], values[1]
    step = values[2] if len(values) > 2 else 1
    if step == 0 or (last - first) // step + 1 <= SERIES_ROWS_MAX:
        return None
    return Series(columns, first, first + (last - first) // step * step, step)
