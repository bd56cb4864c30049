"""Compiles an expression into a function from a batch to a vector.

A call uses the first implementation that takes the batch: a NumPy operation, the function's Arrow kernel, or its row
function. An operand that can fail is computed only for the rows that need it. Parameters and other constants are read
when the function runs, so one compiled expression serves every execution of its plan.

In ``CASE WHEN n <> 0 THEN 10 / n END``, for example, the division sees only the rows where ``n <> 0``. Start at
``compile_expression``. NeedsEngine, raised while compiling or running, hands the operators over to DataFusion.
"""

from __future__ import annotations

import functools
import itertools
from collections.abc import Callable, Sequence
from typing import Any, Final

import numpy as np

from cratepy import limits
from cratepy.execution.batches import copied_bytes
from cratepy.execution.engine.rendering.quantified import compares_like_python, membership_kernel
from cratepy.execution.rows.arrays.operations import find_cast_operation, find_operation, round_to_numerics
from cratepy.execution.rows.arrays.row_calls import ComputeRows, call_by_rows, find_kernel, find_row_function
from cratepy.execution.rows.arrays.vectors import (
    DTYPES,
    Compute,
    Vector,
    VectorBatch,
    both,
    check_bytes,
    choose,
    from_array,
    from_value,
    to_array,
)
from cratepy.execution.rows.executor import NeedsEngine
from cratepy.functions.evaluate import NO_COLUMNS, evaluate_expression
from cratepy.functions.registry import declaration_of, is_scalar
from cratepy.functions.scalar.json.reading_kernels import fuse_keys
from cratepy.functions.user_functions import USER_FUNCTION
from cratepy.model.plan.expressions import (
    BIND,
    BOUND_OPERAND,
    Branch,
    Call,
    Case,
    Cast,
    Column,
    Expression,
    InList,
    Literal,
    OuterColumn,
    operands,
)
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.walk import (
    child_expressions,
    column_ids,
    depth_of,
    disjunction,
    has_columns,
    map_child_expressions,
    subexpressions,
)
from cratepy.plan_analysis.can_raise import may_fail
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.resources.work_budget import leave_event_loop
from cratepy.types.arrow import arrow_type
from cratepy.types.data_types import BOOLEAN, DOUBLE, NUMERIC, TypeKind
from cratepy.types.decimal_conversion import ARRAY_ROWS_MIN
from cratepy.types.value_sizes import value_bytes

#: A compiled expression that only has to be right in the rows of a mask.
ComputeSome = Callable[[VectorBatch, np.ndarray], Vector]

#: The functions that decide which of their arguments are evaluated.
_SPECIAL_FORMS: Final = frozenset({"op_and", "op_or", "coalesce", "if", BIND, "op_any_=", "op_all_<>"})
#: The costly functions whose kernels take a time in proportion to their arguments and results.
_LINEAR_KERNELS: Final = frozenset({"op_~", "op_~*", "_postgres_match", "regexp_replace", "_gap_buckets"})
#: Any other function of numerics may work on thousands of digits, so that one of its rows counts as several.
_CHEAP_ON_NUMERICS: Final = frozenset({"round", "trunc", "ceil", "floor", "abs", "op_+", "op_-", "op_/", "op_negate"})
_NUMERIC_ROW_COST: Final = 8
#: A kernel of numerics computes this many rows in the time of one value in Python.
_NUMERIC_ROWS_PER_VALUE: Final = 16
#: Doubles are rounded with NumPy to at most this many digits. A few rows of that count as one value in Python.
_ROUNDED_DIGITS_MAX: Final = 14
_ROUNDED_ROWS_PER_VALUE: Final = 4
#: Bound operands become columns with ids below this one.
_OPERAND_IDS: Final = -(2**60)
#: An IN list of up to this many numbers is compared item by item.
_COMPARED_ITEMS_MAX: Final = 4


def check_expression(expression: Expression) -> None:
    """Raise NeedsEngine if an operator's expression is too deep, or must not be evaluated twice or on this thread."""
    if type(expression) is Column:
        return
    if is_volatile(expression) or depth_of(expression) > limits.ARRAY_EXECUTOR_DEPTH_MAX:
        raise NeedsEngine
    for node in subexpressions(expression):
        if type(node) is OuterColumn:
            raise NeedsEngine
        if type(node) is Call and is_scalar(node.function) and node.function != BOUND_OPERAND:
            declaration = declaration_of(node.function)
            if declaration.library or (declaration.is_costly and node.function not in _LINEAR_KERNELS):
                raise NeedsEngine


