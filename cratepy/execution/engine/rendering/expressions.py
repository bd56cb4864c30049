"""Renders typed expressions as SQL in DataFusion's generic dialect.

Every constant is typed and every cast is explicit, so the engine has nothing to infer. Constants are evaluated in
Python and passed as parameters (``$p1``), so no value is ever quoted. The fragment's :class:`RenderContext` collects
those parameters.

Anything that the engine's SQL lacks, or defines differently, becomes a call to a kernel (``k1(…)``): an Arrow function
or a row function from :mod:`cratepy.functions`.

Start at ``render``. The column with the id 3 becomes ``c3``, and the integer 5 becomes ``CAST(5 AS INT)``. A call such
as ``greatest(c3)`` changes no value, and only hides it from the engine's optimizer. The module ``repetition`` explains
*copies*, *height* and *barriers*.
"""

from __future__ import annotations

import functools
import itertools
import re
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import field
from typing import TYPE_CHECKING, Any, Final, assert_never

import msgspec
import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.errors import CircuitBreaking, CrateError
from cratepy.execution.engine.batch_sizes import check_repeated_lists, make_operand_check
from cratepy.execution.engine.inputs import FIRST_ROWS, SET_ROWS_MAX
from cratepy.execution.engine.kernels import (
    FragmentStatus,
    arrow_types,
    as_udf,
    bind_constants,
    choose_by_repetition,
    encode_values,
    fallback_kernel,
    leave_long_sets,
    once_per_distinct_value,
    row_kernel,
    user_kernel,
)
from cratepy.execution.engine.layout import BATCH_ROWS, LONG_BATCH_ROWS, SLOW_FUNCTION_BATCH_ROWS
from cratepy.execution.engine.partitioning import take
from cratepy.execution.engine.rendering.quantified import (
    ITEMS_INLINE_MAX,
    compares_like_python,
    deciding_value,
    has_different_values,
    membership_kernel,
    repeat_array_kernel,
)
from cratepy.execution.engine.rendering.repetition import (
    BARRIER_HEIGHT,
    HEIGHT_WITHOUT_BARRIER_MAX,
    RepetitionTracker,
    added_height,
    body_columns,
    body_kernel,
    compared_constants,
    with_barrier,
)
from cratepy.execution.engine.rendering.short_circuit import chain_as_case, guard_conditions, guard_operand, split_chain
from cratepy.execution.engine.rendering.string_copies import TextCopy, describe_copy, is_copying
from cratepy.functions.evaluate import NO_COLUMNS, evaluate_expression, row_function
from cratepy.functions.registry import declaration_of, table_function_of
from cratepy.functions.scalar.cast_kernels import cast_name, find_cast_kernel
from cratepy.functions.scalar.comparison_keys import SORTED_BY, canonicalize_nan, comparison_key
from cratepy.functions.scalar.engine_casts import arrow_cast, arrow_name, native_cast
from cratepy.functions.scalar.json.reading_kernels import fuse_keys
from cratepy.functions.scalar.operators import array_depth, flatten_levels
from cratepy.functions.scalar.text.like import compile_like, escape_with_backslashes, expand_quantified_like
from cratepy.functions.scalar.text.splitting import is_native_split_part
from cratepy.functions.signatures import Volatility
from cratepy.functions.user_functions import USER_FUNCTION, planned_function
from cratepy.model.plan.expressions import (
    BIND,
    Aggregate,
    Branch,
    Call,
    Case,
    Cast,
    Column,
    Expression,
    InList,
    Literal,
    OuterColumn,
    Parameter,
    SortKey,
    SubqueryValue,
    Window,
    bind_operands,
    operands,
)
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import Item, OutputColumn
from cratepy.model.plan.walk import has_columns
from cratepy.plan_analysis import can_raise
from cratepy.plan_analysis.volatility import is_constant, is_volatile
from cratepy.support.records import dataclass
from cratepy.types.arrow import arrow_type, is_text
from cratepy.types.cast_rules import common_type
from cratepy.types.casts import convert, try_convert
from cratepy.types.data_types import (
    NUMERIC,
    TEXT,
    DataType,
    TypeKind,
    array_of,
    decimal_digits,
    numeric_of,
    with_element,
)
from cratepy.types.memory_checks import row_bytes_max
from cratepy.types.value_sizes import value_bytes

if TYPE_CHECKING:
    from datafusion import ScalarUDF
    from datafusion.user_defined import WindowUDF

#: A dummy argument for kernels that have none. Its length gives them the number of rows.
_ROW_COUNTER: Final = "random()"
_CHAIN_MAX: Final = 16
#: The engine fails on a LIKE whose regular expression has more than 10 MB; one wildcard takes up to 1 kB there.
_ENGINE_LIKE_CHARS_MAX: Final = 4_096
#: A longer chain of AND or OR whose operands can fail is guarded by one CASE instead of by halves.
_HALVED_CHAIN_MAX: Final = 8


