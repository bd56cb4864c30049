"""Gives calls PostgreSQL's meaning, for SQL that is analyzed with ``compatibility = postgres``.

A call that CrateDB defines differently is replaced by calls of other functions, so the plan does not depend on the
setting. docs/reference/compatibility.md lists the differences.

For example, ``extract(dow FROM ts)`` gets ``% 7``, because Sunday is 7 in CrateDB and 0 in PostgreSQL. Start at
``build_postgres_call``, which looks up the function's adapter in ``_ADAPTERS`` at the end of the file.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from msgspec.structs import replace

from cratepy.functions.aggregate.moments import DISPERSIONS
from cratepy.functions.scalar.operators import array_depth
from cratepy.functions.scalar.text.regex_translation import FLAGS, PREFER_LONGEST, prefer_longest
from cratepy.model.plan.expressions import (
    Aggregate,
    Branch,
    Call,
    Case,
    Cast,
    Expression,
    Literal,
    Parameter,
    Window,
    strip_casts,
)
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.coercion import cast_to
from cratepy.sql.analyze.expression.inexact_values import warn_of_case_classes, warn_of_overflow
from cratepy.sql.analyze.expression.operand_types import coerce_for_comparison, read_decimals_as_reals
from cratepy.sql.analyze.expression.outputs import adapt_format, as_json, as_output
from cratepy.sql.analyze.expression.padded_strings import (
    follows_postgres_padding,
    is_padded,
    keep_padding,
    pad_compared,
)
from cratepy.sql.analyze.expression.quotients import build_average, build_dispersion, sum_exactly, with_operand_scale
from cratepy.sql.analyze.expression.scales import find_scales
from cratepy.sql.analyze.expression.session_zone import build_cast, with_timestamp_kind
from cratepy.sql.analyze.expression.shared_operands import share_operands
from cratepy.sql.analyze.expression.time_calls import Bind, build_time_call, is_interval_string
from cratepy.types.data_types import (
    BIGINT,
    BOOLEAN,
    BPCHAR,
    BYTEA,
    DATE,
    DATETIME_KINDS,
    DOUBLE,
    FLOAT_KINDS,
    INTEGER,
    JSONB,
    NUMERIC,
    NUMERIC_KINDS,
    REAL,
    TEXT,
    TIME,
    UNDEFINED,
    DataType,
    TypeKind,
    innermost,
    with_element,
)
from cratepy.types.pg_names import format_type
from cratepy.types.registry import postgres_type_oid
from cratepy.types.temporal import MICROS, TICKS_PER_DAY

#: The position of the flags among the arguments of each function whose second argument is a regular expression.
_FLAGS_AT: Final = {"regexp_replace": 3, "regexp_count": 3, "regexp_instr": 5, "regexp_match": 2, "regexp_matches": 2}
#: The same for the functions that CrateDB lacks, which read PostgreSQL's patterns with either compatibility.
_OWN_FLAGS_AT: Final = {"regexp_substr": 4, "regexp_split_to_array": 2, "regexp_split_to_table": 2}
#: A logarithm to a base has this many digits after the point, unless an operand has more.
_LOG_PLACES: Final = 16
#: The functions that PostgreSQL has only for doubles.
_OF_DOUBLES: Final = ("sin", "cos", "tan", "cot", "asin", "acos", "atan", "atan2", "degrees", "radians")
#: The functions that build JSON from their arguments, and from the elements of an array.
_JSON_OF_VALUES: Final = ("to_json", "to_jsonb", "row_to_json", "json_build_array", "jsonb_build_array", "_whole_row")
_JSON_OF_ARRAYS: Final = ("array_to_json", "_json_of_items", "_jsonb_of_items")
_WITHOUT_IMPLICIT_TEXT: Final = (TypeKind.COMPOSITE, TypeKind.RANGE, TypeKind.INTERVAL, TypeKind.TIME, TypeKind.TIMETZ)


class _Calls:
    """Builds calls and casts that have CrateDB's meaning, from which those with PostgreSQL's are composed."""

    def __init__(self, context: Context, bind: Bind) -> None:
        self.context = context
        self._bind = bind

    def call(self, name: str, *arguments: Expression) -> Expression:
        if name.startswith("_postgres_"):
            self.context.require("PostgreSQL's meaning of this expression")
        return build_time_call(self.context, self._bind, name, list(arguments))

    def cast(self, expression: Expression, target: DataType) -> Expression:
        return cast_to(self.context, expression, target)


#: Builds a call with PostgreSQL's meaning, or returns None if that is the same as CrateDB's for these arguments.
_Adapter = Callable[[_Calls, str, list[Expression]], Expression | None]


def build_postgres_call(context: Context, bind: Bind, name: str, arguments: list[Expression]) -> Expression:
    """Return the call of a scalar function or an operator, with PostgreSQL's meaning."""
    calls, plain = _Calls(context, bind), name.removeprefix("pg_catalog.")
    adapt = _adapt_extract if plain.startswith("extract_") else _ADAPTERS.get(plain)
    call = (adapt and adapt(calls, plain, arguments)) or calls.call(name, *arguments)
    warn_of_overflow(context, call)
    return call


