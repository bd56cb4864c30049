"""Warns where a statement asks for something that the types cannot keep, so that its answer is not PostgreSQL's.

For example, ``'[0:1]={7,8}'::int[]`` is accepted, but every array starts at 1. Each function here checks for one such
case. docs/decisions/0159-no-excused-answers.md says why they get a warning instead of the right answer or an error.

The values of parameters and of results are not known during the analysis. For those, the functions leave a note in the
context, and the check is made when the statement runs:

- ``key_parameters``: by a parameter's index, the warning to give if its value has digits beyond milliseconds.
- ``lossy_parameters``: the parameters whose conversion may lose something, such as the bounds of an array.
- ``may_overflow``: the result has to be watched for infinities and NaN.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterable
from typing import Any, Final

from cratepy.errors import CrateError
from cratepy.model.catalog.cut_keys import WarningText, has_finer_digits
from cratepy.model.plan.expressions import Call, Expression, Literal, Parameter, strip_casts
from cratepy.model.plan.walk import has_columns, subexpressions
from cratepy.sql.analyze.context import Context
from cratepy.sql.parse import tree
from cratepy.types.data_types import FLOAT_KINDS, DataType, TypeKind, innermost
from cratepy.types.input_losses import IGNORED_BOUNDS, OTHER_BOUNDS
from cratepy.types.temporal import MICROS

#: The collations that order strings as all comparisons do here.
_CODE_POINT_COLLATIONS: Final = frozenset({"default", "c", "posix", "ucs_basic", "c.utf8", "c.utf-8", "pg_c_utf8"})
#: A time of day without a zone, such as ``12:30:00``.
_WITHOUT_OFFSET: Final = re.compile(r"[\d:. ]+")
#: The functions that give an infinity where PostgreSQL has an error.
_OVERFLOWING_FUNCTIONS: Final = frozenset({"op_+", "op_-", "op_*", "op_/", "op_^", "_postgres_divide", "power", "exp"})
#: The functions that give NaN where PostgreSQL has an error or a number.
_NAN_FUNCTIONS: Final = frozenset({"sin", "cos", "tan", "cot", "sign"})
_CASE_CLASS: Final = re.compile(r"\[:(?:upper|lower):\]")
_CUT_RANGE: Final = WarningText("The bounds of a range keep only milliseconds, so further digits are cut off")


def warn_of_collations(context: Context, names: Iterable[str]) -> None:
    """Warn of each collation that does not order strings by their code points."""
    for name in names:
        if name.lower() not in _CODE_POINT_COLLATIONS:
            context.notices.append(WarningText(f"COLLATE {name} has no effect: strings are compared by code point"))


def warn_of_precision(context: Context, written: tree.TypeName, kind: DataType) -> None:
    """Warn if the type of a column is ``time(p)`` or ``interval(p)``, which does not round its values."""
    inner = innermost(kind).kind
    if inner in (TypeKind.TIME, TypeKind.INTERVAL) and written.arguments and written.arguments[0] < MICROS.digits:
        name = f"{written.name}({written.arguments[0]})"
        context.notices.append(WarningText(f"A column of type {name} keeps six digits. Cast its values to round them"))


def warn_of_texts(context: Context, values: Iterable[Any], target: DataType) -> None:
    """Warn if a cast to ``target`` changes what one of the strings among these constants says."""
    if target.kind not in (TypeKind.ARRAY, TypeKind.RANGE, TypeKind.TIMETZ):
        return
    texts = [value for value in values if isinstance(value, str)]
    if target.element is not None and any(map(OTHER_BOUNDS.match, texts)):
        context.notices.append(WarningText(IGNORED_BOUNDS))
    if _is_time_range(innermost(target)) and has_finer_digits(texts):
        context.notices.append(_CUT_RANGE)
    if target.kind == TypeKind.TIMETZ and context.zone is not None and any(map(_WITHOUT_OFFSET.fullmatch, texts)):
        context.notices.append(WarningText("A timetz without an offset is in UTC, and not in the session's time zone"))


def watch_parameters(context: Context) -> None:
    """Have the protocols warn if a parameter is a range with digits beyond milliseconds, or an array with bounds."""
    for index, kind in enumerate(context.parameter_types):
        if kind is not None and _is_time_range(kind):
            context.key_parameters[index] = _CUT_RANGE
        if kind is not None and kind.element is not None:
            context.lossy_parameters.setdefault(index, kind)


def warn_of_range_bounds(context: Context, bounds: Iterable[Expression]) -> None:
    """Warn if the arguments of ``tsrange`` or ``tstzrange`` may have digits beyond milliseconds."""
    for bound in bounds:
        parts = list(subexpressions(bound))
        context.key_parameters.update((part.index, _CUT_RANGE) for part in parts if isinstance(part, Parameter))
        texts = (part.value for part in parts if isinstance(part, Literal) and isinstance(part.value, str))
        if has_finer_digits(texts) or (bound.type.has_micros and _may_have_micros(context, bound)):
            context.notices.append(_CUT_RANGE)


def warn_of_overflow(context: Context, call: Expression) -> None:
    """Warn if arithmetic on finite constants gives an infinity. With other operands, have the result watched."""
    call = strip_casts(call)
    if call.type.kind not in FLOAT_KINDS or not isinstance(call, Call):
        return
    if call.function not in _OVERFLOWING_FUNCTIONS:
        context.may_overflow |= call.function in _NAN_FUNCTIONS
        return
    if not all(isinstance(strip_casts(argument), Literal) for argument in call.arguments):
        context.may_overflow = True
        return
    infinities = (math.inf, -math.inf)
    if _evaluate(context, call) in infinities and all(_evaluate(context, a) not in infinities for a in call.arguments):
        context.notices.append(WarningText(f"A value is out of range for {call.type.name}, and becomes Infinity"))


def warn_of_case_classes(context: Context, pattern: Expression) -> None:
    """Warn if a pattern that ignores case has a class of one case, which PostgreSQL then takes for all letters."""
    if isinstance(constant := strip_casts(pattern), Literal) and _CASE_CLASS.search(str(constant.value)):
        warning = "[:upper:] and [:lower:] never match a letter that has no case. Write [:alpha:]"
        context.notices.append(WarningText(warning))


def warn_of_inner_array(context: Context, value: Expression) -> None:
    """Warn if a subscript gives an inner array, where PostgreSQL has NULL. The keys of objects do not count."""
    match value:
        case Call("subscript", (array, index)) if context.is_postgres and value.type.element is not None:
            if index.type.is_integer and not (isinstance(array, Call) and array.function == "subscript"):
                warning = "One subscript of a nested array gives an inner array, and not NULL as in PostgreSQL"
                context.notices.append(WarningText(warning))


def _is_time_range(kind: DataType) -> bool:
    return kind.kind == TypeKind.RANGE and kind.attributes[0].type.is_timestamp


def _may_have_micros(context: Context, time: Expression) -> bool:
    return has_columns(time) or bool((_evaluate(context, time) or 0) % MICROS.per_millisecond)


def _evaluate(context: Context, expression: Expression) -> Any:
    """Return the value of an expression, or None if it is not known yet."""
    try:
        (folded,) = context.fold([expression])
    except CrateError:
        return None  # The error counts only if a row reaches the expression.
    return folded.value if isinstance(folded, Literal) else None