def compile_expression(expression: Expression) -> Compute:
    """Compile an expression that has passed :func:`check_expression`."""
    if type(expression) is Column:
        column_id = expression.id
        return lambda batch: batch.columns[column_id]
    if type(expression) is Literal:
        value = from_value(expression.value, expression.type)
        return lambda batch: value.repeat(batch.count)
    if not has_columns(expression):
        compute, kind = compile_constant(expression), expression.type
        return lambda batch: from_value(compute(batch.execution.context), kind).repeat(batch.count)
    match expression:
        case Case():
            return _compile_case(expression.branches, expression.default)
        case InList():
            return _compile_in_list(expression)
        case Call() if expression.function in _SPECIAL_FORMS:
            return _compile_special_form(expression)
        case Call("round", (Cast(argument, is_try=False) as cast, Literal(int(digits)))) if (
            argument.type == DOUBLE and cast.type == expression.type == NUMERIC and 0 <= digits <= _ROUNDED_DIGITS_MAX
        ):
            return _compile_rounding(expression, cast, digits)
        case Call() | Cast():
            return _compile_call(expression)
    raise NeedsEngine


def compile_constant(expression: Expression) -> Callable[[StatementContext], Any]:
    """Compile an expression without columns into a function that returns its SQL value."""
    if has_columns(expression):
        raise NeedsEngine
    if type(expression) is Literal:
        return lambda _: expression.value
    if any(type(node) is Call and node.function in _LINEAR_KERNELS for node in subexpressions(expression)):
        raise NeedsEngine  # Their row functions are costly.
    has_fixed_size = expression.type.kind in DTYPES

    def compute(context: StatementContext) -> Any:
        value = evaluate_expression(expression, NO_COLUMNS, context)
        if not has_fixed_size:
            check_bytes(value_bytes(value))
        return value

    return compute


def compile_condition(condition: Expression) -> Callable[[VectorBatch], np.ndarray]:
    """Compile a condition into a function that returns a mask of the rows for which it is true."""
    parts = operands(condition, "op_and")
    first, rest = _compile_boolean(parts[0]), [compile_for_some_rows(_as_boolean(part)) for part in parts[1:]]

    def test(batch: VectorBatch) -> np.ndarray:
        passing = first(batch).true_mask()
        for part in rest:
            passing = passing & part(batch, passing).true_mask()
        return passing

    return test


def _as_boolean(condition: Expression) -> Expression:
    """Return a condition with the type boolean. The literal NULL has no type."""
    return condition if condition.type.kind == TypeKind.BOOLEAN else Cast(condition, BOOLEAN)


def _compile_boolean(condition: Expression) -> Compute:
    return compile_expression(_as_boolean(condition))


def compile_for_some_rows(expression: Expression) -> ComputeSome:
    """Compile an expression that must not fail for the rows outside a mask."""
    compute = compile_expression(expression)
    if not may_fail(expression):
        return lambda batch, _: compute(batch)
    ids = sorted(column_ids(expression))

    def compute_some(batch: VectorBatch, mask: np.ndarray) -> Vector:
        if mask.all():
            return compute(batch)
        # Compute the selected rows alone, and put the results back in their places, with NULL in between.
        return compute(batch.narrow(ids).select(mask)).take_or_null(mask.cumsum() - 1, mask)

    return compute_some


# --- special forms ---------------------------------------------------------------------------------------------------


def _compile_special_form(call: Call) -> Compute:
    match call.function, call.arguments:
        case "op_and" | "op_or", _:
            return _compile_and_or(operands(call, call.function), stops_at=call.function == "op_or")
        case "coalesce", arguments:
            return _compile_coalesce(arguments)
        case "if", (condition, value, *default):
            return _compile_case([Branch(condition, value)], default[0] if default else Literal(None, call.type))
        case "op_any_=" | "op_all_<>", (operand, array):
            if has_columns(array) or array.type.element != operand.type or not compares_like_python(operand.type):
                return _compile_call(call)
            return _compile_membership(operand, compile_constant(array), is_all=call.function == "op_all_<>")
    return _compile_bind(call)


def _compile_and_or(parts: Sequence[Expression], *, stops_at: bool) -> Compute:
    """Compile AND (``stops_at=False``) or OR (``stops_at=True``) in three-valued logic."""
    computes = [compile_for_some_rows(_as_boolean(part)) for part in parts]

    def compute(batch: VectorBatch) -> Vector:
        is_undecided: np.ndarray = np.ones(batch.count, bool)
        are_known = None
        for part in computes:
            found = part(batch, is_undecided)
            goes_on = ~found.values if stops_at else found.values
            is_undecided = is_undecided & (goes_on if found.is_valid is None else goes_on | ~found.is_valid)
            are_known = both(are_known, found.is_valid)
        return Vector(
            ~is_undecided if stops_at else is_undecided, None if are_known is None else are_known | ~is_undecided
        )

    return compute