def adapt_table_arguments(context: Context, name: str, arguments: list[Expression]) -> list[Expression]:
    """Return the arguments of a table function, with their regular expressions in cratepy's syntax."""
    return _translate_patterns(context, name, arguments)


def numerics_to_doubles(
    context: Context, arguments: list[Expression], wanted: Sequence[DataType]
) -> list[Expression] | None:
    """Return the arguments with their numerics cast to doubles, if the overload that has the ``wanted`` types is wrong.

    It is wrong if it takes a float as a numeric next to another one, because PostgreSQL computes with floats then, or
    if it takes a numeric as a narrower number than a double. Return None if the arguments can stay as they are.
    """
    casts = [
        (innermost(argument.type).kind, innermost(kind).kind) for argument, kind in zip(arguments, wanted, strict=True)
    ]
    taken_as = {target for source, target in casts if source == TypeKind.NUMERIC}
    is_mixed = taken_as and any(source in FLOAT_KINDS and target == TypeKind.NUMERIC for source, target in casts)
    if not is_mixed and taken_as.isdisjoint(NUMERIC_KINDS - {TypeKind.NUMERIC, TypeKind.DOUBLE}):
        return None
    return [
        cast_to(context, argument, with_element(argument.type, DOUBLE)) if source == TypeKind.NUMERIC else argument
        for argument, (source, _) in zip(arguments, casts, strict=True)
    ]


# --- aggregates ------------------------------------------------------------------------------------------------------


def adapt_aggregate[CallT: (Aggregate, Window)](context: Context, name: str, call: CallT) -> Expression:
    """Return the value that an aggregate has in PostgreSQL. ``name`` is its name as written."""
    argument = call.arguments[0].type if call.arguments else None
    if call.function == name == "variance":
        call = replace(call, function="var_samp")
    match call.function:
        case function if function in DISPERSIONS and argument is not None and argument.kind == TypeKind.NUMERIC:
            return build_dispersion(context, call) or call
        case "sum" if argument == BIGINT:
            return sum_exactly(context, call)
        case "avg" if argument is not None and (argument.is_integer or argument.kind == TypeKind.NUMERIC):
            return build_average(context, call)
        case "array_agg":
            # Without rows, PostgreSQL returns NULL and not an empty array.
            rows = replace(call, function="count", arguments=(), type=BIGINT)
            if isinstance(rows, Aggregate):
                rows = replace(rows, is_distinct=False, order_by=())
            has_rows = Call("op_>", (rows, Literal(0, BIGINT)), BOOLEAN)
            return Case((Branch(has_rows, call),), Literal(None, call.type), call.type)
    return call


# --- numbers ---------------------------------------------------------------------------------------------------------


def _adapt_rounding(calls: _Calls, name: str, arguments: list[Expression]) -> Expression | None:
    """Adapt ``floor``, ``ceil``, ``round`` and ``trunc``, whose result is a double unless the argument is a numeric."""
    if (
        name == "trunc"
        and len(arguments) == 2
        and arguments[0].type.is_integer
        and not calls.context.has_stored_results
    ):
        return calls.call(name, calls.cast(arguments[0], NUMERIC), arguments[1])
    if len(arguments) != 1 or arguments[0].type.kind == TypeKind.NUMERIC:
        return None
    value = calls.cast(arguments[0], DOUBLE)
    return value if arguments[0].type.is_integer else calls.call(f"_postgres_{name.removesuffix('ing')}", value)


