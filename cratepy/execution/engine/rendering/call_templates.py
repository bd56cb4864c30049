"""Decides when the engine's own LIKE, ``date_trunc`` and ``regexp_replace`` give the same answers as ours.

A template is the SQL of a call with placeholders: ``{0}`` for its first argument, and ``{args}`` for all of them.

The *engine* is DataFusion. A *kernel* is our own implementation of a function, which the engine calls for each batch.
It is slower, and serves the calls or rows for which the engine's function would differ.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

from cratepy.errors import CrateError
from cratepy.execution.engine.rendering.constants import (
    render_literal,
)
from cratepy.execution.engine.rendering.context import RenderContext
from cratepy.execution.engine.rendering.kernel_calls import check_copy, render_kernel_call
from cratepy.execution.engine.rendering.string_copies import TextCopy
from cratepy.functions.evaluate import NO_COLUMNS, evaluate_expression
from cratepy.functions.scalar.engine_casts import arrow_cast
from cratepy.functions.scalar.text.like import compile_like, escape_with_backslashes
from cratepy.model.plan.expressions import (
    Call,
    Column,
    Expression,
    Literal,
)
from cratepy.model.plan.walk import has_columns
from cratepy.plan_analysis.volatility import is_constant
from cratepy.types.data_types import (
    TEXT,
)

LIKE_OPERATORS: Final = frozenset({"op_like", "op_ilike"})
#: The engine fails on a LIKE whose regular expression has more than 10 MB; one wildcard takes up to 1 kB there.
_ENGINE_LIKE_CHARS_MAX: Final = 4_096
#: The units of fixed length, which the engine truncates in any year, and those for which it needs its calendar.
_TIME_UNITS: Final = frozenset({"second", "minute", "hour", "day"})
_CALENDAR_UNITS: Final = frozenset({"week", "month", "quarter", "year"})
#: The range of dates that the engine's calendar supports: its timestamps are 64-bit nanoseconds.
_ENGINE_DATE_RANGE: Final = ("1678-01-01", "2262-01-01")
#: Patterns that Rust's regex interprets as we do: characters, simple classes, groups, and repetitions of anything but
#: groups.
_COMMON_PATTERN: Final = re.compile(
    (
        r"(?>"  # The pattern is a sequence of these pieces:
        r"(?:[\w ./:,;=@#%&'-]"  # a plain character,
        r"|\\[.?*+()|\[\]]"  # an escaped special character,
        r"|\[\^?(?>\w-\w|[\w ./:,;=@#%?])++\])"  # or a class such as [^a-z/],
        r"(?:[*+?]\??)?"  # each with an optional repetition, which may be lazy;
        r"|\((?:\?:)?"  # the start of a group, "(" or "(?:";
        r"|\)\??"  # the end of a group, which may be optional;
        r"|[|^$]"  # a bar between alternatives, or an anchor.
        r")++"
    ),
    re.ASCII,
)
#: The longest pattern and replacement, together, for which the engine is used. It refuses very large patterns.
_COMMON_CHARS_MAX: Final = 200


def can_use_template(template: str, arguments: Sequence[Expression], ctx: RenderContext) -> bool:
    """Return True if every argument may be duplicated as often as the template mentions it."""
    as_list = template.count("{args}")
    return all(
        ctx.repetition.allow_copies(argument, as_list + template.count(f"{{{index}}}"))
        for index, argument in enumerate(arguments)
    )


def remove_escape(call: Call, ctx: RenderContext) -> Call:
    """Rewrite LIKE with a constant pattern and ESCAPE for the engine, which knows only the backslash."""
    if call.function not in LIKE_OPERATORS or len(call.arguments) != 3 or not all(map(is_constant, call.arguments[1:])):
        return call
    try:
        pattern, escape = (evaluate_expression(part, NO_COLUMNS, ctx.context) for part in call.arguments[1:])
        if pattern is None or escape is None or len(pattern) > _ENGINE_LIKE_CHARS_MAX:
            return call
        plain = Literal(escape_with_backslashes(pattern, escape), TEXT)
    except CrateError:
        return call  # The error belongs to the rows that reach the call.
    return Call(call.function, (call.arguments[0], plain), call.type)


def engine_supports_pattern(expression: Call, ctx: RenderContext) -> bool:
    """Return True if the engine's LIKE can use the pattern: it is constant, and short or NULL.

    Raise an error if it is malformed, which the engine does not check.
    """
    if has_columns(expression.arguments[1]):
        return False
    pattern = evaluate_expression(expression.arguments[1], NO_COLUMNS, ctx.context)
    if pattern is not None:
        compile_like(pattern, "\\", ignores_case=False)
    return pattern is None or len(pattern) <= _ENGINE_LIKE_CHARS_MAX


def date_trunc_template(expression: Call, arguments: list[str], ctx: RenderContext) -> str | None:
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


def regexp_replace_template(expression: Call, ctx: RenderContext) -> str | None:
    """Return a SQL template that uses the engine's ``regexp_replace`` for single-line strings and our kernel for
    others.

    Return None unless the pattern and the replacement are literals that mean the same in the engine.
    """
    match expression.arguments:
        case (Column(), Literal(str() as pattern), Literal(str() as new)) if len(pattern + new) <= _COMMON_CHARS_MAX:
            # The replacement may have no backslash, and no dollar sign except in a single $1.
            if not _COMMON_PATTERN.fullmatch(pattern) or not re.fullmatch(r"[^$\\]*(\$1(?!\d))?[^$\\]*", new):
                return None
        case _:
            return None
    try:
        # A $1 needs a group to refer to.
        if re.compile(pattern).groups < new.count("$"):
            return None
    except re.error:
        return None
    # The engine copies the texts, so a batch that would become too large is refused first.
    texts = check_copy("{0}", expression.function, TextCopy(1, len(new)), ctx)
    # The braces of ${1} keep the engine from reading the letters after it as a part of the group's name.
    native = f"regexp_replace({texts}, {{1}}, {render_literal(new.replace('$1', '${1}'), TEXT, ctx)})"
    ours = render_kernel_call(expression.function, (TEXT,) * 3, TEXT, ["{args}"], ctx)
    return f"CASE WHEN contains({{0}}, chr(10)) THEN {ours} ELSE {arrow_cast(native, TEXT)} END"
