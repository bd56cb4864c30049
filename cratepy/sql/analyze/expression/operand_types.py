"""Chooses the one type in which values are compared or combined, so that no operand is changed on the way.

For an integer column, ``id = '1.5'`` compares numerics, because no integer holds 1.5. For a smallint column,
``small = 5`` compares smallints, so that the column needs no cast.

Every construct that brings values together asks :func:`fit_operands`: comparisons, IN, ANY and ALL, CASE, arrays,
VALUES, set operations, and the functions whose arguments share a type, such as ``coalesce`` and ``lag``. For the
reasons, see docs/architecture/engine.md#comparing-values.

A parameter is never narrowed, because one plan serves all its values. An untyped one beside an integer is described as
that integer type, because drivers choose their encoders by the description, and some refuse to send decimals for keys.
Replacing a value that the column cannot hold by NULL would spare a cast, but NOT and ``<>`` would then be wrong.
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import Iterator, Sequence
from decimal import Decimal
from typing import Any, Final

from cratepy.errors import CrateError
from cratepy.functions.registry import Resolution
from cratepy.functions.scalar.numbers.extended_numerics import EXTENDED_NUMERIC, NUMERICS_BEYOND_DOUBLES, try_extend
from cratepy.functions.scalar.operators import array_depth
from cratepy.model.plan.expressions import (
    Branch,
    Call,
    Case,
    Cast,
    Column,
    Expression,
    Literal,
    Parameter,
    is_null_literal,
)
from cratepy.model.plan.walk import has_columns, subexpressions
from cratepy.sql.analyze.context import Context, Stored
from cratepy.sql.analyze.expression.coercion import cast_to, find_common_type, floats_to_numerics, is_untyped_string
from cratepy.sql.analyze.expression.padded_strings import is_bpchar_result, is_padded, pad_compared, pad_like_postgres
from cratepy.sql.analyze.expression.real_comparisons import narrow_beside_reals
from cratepy.sql.analyze.expression.session_zone import adjust_common_type
from cratepy.sql.analyze.expression.timestamp_precision import note_compared_parameters, widen_for_operands
from cratepy.types import parsing
from cratepy.types.cast_rules import can_cast, common_type
from cratepy.types.casts import convert, try_convert
from cratepy.types.data_types import (
    ANY_JSON,
    BIGINT,
    BOOLEAN,
    BPCHAR,
    BYTEA,
    CHARACTER_KINDS,
    DOUBLE,
    FLOAT_KINDS,
    INTERVAL,
    NUMERIC,
    REAL,
    TEXT,
    UNDEFINED,
    DataType,
    Field,
    TypeKind,
    array_of,
    decimal_digits,
    innermost,
    numeric_of,
    object_of,
    with_element,
)
from cratepy.types.values import EXACT_INTEGER_LIMITS, INTEGER_RANGES

#: The functions that only compare the arguments which share a type, and return none of them.
_COMPARING_FUNCTIONS: Final = ("op_any_", "op_all_", "_array_op_", "array_overlap", "array_position", "width_bucket")
#: The other functions that look for equal strings, and those whose result is one of their strings or consists of them.
_SEARCHING_FUNCTIONS: Final = frozenset({"op_=", "op_<>", "array_remove"})
_CHOOSING_FUNCTIONS: Final = frozenset(
    {"coalesce", "greatest", "least", "lag", "lead", "op_||", "array_cat", "array_append", "array_prepend"}
)


# --- the rule --------------------------------------------------------------------------------------------------------


def fit_operands(
    context: Context, common: DataType, operands: Sequence[Expression], *, is_comparison: bool = False
) -> DataType:
    """Return the type to cast the operands to, given the common type of their types. It changes none of their values.

    A string, an untyped parameter or an undeclared key takes the kind of the other operands, but not their length,
    precision or scale. A literal keeps those limits if it fits them, so that a column needs no cast. An operand may be
    an array of the values in question. ``is_comparison`` tells that no operand becomes a result, so that the type is
    free to be wider or narrower than users expect of a value.
    """
    element = innermost(common)
    if element.is_numeric:
        element = _fit_numbers(context, element, operands, is_comparison=is_comparison)
    elif element.is_timestamp:
        if is_comparison:
            note_compared_parameters(context, operands)
        return widen_for_operands(context, common, operands)
    elif element.kind in (*CHARACTER_KINDS, TypeKind.BIT) and element.length is not None:
        if not all(_has_length_of(element, operand) for operand in operands):
            element = DataType(TypeKind.BIT) if element.kind == TypeKind.BIT else TEXT
    elif element.fields and is_comparison:
        element = _fit_keys(element, [innermost(operand.type) for operand in operands if not is_null_literal(operand)])
    return common if element == innermost(common) else with_element(common, element)


def _fit_numbers(
    context: Context, common: DataType, operands: Sequence[Expression], *, is_comparison: bool
) -> DataType:
    """Apply :func:`fit_operands` to operands whose common type is a number."""
    numbers = [operand for operand in operands if innermost(operand.type).is_numeric]
    narrow = _find_type_without_literals(numbers) if is_comparison else None
    if narrow is not None:
        # "small = 5" compares smallints, so that the column needs no cast.
        has_parameter = any(isinstance(operand, Parameter) and _is_untyped(operand) for operand in operands)
        # In "small IN (5, $1)" the parameter may need the wider type, and so may the string in "small IN (5, '70000')".
        parameter_needs_width = has_parameter and common.is_integer
        if not parameter_needs_width and (not context.is_postgres or _reads_strings(narrow, operands)):
            common = narrow
    elif common == REAL and is_comparison and any(_may_round(number, REAL) for number in numbers):
        # A real that is compared with the integer 16777217 would round it, and a double does not.
        common = DOUBLE
    if common == DOUBLE and _needs_exact_digits(operands, is_comparison=is_comparison):
        return NUMERIC
    if len(numbers) == len(operands):
        return common
    for operand in filter(_is_untyped, operands):
        is_key = innermost(operand.type).kind not in CHARACTER_KINDS and not isinstance(operand, Parameter)
        if is_key and is_comparison and common.is_integer and not any(_may_round(number, DOUBLE) for number in numbers):
            # "o['undeclared'] > 1": JSON's fractions are doubles, and an integer that is rounded stays beyond the
            # others.
            common = DOUBLE
        elif is_comparison or isinstance(operand, Literal) or not context.semantics.is_earlier_rollup:
            # "id = '1.5'" or "coalesce(id, $1)"
            common = _fit_untyped_number(context, common, operand, is_comparison=is_comparison)
    return common


def _find_type_without_literals(numbers: Sequence[Expression]) -> DataType | None:
    """Return the integer or decimal type that the numbers have apart from the literals, if it holds those too."""
    kind = find_common_type([innermost(number.type) for number in numbers if not isinstance(number, Literal)])
    if not kind.is_integer and kind.precision is None:
        return None
    literals = [number for number in numbers if isinstance(number, Literal) and innermost(number.type) != kind]
    if kind.is_integer and any(innermost(literal.type).kind == TypeKind.NUMERIC for literal in literals):
        return None  # The stored columns of rollups are named after these literals as they are.
    return kind if all(_holds(kind, value) for literal in literals for value in _list_values(literal)) else None


def _reads_strings(kind: DataType, operands: Sequence[Expression]) -> bool:
    """Return False if an integer type would refuse a string constant among the operands."""
    if not kind.is_integer:
        return True
    strings = [operand for operand in operands if isinstance(operand, Literal) and _is_untyped(operand)]
    return all(try_convert(str(value), TEXT, kind) is not None for string in strings for value in _list_values(string))


def _holds(kind: DataType, value: int | float | str) -> bool:
    """Return True if an integer or decimal type has a value that equals a number, which may be given as its text."""
    if kind.is_integer:
        low, high = INTEGER_RANGES[kind.kind]
        number = Decimal(value) if isinstance(value, str) else value
        return low <= number <= high and number == int(number)
    text = try_convert(str(value), TEXT, NUMERIC)
    return text is not None and common_type(kind, numeric_of(text)) == kind


def _may_round(number: Expression, floating: DataType) -> bool:
    """Return True for an integer, or an array of them, that a floating point type may not hold."""
    kind, limit = innermost(number.type), EXACT_INTEGER_LIMITS[floating.kind]
    if not kind.is_integer or INTEGER_RANGES[kind.kind][1] <= limit:
        return False
    return not isinstance(number, Literal) or any(abs(int(value)) >= limit for value in _list_values(number))


def _needs_exact_digits(operands: Sequence[Expression], *, is_comparison: bool) -> bool:
    """Return True if the operands need numerics, because their common type, double, would round a constant."""
    numbers = [operand for operand in operands if innermost(operand.type).is_numeric]
    floats = [number for number in numbers if innermost(number.type).kind in FLOAT_KINDS]
    if not is_comparison:
        # The array "[9007199254740993, 0.5]" would lose the last digit of its first element.
        are_written = all(isinstance(number, Literal) for number in numbers)
        return are_written and any(_may_round(number, DOUBLE) for number in numbers) and all(map(_is_finite, floats))
    if len(floats) == len(numbers) or any(has_columns(operand) or not _is_finite(operand) for operand in floats):
        # All numbers are floats anyway, or a column of floats is compared, or a constant is infinite.
        return False
    if any(operand.type.element is not None and _may_hold_infinity(operand) for operand in floats):
        return False  # An array of numerics cannot hold infinities or NaN.
    is_long = any(isinstance(operand, Literal) and operand.written is not None for operand in floats)
    if is_long or any(_may_round(number, DOUBLE) and not has_columns(number) for number in numbers):
        # "id = 9007199254740993.0" has more digits than a double, and so has "id IN (9007199254740993, 0.5)".
        return True
    if any(isinstance(operand, Parameter) and operand.type == UNDEFINED for operand in operands):
        if any(_may_round(number, DOUBLE) for number in numbers):
            return True  # A client that is told of a double would round a long integer before sending it.
    # id IN ('9007199254740993', 0.5)
    strings = [
        operand for operand in operands if innermost(operand.type).kind in CHARACTER_KINDS and not has_columns(operand)
    ]
    return _may_round_strings(strings, numbers)


def _may_round_strings(strings: Sequence[Expression], numbers: Sequence[Expression]) -> bool:
    """Return True if reading constant strings as doubles could change how they compare with the numbers."""
    literals = [string for string in strings if isinstance(string, Literal) and not _spells_infinity(string)]
    values = [value for literal in literals for value in _list_values(literal)]
    texts = [try_convert(str(value), TEXT, NUMERIC) for value in values]
    exact = [Decimal(text) for text in texts if text is not None]
    if len(exact) < len(texts) or not all(number.is_finite() for number in exact):
        return False  # Only a double can read that string, or its cast reports it.
    for number in exact:
        if abs(number) >= EXACT_INTEGER_LIMITS[DOUBLE.kind] or number != Decimal(repr(float(number))):
            return True
    # The digits of "$1::text" are not known yet, so they matter if any of the numbers can be that long.
    has_unknown_string = not all(isinstance(string, Literal) for string in strings)
    return has_unknown_string and any(_may_round(number, DOUBLE) for number in numbers)


def _spells_infinity(string: Expression) -> bool:
    """Return True for a string such as ``'Infinity'`` or ``'NaN'``, which a double can read and a numeric cannot."""
    return (
        isinstance(string, Literal)
        and innermost(string.type).kind in CHARACTER_KINDS
        and any(map(_is_special, _list_values(string)))
    )


def _may_hold_infinity(array: Expression) -> bool:
    """Return True if a cast, a parameter or a string may put an infinity or NaN into a constant array of floats."""
    return isinstance(array, Cast) or any(
        isinstance(node, Parameter) or (isinstance(node, Literal) and _may_be_infinite(node))
        for node in subexpressions(array)
    )


def _is_finite(number: Expression) -> bool:
    return not isinstance(number, Literal) or all(math.isfinite(float(value)) for value in _list_values(number))


def _is_untyped(operand: Expression) -> bool:
    """Return True for a string, an untyped parameter or an undeclared key, which the other operands give a type."""
    kind = innermost(operand.type)
    if kind.kind == TypeKind.UNDEFINED:
        is_key = isinstance(operand, Call) and operand.function == "subscript"
        return is_key or (isinstance(operand, Parameter) and operand.type == kind)
    return kind.kind in CHARACTER_KINDS or kind == ANY_JSON


def _fit_untyped_number(context: Context, common: DataType, operand: Expression, *, is_comparison: bool) -> DataType:
    """Widen a number type for an operand that is read as one. Only a float may round it, as it does when stored."""
    if common.kind in FLOAT_KINDS:
        return common
    if isinstance(operand, Literal):
        if common.is_integer and context.is_postgres:
            return common  # PostgreSQL refuses a string that is no value of the integer type, and so does the cast.
        for value in _list_values(operand):
            if (text := try_convert(str(value), TEXT, NUMERIC)) is None:
                is_extended = is_comparison and common.kind == TypeKind.NUMERIC and _spells_infinity(operand)
                return NUMERIC if is_extended else common  # The cast reports any other string.
            if not common.is_integer or try_convert(str(value), TEXT, common) is None:
                common = common_type(common, numeric_of(text))
        return common
    is_text = innermost(operand.type).kind in CHARACTER_KINDS
    is_read_as_text = isinstance(operand, Parameter) and operand.index not in context.mixed_parameters
    if not common.is_integer or not (is_text or is_read_as_text):
        return NUMERIC
    # Text is never rounded to an integer, but refused. Clients are told the integer type of an untyped parameter.
    return BIGINT if is_text and is_comparison and not has_columns(operand) else common


def _list_values(literal: Literal) -> Iterator[Any]:
    """Yield the scalars of a literal other than NULL: its value as it was written, or the elements of its array."""
    values = [literal.written or literal.value]
    if literal.type.kind in CHARACTER_KINDS and literal.value and literal.value.lstrip().startswith(("{", "[")):
        with contextlib.suppress(ValueError, RecursionError, CrateError):
            values = parsing.split_array(literal.value)
    while values:
        yield from (value for value in values if value is not None and not isinstance(value, list))
        values = [item for value in values if isinstance(value, list) for item in value]


def _has_length_of(limited: DataType, operand: Expression) -> bool:
    """Return True if a cast to a string or bit type with a length neither changes nor refuses the operand."""
    if not _is_untyped(operand):
        return True
    kind = innermost(operand.type)
    if isinstance(operand, Literal) and limited.kind == TypeKind.BIT:
        return all(len(str(value)) == limited.length for value in _list_values(operand))
    return limited.kind != TypeKind.BIT and kind.length is not None and kind.length <= (limited.length or 0)


def _fit_keys(common: DataType, objects: Sequence[DataType]) -> DataType:
    """Return an object type without the limits of the keys that one of the ``objects`` does not declare."""
    fields = []
    for field in common.fields:
        element = innermost(field.type)
        if element.fields:
            element = _fit_keys(element, [innermost(object_type.field(field.name) or TEXT) for object_type in objects])
        elif any(object_type.field(field.name) is None for object_type in objects):
            is_limited_text = element.kind == TypeKind.TEXT and element.length is not None
            if decimal_digits(element):
                element = NUMERIC
            elif is_limited_text:
                element = TEXT
        fields.append(Field(field.name, with_element(field.type, element)))
    return object_of(tuple(fields), common.policy)


# --- the constructs --------------------------------------------------------------------------------------------------


def choose_operand_type(context: Context, operands: Sequence[Expression], *, is_comparison: bool = False) -> DataType:
    """Return the type to cast the operands to. Incompatible types raise no error here; the later cast reports it."""
    types = [operand.type for operand in operands]
    common = adjust_common_type(context, find_common_type(types), types)
    if not is_comparison and is_bpchar_result(context, operands):
        return with_element(common, BPCHAR)
    return fit_operands(context, common, operands, is_comparison=is_comparison)


def cast_to_common_type(
    context: Context, operands: Sequence[Expression], *, is_comparison: bool = False
) -> tuple[Expression, ...]:
    """Cast all operands to the type that :func:`choose_operand_type` gives them."""
    operands = floats_to_numerics(
        list(map(as_comparable, operands)) if is_comparison else read_decimals_as_reals(context, operands)
    )
    if is_comparison and (padded := pad_compared(context, operands)) is not None:
        return padded
    target = choose_operand_type(context, operands, is_comparison=is_comparison)
    if is_comparison:
        return _cast_compared(context, operands, target)
    return tuple(_cast_operand(context, operand, target) for operand in operands)


def as_comparable(operand: Expression) -> Expression:
    """Return the double for a constant such as ``'NaN'::numeric``, whose cast would fail, and any other as it is."""
    match operand:
        case Cast(Literal(str() | float() as value), is_try=False) if (
            operand.type.kind == TypeKind.NUMERIC and _is_special(value)
        ):
            return Literal(float(convert(value, operand.argument.type, DOUBLE)), DOUBLE)
        case _:
            return operand


def cast_to_compared_array(context: Context, operand: Expression, array: Expression) -> Expression:
    """Cast the string or the untyped parameter in ``operand = ANY (array)`` to an array that fits the operand."""
    element = TEXT if operand.type.kind == TypeKind.UNDEFINED else operand.type
    target = fit_operands(context, array_of(element), (operand, array), is_comparison=True)
    if target.element == NUMERIC and _spells_infinity(array):
        return _cast_compared_operand(context, cast_to(context, array, array_of(TEXT)), target, replaces_floats=False)
    return cast_to(context, array, target)


def _cast_compared(context: Context, operands: Sequence[Expression], target: DataType) -> tuple[Expression, ...]:
    """Cast the operands of a comparison."""
    types = [operand.type for operand in operands]
    replaces_floats = (
        target == NUMERIC and adjust_common_type(context, find_common_type(types), types).kind in FLOAT_KINDS
    )
    return tuple(
        _cast_compared_operand(context, operand, target, replaces_floats=replaces_floats) for operand in operands
    )


def _cast_compared_operand(
    context: Context, operand: Expression, target: DataType, *, replaces_floats: bool
) -> Expression:
    """Cast an operand of a comparison. Among numerics, an infinity or NaN becomes a number that sorts as it does.

    ``replaces_floats`` says that the comparison uses numerics only for the digits of its constants.
    """
    if replaces_floats and target == NUMERIC and _may_be_infinite(operand):
        return _cast_to_extended_numeric(context, operand)
    if innermost(target) != NUMERIC or array_depth(operand.type) != array_depth(target):
        return _cast_operand(context, operand, target)
    source = innermost(operand.type)
    if isinstance(operand, Literal):
        is_special = source.kind in (*FLOAT_KINDS, TypeKind.TEXT) and any(map(_is_special, _list_values(operand)))
        if is_special and (found := try_extend(operand.value, operand.type, target)) is not None:
            return Literal(found, target)
    elif source.kind in FLOAT_KINDS or (source == TEXT and not has_columns(operand)):
        if context.target.revision >= 1 and context.follows_revised_rule(kept_from=Stored.MATERIALIZED_VIEW):
            return Call(EXTENDED_NUMERIC, (operand,), target)
    return _cast_operand(context, operand, target)


def _is_special(value: float | str) -> bool:
    """Return True for an infinity or NaN, or for a string that spells one."""
    number = try_convert(value, TEXT, DOUBLE) if isinstance(value, str) else value
    return number is not None and not math.isfinite(number)


def _may_be_infinite(operand: Expression) -> bool:
    if operand.type.kind not in (*FLOAT_KINDS, *CHARACTER_KINDS) or has_columns(operand):
        return False
    return not isinstance(operand, Literal) or (
        operand.value is not None and try_convert(operand.value, operand.type, NUMERIC) is None
    )


def _cast_to_extended_numeric(context: Context, constant: Expression) -> Expression:
    """Cast a float or a string to a numeric, in which the infinities and NaN keep their places among the doubles."""
    exact, double = Cast(constant, NUMERIC, is_try=True), cast_to(context, constant, DOUBLE)
    branches = [Branch(Call("op_not", (Call("op_isnull", (exact,), BOOLEAN),), BOOLEAN), exact)]
    for special, number in NUMERICS_BEYOND_DOUBLES:
        branches.append(Branch(Call("op_=", (double, Literal(special, DOUBLE)), BOOLEAN), Literal(number, NUMERIC)))
    return Case(tuple(branches), Literal(None, NUMERIC), NUMERIC)


def _cast_operand(context: Context, operand: Expression, target: DataType) -> Expression:
    """Cast an operand. A float literal is converted from its written digits, which a double may not hold."""
    if isinstance(operand, Literal) and operand.written is not None and operand.type == DOUBLE and target.is_integer:
        return Literal(convert(operand.written, NUMERIC, target), target)
    return cast_to(context, operand, target)


def cast_list_operands(context: Context, operand: Expression, items: Sequence[Expression]) -> tuple[Expression, ...]:
    """Cast the operand and the items of an IN list to one type.

    PostgreSQL reads several constants as an array of the operand's type, so a list of decimals finds reals there.
    """
    if context.is_postgres and operand.type == REAL and sum(not has_columns(item) for item in items) > 1:
        if all(item.type != DOUBLE for item in items):
            items = [cast_to(context, item, REAL) if _is_read_as_real(item) else item for item in items]
    return cast_to_common_type(context, narrow_beside_reals(context, operand, *items), is_comparison=True)


def read_decimals_as_reals(context: Context, choices: Sequence[Expression]) -> list[Expression]:
    """Read the decimal constants among the possible results as reals if the others are, as PostgreSQL does.

    Earlier rollups and the expressions of a table have stored their results as doubles, so they stay as they are.
    """
    if not context.is_postgres or context.has_stored_results:
        return list(choices)
    types = {choice.type for choice in choices if not _is_read_as_real(choice)}
    if REAL not in types or any(kind.is_numeric and not kind.is_integer and kind != REAL for kind in types):
        return list(choices)
    return [cast_to(context, choice, REAL) if _is_read_as_real(choice) else choice for choice in choices]


def _is_read_as_real(item: Expression) -> bool:
    if item.type.kind != TypeKind.NUMERIC or has_columns(item):
        return False
    return not isinstance(item, Literal) or try_convert(item.value, item.type, REAL) is not None


def cast_shared_arguments(
    context: Context, chosen: Resolution, arguments: Sequence[Expression]
) -> list[Expression] | None:
    """Cast the arguments that share a type in an overload, if the type that it has for them would change one.

    Return None if the overload is right as it is.
    """
    operands = [arguments[at] for at in chosen.shared]
    is_comparison = chosen.function.startswith(_COMPARING_FUNCTIONS)
    if any(map(is_padded, operands)) and (
        padded := _fit_padding(context, chosen, operands, is_comparison=is_comparison)
    ):
        by_place = dict(zip(chosen.shared, padded, strict=True))
        return [by_place.get(at, argument) for at, argument in enumerate(arguments)]
    if all(arguments[at].type == chosen.argument_types[at] for at in chosen.shared):
        return None
    common = innermost(chosen.argument_types[chosen.shared[0]])
    element = fit_operands(context, common, operands, is_comparison=is_comparison)
    compared: Sequence[int] = ()
    if is_comparison:
        compared = chosen.shared
    elif chosen.function == "nullif":
        # nullif may return its first argument, but only compares the second.
        compared = chosen.shared[1:]
    if element.kind == TypeKind.NUMERIC and any(_spells_infinity(arguments[at]) for at in compared):
        element = NUMERIC
    if element == common and not (element == NUMERIC and compared):
        return None
    cast = list(arguments)
    replaces_floats = is_comparison and common.kind in FLOAT_KINDS
    for at in chosen.shared:
        target = with_element(chosen.argument_types[at], element)
        if at in compared:
            cast[at] = _cast_compared_operand(context, arguments[at], target, replaces_floats=replaces_floats)
        else:
            cast[at] = _cast_operand(context, arguments[at], target)
    return cast


def _fit_padding(
    context: Context, chosen: Resolution, operands: Sequence[Expression], *, is_comparison: bool
) -> Sequence[Expression] | None:
    """Return the shared arguments of a call with PostgreSQL's trailing spaces, or None if those make no difference."""
    wanted = [chosen.argument_types[at] for at in chosen.shared]
    if chosen.function in _CHOOSING_FUNCTIONS and is_bpchar_result(context, operands):
        return [cast_to(context, e, with_element(kind, BPCHAR)) for e, kind in zip(operands, wanted, strict=True)]
    if not context.is_postgres or not (is_comparison or chosen.function in _SEARCHING_FUNCTIONS):
        return None
    # A constant may be the text of an array.
    typed = [
        cast_to(context, e, with_element(kind, TEXT)) if isinstance(e, Literal) and e.type == TEXT else e
        for e, kind in zip(operands, wanted, strict=True)
    ]
    are_alike = all(array_depth(e.type) == array_depth(kind) for e, kind in zip(typed, wanted, strict=True))
    return pad_like_postgres(context, typed) if are_alike else None