def require_same_type(expressions: Sequence[Expression]) -> None:
    """Raise NeedsEngine unless the expressions have the same type in Arrow."""
    if len({arrow_type(expression.type) for expression in expressions}) > 1:
        raise NeedsEngine


def _compile_case(branches: Sequence[Branch], default: Expression) -> Compute:
    require_same_type([default, *(branch.value for branch in branches)])
    pairs = [
        (compile_for_some_rows(_as_boolean(branch.condition)), compile_for_some_rows(branch.value))
        for branch in branches
    ]
    otherwise = compile_for_some_rows(default)

    def compute(batch: VectorBatch) -> Vector:
        is_undecided: np.ndarray = np.ones(batch.count, bool)
        chosen = []
        for condition, value in pairs:
            mask = is_undecided & condition(batch, is_undecided).true_mask()
            chosen.append((mask, value(batch, mask)))
            is_undecided = is_undecided ^ mask
        result = otherwise(batch, is_undecided)
        for mask, values in chosen:
            result = choose(mask, values, result)
        return result

    return compute


def _compile_coalesce(arguments: Sequence[Expression]) -> Compute:
    require_same_type(arguments)
    first, rest = compile_expression(arguments[0]), [compile_for_some_rows(argument) for argument in arguments[1:]]

    def compute(batch: VectorBatch) -> Vector:
        result = first(batch)
        for part in rest:
            if result.is_valid is None or result.is_valid.all():
                break
            result = choose(result.is_valid, result, part(batch, ~result.is_valid))
        return result

    return compute


def _compile_bind(call: Call) -> Compute:
    """Compile a body whose operands are computed once, as additional columns."""
    *given, body = call.arguments
    first = min([_OPERAND_IDS, *column_ids(call)]) - len(given)

    def replace_operands(node: Expression) -> Expression:
        match node:
            case Call(function, (Literal(index),)) if function == BOUND_OPERAND:
                return Column(first + index, "", node.type)
            case Call(function, (*inner, inner_body)) if function == BIND:
                return Call(BIND, (*map(replace_operands, inner), inner_body), node.type)
        return map_child_expressions(node, replace_operands)

    computes, compute_body = (
        [compile_expression(operand) for operand in given],
        compile_expression(replace_operands(body)),
    )

    def compute(batch: VectorBatch) -> Vector:
        bound = {column_id: compute_operand(batch) for column_id, compute_operand in enumerate(computes, first)}
        return compute_body(VectorBatch(batch.columns | bound, batch.count, batch.execution))

    return compute


def _compile_in_list(test: InList) -> Compute:
    operand, items = test.operand, test.items
    require_same_type([operand, *items])
    is_short = len(items) <= _COMPARED_ITEMS_MAX
    if compares_like_python(operand.type) and not any(map(has_columns, items)):
        if not (items and is_short and operand.type.kind in DTYPES and type(operand) is Column):
            constants = [compile_constant(item) for item in items]
            return _compile_membership(
                operand, lambda context: [constant(context) for constant in constants], is_all=False
            )
    if not (items and is_short) or type(operand) is not Column or any(map(may_fail, items)):
        raise NeedsEngine
    return compile_expression(disjunction([Call("op_=", (operand, item), BOOLEAN) for item in items]))


def _compile_membership(
    operand: Expression, list_values: Callable[[StatementContext], Any], *, is_all: bool
) -> Compute:
    """Compile ``operand = ANY (constants)``, or ``operand <> ALL (constants)``."""
    compute_operand, kind = compile_expression(operand), arrow_type(operand.type)

    def compute(batch: VectorBatch) -> Vector:
        if (values := list_values(batch.execution.context)) is None:
            raise NeedsEngine
        if len(values) > limits.ARRAY_EXECUTOR_INLINE_ROWS_MAX:
            leave_event_loop()
        operands = to_array(compute_operand(batch), kind)
        check_bytes(copied_bytes(operands))
        return from_array(membership_kernel(values, operand.type, is_all=is_all)(operands))

    return compute


# --- calls and casts -------------------------------------------------------------------------------------------------


def _find_implementations(expression: Call | Cast) -> tuple[Callable[..., Vector | None] | None, ...]:
    """Return the NumPy operation and the Arrow kernel of a call or cast, with None for one that it lacks."""
    if isinstance(expression, Call):
        name = expression.function
        if name.startswith(USER_FUNCTION) or not is_scalar(name) or not declaration_of(name).is_immutable:
            raise NeedsEngine
    operation = find_operation(expression) if isinstance(expression, Call) else find_cast_operation(expression)
    return operation, find_kernel(expression)