@dataclass(slots=True)
class RenderContext:
    """The state of rendering one fragment as SQL: the parameter values, kernels and window functions that the SQL
    refers to.
    """

    context: StatementContext
    status: FragmentStatus
    #: The memory that a kernel over whole groups may use at a time.
    memory_bytes: int = limits.ENGINE_MEMORY_BYTES
    parameters: dict[str, Any] = field(default_factory=dict)
    kernels: list[ScalarUDF] = field(default_factory=list)
    #: Functions that take much time or memory per row shorten the batches.
    batch_rows_max: int = LONG_BATCH_ROWS
    #: True if the SQL calls ``xxhash64``, which a session has only on request.
    has_hashes: bool = False
    window_functions: list[WindowUDF] = field(default_factory=list)
    #: The total size of the constants that were evaluated for the fragment.
    constant_bytes: int = 0
    #: The total size of the constants in the SQL. The engine may repeat each of them for every row of a batch.
    literal_bytes: int = 0
    #: The size of those that are query parameters, which the engine copies while it plans.
    parameter_bytes: int = 0
    #: Whether large constants become UDFs instead. That saves the copies, but the engine treats them like columns.
    shares_constants: bool = False
    #: The item of a select list that is being rendered.
    selected: Expression | None = None
    #: The number of constants in the SQL that may contain U+0000.
    nul_constants: int = 0
    #: The enclosing expression of string-copying functions, while its arguments are being rendered.
    text_copy: TextCopy | None = None
    #: Objects whose ``id()`` is part of a kernel's key. They are kept alive so that the id is not reused.
    keep_alive: list[Any] = field(default_factory=list)
    repetition: RepetitionTracker = field(default_factory=RepetitionTracker)
    _known_kernels: dict[Any, str] = field(default_factory=dict)
    #: How often each operand has been compared with constants. The empty string counts aggregated constants.
    _disguise_counts: Counter[str] = field(default_factory=Counter)

    def add_parameter(self, scalar: Any) -> str:
        """Register an Arrow scalar as a query parameter and return its placeholder."""
        name = f"p{len(self.parameters) + 1}"
        self.parameters[name] = scalar
        return f"${name}"

    def disguise_operand(self, operand: str) -> str:
        """Disguise an operand that is compared with constants, differently each time, to prevent two wrong
        optimizations.

        The engine merges tests of the same operand into one value list and simplifies ``x IN (1) AND x IN (2)`` to
        false, although it is NULL if ``x`` is; under NOT that yields a wrong row. It also skips sorting by a column
        that was found equal to a constant, even if an outer join has since added NULLs to it. It does not recognize
        that ``greatest(x)`` is ``x``.
        """
        return self._disguise(operand, operand)

    def disguise_constant(self, constant: str) -> str:
        """Disguise a constant argument of an aggregate, differently each time, so that the aggregate gets a unique
        name.

        The engine names an aggregate after its argument's value and refuses two columns of the same name, such as for 2
        as an integer and as a bigint.
        """
        return self._disguise(constant, "")

    def _disguise(self, operand: str, key: str) -> str:
        """Wrap SQL in a combination of no-op ``least`` and ``greatest`` calls that is different each time ``key`` is
        used.
        """
        self._disguise_counts[key] += 1
        number = self._disguise_counts[key]
        # The calls spell the count in binary, so their depth grows only with its logarithm.
        while number:
            number -= 1
            operand = f"least({operand})" if number % 2 else opaque(operand)
            number //= 2
        return operand

    def add_kernel(
        self,
        key: Any,
        make: Callable[[], Callable[..., Any]],
        arguments: Sequence[Any],
        result: Any,
        *,
        is_volatile: bool = False,
        is_light: bool = False,
        checks_sizes: bool = False,
    ) -> str:
        """Register the Python function that ``make`` builds as an engine UDF (a kernel) and return its SQL name.

        Calls with equal keys share one kernel. ``is_light`` says that the kernel takes nanoseconds per row. It is
        ignored unless the result is of a primitive Arrow type. Shorten the batches unless the kernel is light or
        ``checks_sizes`` is set.
        """
        if not (checks_sizes or (is_light and pa.types.is_primitive(result))):
            self.batch_rows_max = min(self.batch_rows_max, BATCH_ROWS)
        name = self._known_kernels.get(key)
        if name is None:
            name = f"k{len(self.kernels) + 1}"
            self.kernels.append(
                as_udf(name, make(), arguments, result, self.status, is_volatile=is_volatile, checks_sizes=checks_sizes)
            )
            self._known_kernels[key] = name
        return name

    def may_fail(self, expression: Expression) -> bool:
        """Return True if evaluating the expression can raise an error for a row of the fragment."""
        return can_raise.may_fail(expression, self._constant_raises)

    def _constant_raises(self, expression: Expression) -> bool:
        """Return True if evaluating this constant expression raises a CrateError.

        Parameters, subquery values and volatile expressions are not evaluated, and give False.
        """
        if isinstance(expression, Parameter | SubqueryValue) or is_volatile(expression):
            return False
        try:
            evaluate_expression(expression, NO_COLUMNS, self.context)
        except CrateError:
            return True
        return False


def opaque(sql: str) -> str:
    """Wrap SQL in a free no-op call, so that the optimizer knows neither what the value equals nor how
    it is ordered.
    """
    return f"greatest({sql})"


def render(expression: Expression, ctx: RenderContext) -> str:
    """Render an expression as SQL whose Arrow type corresponds to the expression's SQL type."""
    repetition, nul_constants = ctx.repetition, ctx.nul_constants
    copies, height_of_siblings = repetition.copies, repetition.height
    repetition.copies, repetition.height = copies * repetition.copies_of(expression), repetition.height_of(expression)
    sql = _render_node(expression, ctx)
    if (added := added_height(sql)) and has_columns(expression):
        repetition.height += added
        if repetition.height > HEIGHT_WITHOUT_BARRIER_MAX:
            sql, repetition.height = with_barrier(sql, expression.type), BARRIER_HEIGHT
    repetition.copies, repetition.height = copies, max(repetition.height, height_of_siblings)
    if ctx.nul_constants > nul_constants and isinstance(expression, Call | Case | Cast):
        # The engine names a kernel's argument after its text, unless it is a call, and a name cannot hold U+0000.
        sql = opaque(sql)
    return sql


def render_item(item: Item, ctx: RenderContext) -> str:
    """Render an item of a select list.

    It gets an optimization barrier if the engine would otherwise inline it too often or too deeply.
    """
    ctx.repetition.height = 0
    ctx.selected = item.expression
    sql = render(item.expression, ctx)
    ctx.selected = None
    is_small = ctx.repetition.record_item(item)
    if not isinstance(item.expression, Column) and is_volatile(item.expression):
        # The engine takes items with the same SQL for equal, and would sort by one instead of the other.
        sql = with_barrier(sql, item.expression.type, number=item.id)
    elif not is_small:
        sql = with_barrier(sql, item.expression.type)
    return f"{sql} AS c{item.id}"