def widen_shared_parameters(context: Context, declared: Sequence[DataType | None]) -> None:
    """Give the type numeric to each untyped parameter that has several uses, if its first use would round it for all.

    In ``SET price = $1 WHERE price <> $1``, only the assignment may round. Call this after a pass of the analysis.
    """
    for index, kind in enumerate(context.parameter_types):
        is_mixed = index in context.mixed_parameters
        is_untyped = is_mixed or index >= len(declared) or declared[index] is None
        if kind is not None and is_untyped and context.parameter_uses.get(index, 0) > 1:
            if decimal_digits(element := innermost(kind)) is not None and (is_mixed or not element.is_integer):
                context.override_parameter_type(Parameter(index, kind), with_element(kind, NUMERIC))


def coerce_for_comparison(context: Context, left: Expression, right: Expression) -> tuple[Expression, Expression]:
    """Return both sides of a comparison, cast to a common type if there is one."""
    left, right = as_comparable(left), as_comparable(right)
    if left.type == right.type and innermost(left.type) != BPCHAR:
        return left, right
    if isinstance(right, Parameter) and right.type == BYTEA and _is_text_column(left):
        return coerce_for_comparison(context, left, context.override_parameter_type(right, TEXT))
    left, right = floats_to_numerics(narrow_beside_reals(context, left, right))
    if (padded := pad_compared(context, (left, right))) is not None:
        return padded[0], padded[1]
    pairs = ((left, right), (right, left))
    if any(
        _is_text_column(first) and isinstance(second, Literal) and second.type.is_numeric for first, second in pairs
    ):
        target = TEXT  # As in CrateDB, the number becomes text, so the column's values need not be numbers.
    elif {left.type, right.type} == {TEXT, INTERVAL} and any(is_untyped_string(e, INTERVAL) for e in (left, right)):
        target = INTERVAL
    else:
        target = choose_operand_type(context, (left, right), is_comparison=True)
        are_cast = can_cast(left.type, target, explicit=False) and can_cast(right.type, target, explicit=False)
        if not are_cast and ANY_JSON not in (left.type, right.type):
            return left, right  # No overload accepts these types either, and that error names the whole comparison.
    left, right = _cast_compared(context, (left, right), target)
    return left, right


def _is_text_column(expression: Expression) -> bool:
    return isinstance(expression, Column) and expression.type.kind == TypeKind.TEXT
