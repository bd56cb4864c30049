"""Implements the table functions, which produce rows in FROM or, as set-returning functions, in the select list.

Each is a Python iterator that is read in batches, so a large series is never held in memory and can be cancelled
between batches. They follow CrateDB's tablefunctions package, except that a series stops before it would overflow,
where CrateDB's never ends.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterator, Sequence
from decimal import Decimal
from functools import partial
from typing import Any, Final

from cratepy.errors import RowOverflow, SQLParseError, UnsupportedFeature
from cratepy.functions.scalar.arrays.elements import element_of, flatten_array
from cratepy.functions.scalar.operators import array_depth
from cratepy.functions.scalar.text.pattern_kernels import regexp_match_kernel
from cratepy.functions.scalar.text.patterns import regexp_matches
from cratepy.functions.scalar.text.splitting import string_to_array
from cratepy.functions.scalar.text.string_kernels import string_to_array_kernel
from cratepy.functions.signatures import Columns, Row, TableFunctionDeclaration, signatures
from cratepy.functions.size_prediction import with_size_check
from cratepy.functions.sliced_kernels import for_all_types
from cratepy.model.catalog.keywords import KEYWORDS
from cratepy.model.plan.expressions import Call, Cast, Literal
from cratepy.types import intervals
from cratepy.types.data_types import BIGINT, INT2VECTOR, INTEGER, JSONB, TEXT, DataType, TypeKind, array_of, innermost
from cratepy.types.temporal import MICROS_PER_DAY, TimeUnit
from cratepy.types.time_zones import TimeZone, require_zone
from cratepy.types.values import EXACT_CONTEXT, INTEGER_RANGES, numeric_text

#: As an item of a ProjectSet, this numbers the rows that the other items make of each row, from 1.
POSITION: Final = Call("_position", (), BIGINT)


def ordinality_of(call: Call) -> Call:
    """Return a generate_series call that numbers the rows of a set-returning call from 1, for WITH ORDINALITY.

    It stands in for ``POSITION`` while a node does not know that.
    Raises UnsupportedFeature for a call whose rows cannot be counted in advance.
    """
    array = call.arguments[0]
    if call.function == "unnest" and all(array_depth(argument.type) == 1 for argument in call.arguments):
        lengths = (Call("array_length", (argument, Literal(1, INTEGER)), INTEGER) for argument in call.arguments)
        count = Call("greatest", (Literal(0, INTEGER), *lengths), INTEGER)
    elif call.function.endswith(("_array_elements", "_array_elements_text", "_to_recordset")):
        count = Call(f"{array.type.kind}_array_length", (array,), INTEGER)
    elif call.function == "jsonb_path_query":
        count = Call("jsonb_array_length", (Call("jsonb_path_query_array", call.arguments, JSONB),), INTEGER)
    elif call.function in ("string_to_table", "regexp_split_to_table"):
        parts = Call(call.function.replace("table", "array"), call.arguments, array_of(TEXT))
        count = Call("cardinality", (parts,), INTEGER)
    else:
        raise UnsupportedFeature(
            "WITH ORDINALITY on a function that reads columns is supported only if it returns the elements of arrays"
        )
    return Call("generate_series", (Literal(1, BIGINT), Cast(count, BIGINT)), BIGINT)


def _unnest_columns(arguments: tuple[DataType, ...], _result: DataType) -> Columns:
    """Return the names and types of the output columns of ``unnest``, one for each array argument."""
    if len(arguments) == 1:
        return (("unnest", innermost(arguments[0])),)
    return tuple((f"col{index}", innermost(argument)) for index, argument in enumerate(arguments, 1))


def _unnest(values: Sequence[Any], types: tuple[DataType, ...]) -> Iterator[Row]:
    """Return the flattened arrays side by side as rows, padding the shorter ones with NULL."""
    columns = [flatten_array(value, array_depth(kind)) for value, kind in zip(values, types, strict=True)]
    return itertools.zip_longest(*columns)


def _generate_series(values: Sequence[Any], types: tuple[DataType, ...]) -> Iterator[Row]:
    """Yield the numbers or timestamps from start to stop inclusive, or nothing if an argument is NULL."""
    if any(value is None for value in values):
        return
    start, stop = values[0], values[1]
    if types[0].kind == TypeKind.NUMERIC:
        yield from _numeric_series(*map(Decimal, values))
        return
    if types[0].kind != TypeKind.BIGINT and types[0].kind != TypeKind.INTEGER:
        if len(values) < 3:
            raise SQLParseError(
                "generate_series(start, stop) has type `timestamp` for start, "
                "but requires long/int values for start and stop, or if used with timestamps, "
                "it requires a third argument for the step (interval)"
            )
        yield from _timestamp_series(start, stop, values[2], types[0].unit, *map(require_zone, values[3:]))
        return
    step = values[2] if len(values) > 2 else 1
    if step == 0:
        raise SQLParseError("step argument of generate_series must not be zero")
    # Python's integers do not overflow, so the series simply stops at the limit of the type.
    low, high = INTEGER_RANGES[types[0].kind]
    for value in range(start, min(stop, high) + 1, step) if step > 0 else range(start, max(stop, low) - 1, step):
        yield (value,)


def _numeric_series(start: Decimal, stop: Decimal, step: Decimal = Decimal(1)) -> Iterator[Row]:
    """Yield the exact numbers from ``start`` to ``stop`` inclusive. Raise SQLParseError if ``step`` is zero."""
    if step == 0:
        raise SQLParseError("step argument of generate_series must not be zero")
    value = start
    while value <= stop if step > 0 else value >= stop:
        yield (numeric_text(value),)
        value = EXACT_CONTEXT.add(value, step)


def _timestamp_series(
    start: int, stop: int, step: list[int], unit: TimeUnit, zone: TimeZone | None = None
) -> Iterator[Row]:
    """Yield the timestamps from ``start`` to ``stop`` inclusive. Months and days are those of the zone, or of UTC.

    Raise SQLParseError if the interval ``step`` is zero or less than a tick.
    """
    months, days, micros = intervals.unpack(step)
    direction = (months * 28 + days) * MICROS_PER_DAY + micros
    if abs(direction) < unit.micros:
        raise SQLParseError("step argument of generate_series must not be zero")
    value = start
    while value <= stop if direction > 0 else value >= stop:
        yield (value,)
        try:
            # Add each step to the previous value, as PostgreSQL does: 31 January, 29 February, 29 March.
            if zone is None:
                value = intervals.add_to_timestamp(value, step, unit)
            elif value == (value := intervals.add_in_zone(value, (months, days, micros), unit, zone)):
                # The zone skipped the whole day to which a step back leads.
                value = intervals.add_to_timestamp(value, step, unit)
        except RowOverflow:
            return  # The next value is beyond every timestamp, and so beyond ``stop``.


def _generate_subscripts(values: Sequence[Any], types: tuple[DataType, ...]) -> Iterator[Row]:
    """Yield the valid subscripts of one dimension of an array, optionally in reverse."""
    array, dimension = values[0], values[1]
    is_reverse = len(values) > 2 and values[2]
    for _ in range((dimension or 0) - 1):
        if not array or not isinstance(array[0], list):
            return
        array = array[0]
    if array is None or dimension is None or dimension < 1:
        return
    indexes = range(len(array)) if types[0] == INT2VECTOR else range(1, len(array) + 1)
    yield from ((index,) for index in (reversed(indexes) if is_reverse else indexes))


def _expand_array(values: Sequence[Any], _types: tuple[DataType, ...]) -> Iterator[Row]:
    """Yield each array element with its 1-based index, for ``_pg_expandarray``."""
    return ((item, index) for index, item in enumerate(values[0] or (), 1))


def _split_options(values: Sequence[Any], _types: tuple[DataType, ...]) -> Iterator[Row]:
    """Yield the name and the value of each ``name=value`` in an array, for ``pg_options_to_table``."""
    for name, equals, value in (option.partition("=") for option in values[0] or () if option is not None):
        yield name, value if equals else None


def _regexp_matches_rows(values: Sequence[Any], _types: tuple[DataType, ...]) -> Iterator[Row]:
    """Return one row with the captured groups of each match, or no rows if an argument is NULL."""
    if any(value is None for value in values):
        return iter(())
    return ((groups,) for groups in regexp_matches(*values))


def _split_string(values: Sequence[Any], types: tuple[DataType, ...]) -> Iterator[Row]:
    """Return a row for each element of ``string_to_array``."""
    return zip(with_size_check("string_to_array", string_to_array, types, array_of(TEXT))(*values) or ())


def _single_column(name: str) -> Callable[[tuple[DataType, ...], DataType], Columns]:
    """Return a ``columns`` function for a single column with this name and the signature's result type."""
    return lambda _arguments, result: ((name, result),)