def _adapt_arithmetic(calls: _Calls, name: str, arguments: list[Expression]) -> Expression | None:
    """Adapt ``+``, ``-``, ``*`` and ``/``."""
    left, right = arguments
    if name == "op_-" and DATE in (left.type, right.type) and _may_be_date(calls, left) and _may_be_date(calls, right):
        ticks = calls.call(name, *(Cast(calls.cast(argument, DATE), BIGINT) for argument in arguments))
        return Cast(calls.call("op_/", ticks, Literal(TICKS_PER_DAY, BIGINT)), INTEGER)
    if (left.type == REAL) != (right.type == REAL) and left.type.is_numeric and right.type.is_numeric:
        left, right = calls.cast(left, DOUBLE), calls.cast(right, DOUBLE)
    found = calls.call(name, left, right)
    if name != "op_/" or not isinstance(found, Call) or not found.type.is_numeric or found.type.is_integer:
        return found
    divisor = found.arguments[1]
    if found.type.kind in FLOAT_KINDS and isinstance(divisor, Literal) and divisor.value != 0:
        return found
    quotient = calls.call("_postgres_divide", *found.arguments)
    if isinstance(quotient, Call) and quotient.type.kind == TypeKind.NUMERIC:
        quotient = with_operand_scale(calls.context, quotient)
    return calls.cast(quotient, found.type)


def _adapt_choice(calls: _Calls, name: str, arguments: list[Expression]) -> Expression | None:
    """Adapt ``coalesce``, ``greatest`` and ``least``, which give a real for reals and decimal constants."""
    return calls.call(name, *read_decimals_as_reals(calls.context, arguments))


def _adapt_nullif(calls: _Calls, name: str, arguments: list[Expression]) -> Expression | None:
    """Adapt ``nullif``, whose first argument stays a real or keeps its spaces, however it is compared."""
    is_mixed = len(arguments) == 2 and (arguments[0].type != arguments[1].type or arguments[0].type == BPCHAR)
    if is_mixed and pad_compared(calls.context, arguments) and follows_postgres_padding(calls.context):
        value, other = arguments

        def build(shared: Sequence[Expression]) -> Expression:
            is_equal = calls.call("op_=", *coerce_for_comparison(calls.context, shared[0], other))
            return Case((Branch(is_equal, Literal(None, value.type)),), shared[0], value.type)

        value = calls.cast(value, TEXT) if value.type == UNDEFINED else value
        return share_operands([value], build, uses=2)
    if not arguments or arguments[0].type != REAL or calls.context.has_stored_results:
        return None
    return calls.cast(calls.call(name, *arguments), REAL)


def _may_be_date(calls: _Calls, operand: Expression) -> bool:
    """Return True for a date, a NULL without a type, and a string constant that is not an interval."""
    if isinstance(operand, Literal) and operand.type == UNDEFINED:
        return not calls.context.has_stored_results
    is_string = isinstance(operand, Literal) and operand.type == TEXT
    return operand.type == DATE or (is_string and not is_interval_string(operand))


def _adapt_log(calls: _Calls, name: str, arguments: list[Expression]) -> Expression | None:
    """Adapt ``log(base, value)``."""
    if len(arguments) != 2:
        return None
    base, value = arguments
    if not all(argument.type.is_integer or argument.type.kind == TypeKind.NUMERIC for argument in arguments):
        return calls.call(name, value, base)
    # The quotient of these exact logarithms is a whole number where it should be. It is rounded like a short one.
    exact = calls.call("op_/", *(calls.call("ln", calls.cast(operand, NUMERIC)) for operand in (value, base)))
    places = max(scale for operand in arguments for scale, _ in (*find_scales(calls.context, operand), (0, 0)))
    places = places if places > _LOG_PLACES and calls.context.adopts_revision(4) else _LOG_PLACES
    return calls.call("round", exact, Literal(places, INTEGER))


def _adapt_to_doubles(calls: _Calls, name: str, arguments: list[Expression]) -> Expression | None:
    return calls.call(
        name, *(calls.cast(argument, DOUBLE) if argument.type.is_numeric else argument for argument in arguments)
    )


# --- strings ---------------------------------------------------------------------------------------------------------


def _adapt_match(calls: _Calls, name: str, arguments: list[Expression]) -> Expression | None:
    """Adapt ``~`` and ``~*``, which look for the pattern anywhere in the string."""
    text, pattern = arguments
    if name == "op_~*":
        warn_of_case_classes(calls.context, pattern)
    flags = Literal("i" if name == "op_~*" else "", TEXT)
    return calls.call("_postgres_match", text, calls.call("_postgres_pattern", pattern, flags))