def _is_fixed_setting(expression: Expression) -> bool:
    """Return True for a call of ``set_config`` with constant arguments."""
    if not isinstance(expression, Call) or expression.function != "set_config":
        return False
    return all(map(is_constant, expression.arguments))


def _render_node(expression: Expression, ctx: RenderContext) -> str:
    """Render an expression as SQL by dispatching on its kind, folding it first if it is constant."""
    if not isinstance(expression, Literal | Column) and is_constant(expression):
        return _render_constant(expression, ctx)
    if expression is ctx.selected and _is_fixed_setting(expression):
        return _render_constant(expression, ctx)  # The engine would drop the item if no outer query reads it.
    match expression:
        case Literal():
            return render_literal(expression.value, expression.type, ctx)
        case Column():
            return f"c{expression.id}"
        case OuterColumn():
            raise AssertionError(f"outer column {expression.name} was not bound")
        case Parameter():
            return render_literal(ctx.context.parameters[expression.index], expression.type, ctx)
        case SubqueryValue():
            return render_literal(ctx.context.subquery_values[expression.slot], expression.type, ctx)
        case Cast():
            return _render_cast(expression, ctx)
        case Call():
            return _render_call(expression, ctx)
        case Case():
            return _render_case(expression, ctx)
        case InList():
            return _render_in_list(expression, ctx)
        case Aggregate() | Window():
            raise AssertionError(f"{expression.function} is nested inside an expression")
        case _:
            assert_never(expression)


def render_conditions(conditions: Sequence[Expression], ctx: RenderContext) -> str:
    """Render a filter's conditions joined by AND, so that they are evaluated in the order they were written."""
    return join_conditions([render(condition, ctx) for condition in guard_conditions(conditions, ctx.may_fail)])


def join_conditions(conditions: Sequence[str], word: str = "AND") -> str:
    """Join SQL conditions with AND or OR.

    Long lists form a balanced tree, because the engine's parser nests only a few hundred levels.
    """
    if len(conditions) <= _CHAIN_MAX:
        return f" {word} ".join(conditions)
    middle = len(conditions) // 2
    return f"({join_conditions(conditions[:middle], word)}) {word} ({join_conditions(conditions[middle:], word)})"


def _render_case(expression: Case, ctx: RenderContext) -> str:
    # The engine rewrites a boolean CASE into ANDs and ORs, which repeat a condition up to three times.
    is_lazy_boolean = expression.type.kind == TypeKind.BOOLEAN and (
        ctx.may_fail(expression) or not all(ctx.repetition.allow_copies(b.condition, 3) for b in expression.branches)
    )

    def value(part: Expression) -> str:
        # The engine rewrites a boolean CASE into ANDs and ORs and evaluates them all. An integer CASE stays lazy.
        return f"arrow_cast({render(part, ctx)}, 'Int8')" if is_lazy_boolean else render(part, ctx)

    branches = " ".join(f"WHEN {render(b.condition, ctx)} THEN {value(b.value)}" for b in expression.branches)
    sql = f"CASE {branches} ELSE {value(expression.default)} END"
    return f"arrow_cast({sql}, 'Boolean')" if is_lazy_boolean else sql


def _render_constant(expression: Expression, ctx: RenderContext) -> str:
    """Evaluate a constant expression and render it as a literal.

    If it fails, the error is deferred to the rows that reach it. CircuitBreaking is not deferred, and is also
    raised if the constants rendered so far together exceed the size limit of a row.
    """
    try:
        value = evaluate_expression(expression, NO_COLUMNS, ctx.context)
    except CircuitBreaking:
        raise
    except CrateError as error:
        return _render_failure(error, expression.type, ctx)
    ctx.constant_bytes += value_bytes(value)
    if ctx.constant_bytes > row_bytes_max():
        raise CircuitBreaking(f"Constants take more than the limit of {row_bytes_max()} bytes")
    if expression is ctx.selected and expression.type == TEXT and len(value or "") >= limits.LARGE_BATCH_BYTES:
        ctx.literal_bytes += value_bytes(value)
        return _render_shared(encode_values([value], TEXT), ctx)
    return render_literal(value, expression.type, ctx)


def _render_failure(error: CrateError, data_type: DataType, ctx: RenderContext) -> str:
    """Render a UDF that raises the error for any row. The engine would compute a constant even for an empty input."""
    result = arrow_type(data_type)

    def fail(rows: pa.Array) -> pa.Array:
        if len(rows):
            raise error
        return pa.nulls(0, result)

    return f"{ctx.add_kernel(fail, lambda: fail, [pa.float64()], result, is_volatile=True)}({_ROW_COUNTER})"


def _render_shared(row: Any, ctx: RenderContext) -> str:
    """Render an array of one value as a UDF that repeats it. The engine would make many copies of a parameter."""

    def repeat(counter: Any) -> Any:
        return take(row, np.zeros(len(counter), np.int64))

    return f"{ctx.add_kernel(repeat, lambda: repeat, [pa.float64()], row.type)}({_ROW_COUNTER})"


def render_literal(value: Any, data_type: DataType, ctx: RenderContext) -> str:
    """Render a value as SQL for a constant of the given type.

    Most values are not spelled out but registered in ``ctx``: as a query parameter or, for a long array, as a UDF that
    returns it.
    """
    if value is None:
        return arrow_cast("NULL", data_type)
    if isinstance(value, bool):
        return "TRUE" if value else "FALSE"
    if data_type.kind == TypeKind.BIGINT and value > -(2**63):
        return f"CAST({value} AS BIGINT)"
    if data_type.kind == TypeKind.INTEGER:
        return f"CAST({value} AS INT)"
    ctx.literal_bytes += value_bytes(value)
    if data_type.kind == TypeKind.ARRAY and (len(value) > ITEMS_INLINE_MAX or _has_null_array(value, data_type)):
        key = ("array", id(value))
        ctx.keep_alive.append(value)
        name = ctx.add_kernel(key, lambda: repeat_array_kernel(value, data_type), [pa.float64()], arrow_type(data_type))
        return f"{name}({_ROW_COUNTER})"
    ctx.nul_constants += "\0" in value if isinstance(value, str) else "\\x00" in repr(value)
    encoded = encode_values([value], data_type)
    # The estimate counts three bytes for every character of a text that is not pure ASCII.
    size_bytes = min(value_bytes(value), encoded.get_total_buffer_size())
    if ctx.shares_constants and size_bytes >= limits.LARGE_BATCH_BYTES:
        return _render_shared(encoded, ctx)
    ctx.parameter_bytes += size_bytes
    return f"arrow_cast({ctx.add_parameter(encoded[0])}, '{arrow_name(data_type)}')"