def _estimate_row_cost(expression: Call | Cast) -> int:
    """Return the number of values that computing one row in Python counts as."""
    if isinstance(expression, Cast):
        return 1
    if declaration_of(expression.function).is_costly:
        return limits.ARRAY_EXECUTOR_PYTHON_VALUES_MAX + 1
    is_slow = expression.type.kind == TypeKind.NUMERIC and expression.function not in _CHEAP_ON_NUMERICS
    return _NUMERIC_ROW_COST if is_slow else 1


def _has_numerics(expression: Call | Cast) -> bool:
    return any(node.type.kind == TypeKind.NUMERIC for node in (expression, *child_expressions(expression)))


def _compile_call(expression: Call | Cast) -> Compute:
    """Compile a call or cast. A kernel of numerics is used only for as many rows as make it faster than Python."""
    expression = fuse_keys(expression) if isinstance(expression, Call) else expression
    operation, kernel = _find_implementations(expression)
    if operation or not kernel or not _has_numerics(expression):
        return _compile_implementations(expression, operation, kernel)
    compute_few = _compile_implementations(expression, None, None, is_for_few_rows=True)
    compile_many = functools.cache(lambda: _compile_implementations(expression, None, kernel))

    def compute(batch: VectorBatch) -> Vector:
        if batch.count < ARRAY_ROWS_MIN:
            return compute_few(batch)
        batch.execution.spend_in_python(ARRAY_ROWS_MIN + batch.count // _NUMERIC_ROWS_PER_VALUE)
        return compile_many()(batch)

    return compute


def _compile_implementations(
    expression: Call | Cast,
    operation: Callable[..., Vector | None] | None,
    kernel: Callable[..., Vector | None] | None,
    *,
    is_for_few_rows: bool = False,
) -> Compute:
    """Compile a call or cast. Nested calls that use their row functions pass their values on without Arrow."""
    if operation or kernel:
        inputs, by_rows, cost = (
            [*child_expressions(expression)],
            find_row_function(expression),
            _estimate_row_cost(expression),
        )
    else:
        inputs = []
        by_rows, cost = _compile_rows(expression, inputs, is_for_few_rows=is_for_few_rows)
    computes, types = [compile_expression(operand) for operand in inputs], [operand.type for operand in inputs]

    def compute(batch: VectorBatch) -> Vector:
        arguments = [compute_argument(batch) for compute_argument in computes]
        if operation is not None and (found := operation(*arguments)) is not None:
            return found

        def compute_rows(given: Sequence[Vector]) -> Vector:
            return call_by_rows(by_rows, given, types, result=expression.type, cost=cost, execution=batch.execution)

        found = None if kernel is None else kernel(compute_rows, *arguments)
        return compute_rows(arguments) if found is None else found

    return compute


def _compile_rounding(call: Call, cast: Cast, digits: int) -> Compute:
    """Compile the usual way to round a double for a chart, which would otherwise make two decimals for each row."""
    compute_numbers = compile_expression(cast.argument)
    compute_slowly = _compile_call(
        Call(call.function, (Cast(Column(0, "", DOUBLE), NUMERIC), call.arguments[1]), NUMERIC)
    )

    def compute(batch: VectorBatch) -> Vector:
        batch.execution.spend_in_python(batch.count // _ROUNDED_ROWS_PER_VALUE)
        numbers = compute_numbers(batch)
        return round_to_numerics(digits, numbers) or compute_slowly(
            VectorBatch({0: numbers}, batch.count, batch.execution)
        )

    return compute


def _compile_rows(
    expression: Call | Cast, inputs: list[Expression], *, is_for_few_rows: bool
) -> tuple[ComputeRows, int]:
    """Return a function that computes a call row by row, and the cost of a row.

    The subexpressions whose values that function needs are appended to ``inputs``.
    """
    function = find_row_function(expression)
    parts = [
        _compile_row_argument(child, inputs, is_for_few_rows=is_for_few_rows) for child in child_expressions(expression)
    ]
    cost = _estimate_row_cost(expression) + sum(cost for _, cost in parts)
    return lambda lists, context: function([part(lists, context) for part, _ in parts], context), cost


def _compile_row_argument(
    argument: Expression, inputs: list[Expression], *, is_for_few_rows: bool
) -> tuple[ComputeRows, int]:
    if not has_columns(argument):
        constant = compile_constant(argument)
        return lambda _, context: itertools.repeat(constant(context)), 0
    is_call = isinstance(argument, Cast) or (isinstance(argument, Call) and argument.function not in _SPECIAL_FORMS)
    if is_call and isinstance(argument, Call | Cast):
        operation, kernel = _find_implementations(argument)
        if not operation and (not kernel or (is_for_few_rows and _has_numerics(argument))):
            return _compile_rows(argument, inputs, is_for_few_rows=is_for_few_rows)
    index = len(inputs)
    inputs.append(argument)
    return lambda lists, _: lists[index], 0
