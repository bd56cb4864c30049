"""Renders typed expressions as SQL in DataFusion's generic dialect.

Start at ``render``, which walks an expression. The column with the id 3 becomes ``c3``, and the integer 5 becomes
``CAST(5 AS INT)``. Every constant is typed and every cast is explicit, so the engine has nothing to infer.

The steps that do not recurse have modules of their own: :mod:`constants`, :mod:`comparisons`, :mod:`call_templates`
for the engine's functions, and :mod:`kernel_calls` for ours. :mod:`repetition` explains *copies*, *height* and
*barriers*.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, assert_never

import msgspec
import pyarrow as pa

from cratepy.execution.engine.kernels import (
    arrow_types,
)
from cratepy.execution.engine.layout import limit_slow_batch_rows
from cratepy.execution.engine.rendering.call_templates import (
    LIKE_OPERATORS,
    can_use_template,
    date_trunc_template,
    engine_supports_pattern,
    regexp_replace_template,
    remove_escape,
)
from cratepy.execution.engine.rendering.comparisons import (
    COMPARISON_SYMBOLS,
    DECIMAL_COMPARISONS,
    EQUALITIES,
    NULL_SAFE_COMPARISONS,
    as_decimals,
    comparison_operands,
    render_null_safe,
)
from cratepy.execution.engine.rendering.constants import (
    compute_constant_arguments,
    measure_constant,
    render_constant,
    render_literal,
)
from cratepy.execution.engine.rendering.context import RenderContext, opaque
from cratepy.execution.engine.rendering.kernel_calls import check_copy, render_cast_kernel, render_kernel_call
from cratepy.execution.engine.rendering.quantified import (
    ITEMS_INLINE_MAX,
    compares_like_python,
    deciding_value,
    has_different_values,
    membership_kernel,
)
from cratepy.execution.engine.rendering.repetition import (
    BARRIER_HEIGHT,
    HEIGHT_WITHOUT_BARRIER_MAX,
    added_height,
    body_columns,
    body_kernel,
    compared_constants,
    with_barrier,
)
from cratepy.execution.engine.rendering.short_circuit import chain_as_case, guard_conditions, guard_operand, split_chain
from cratepy.execution.engine.rendering.string_copies import describe_copy, is_copying
from cratepy.functions.evaluate import NO_COLUMNS, evaluate_expression
from cratepy.functions.registry import declaration_of
from cratepy.functions.scalar.comparison_keys import comparison_key
from cratepy.functions.scalar.engine_casts import arrow_cast, native_cast
from cratepy.functions.scalar.json.reading_kernels import fuse_keys
from cratepy.functions.scalar.text.like import expand_quantified_like
from cratepy.functions.scalar.text.splitting import is_native_split_part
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
    SubqueryValue,
    Window,
    bind_operands,
    operands,
)
from cratepy.model.plan.relations import Item
from cratepy.model.plan.walk import has_columns
from cratepy.plan_analysis.volatility import is_constant, is_volatile
from cratepy.types.arrow import arrow_type
from cratepy.types.data_types import (
    NUMERIC,
    TEXT,
    TypeKind,
)

#: A longer chain of AND or OR is rendered as a balanced tree, to stay far below the depth that the engine can parse.
_CHAIN_MAX: Final = 16
#: A longer chain of AND or OR whose operands can fail is guarded by one CASE instead of by halves.
_HALVED_CHAIN_MAX: Final = 8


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
        return render_constant(expression, ctx)
    if expression is ctx.selected and _is_fixed_setting(expression):
        return render_constant(expression, ctx)  # The engine would drop the item if no outer query reads it.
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


def _render_cast(expression: Cast, ctx: RenderContext) -> str:
    """Render a cast as the engine's own cast if possible, and otherwise as a call of a UDF."""
    source, target = expression.argument.type, expression.type
    template = native_cast("{0}", source, target)
    if template is not None and can_use_template(template, (expression.argument,), ctx):
        return template.format(render(expression.argument, ctx))
    return render_cast_kernel(expression, render(expression.argument, ctx), ctx)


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
    if expression.function in DECIMAL_COMPARISONS:
        expression = msgspec.structs.replace(expression, arguments=as_decimals(expression.arguments, ctx))
    if expression.function.startswith(("op_any_", "op_all_")):
        quantified = _render_quantified(expression, ctx)
        if quantified is not None:
            return quantified
    (inner, *_) = expression.arguments or (expression,)
    if expression.function == "op_not" and isinstance(inner, Call) and inner.function == "op_is_distinct_from":
        expression = msgspec.structs.replace(inner, function="op_is_not_distinct_from")
    expression = remove_escape(fuse_keys(expression), ctx)
    declaration = declaration_of(expression.function)
    types = tuple(argument.type for argument in expression.arguments)
    result = expression.type
    if declaration.takes_constants_once and (constants := compute_constant_arguments(expression, ctx)):
        varying = [render(argument, ctx) for at, argument in enumerate(expression.arguments) if at not in constants]
        return render_kernel_call(expression.function, types, result, varying, ctx, constants=constants)
    template = declaration.sql if isinstance(declaration.sql, str | None) else declaration.sql(types, result)
    if template is not None and not can_use_template(template, expression.arguments, ctx):
        template = None
    is_truncation = expression.function == "date_trunc" and len(types) == 2
    is_truncation = is_truncation and ctx.repetition.allow_copies(expression.arguments[1], 3)
    given = expression.arguments if template is None else comparison_operands(expression)
    if is_copying(expression):
        arguments = _render_copied_arguments(expression, ctx)
    else:
        arguments = [render(argument, ctx) for argument in given]
    if expression.function in EQUALITIES:
        are_constant = [not has_columns(argument) for argument in expression.arguments]
        if any(are_constant):
            arguments = [a if c else ctx.disguise_operand(a) for a, c in zip(arguments, are_constant, strict=True)]
    if (
        template is not None
        and expression.function in NULL_SAFE_COMPARISONS
        and all(map(has_columns, expression.arguments))
    ):
        return render_null_safe(expression, arguments, template)
    if is_truncation:
        template = date_trunc_template(expression, arguments, ctx)
    if expression.function == "regexp_replace" and len(types) == 3:
        template = regexp_replace_template(expression, ctx)
    if is_native_split_part(expression):
        template = arrow_cast("split_part({0}, {1}, {2})", TEXT)
    if template is not None and expression.function in LIKE_OPERATORS and not engine_supports_pattern(expression, ctx):
        template = None
    if template is not None:
        return template.format(*arguments, args=", ".join(arguments))
    return render_kernel_call(expression.function, types, result, arguments, ctx)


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
    if array.type.element != operand.type or not compares_like_python(operand.type) or symbol not in COMPARISON_SYMBOLS:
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


def _render_copied_arguments(call: Call, ctx: RenderContext) -> list[str]:
    """Render the arguments of a built-in engine function that copies strings, each with a size check."""
    ctx.batch_rows_max = min(ctx.batch_rows_max, limit_slow_batch_rows(call))
    outer = ctx.text_copy
    copy = outer or describe_copy(call, lambda constant: measure_constant(constant, ctx))
    rendered = []
    for argument in call.arguments:
        ctx.text_copy = copy if is_copying(argument) else None
        sql = render(argument, ctx)
        rendered.append(check_copy(sql, call.function, copy, ctx) if copy.needs_check(argument) else sql)
    ctx.text_copy = outer
    return rendered


def _render_in_list(expression: InList, ctx: RenderContext) -> str:
    if expression.operand.type == NUMERIC:
        decimals = as_decimals((expression.operand, *expression.items), ctx)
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
