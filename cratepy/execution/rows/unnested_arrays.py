"""Turns a statement's array parameters into rows without starting the engine, as in ``INSERT … SELECT * FROM unnest($1,
$2)``.

Programs that write many rows send them this way, with one array per column. If the query computes anything, or an error
has to be reported, the engine runs it instead.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import pyarrow as pa

from cratepy.errors import CrateError
from cratepy.execution.engine.kernels import encode_values
from cratepy.functions.evaluate import NO_COLUMNS, evaluate_expression
from cratepy.model.plan.expressions import Call, Cast, Column, Expression, Literal, Parameter, strip_casts
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import Item, Project, ProjectSet, Relation, TableFunction, Values, output_columns
from cratepy.model.settings.access_paths import Declined
from cratepy.support.records import dataclass
from cratepy.types.arrow import arrow_schema
from cratepy.types.data_types import DataType, TypeKind
from cratepy.types.values import INTEGER_RANGES

#: The number of rows per batch, the same as the engine's.
BATCH_ROWS: Final = 8_192
NEEDS_CONVERSION: Final = Declined("the engine has to convert an element")


@dataclass(frozen=True, slots=True)
class UnnestedArrays:
    """A relation that only unnests constant arrays.

    ``columns`` has each output column's array expression and type, and the cast that its elements still need, if any.
    """

    relation: Relation
    columns: tuple[tuple[Expression, DataType, Cast | None], ...]

    def lengths(self, context: StatementContext) -> list[int]:
        """Return the length of each column's array."""
        return [_length(argument, context) for argument, _, _ in self.columns]

    def batches(self, context: StatementContext) -> list[pa.RecordBatch] | Declined:
        """Return the rows as batches, at a few tens of nanoseconds per value.

        Decline on an error, which the engine must then report.
        """
        arrays = self.arrays(context, at_rest=False)
        if arrays is None:
            return NEEDS_CONVERSION
        batch = pa.RecordBatch.from_arrays(arrays, schema=arrow_schema(output_columns(self.relation)))
        return [batch.slice(first, BATCH_ROWS) for first in range(0, batch.num_rows, BATCH_ROWS)]

    def arrays(
        self, context: StatementContext, *, at_rest: bool, cast: Callable[[int, list[Any], Cast], Any] | None = None
    ) -> list[Any] | None:
        """Return the columns as Arrow arrays, padded with NULLs to the same length.

        A column that needs a cast is what ``cast`` returns for its index and elements. Return None if that is None, and
        on an error.
        """
        rows = max(self.lengths(context))
        arrays = []
        try:
            for index, (argument, data_type, needed) in enumerate(self.columns):
                values = _elements(argument, context)
                values = values if len(values) == rows else values + [None] * (rows - len(values))
                if needed is None:
                    arrays.append(encode_values(values, data_type, at_rest=at_rest))
                elif cast is None or (array := cast(index, values, needed)) is None:
                    return None
                else:
                    arrays.append(array)
        except CrateError, ValueError, TypeError:
            return None
        return arrays


def as_unnested_arrays(relation: Relation, *, allows_casts: bool = False) -> UnnestedArrays | None:
    """Return the relation as UnnestedArrays if it only outputs the elements of constant arrays, or else None.

    The elements must be unchanged, except for implicit casts with ``allows_casts``.
    """
    items: tuple[Item, ...] | None = None
    source = relation
    if isinstance(source, Project):
        items, source = source.items, source.child
    arguments = _unnest_arguments(source)
    if not arguments:
        return None
    if items is None:
        items = tuple([Item(c.id, c.name, Column(c.id, c.name, c.type)) for c in output_columns(source)])
    columns: list[tuple[Expression, DataType, Cast | None]] = []
    unused = set(arguments)
    for item in items:
        column = item.expression
        needed: Cast | None = None
        if isinstance(column, Cast) and _is_lossless_widening(column.type, column.argument.type):
            column = column.argument
        elif isinstance(column, Cast) and allows_casts and column.is_implicit and not column.is_try:
            needed, column = column, column.argument
        if not isinstance(column, Column):
            return None
        columns.append((arguments[column.id], item.expression.type, needed))
        unused.discard(column.id)
    if unused:
        return None  # an unselected array still affects the row count, and may raise
    return UnnestedArrays(relation, tuple(columns))


def _unnest_arguments(relation: Relation) -> dict[int, Expression] | None:
    """Return the unnested array expressions by output column id, or None unless the relation only unnests constant
    arrays.
    """
    match relation:
        case TableFunction(function="unnest", with_ordinality=False):
            found = {column.id: argument for column, argument in zip(relation.columns, relation.arguments, strict=True)}
        case ProjectSet(child=Values(rows=((),))):
            found = {}
            for item in relation.items:
                match item.expression:
                    case Call(function="unnest", arguments=(argument,)):
                        found[item.id] = argument
                    case _:
                        return None
        case _:
            return None
    return found if all(map(_is_constant_array, found.values())) else None


def _is_constant_array(expression: Expression) -> bool:
    """Return True if the expression is a one-dimensional array literal or parameter, possibly cast."""
    element = expression.type.element
    expression = strip_casts(expression)
    return element is not None and element.kind != TypeKind.ARRAY and isinstance(expression, Literal | Parameter)


def _is_lossless_widening(wider: DataType, narrower: DataType) -> bool:
    """Return True if ``wider`` is the same type as ``narrower``, or an integer type that includes its range."""
    if wider == narrower:
        return True
    if not wider.is_integer or not narrower.is_integer:
        return False
    (low, high), (lowest, highest) = INTEGER_RANGES[narrower.kind], INTEGER_RANGES[wider.kind]
    return lowest <= low and high <= highest


def _elements(argument: Expression, context: StatementContext) -> list[Any]:
    """Evaluate an array argument, skipping lossless casts. NULL gives an empty list."""
    while isinstance(argument, Cast) and _is_lossless_array_cast(argument):
        argument = argument.argument
    values: list[Any] | None = evaluate_expression(argument, NO_COLUMNS, context)
    return values or []


def _is_lossless_array_cast(cast: Cast) -> bool:
    """Return True if an array cast leaves every element unchanged."""
    wider, narrower = cast.type.element, cast.argument.type.element
    return wider is not None and narrower is not None and _is_lossless_widening(wider, narrower)


def _length(argument: Expression, context: StatementContext) -> int:
    """Evaluate an array argument without its casts and return its length, or 0 for NULL."""
    return len(evaluate_expression(strip_casts(argument), NO_COLUMNS, context) or ())