def _translate_patterns(context: Context, name: str, arguments: list[Expression]) -> list[Expression]:
    """Translate the pattern, replacement and flags of a ``regexp_`` function. Other calls keep their arguments."""
    flags_at = _FLAGS_AT.get(name.removeprefix("pg_catalog."))
    if flags_at is None or len(arguments) < 2:
        return arguments
    context.require("PostgreSQL's meaning of this expression")
    adapted = list(arguments)
    if name.endswith("replace") and (len(arguments) > 4 or arguments[-1].type.is_integer):
        flags_at += 2  # The start and the number of the match come first.

    def apply(function: str, *given: Expression) -> Expression:
        return Call(function, tuple(cast_to(context, operand, TEXT) for operand in given), TEXT)

    flags = arguments[flags_at : flags_at + 1]
    adapted[1] = apply("_postgres_pattern", _with_longest_match(context, arguments[1], flags), *flags)
    if flags:
        adapted[flags_at] = apply("translate", *flags, Literal(FLAGS, TEXT), Literal("", TEXT))
    if name.endswith("replace") and len(arguments) > 2:
        adapted[2] = apply("_postgres_replacement", arguments[2])
    return adapted


def adapt_own_pattern(context: Context, name: str, arguments: list[Expression]) -> list[Expression]:
    """Make ``regexp_substr`` and the functions that split take the longest match. Others keep their arguments."""
    flags_at = _OWN_FLAGS_AT.get(name.removeprefix("pg_catalog."))
    if flags_at is None or len(arguments) < 2:
        return arguments
    text, pattern, *others = arguments
    return [text, _with_longest_match(context, pattern, arguments[flags_at : flags_at + 1]), *others]


def _with_longest_match(context: Context, pattern: Expression, flags: list[Expression]) -> Expression:
    """Return the pattern that takes the longest of its alternatives, and not the first."""
    # Flags that are not known yet may include x, with which the spaces of a pattern do not count.
    letters = "".join(str(flag.value) if isinstance(flag, Literal) else "x" for flag in map(strip_casts, flags))
    match strip_casts(pattern):
        case Literal(value) if not isinstance(value, str) or prefer_longest(value, letters) == value:
            return pattern
    if not context.adopts_revision(3):
        return pattern
    return Call(PREFER_LONGEST, tuple(cast_to(context, operand, TEXT) for operand in (pattern, *flags)), TEXT)


def _adapt_regexp(calls: _Calls, name: str, arguments: list[Expression]) -> Expression | None:
    return calls.call(name, *_translate_patterns(calls.context, name, arguments))


def _adapt_substring(calls: _Calls, name: str, arguments: list[Expression]) -> Expression | None:
    """Adapt ``substring`` with a pattern, and with a length and a start that may lie before the first character."""
    found = calls.call(name, *arguments)
    match found:
        case Call("substring", (text, pattern)) if pattern.type.kind == TypeKind.TEXT:
            return calls.call(
                name, text, calls.call("_postgres_pattern", _with_longest_match(calls.context, pattern, []))
            )
        case Call("substring", (_, start, _)) if not (isinstance(start, Literal) and (start.value or 0) >= 1):
            return calls.call("_postgres_substring", *found.arguments)
    return found


def _adapt_split_part(calls: _Calls, name: str, arguments: list[Expression]) -> Expression | None:
    """Adapt ``split_part``, whose negative index counts from the end."""
    match found := calls.call(name, *arguments):
        case Call(arguments=(_, _, Literal(int() as index))) if index > 0:
            return found
    is_available = calls.context.target.has_postgres_output
    return calls.call("_postgres_split_part", *arguments) if is_available else found


def _adapt_cardinality(calls: _Calls, _name: str, arguments: list[Expression]) -> Expression | None:
    """Adapt ``cardinality``, which counts the elements in all dimensions."""
    is_nested = len(arguments) == 1 and array_depth(arguments[0].type) > 1
    is_available = is_nested and calls.context.target.has_postgres_output
    return calls.call("_postgres_cardinality", *arguments) if is_available else None


def _adapt_array_position(calls: _Calls, name: str, arguments: list[Expression]) -> Expression | None:
    """Adapt ``array_position``, which searches the whole array from a start below 1."""
    match found := calls.call(name, *arguments):
        case Call(arguments=(_, _, Literal(int() as index))) if index > 0:
            return found
        case Call(arguments=(array, value, start)) if calls.context.adopts_revision(3):
            return replace(found, arguments=(array, value, calls.call("greatest", start, Literal(1, INTEGER))))
    return found