def _has_null_array(array: list[Any], data_type: DataType) -> bool:
    """Return True if an array has a NULL in place of an inner array, which the engine refuses in a parameter."""
    if (inner := data_type.element) is None or inner.kind != TypeKind.ARRAY:
        return False
    return any(item is None or _has_null_array(item, inner) for item in array)


# --- casts and calls -------------------------------------------------------------------------------------------------


def _render_cast(expression: Cast, ctx: RenderContext) -> str:
    """Render a cast as the engine's own cast if possible, and otherwise as a call of a UDF."""
    source, target = expression.argument.type, expression.type
    template = native_cast("{0}", source, target)
    if template is not None and _can_use_template(template, (expression.argument,), ctx):
        return template.format(render(expression.argument, ctx))
    argument = render(expression.argument, ctx)

    fast = find_cast_kernel(source, target, is_implicit=expression.is_implicit and not expression.is_try)

    def convert_value(value: Any) -> Any:
        return convert(value, source, target, is_implicit=expression.is_implicit)

    def make() -> Callable[..., Any]:
        compute = (lambda value: try_convert(value, source, target)) if expression.is_try else convert_value
        slow = row_kernel(cast_name(source, target), compute, (source,), target, ctx.status, takes_null=False)
        slow = once_per_distinct_value(slow) if target.element is None else slow
        if fast is None:
            return slow
        kernel = fallback_kernel(fast, slow, target)
        return choose_by_repetition(once_per_distinct_value(kernel), kernel) if is_text(target) else kernel

    key = ("cast", source, target, expression.is_try, expression.is_implicit)
    name = ctx.add_kernel(key, make, arrow_types((source,)), arrow_type(target), is_light=fast is not None)
    return f"{name}({argument})"


def _render_call(expression: Call, ctx: RenderContext) -> str:
    if expression.function == BIND:
        return _render_bind(expression, ctx)
    if expression.function in ("op_and", "op_or"):
        return _render_and_or(expression, ctx)
    if expression.function == "coalesce" and (bound := _bind_coalesce(expression, ctx)) is not None:
        return render(bound, ctx)
    if expression.function == "coalesce" and expression.type.kind == TypeKind.BOOLEAN and ctx.may_fail(expression):
        values = (f"arrow_cast({render(argument, ctx)}, 'Int8')" for argument in expression.arguments)
        return f"arrow_cast(coalesce({', '.join(values)}), 'Boolean')"
    if expression.function == "if":
        condition, value, *default = expression.arguments
        otherwise = default[0] if default else Literal(None, expression.type)
        return _render_case(Case((Branch(condition, value),), otherwise, expression.type), ctx)
    if (tests := expand_quantified_like(expression)) is not None:
        operator = "OR" if "_any_" in expression.function else "AND"
        return f"({join_conditions([render(test, ctx) for test in tests], operator)})"
    if expression.function in _DECIMAL_COMPARISONS:
        expression = msgspec.structs.replace(expression, arguments=_as_decimals(expression.arguments, ctx))
    if expression.function.startswith(("op_any_", "op_all_")):
        quantified = _render_quantified(expression, ctx)
        if quantified is not None:
            return quantified
    (inner, *_) = expression.arguments or (expression,)
    if expression.function == "op_not" and isinstance(inner, Call) and inner.function == "op_is_distinct_from":
        expression = msgspec.structs.replace(inner, function="op_is_not_distinct_from")
    expression = _remove_escape(fuse_keys(expression), ctx)
    declaration = declaration_of(expression.function)
    types = tuple(argument.type for argument in expression.arguments)
    result = expression.type
    if declaration.takes_constants_once and (constants := _compute_constant_arguments(expression, ctx)):
        varying = [render(argument, ctx) for at, argument in enumerate(expression.arguments) if at not in constants]
        return render_kernel_call(expression.function, types, result, varying, ctx, constants=constants)
    template = declaration.sql if isinstance(declaration.sql, str | None) else declaration.sql(types, result)
    if template is not None and not _can_use_template(template, expression.arguments, ctx):
        template = None
    is_truncation = expression.function == "date_trunc" and len(types) == 2
    is_truncation = is_truncation and ctx.repetition.allow_copies(expression.arguments[1], 3)
    given = expression.arguments if template is None else _comparison_operands(expression)
    if is_copying(expression):
        arguments = _render_copied_arguments(expression, ctx)
    else:
        arguments = [render(argument, ctx) for argument in given]
    if expression.function in _EQUALITIES:
        are_constant = [not has_columns(argument) for argument in expression.arguments]
        if any(are_constant):
            arguments = [a if c else ctx.disguise_operand(a) for a, c in zip(arguments, are_constant, strict=True)]
    if template is not None and expression.function in _NULL_SAFE and all(map(has_columns, expression.arguments)):
        return _render_null_safe(expression, arguments, template)
    if is_truncation:
        template = _date_trunc_template(expression, arguments, ctx)
    if expression.function == "regexp_replace" and len(types) == 3:
        template = _regexp_replace_template(expression, ctx)
    if is_native_split_part(expression):
        template = arrow_cast("split_part({0}, {1}, {2})", TEXT)
    if template is not None and expression.function in _PATTERNS and not _engine_supports_pattern(expression, ctx):
        template = None
    if template is not None:
        return template.format(*arguments, args=", ".join(arguments))
    return render_kernel_call(expression.function, types, result, arguments, ctx)


