"""Evaluates the values of a bulk INSERT or UPDATE, which runs once for each row of parameters.

Parameters stay in columnar form, so each expression is evaluated for all rows at once
(:mod:`cratepy.model.plan.parameter_columns`). ``VALUES (?, ? + 1)`` with the parameter rows ``[1, 10]`` and ``[2, 20]``
gives the columns ``[1, 2]`` and ``[11, 21]``. INSERT calls ``bulk_columns``, and UPDATE calls ``bulk_values``.

An *item* is one row of parameters. It inserts as many rows as the VALUES list has, which is called the *width*.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import msgspec
import numpy as np
import pyarrow as pa
from msgspec.structs import replace

from cratepy.errors import CrateError, SQLParseError
from cratepy.execution.column_values import (
    all_exact,
    column_of_raw_values,
    column_of_values,
    evaluate_constants,
    to_storage_array,
)
from cratepy.execution.engine.engine import Engine
from cratepy.execution.writes.rows.inferred_types import raw_targets, raw_values
from cratepy.execution.writes.rows.known_objects import KnownObjects, holds_objects
from cratepy.execution.writes.rows.layout import TableLayout
from cratepy.execution.writes.rows.object_cache import ObjectCache
from cratepy.execution.writes.rows.row_block import TargetValues
from cratepy.execution.writes.rows.row_expressions import evaluate, parameter_column_id, with_columns_for_parameters
from cratepy.functions.exact_values import has_raw_form, raw_value
from cratepy.model.catalog.inferred_types import takes_raw_values
from cratepy.model.plan.expressions import Cast, Expression, Literal, Parameter
from cratepy.model.plan.parameter_columns import ObjectTexts, ParameterColumn, columns_of_rows, values_of_column
from cratepy.model.plan.plans import InsertPlan, StatementContext
from cratepy.model.plan.relations import Item
from cratepy.model.plan.walk import replace_subexpressions, subexpressions
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.support.records import dataclass
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import from_arrow
from cratepy.types.canonical_strings import parse_jsonb
from cratepy.types.casts import has_time_form
from cratepy.types.data_types import (
    CHARACTER_KINDS,
    DOUBLE,
    FLOAT_KINDS,
    INTEGER_KINDS,
    TEXT,
    TIMESTAMP_KINDS,
    UNDEFINED,
    DataType,
    TypeKind,
)
from cratepy.types.input_casts import convert_parameter
from cratepy.types.numeric_keys import has_numeric_keys

_NUMBER_KINDS: Final = INTEGER_KINDS | FLOAT_KINDS | TIMESTAMP_KINDS


def bulk_columns(
    plan: InsertPlan,
    layout: TableLayout,
    parameter_rows: Sequence[Sequence[Any]],
    engine: Engine,
    context: StatementContext,
    refused: dict[int, CrateError],
    objects: ObjectCache,
) -> tuple[list[TargetValues], dict[int, CrateError]]:
    """Return the target columns of a bulk INSERT for all parameter rows, and the errors of rows with unconvertible
    values.

    A row with an object that cannot be cast is added to ``refused`` instead, because that never fails the whole
    request.
    """
    given, items = columns_of_rows(parameter_rows), len(parameter_rows)
    _check_parameters([expression for row in plan.rows or () for expression in row], len(given))
    if plan.columns_data is not None:
        return [list(values) * items for values in plan.columns_data], {}
    assert plan.rows is not None
    width = len(plan.rows)
    bulk = _BulkEvaluator(given, items, engine, context, {}, {})
    raw = raw_targets(plan, layout)
    known = layout.find_known_objects(context)

    def read(name: str, expression: Expression) -> TargetValues:
        if name in raw:
            return bulk.raw_column(expression)
        if name not in known:
            return bulk.column(expression, layout.column(name).type)
        is_single_object = width == 1 and known[name].column.type.kind == TypeKind.OBJECT
        texts = _find_object_texts(expression, given, known[name]) if is_single_object else None
        if texts is not None and (encoded := objects.encode(texts, known[name])) is not None:
            return encoded
        if (parameter := known[name].parameter_of(expression)) is not None:
            return bulk.object_column(expression, parameter, known[name])
        return bulk.column(expression, layout.column(name).type)

    # Objects and the values of inferred columns stay as lists, and are fitted to their types later.
    rows = [[read(*target) for target in zip(plan.targets, row, strict=True)] for row in plan.rows]
    refused.update({item * width: error for item, error in bulk.refused.items()})
    errors = {item * width: error for item, error in bulk.errors.items()}
    if width == 1:
        return rows[0], errors
    rows = [
        [
            raw_values(values, None, UNDEFINED) if name in raw else values
            for name, values in zip(plan.targets, row, strict=True)
        ]
        for row in rows
    ]
    # So far, the values are grouped by row of the VALUES list. The result has all rows of one item together.
    order = pa.array([row * items + item for item in range(items) for row in range(width)], type=pa.int64())
    columns: list[TargetValues] = []
    for pieces in zip(*rows, strict=True):
        if isinstance(pieces[0], list):
            columns.append([piece[item] for item in range(items) for piece in pieces])
        else:
            columns.append(pa.concat_arrays(pieces).take(order))
    return columns, errors


def _find_object_texts(
    expression: Expression, given: Sequence[ParameterColumn], known: KnownObjects
) -> ObjectTexts | None:
    """Return the JSON texts of the objects that an expression takes from a parameter, or None if it does more."""
    if (parameter := known.parameter_of(expression)) is not None:
        objects = given[parameter.index]
        return objects if isinstance(objects, ObjectTexts) else None
    if (found := known.text_parameter_of(expression)) is None or has_numeric_keys(known.column.type):
        return None
    parameter, becomes_jsonb = found
    try:
        strings = pa.array(given[parameter.index], pa.string())
        if becomes_jsonb:
            coded = strings.dictionary_encode()
            strings = pa.array(map(parse_jsonb, coded.dictionary.to_pylist()), pa.string()).take(coded.indices)
    except pa.ArrowException, ValueError, RecursionError, CrateError:
        return None
    if pc.starts_with(strings, "{").false_count:  # The cast refuses the text "null", for example.
        return None
    texts = strings.view(pa.binary()).fill_null(pa.scalar(b"null", pa.binary())).to_pylist()
    return ObjectTexts(texts, lambda some: list(map(msgspec.json.decode, some)), rounds_fractions=True)


def bulk_values(
    expressions: Sequence[Expression],
    are_raw: Sequence[bool],
    parameter_rows: Sequence[Sequence[Any]],
    engine: Engine,
    context: StatementContext,
) -> tuple[list[TargetValues], dict[int, CrateError]]:
    """Evaluate expressions for all parameter rows. Return one column each, and the errors by row.

    A row has an error if one of its values cannot be converted. A column is a list of raw (uncast) values where
    ``are_raw`` is True, and otherwise an array of the expression's type.
    """
    errors: dict[int, CrateError] = {}
    bulk = _BulkEvaluator(columns_of_rows(parameter_rows), len(parameter_rows), engine, context, errors, errors)
    _check_parameters(expressions, len(bulk.given))
    arrays: list[TargetValues] = []
    for expression, is_raw in zip(expressions, are_raw, strict=True):
        if is_raw:
            arrays.append(raw_values(bulk.raw_column(expression), None, UNDEFINED))
            continue
        values = bulk.column(expression, expression.type)
        if isinstance(values, list):
            values = column_of_raw_values(values, expression.type, bulk.errors)
        arrays.append(values)
    return arrays, bulk.errors


def cast_elements(
    values: list[Any], cast: Cast, name: str, layout: TableLayout, engine: Engine, context: StatementContext
) -> TargetValues | None:
    """Apply the cast for the target ``name`` to the elements of an unnested array, as if they were bulk parameters.

    Return None if a value cannot be cast, or if the values may decide the column's type.
    """
    column = layout.find(name)
    if column is None or takes_raw_values(column):
        return None
    parameter, errors = Parameter(0, cast.argument.type), dict[int, CrateError]()
    expression = replace(cast, argument=parameter)
    bulk = _BulkEvaluator([values], len(values), engine, context, errors, errors)
    known = layout.find_known_objects(context).get(name)
    if known is not None and known.parameter_of(expression) is not None:
        found: TargetValues = bulk.object_column(expression, parameter, known)
    else:
        found = bulk.column(expression, cast.type)
    return None if errors else found


@dataclass(frozen=True, slots=True)
class _BulkEvaluator:
    """Evaluates expressions over the parameter columns of a bulk request, and collects the errors of
    individual rows.
    """

    given: Sequence[ParameterColumn]
    count: int
    engine: Engine
    context: StatementContext
    errors: dict[int, CrateError]
    #: The rows with an object that cannot be cast.
    refused: dict[int, CrateError]

    def column(self, expression: Expression, data_type: DataType) -> TargetValues:
        """Evaluate an expression for all parameter rows, as values for a column of the given type."""
        match expression:
            case Literal() if holds_objects(data_type):
                return [expression.value] * self.count
            case Literal():
                return column_of_values([expression.value] * self.count, data_type)
            case Parameter() if holds_objects(data_type):
                return list(values_of_column(self.given[expression.index]))
            case Parameter():
                return column_of_raw_values(self.given[expression.index], data_type, self.errors)
            case Cast(Parameter() as inner, cast_type) if cast_type == data_type and self._cast_is_conversion(
                inner, data_type
            ):
                return column_of_raw_values(self.given[inner.index], data_type, self.errors)
            case Cast(Parameter()) if holds_objects(data_type):
                array = _BulkEvaluator(self.given, self.count, self.engine, self.context, self.refused, {})._evaluate(
                    expression
                )
                return from_arrow(array, expression.type)
            case _:
                array = self._evaluate(expression)
                return (
                    from_arrow(array, expression.type)
                    if holds_objects(data_type)
                    else to_storage_array(array, data_type)
                )

    def object_column(self, expression: Expression, parameter: Parameter, known: KnownObjects) -> list[Any]:
        """Evaluate an object parameter, or its cast. Only the objects that ``known`` does not recognize are cast."""
        values, others = known.convert_parameters(values_of_column(self.given[parameter.index]))
        if others and expression is not parameter:
            given = list(self.given)
            given[parameter.index] = [values[row] for row in others]
            some = _BulkEvaluator(given, len(others), self.engine, self.context, {}, {})
            for row, value in zip(others, some.column(expression, expression.type), strict=True):
                values[row] = value
            for found, errors in ((some.errors, self.errors), (some.refused, self.refused)):
                for index, error in found.items():
                    errors.setdefault(others[index], error)
        return values

    def raw_column(self, expression: Expression) -> TargetValues:
        """Evaluate an expression for all parameter rows, as raw (uncast) values for a column of inferred type.

        Simple numeric parameters may be returned as an array.
        """
        match expression:
            case Literal():
                return [raw_value(expression.value, expression.type)] * self.count
            case Parameter():
                given = self.given[expression.index]
                if isinstance(given, np.ndarray) and (
                    expression.type.is_integer or expression.type.kind == TypeKind.DOUBLE
                ):
                    return pa.array(given)
                values = list(values_of_column(given))
            case _:
                values = from_arrow(self._evaluate(expression), expression.type)
        return [raw_value(value, expression.type) for value in values] if has_raw_form(expression.type) else values

    def _cast_is_conversion(self, parameter: Parameter, data_type: DataType) -> bool:
        """Return True if casting the parameter to the type is the same as converting its raw values, which needs no
        engine.

        Such casts are common because JSON has only one number type and no timestamps.
        """
        if parameter.type.kind == TypeKind.TEXT and data_type.is_timestamp:
            return all_exact(values_of_column(self.given[parameter.index]), TypeKind.TEXT)
        # The integers of a type with another form in JSON are not milliseconds.
        return all(
            candidate.kind in _NUMBER_KINDS and not has_time_form(candidate)
            for candidate in (parameter.type, data_type)
        )

    def _evaluate(self, expression: Expression) -> pa.Array:
        """Evaluate an expression for all parameter rows with the engine, and return an array."""
        expression, given = _format_mixed_numbers(expression, self.given)
        named = {part.index: part.type for part in subexpressions(expression) if isinstance(part, Parameter)}
        if not named:
            # A volatile expression, such as a random value or a new id, differs in each row.
            values = [
                evaluate_constants((expression,), self.context)[0]
                for _ in range(self.count if is_volatile(expression) else 1)
            ]
            return column_of_values(values * (self.count // len(values)), expression.type)
        arrays = {
            parameter_column_id(index): column_of_raw_values(given[index], data_type, self.errors)
            for index, data_type in named.items()
        }
        item = Item(1, "value", with_columns_for_parameters(expression))
        return evaluate(self.engine, (item,), arrays, self.count, self.context, self.errors)[0]


def _format_mixed_numbers(
    expression: Expression, given: Sequence[ParameterColumn]
) -> tuple[Expression, Sequence[ParameterColumn]]:
    """Return the expression and its parameters, with a further one of strings for each cast of mixed numbers to text.

    A column of JSON integers and floats has the type double, in which 1700000000 would be written as ``1.7E9``.
    """
    columns = list(given)

    def use_strings(part: Expression) -> Expression | None:
        match part:
            case Cast(Parameter(index, source), target) if source == DOUBLE and target.kind in CHARACTER_KINDS:
                if isinstance(values := given[index], list | tuple) and int in map(type, values):
                    columns.append([None if value is None else convert_parameter(value, TEXT) for value in values])
                    return replace(part, argument=Parameter(len(columns) - 1, TEXT))
        return None

    return replace_subexpressions(expression, use_strings), columns


def _check_parameters(expressions: Sequence[Expression], given: int) -> None:
    """Raise SQLParseError if an expression refers to a parameter beyond the ``given`` number of values."""
    for expression in expressions:
        for part in (expression,) if type(expression) is Parameter else subexpressions(expression):
            if isinstance(part, Parameter) and part.index >= given:
                raise SQLParseError(
                    f"The query contains a parameter placeholder ${part.index + 1}, "
                    f"but there are only {given} parameter values"
                )