def _adapt_concat_operator(calls: _Calls, name: str, arguments: list[Expression]) -> Expression | None:
    """Adapt ``||``, which gives NULL for two NULL arrays, as ``array_cat`` does."""
    found = calls.call(name, *arguments)
    if not isinstance(found, Call) or found.type.element is None or calls.context.has_stored_results:
        return found
    return (
        replace(found, function="array_cat")
        if all(argument.type == found.type for argument in found.arguments)
        else found
    )


def _adapt_concat(calls: _Calls, name: str, arguments: list[Expression]) -> Expression | None:
    """Adapt ``concat`` and ``concat_ws``, which write values as a client receives them and not as a cast does."""
    first = int(name == "concat_ws")  # The separator is a text.
    if any(is_padded(e) and e.type.element is None for e in arguments[first:]) and follows_postgres_padding(
        calls.context
    ):
        arguments = [*arguments[:first], *map(keep_padding, arguments[first:])]
    if any(argument.type.element is None for argument in arguments):  # CrateDB's concat of arrays is an array.
        arguments = [_as_text(calls.context, argument) for argument in arguments]
    return calls.call(name, *(Cast(argument, TEXT) if argument.type == BOOLEAN else argument for argument in arguments))


def _as_text(context: Context, value: Expression) -> Expression:
    """Return the text of an array, a row, a range or a time that has no implicit cast. Keep any other value."""
    if value.type.element is None and value.type.kind not in _WITHOUT_IMPLICIT_TEXT:
        return value
    if (written := as_output(context, value)) is not value:
        return written
    if value.type.element is None:
        return build_cast(context, value, TEXT)
    context.require("A cast from an array to text")
    return Call("_array_text", (value,), TEXT)


def _adapt_quote(calls: _Calls, name: str, arguments: list[Expression]) -> Expression | None:
    return calls.call(name, *(_as_text(calls.context, argument) for argument in arguments))


def _adapt_format(calls: _Calls, name: str, arguments: list[Expression]) -> Expression | None:
    found = calls.call(name, *arguments)
    return adapt_format(calls.context, found) if isinstance(found, Call) else found


def _adapt_array_to_string(calls: _Calls, name: str, arguments: list[Expression]) -> Expression | None:
    if not arguments or arguments[0].type.element is None:
        return None
    array, *others = arguments
    return calls.call(name, as_output(calls.context, array, with_element(array.type, TEXT)), *others)


def _adapt_to_json(calls: _Calls, name: str, arguments: list[Expression]) -> Expression | None:
    """Adapt the functions that build JSON from values of any type, or from the elements of an array."""
    return calls.call(
        name, *(as_json(calls.context, argument, keeps_array=name in _JSON_OF_ARRAYS) for argument in arguments)
    )


def _adapt_encode(calls: _Calls, name: str, arguments: list[Expression]) -> Expression | None:
    """Adapt ``encode``, which ends each full line of ``base64``."""
    match list(map(strip_casts, arguments)):
        case [_, Literal(str() as form)] if form.lower() == "base64" and calls.context.adopts_revision(3):
            constants = (Literal(text, TEXT) for text in ("([^=]{76})", "$1\n", "g"))
            return calls.call("regexp_replace", calls.call(name, *arguments), *constants)
    return None


def _adapt_decode(calls: _Calls, name: str, arguments: list[Expression]) -> Expression | None:
    """Adapt ``decode``, which gives a ``bytea``, and skips white space in ``base64`` and ``hex``."""
    match arguments[:1] + [strip_casts(argument) for argument in arguments[1:]]:
        case [text, Literal(str() as form)] if form.lower() in ("base64", "hex"):
            bare = calls.call("translate", text, Literal(" \t\r\n", TEXT), Literal("", TEXT))
            arguments = [bare, Literal(form.lower(), TEXT)]
    return Cast(calls.call(name, *arguments), BYTEA)


def _adapt_build_object(calls: _Calls, name: str, arguments: list[Expression]) -> Expression | None:
    """Adapt ``json_build_object`` and ``jsonb_build_object``, which give JSON and not an object."""
    if not arguments or len(arguments) % 2:
        return None
    document = calls.call("_whole_row", *(as_json(calls.context, argument) for argument in arguments))
    return Cast(document, JSONB) if name.startswith("jsonb") else document