def _compute_constant_arguments(call: Call, ctx: RenderContext) -> dict[int, Any]:
    """Return the values of a call's constant arguments by position, unless it has no others."""
    constants = {at: argument for at, argument in enumerate(call.arguments) if is_constant(argument)}
    if len(constants) == len(call.arguments):
        return {}
    try:
        return {at: evaluate_expression(argument, NO_COLUMNS, ctx.context) for at, argument in constants.items()}
    except CrateError:
        return {}  # The error belongs to the rows that reach the call.


def _comparison_operands(call: Call) -> Sequence[Expression]:
    """Return a call's arguments, with the floats of a comparison normalized to compare as they do in SQL.

    This is for calls that use the engine's own operators. The arguments of other calls are returned unchanged.
    """
    if call.function not in _DECIMAL_COMPARISONS and call.function not in _NULL_SAFE:
        return call.arguments
    is_equality = call.function in _EQUALITIES or call.function in _NULL_SAFE
    # The engine's operators take the two zeros for equal by themselves. Its merge joins do not.
    if is_equality and (call.arguments[0].type.kind == TypeKind.COMPOSITE or all(map(has_columns, call.arguments))):
        return list(map(comparison_key, call.arguments))
    if is_equality and any(
        isinstance(argument, Literal) and argument.value == argument.value for argument in call.arguments
    ):
        return call.arguments  # No NaN equals a constant that is not NaN.
    return list(map(canonicalize_nan, call.arguments))


def _can_use_template(template: str, arguments: Sequence[Expression], ctx: RenderContext) -> bool:
    """Return True if every argument may be duplicated as often as the template mentions it."""
    as_list = template.count("{args}")
    return all(
        ctx.repetition.allow_copies(argument, as_list + template.count(f"{{{index}}}"))
        for index, argument in enumerate(arguments)
    )


def _render_and_or(expression: Call, ctx: RenderContext) -> str:
    """Render AND or OR. An operand that can fail is evaluated only for the rows that earlier operands
    leave undecided.
    """
    function, word = expression.function, expression.function.removeprefix("op_").upper()
    chained = operands(expression, function)
    if not any(ctx.may_fail(operand) for operand in chained[1:]):
        return f"({join_conditions([render(operand, ctx) for operand in chained], word)})"
    if len(chained) > _HALVED_CHAIN_MAX and all(ctx.repetition.allow_copies(operand, 2) for operand in chained):
        return _render_case(chain_as_case(function, chained), ctx)
    first, second = split_chain(function, chained)
    if ctx.may_fail(second):
        if not ctx.repetition.allow_copies(first, 2):
            return _render_bind(
                bind_operands([first], lambda bound: Call(function, (*bound, second), expression.type)), ctx
            )
        second = guard_operand(function, first, second, ctx.may_fail)
    return f"({render(first, ctx)} {word} {render(second, ctx)})"


def _bind_coalesce(call: Call, ctx: RenderContext) -> Expression | None:
    """Rewrite a COALESCE to evaluate an argument only once (BIND) if it is too large to duplicate. Return None if none
    is.

    The engine rewrites COALESCE as a CASE, which repeats its arguments.
    """
    times = 4 if call.type.kind == TypeKind.BOOLEAN else 2
    arguments = call.arguments
    index = next(
        (i for i, argument in enumerate(arguments[:-1]) if not ctx.repetition.allow_copies(argument, times)), None
    )
    if index is None:
        return None
    rest = bind_operands(
        [arguments[index]], lambda bound: Call("coalesce", (*bound, *arguments[index + 1 :]), call.type)
    )
    return Call("coalesce", (*arguments[:index], rest), call.type) if index else rest


def _render_bind(expression: Call, ctx: RenderContext) -> str:
    """Render a ``_bind`` call, which evaluates its operands once and then a body that refers to them.

    The engine computes the operands and a Python UDF computes the body. A non-boolean CASE that only compares one
    operand with constants is rendered as the engine's own simple CASE instead.
    """
    *given, body = expression.arguments
    constants = compared_constants(body) if len(given) == 1 and compares_like_python(given[0].type) else None
    if constants is not None and isinstance(body, Case) and body.type.kind != TypeKind.BOOLEAN:
        pairs = zip(constants, body.branches, strict=True)
        branches = " ".join(f"WHEN {render(when, ctx)} THEN {render(branch.value, ctx)}" for when, branch in pairs)
        return f"CASE {opaque(render(given[0], ctx))} {branches} ELSE {render(body.default, ctx)} END"
    arguments = [*given, *body_columns(body)]
    ctx.keep_alive.append(expression)
    name = ctx.add_kernel(
        (BIND, id(expression)),
        lambda: body_kernel(given, body, ctx.context, ctx.status),
        arrow_types([argument.type for argument in arguments]),
        arrow_type(expression.type),
        is_volatile=is_volatile(body),
    )
    return f"{name}({', '.join([render(argument, ctx) for argument in arguments])})"


def _render_quantified(expression: Call, ctx: RenderContext) -> str | None:
    """Render ``operand OP ANY/ALL (constant array)``. Return None if it has to be evaluated row by row."""
    operand, array = expression.arguments
    symbol, is_all = expression.function[len("op_any_") :], expression.function.startswith("op_all_")
    if array.type.element != operand.type or not compares_like_python(operand.type) or symbol not in _ORDERS:
        return None
    if not is_constant(array) or not has_columns(operand):
        return None
    values = evaluate_expression(array, NO_COLUMNS, ctx.context)
    if values is None:
        return None
    if symbol == ("<>" if is_all else "="):
        return _render_membership(operand, values, ctx, is_all=is_all)
    if symbol in ("<>", "=") and has_different_values(values):
        return f"(CASE WHEN {render(operand, ctx)} IS NULL THEN NULL ELSE {'FALSE' if is_all else 'TRUE'} END)"
    value = deciding_value(symbol, values, is_all=is_all)
    if value is None:
        return None
    answer = render(Call(f"op_{symbol}", (operand, Literal(value, operand.type)), expression.type), ctx)
    return f"({answer} {'AND' if is_all else 'OR'} NULL::BOOLEAN)" if None in values else answer