TABLE_FUNCTIONS: Final[tuple[TableFunctionDeclaration, ...]] = (
    TableFunctionDeclaration(
        name="unnest",
        signatures=signatures("E[]... -> record"),
        columns=_unnest_columns,
        rows=_unnest,
        takes_arrays=True,
    ),
    TableFunctionDeclaration(
        name="generate_series",
        signatures=signatures("numeric,numeric -> numeric", "numeric,numeric,numeric -> numeric", is_strict=True)
        + signatures(
            "bigint,bigint -> bigint",
            "bigint,bigint,bigint -> bigint",
            "integer,integer -> integer",
            "integer,integer,integer -> integer",
            "timestamp,timestamp -> timestamp",
            "timestamp,timestamp,interval -> timestamp",
            "timestamptz,timestamptz -> timestamptz",
            "timestamptz,timestamptz,interval -> timestamptz",
            "timestamptz,timestamptz,interval,text -> timestamptz",
        ),
        columns=_single_column("generate_series"),
        rows=_generate_series,
    ),
    TableFunctionDeclaration(
        name="generate_subscripts",
        signatures=signatures("E[],integer -> integer", "E[],integer,boolean -> integer"),
        columns=_single_column("generate_subscripts"),
        rows=_generate_subscripts,
    ),
    TableFunctionDeclaration(
        name="regexp_matches",
        signatures=signatures("text,text -> text[]", "text,text,text -> text[]"),
        columns=_single_column("regexp_matches"),
        rows=_regexp_matches_rows,
        arrow=for_all_types(partial(regexp_match_kernel, is_set=True)),
    ),
    TableFunctionDeclaration(
        name="string_to_table",
        signatures=signatures("text,text -> text", "text,text,text -> text"),
        columns=_single_column("string_to_table"),
        rows=_split_string,
        arrow=for_all_types(string_to_array_kernel),
    ),
    TableFunctionDeclaration(
        name="_pg_expandarray",
        signatures=signatures("E[] -> record"),
        columns=lambda arguments, _result: (("x", element_of(arguments[0])), ("n", INTEGER)),
        rows=_expand_array,
    ),
    TableFunctionDeclaration(
        name="pg_get_keywords",
        signatures=signatures("-> record"),
        columns=lambda _arguments, _result: (("word", TEXT), ("catcode", TEXT), ("catdesc", TEXT)),
        rows=lambda _values, _types: iter(KEYWORDS),
    ),
    TableFunctionDeclaration(
        name="pg_options_to_table",
        signatures=signatures("text[] -> record"),
        columns=lambda _arguments, _result: (("option_name", TEXT), ("option_value", TEXT)),
        rows=_split_options,
    ),
    TableFunctionDeclaration(
        name="pg_partition_ancestors",
        signatures=signatures("regclass -> regclass"),
        columns=lambda _arguments, result: (("relid", result),),
        rows=lambda _values, _types: iter(()),  # A partition is not a relation here.
    ),
    TableFunctionDeclaration(
        name="_rows",
        signatures=signatures("record[] -> record"),
        columns=lambda arguments, _result: tuple((field.name, field.type) for field in innermost(arguments[0]).fields),
        rows=lambda values, _types: map(tuple, values[0] or ()),
    ),
    TableFunctionDeclaration(
        name="empty_row",
        signatures=signatures("-> record"),
        columns=lambda _arguments, _result: (),
        rows=lambda _values, _types: iter(((),)),
    ),
)
