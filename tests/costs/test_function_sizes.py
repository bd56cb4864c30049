"""No function of the registry, and no cast, can exceed the memory of a node with small arguments.

The tests walk the registry, so a new function is covered without a change here. The node has 2 MiB and the arguments
have about 20 kB. Any function that multiplies the size of its arguments, or uses a hundred bytes for each of their
bytes, needs a prediction in ``cratepy.functions.size_prediction``. The short form samples a few calls of each function,
and the long form (``make costs``) many.
"""

from __future__ import annotations

import itertools
import random
import sys
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from cratepy.errors import CircuitBreaking
from cratepy.functions import size_prediction
from cratepy.functions.evaluate import NO_COLUMNS, evaluate_expression
from cratepy.functions.registry import SCALARS, can_cast, declaration_of, resolve
from cratepy.functions.signatures import Declaration
from cratepy.model.plan.expressions import Call, Cast, Literal
from cratepy.types.casts import convert, try_convert
from cratepy.types.data_types import INTEGER, JSONB, NUMERIC, OBJECT, TEXT, DataType, array_of
from cratepy.types.memory_checks import value_bytes_max
from cratepy.types.registry import TYPE_NAMES
from cratepy.types.value_sizes import value_bytes
from tests import effort
from tests.costs.allocations import measure, small_node
from tests.costs.calls import SIZE, calls_of, values_of
from tests.execution.engine.tables import CONTEXT
from tests.named_limits import limits

MEMORY_BYTES = 2 * limits.MIB
#: Calls of Python and C functions that a function may make for each byte of its arguments.
STEPS_PER_BYTE_MAX = 40
#: Only the planner calls these, with pairs or the attributes of a composite type. Their results are as large as their
#: inputs.
PLANNED = frozenset({"_row", "_json_of_pairs", "_jsonb_of_pairs"})
#: A call of each predicted function that would produce megabytes. Random sampling might miss these.
ENLARGING: dict[str, tuple[Any, ...]] = {
    "repeat": ("a" * SIZE, 500),
    "replace": ("a" * SIZE, "a", "b" * 500),
    "lpad": ("a", 50_000, "語"),
    "rpad": ("a", 50_000, "語"),
    "_filled_up": ("a", 10_000_000),
    "concat_ws": ("a" * SIZE, *["b"] * 500),
    "array_to_string": (list(range(500)), "a" * SIZE),
    "string_to_array": ("a," * SIZE * 5, ","),
    "format": ("%1$s" * 500, "a" * SIZE),
    "_postgres_format": ("%1$L" * 500, "a" * SIZE),
    "array_set": ([1], 1_000_000, 1),
    "array_fill": ("a" * SIZE, [500]),
    "array_replace": ([None] * 50_000, None, 1),
    "normalize": ("\ufdfa" * SIZE, "NFKD"),
    "jsonb_pretty": ("[" * 150 + "1," * 1_500 + "1" + "]" * 150,),
    "regexp_replace": ("a" * 500, "a", "b" * SIZE, "g"),
    "concat": ("a" * SIZE,) * 500,
    "_array": ("a" * SIZE,) * 500,
    "json_build_array": ("a" * SIZE,) * 500,
}


@pytest.fixture(autouse=True)
def _small_node() -> Iterator[None]:
    with small_node(MEMORY_BYTES):
        yield


def count_steps(compute: Callable[[], Any]) -> int:
    steps = itertools.count()
    sys.setprofile(lambda _frame, event, _argument: event.endswith("call") and next(steps))
    try:
        measure(compute)
    finally:
        sys.setprofile(None)
    return next(steps)


def check_costs(expression: Call | Cast, values: tuple[Any, ...], *, counts_steps: bool) -> None:
    outcome = measure(lambda: evaluate_expression(expression, NO_COLUMNS, CONTEXT))
    shown = (getattr(expression, "function", expression.type.name), [repr(value)[:20] for value in values[:4]])
    sizes = [value_bytes(value) for value in values]
    assert outcome.peak_bytes <= MEMORY_BYTES, shown
    assert value_bytes(outcome.result) <= max(value_bytes_max(), *sizes, 0), shown
    if counts_steps:
        steps = count_steps(lambda: evaluate_expression(expression, NO_COLUMNS, CONTEXT))
        assert steps <= STEPS_PER_BYTE_MAX * (sum(sizes) + SIZE), shown