_ORDERS: Final = frozenset({"=", "<>", "<", "<=", ">", ">="})


def _render_membership(operand: Expression, values: Sequence[Any], ctx: RenderContext, *, is_all: bool) -> str:
    """Render ``operand = ANY (values)``, or ``operand <> ALL (values)`` if ``is_all``, as a set lookup kernel."""
    ctx.keep_alive.append(values)
    name = ctx.add_kernel(
        ("member", id(values), is_all),
        lambda: membership_kernel(values, operand.type, is_all=is_all),
        [arrow_type(operand.type)],
        pa.bool_(),
    )
    return f"{name}({render(operand, ctx)})"


_EQUALITIES: Final = frozenset({"op_=", "op_<>"})
_PATTERNS: Final = frozenset({"op_like", "op_ilike"})
_DECIMAL_COMPARISONS: Final = frozenset(
    {"op_is_distinct_from", *(f"op_{quantifier}{symbol}" for quantifier in ("", "any_", "all_") for symbol in _ORDERS)}
)


def _as_decimals(operands: tuple[Expression, ...], ctx: RenderContext) -> tuple[Expression, ...]:
    """Cast a decimal, and the constant unbounded numerics that it is compared with, to a decimal type that holds all.

    The constants are usually parameters, and may be arrays. Return the operands unchanged if there is no such type.
    """
    if (
        operands[0].type != NUMERIC
        or len(varying := [argument for argument in operands if not is_constant(argument)]) != 1
    ):
        return operands
    (cast,) = varying
    if not isinstance(cast, Cast) or cast.type != NUMERIC or decimal_digits(target := cast.argument.type) is None:
        return operands
    values = [
        None if argument is cast else evaluate_expression(argument, NO_COLUMNS, ctx.context) for argument in operands
    ]
    for operand, value in zip(operands, values, strict=True):
        numbers = [] if value is None else flatten_levels([value], array_depth(operand.type))
        target = functools.reduce(common_type, {numeric_of(text) for text in numbers if text is not None}, target)
    if target.kind != TypeKind.NUMERIC or decimal_digits(target) is None:
        return operands
    pairs = zip(operands, values, strict=True)
    sides = (cast.argument if argument is cast else Literal(value, argument.type) for argument, value in pairs)
    return tuple(Cast(side, with_element(side.type, target), is_implicit=True) for side in sides)


_NULL_SAFE: Final = frozenset({"op_is_distinct_from", "op_is_not_distinct_from"})


def _render_null_safe(expression: Call, arguments: Sequence[str], template: str) -> str:
    """Render ``IS [NOT] DISTINCT FROM`` so that the engine does not use its own operator as a join key.

    A join on the engine's ``IS NOT DISTINCT FROM`` treats NULLs as equal in all its equalities, including those pushed
    into it later from an enclosing WHERE. Two columns are therefore compared by equalities of values that are never
    NULL.
    """
    left, right = expression.arguments
    are_columns = isinstance(left, Column) and isinstance(right, Column)
    if expression.function == "op_is_distinct_from" or not are_columns or left.type.kind == TypeKind.UNDEFINED:
        return opaque(template.format(*arguments))
    nothing = arrow_cast("''" if is_text(left.type) else "0", left.type)
    values = " = ".join(f"coalesce({argument}, {nothing})" for argument in arguments)
    return f"({values} AND ({arguments[0]} IS NULL) = ({arguments[1]} IS NULL))"


def _remove_escape(call: Call, ctx: RenderContext) -> Call:
    """Rewrite LIKE with a constant pattern and ESCAPE for the engine, which knows only the backslash."""
    if call.function not in _PATTERNS or len(call.arguments) != 3 or not all(map(is_constant, call.arguments[1:])):
        return call
    try:
        pattern, escape = (evaluate_expression(part, NO_COLUMNS, ctx.context) for part in call.arguments[1:])
        if pattern is None or escape is None or len(pattern) > _ENGINE_LIKE_CHARS_MAX:
            return call
        plain = Literal(escape_with_backslashes(pattern, escape), TEXT)
    except CrateError:
        return call  # The error belongs to the rows that reach the call.
    return Call(call.function, (call.arguments[0], plain), call.type)


def _engine_supports_pattern(expression: Call, ctx: RenderContext) -> bool:
    """Return True if the engine's LIKE can use the pattern: it is constant, and short or NULL.

    Raise an error if it is malformed, which the engine does not check.
    """
    if has_columns(expression.arguments[1]):
        return False
    pattern = evaluate_expression(expression.arguments[1], NO_COLUMNS, ctx.context)
    if pattern is not None:
        compile_like(pattern, "\\", ignores_case=False)
    return pattern is None or len(pattern) <= _ENGINE_LIKE_CHARS_MAX


_TIME_UNITS: Final = frozenset({"second", "minute", "hour", "day"})
_CALENDAR_UNITS: Final = frozenset({"week", "month", "quarter", "year"})
#: The range of dates that the engine's calendar supports: its timestamps are 64-bit nanoseconds.
_ENGINE_DATE_RANGE: Final = ("1678-01-01", "2262-01-01")


def _date_trunc_template(expression: Call, arguments: list[str], ctx: RenderContext) -> str | None:
    """Return a SQL template for ``date_trunc`` with a constant unit, or None if our kernel must handle all rows.

    The template uses the engine's function, and falls back to our kernel for years outside the engine's range.
    """
    if has_columns(expression.arguments[0]):
        return None
    unit = evaluate_expression(expression.arguments[0], NO_COLUMNS, ctx.context)
    if not isinstance(unit, str) or unit.lower() not in _TIME_UNITS | _CALENDAR_UNITS:
        return None
    timestamps = arrow_cast("{1}", expression.type)
    native = arrow_cast(f"date_trunc('{unit.lower()}', {timestamps})", expression.type)
    if unit.lower() in _TIME_UNITS:
        return native
    types = tuple(argument.type for argument in expression.arguments)
    ours = render_kernel_call(expression.function, types, expression.type, arguments, ctx)
    first, last = (arrow_cast(f"'{day}'", expression.type) for day in _ENGINE_DATE_RANGE)
    return f"CASE WHEN {timestamps} BETWEEN {first} AND {last} THEN {native} ELSE {ours} END"