def _adapt_typeof(_calls: _Calls, _name: str, arguments: list[Expression]) -> Expression | None:
    """Adapt ``pg_typeof`` for the arrays and strings that PostgreSQL names differently."""
    kind = arguments[0].type if len(arguments) == 1 and not isinstance(arguments[0], Parameter) else None
    if kind is None or innermost(kind).named is not None or kind.kind not in (TypeKind.ARRAY, TypeKind.TEXT):
        return None
    return Literal(format_type(postgres_type_oid(kind), None), TEXT)


# --- dates and times -------------------------------------------------------------------------------------------------


def _adapt_extract(calls: _Calls, name: str, arguments: list[Expression]) -> Expression | None:
    """Adapt ``extract`` and ``date_part``. Every field is a double, so that a division keeps its fraction."""
    match name.removeprefix("extract_"), arguments:
        case "dow", _:
            field = calls.call("op_%", calls.call(name, *arguments), Literal(7, INTEGER))
        case "century", _:
            field = calls.call("_postgres_century", calls.call("extract_year", *arguments))
        case "second", [time] if time.type == TIME:
            micros = calls.call("op_*", calls.call("extract_epoch", time), Literal(float(MICROS.per_second), DOUBLE))
            within = calls.call("op_%", calls.cast(micros, BIGINT), Literal(MICROS.per_minute, BIGINT))
            field = calls.call("op_/", calls.cast(within, DOUBLE), Literal(float(MICROS.per_second), DOUBLE))
        case "second", _:
            micros = calls.cast(calls.call("extract_microsecond", *arguments), DOUBLE)
            field = calls.call("op_/", micros, Literal(float(MICROS.per_second), DOUBLE))
        case _:
            field = calls.call(name, *arguments)
    return calls.cast(field, DOUBLE)


def _adapt_age(calls: _Calls, name: str, arguments: list[Expression]) -> Expression | None:
    if len(arguments) not in (1, 2):
        return None
    times = arguments if len(arguments) == 2 else [calls.call("current_date"), *arguments]
    local = (
        calls.cast(time, with_timestamp_kind(time.type, TypeKind.TIMESTAMP))
        if time.type.kind in DATETIME_KINDS
        else time
        for time in times
    )
    return calls.call(f"_postgres_{name}", *local)


def _adapt_timezone(calls: _Calls, name: str, arguments: list[Expression]) -> Expression | None:
    """Adapt AT TIME ZONE, in which a string's positive offset is west of Greenwich."""
    if len(arguments) != 2 or arguments[0].type.kind not in (TypeKind.TEXT, TypeKind.UNDEFINED):
        return None
    return calls.call(name, calls.call("_postgres_zone", arguments[0]), arguments[1])


_ADAPTERS: Final[dict[str, _Adapter]] = {
    **dict.fromkeys(("floor", "ceil", "ceiling", "round", "trunc"), _adapt_rounding),
    **dict.fromkeys(("op_+", "op_-", "op_*", "op_/"), _adapt_arithmetic),
    **dict.fromkeys(("coalesce", "greatest", "least"), _adapt_choice),
    **dict.fromkeys(_OF_DOUBLES, _adapt_to_doubles),
    **dict.fromkeys(("op_~", "op_~*"), _adapt_match),
    **dict.fromkeys(_FLAGS_AT, _adapt_regexp),
    **dict.fromkeys(("substr", "substring"), _adapt_substring),
    **dict.fromkeys(("concat", "concat_ws"), _adapt_concat),
    **dict.fromkeys(("json_build_object", "jsonb_build_object"), _adapt_build_object),
    **dict.fromkeys((*_JSON_OF_VALUES, *_JSON_OF_ARRAYS), _adapt_to_json),
    **dict.fromkeys(("quote_literal", "quote_nullable"), _adapt_quote),
    "_postgres_format": _adapt_format,
    "array_to_string": _adapt_array_to_string,
    "array_position": _adapt_array_position,
    "age": _adapt_age,
    "cardinality": _adapt_cardinality,
    "decode": _adapt_decode,
    "encode": _adapt_encode,
    "log": _adapt_log,
    "nullif": _adapt_nullif,
    "op_||": _adapt_concat_operator,
    "pg_typeof": _adapt_typeof,
    "split_part": _adapt_split_part,
    "timezone": _adapt_timezone,
}