@pytest.mark.parametrize(
    "declaration",
    [one for one in SCALARS if one.is_immutable and one.name not in PLANNED and any(calls_of(one))],
    ids=lambda one: one.name,
)
def test_a_function_stays_within_the_memory_of_the_node(declaration: Declaration) -> None:
    chance, overloads = random.Random(effort.seed(declaration.name)), list(calls_of(declaration))
    for number in range(effort.choose(short=2, long=150)):
        types, result = chance.choice(overloads)
        values = tuple(chance.choice(values_of(data_type)) for data_type in types)
        call = Call(declaration.name, tuple(map(Literal, values, types)), result)
        check_costs(
            call,
            values,
            counts_steps=number % 10 == 9 or (number == 0 and declaration.name in size_prediction.WORK_PREDICTIONS),
        )


@pytest.mark.parametrize("name", sorted({*ENLARGING, *size_prediction.PREDICTIONS}))
def test_a_result_that_is_too_large_is_refused_before_it_is_allocated(name: str) -> None:
    values = ENLARGING[name]
    kinds = {str: JSONB if name == "jsonb_pretty" else TEXT, int: INTEGER, list: array_of(INTEGER), type(None): INTEGER}
    found = resolve(name, [kinds[type(value)] for value in values])
    call = Call(name, tuple(map(Literal, values, found.argument_types)), found.result_type)
    outcome = measure(lambda: evaluate_expression(call, NO_COLUMNS, CONTEXT))
    assert isinstance(outcome.error, CircuitBreaking)
    assert outcome.peak_bytes < 2 * value_bytes_max()


def test_a_power_with_an_exponent_beyond_floats_is_refused() -> None:
    call = Call("op_^", (Literal("2", NUMERIC), Literal("9" * 400, NUMERIC)), NUMERIC)
    assert "more than the limit" in str(measure(lambda: evaluate_expression(call, NO_COLUMNS, CONTEXT)).error)


def test_the_growth_tables_name_only_registered_functions() -> None:
    for name in (
        *size_prediction.PREDICTIONS,
        *size_prediction.WORK_PREDICTIONS,
        *size_prediction.NON_GROWING_FUNCTIONS,
        *size_prediction.COPYING_IN_ENGINE,
    ):
        assert declaration_of(name).name == name


def cast_targets() -> list[DataType]:
    plain = sorted(set(TYPE_NAMES.values()), key=lambda data_type: (data_type.name, str(data_type.policy)))
    padded = [DataType(kind, length=length) for kind in ("character", "bit") for length in (SIZE, 50_000_000)]
    return [*plain, *padded, *map(array_of, (*padded, TEXT, INTEGER, OBJECT))]


@pytest.mark.parametrize("target", cast_targets(), ids=lambda target: target.name)
def test_a_cast_stays_within_the_memory_of_the_node(target: DataType) -> None:
    texts = [
        "1",
        "1" * SIZE,
        "a&" * SIZE + "a",
        " ".join(map(str, range(SIZE // 2))),
        "{" + "1," * SIZE + "1}",
        "[" + "[]," * SIZE * 2 + "1]",
        '{"a":[' + "{}," * SIZE * 2 + "1]}",
    ]
    for source, values in ((TEXT, texts), (array_of(TEXT), [["1"] * 500])):
        for value in values if can_cast(source, target, explicit=True) else ():
            check_costs(Cast(Literal(value, source), target), (value,), counts_steps=False)


def test_try_cast_does_not_turn_a_refusal_into_null() -> None:
    too_long = DataType("character", length=50_000_000)
    with pytest.raises(CircuitBreaking):
        try_convert("1", TEXT, too_long)
    with pytest.raises(CircuitBreaking):
        evaluate_expression(Cast(Cast(Literal("1", TEXT), too_long), TEXT, is_try=True), NO_COLUMNS, CONTEXT)


@pytest.mark.parametrize("name", ["op_||", "quote_literal", "to_json", "_array"])
def test_repeated_doubling_ends_at_the_limit_of_a_value(name: str) -> None:
    def double() -> None:
        value, data_type = "'\"", TEXT
        for _ in range(22):
            count = 2 if name in ("op_||", "_array") else 1
            result = resolve(name, [data_type] * count).result_type
            value = evaluate_expression(Call(name, (Literal(value, data_type),) * count, result), NO_COLUMNS, CONTEXT)
            data_type = result if name == "_array" else TEXT

    outcome = measure(double)
    assert isinstance(outcome.error, CircuitBreaking)
    assert outcome.peak_bytes <= MEMORY_BYTES


def test_many_large_values_together_stay_within_the_memory_of_the_node() -> None:
    padded = DataType("character", length=100_000)
    outcome = measure(lambda: [convert(str(number), TEXT, padded) for number in range(100)])
    assert "memory.limit" in str(outcome.error)
    assert outcome.peak_bytes <= MEMORY_BYTES


def test_a_value_above_the_limit_can_still_be_processed() -> None:
    stored = "A" * 2 * value_bytes_max()
    assert evaluate_expression(Call("lower", (Literal(stored, TEXT),), TEXT), NO_COLUMNS, CONTEXT) == stored.lower()