#: Patterns that Rust's regex interprets as we do: characters, simple classes, groups, and repetitions of anything but
#: groups.
_COMMON_PATTERN: Final = re.compile(
    (
        r"(?>(?:[\w ./:,;=@#%&'-]|\\[.?*+()|\[\]]|\[\^?(?>\w-\w|[\w ./:,;=@#%?])++\])(?:[*+?]\??)?|\((?:\?:)?|\)\??|"
        r"[|^$])++"
    ),
    re.ASCII,
)
_COMMON_CHARS_MAX: Final = 200


def _regexp_replace_template(expression: Call, ctx: RenderContext) -> str | None:
    """Return a SQL template that uses the engine's ``regexp_replace`` for single-line strings and our kernel for
    others.

    Return None unless the pattern and the replacement are literals that mean the same in the engine.
    """
    match expression.arguments:
        case (Column(), Literal(str() as pattern), Literal(str() as new)) if len(pattern + new) <= _COMMON_CHARS_MAX:
            if not _COMMON_PATTERN.fullmatch(pattern) or not re.fullmatch(r"[^$\\]*(\$1(?!\d))?[^$\\]*", new):
                return None
        case _:
            return None
    try:
        if re.compile(pattern).groups < new.count("$"):
            return None
    except re.error:
        return None
    texts = check_copy("{0}", expression.function, TextCopy(1, len(new)), ctx)
    native = f"regexp_replace({texts}, {{1}}, {render_literal(new.replace('$1', '${1}'), TEXT, ctx)})"
    ours = render_kernel_call(expression.function, (TEXT,) * 3, TEXT, ["{args}"], ctx)
    return f"CASE WHEN contains({{0}}, chr(10)) THEN {ours} ELSE {arrow_cast(native, TEXT)} END"


def _render_copied_arguments(call: Call, ctx: RenderContext) -> list[str]:
    """Render the arguments of a built-in engine function that copies strings, each with a size check."""
    ctx.batch_rows_max = min(ctx.batch_rows_max, SLOW_FUNCTION_BATCH_ROWS.get(call.function, LONG_BATCH_ROWS))
    outer = ctx.text_copy
    copy = outer or describe_copy(call, lambda constant: _constant_bytes(constant, ctx))
    rendered = []
    for argument in call.arguments:
        ctx.text_copy = copy if is_copying(argument) else None
        sql = render(argument, ctx)
        rendered.append(check_copy(sql, call.function, copy, ctx) if copy.needs_check(argument) else sql)
    ctx.text_copy = outer
    return rendered


def check_copy(sql: str, function: str, copy: TextCopy, ctx: RenderContext) -> str:
    """Wrap a text operand in the kernel that refuses a batch which is too large for the engine to copy."""
    check = make_operand_check(function, operands=copy.operands, constant_bytes=copy.constant_bytes)
    texts = arrow_type(TEXT)
    return f"{ctx.add_kernel((function, copy), lambda: check, [texts], texts, checks_sizes=True)}({sql})"


def _constant_bytes(constant: Expression, ctx: RenderContext) -> int:
    """Return the size in bytes of a constant expression's value, or 0 if evaluating it fails."""
    try:
        return value_bytes(evaluate_expression(constant, NO_COLUMNS, ctx.context))
    except CrateError:
        return 0  # Rendering it raises the error or defers it to the rows.


def render_kernel_call(
    name: str,
    types: tuple[DataType, ...],
    result: DataType,
    arguments: list[str],
    ctx: RenderContext,
    *,
    constants: dict[int, Any] | None = None,
) -> str:
    """Render a call of one of our own functions as a kernel, using its Arrow implementation if it has one.

    ``constants`` has the values, by position, of the arguments that the kernel keeps and ``arguments`` leaves out.
    """
    declaration = declaration_of(name)
    fast = declaration.arrow(types, result) if declaration.arrow is not None else None

    def make() -> Callable[..., Any]:
        if name.startswith(USER_FUNCTION):
            return user_kernel(planned_function(name), ctx.status)
        compute = row_function(name, types, result)
        if declaration.takes_context:
            bound = compute
            compute = lambda *values: bound(ctx.context, *values)  # noqa: E731
        if not types:
            return lambda counter: encode_values([compute() for _ in range(len(counter))], result)
        slow = row_kernel(name, compute, types, result, ctx.status, takes_null=declaration.takes_null)
        shortened = (
            once_per_distinct_value if declaration.is_immutable and result.element is None else lambda same: same
        )
        if fast is None:
            return shortened(slow)
        if constants:
            arrays = {at: encode_values([value], types[at]) for at, value in constants.items()}
            return fallback_kernel(bind_constants(fast, arrays), bind_constants(slow, arrays, repeats=True), result)
        if declaration.is_costly:
            return shortened(fallback_kernel(fast, slow, result))
        kernel = fallback_kernel(fast, shortened(slow), result)
        return choose_by_repetition(shortened(kernel), kernel)

    is_changing = declaration.volatility is Volatility.VOLATILE
    is_light = fast is not None and not declaration.is_costly
    if declaration.shares_values:
        ctx.batch_rows_max = min(ctx.batch_rows_max, BATCH_ROWS)
    inputs = arrow_types([kind for at, kind in enumerate(types) if at not in (constants or ())]) or [pa.float64()]
    kernel_name = ctx.add_kernel(
        (name, types, result, repr(constants)),
        make,
        inputs,
        arrow_type(result),
        is_volatile=is_changing,
        is_light=is_light,
        checks_sizes=declaration.shares_values,
    )
    return f"{kernel_name}({', '.join(arguments) if types else _ROW_COUNTER})"


