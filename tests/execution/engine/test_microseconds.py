"""Every function of a timestamp means the same in both units, and the engine agrees with Python in microseconds."""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from typing import Any

import pytest
import trio

from cratepy.execution.engine.engine import Engine
from cratepy.execution.engine.inputs import rows_input
from cratepy.functions.registry import SCALARS, resolve
from cratepy.model.plan.expressions import Call, Cast, Column, Expression, Literal
from cratepy.model.plan.relations import OutputColumn
from cratepy.types.casts import convert
from cratepy.types.data_types import (
    BIGINT,
    DATE,
    DOUBLE,
    INTERVAL,
    TEXT,
    TIMESTAMP,
    TIMESTAMP_MICROS,
    TIMESTAMPTZ_MICROS,
    DataType,
    TypeKind,
    with_micros,
)
from tests.execution.engine.evaluation import computed, expected

#: Around 1970, the end of a month, and the night in which Berlin's clocks go back.
MILLISECONDS = [0, -1, 1, -86_400_001, 1_772_323_199_999, 1_792_889_999_999, 1_792_890_000_001]
MICROSECONDS = [None, *(millis * 1000 + rest for millis in MILLISECONDS for rest in (0, 50, 999))]
CONSTANTS: dict[DataType, list[Any]] = {
    TEXT: ["day", "Europe/Berlin", "%H %f SS.US"],
    INTERVAL: [[0, 0, 1500], [1, 2, 0]],
}
OTHER_TIME = 1_700_000_000_007
#: These multiply and divide numbers of milliseconds, whose fractions only microseconds keep.
ARITHMETIC = {"op_*", "op_/"}


def _call(name: str, types: list[DataType], constants: tuple[Any, ...]) -> Expression:
    """Return the call whose first timestamp is a column, and whose other arguments are constants."""
    chosen = resolve(name, types)
    first = next(index for index, kind in enumerate(types) if kind.is_timestamp)
    arguments = [
        Literal(convert(value, BIGINT, kind) if kind.is_timestamp else value, kind)
        for value, kind in zip(constants, chosen.argument_types, strict=True)
    ]
    column = Column(1, "x", chosen.argument_types[first])
    return Call(chosen.function, (*arguments[:first], column, *arguments[first + 1 :]), chosen.result_type)


def _calls_in_both_units() -> Iterator[Any]:
    """Yield, for each function with a timestamp parameter, its calls in milliseconds and in microseconds."""
    for declaration in SCALARS:
        pairs = []
        for signature in declaration.signatures:
            types: list[Any] = list(signature.parameters)
            plain = [isinstance(one, DataType) and one.is_timestamp and not one.has_micros for one in types]
            if any(plain) and all(is_time or one in CONSTANTS for one, is_time in zip(types, plain, strict=True)):
                finer = list(map(with_micros, types))
                choices = itertools.product(*(CONSTANTS.get(one, [OTHER_TIME]) for one in types))
                name = declaration.name
                pairs += [(_call(name, types, constants), _call(name, finer, constants)) for constants in choices]
        if pairs:
            yield pytest.param(pairs, id=declaration.name)


def _check_engine(engine: Engine, expression: Expression, source: DataType, values: list[Any]) -> None:
    given = rows_input((OutputColumn(1, "x", source),), [(value,) for value in values])
    wanted = [expected(expression, {1: value}) for value in values]
    error = next((one for one in wanted if isinstance(one, type)), None)
    assert trio.run(computed, engine, expression, given) == (error or wanted), expression


@pytest.mark.parametrize("pairs", list(_calls_in_both_units()))
def test_a_function_means_the_same_in_both_units(engine: Engine, pairs: list[tuple[Call, Call]]) -> None:
    for coarse, fine in pairs:
        for millis in MILLISECONDS if coarse.function not in ARITHMETIC else ():
            wanted = expected(coarse, {1: millis})
            if type(wanted) is int and coarse.type.is_timestamp:
                wanted = convert(wanted, coarse.type, fine.type)
            assert expected(fine, {1: millis * 1000}) == wanted, (fine, millis)
        if not isinstance(expected(fine, {1: 1}), type):
            source = next(one.type for one in fine.arguments if isinstance(one, Column))
            _check_engine(engine, fine, source, MICROSECONDS)


FOUR_DIGITS = DataType(TypeKind.TIMESTAMP, precision=4)
TEXTS = [None, "2026-01-01 00:00:00.00005", "1999-01-01 00:00:00.00005", "2026-01-01T00:00:00.0000015+01", "12"]


@pytest.mark.parametrize(
    ("source", "values", "targets"),
    [
        (TIMESTAMP_MICROS, [*MICROSECONDS, 2**62 + 1], [TIMESTAMP, FOUR_DIGITS, DATE, BIGINT, DOUBLE, TEXT]),
        (TIMESTAMP_MICROS, MICROSECONDS, [TIMESTAMPTZ_MICROS, TEXT]),
        (TIMESTAMP, [None, *MILLISECONDS], [TIMESTAMP_MICROS, FOUR_DIGITS]),
        (TIMESTAMP, [1, 2**62], [TIMESTAMP_MICROS]),
        (BIGINT, [None, *MILLISECONDS], [TIMESTAMP_MICROS]),
        (DATE, [None, -86_400_000, 0], [TIMESTAMP_MICROS]),
        (TEXT, TEXTS, [TIMESTAMP_MICROS, TIMESTAMPTZ_MICROS, FOUR_DIGITS]),
    ],
)
def test_casts_agree_with_python(engine: Engine, source: DataType, values: list[Any], targets: list[DataType]) -> None:
    for target in targets:
        _check_engine(engine, Cast(Column(1, "x", source), target), source, values)