def render_set_call(expression: Expression, ctx: RenderContext) -> str:
    """Render a set-returning call as an array of the values it returns for each row.

    A ``FIRST_ROWS`` wrapper cuts the array to its count. At run time, a function other than a plain ``unnest`` raises
    CircuitBreaking if it returns more than ``SET_ROWS_MAX`` values for one row.
    """
    count = SET_ROWS_MAX + 1
    match expression:
        case Call(function=name, arguments=(call, Literal(int() as wanted))) if name == FIRST_ROWS:
            expression, count = call, wanted
    assert isinstance(expression, Call)
    name, types = expression.function, tuple(argument.type for argument in expression.arguments)
    result = DataType(TypeKind.ARRAY, element=expression.type)
    if name == "unnest" and types == (result,):
        return render(expression.arguments[0], ctx)
    rows = table_function_of(name).rows
    is_record = expression.type.kind == TypeKind.RECORD

    def values(*arguments: Any) -> list[Any]:
        found = itertools.islice(rows(arguments, types), count)
        items = [list(row) if is_record else row[0] for row in found]
        if len(items) > SET_ROWS_MAX:
            raise CircuitBreaking(f"{name} made more than the limit of {SET_ROWS_MAX} rows for one row")
        return items

    def make() -> Callable[..., Any]:
        if types:
            slow = row_kernel(name, values, types, result, ctx.status, takes_null=True)
            fast = None if (choose := table_function_of(name).arrow) is None else choose(types, expression.type)
            return (
                slow if fast is None else fallback_kernel(leave_long_sets(fast, min(count, SET_ROWS_MAX)), slow, result)
            )
        return lambda counter: encode_values([values() for _ in range(len(counter))], result)

    inputs = arrow_types(types) if types else [pa.float64()]
    kernel = ctx.add_kernel(("set", name, types, result, count), make, inputs, arrow_type(result))
    arguments = ", ".join(render(argument, ctx) for argument in expression.arguments)
    return f"{kernel}({arguments or _ROW_COUNTER})"


def check_unnested(column: OutputColumn, sets: Sequence[Item], ctx: RenderContext) -> str:
    """Render a column that is carried along while the sets ``s<id>`` are unnested.

    An array column gets a check of the size of its copies.
    """
    if column.type.kind != TypeKind.ARRAY:
        return f"c{column.id}"
    types = arrow_types([column.type, *(array_of(item.expression.type) for item in sets)])
    name = ctx.add_kernel(("unnested", *types), lambda: check_repeated_lists, types, types[0], checks_sizes=True)
    return f"{name}(c{column.id}, {', '.join(f's{item.id}' for item in sets)}) AS c{column.id}"


def _render_in_list(expression: InList, ctx: RenderContext) -> str:
    if expression.operand.type == NUMERIC:
        decimals = _as_decimals((expression.operand, *expression.items), ctx)
        expression = InList(decimals[0], decimals[1:])
    operand = expression.operand
    template = declaration_of("op_=").sql
    assert callable(template)
    if not expression.items:
        return "FALSE"
    is_native = template((operand.type, operand.type), expression.type) is not None
    others = [item for item in expression.items if not is_native or has_columns(item)]
    if not ctx.repetition.allow_copies(operand, len(others) + (len(others) < len(expression.items))):
        return _render_bind(bind_operands([operand], lambda bound: InList(bound[0], expression.items)), ctx)
    if not is_native:
        return f"({join_conditions(_render_equalities(expression, expression.items, ctx), 'OR')})"
    if len(expression.items) > ITEMS_INLINE_MAX and compares_like_python(operand.type):
        if all(map(is_constant, expression.items)):
            values = [evaluate_expression(item, NO_COLUMNS, ctx.context) for item in expression.items]
            return _render_membership(operand, values, ctx, is_all=False)
    if others:
        # Inside an IN list, the engine mistakes a CASE over columns for a constant.
        tests = _render_equalities(expression, others, ctx)
        if constants := tuple(item for item in expression.items if not has_columns(item)):
            tests.append(_render_in_list(InList(operand, constants), ctx))
        return f"({join_conditions(tests, 'OR')})"
    rendered = [(render(comparison_key(item), ctx), arrow_cast("NULL", item.type)) for item in expression.items]
    items = [item for item, null in rendered if item != null]
    # A NULL item is rendered separately, because the engine simplifies `a NOT IN (NULL) AND a IN (1)` to `a IN (1)`.
    null = "" if len(items) == len(rendered) else arrow_cast("NULL", expression.type)
    if not items:
        return null
    found = f"({ctx.disguise_operand(render(comparison_key(operand), ctx))} IN ({', '.join(items)}))"
    return f"({found} OR {null})" if null else found


def _render_equalities(expression: InList, items: Sequence[Expression], ctx: RenderContext) -> list[str]:
    """Render an equality between the IN list's operand and each of the items."""
    return [render(Call("op_=", (expression.operand, item), expression.type), ctx) for item in items]


# --- order --------------------------------------------------------------------------------------


def render_sort_keys(keys: Sequence[SortKey], ctx: RenderContext) -> str:
    """Render the keys of an ORDER BY. A repeated key is dropped: it has no effect, and fails inside an aggregate."""
    directions: dict[str, str] = {}
    for key in keys:
        directions.setdefault(_render_sort_value(key.expression, ctx), render_direction(key))
    return ", ".join(map("".join, directions.items()))


def _render_sort_value(expression: Expression, ctx: RenderContext) -> str:
    """Render the value that the engine sorts by, converting types that need a separate sort key."""
    if expression.type.kind in SORTED_BY:
        function, result = SORTED_BY[expression.type.kind]
        expression = Call(function, (expression,), result)
    return render(expression, ctx)


def render_direction(key: SortKey) -> str:
    """Render a sort key's direction and NULL order with a leading space, as in `` ASC NULLS LAST``."""
    return f" {'DESC' if key.is_descending else 'ASC'} NULLS {'FIRST' if key.nulls_first else 'LAST'}"
