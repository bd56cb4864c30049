"""The vectorized engine agrees with row-by-row evaluation in Python.

For every function and cast that the engine computes with its own SQL or an Arrow kernel, both return the same values
and raise the same errors, over the edge values of every type.
"""

from __future__ import annotations

import itertools
import math
import random
from collections.abc import Iterator
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
import trio

from cratepy.execution.engine.engine import Engine
from cratepy.execution.engine.inputs import rows_input
from cratepy.functions.evaluate import evaluate_expression
from cratepy.functions.registry import SCALARS, declaration_of, resolve
from cratepy.functions.scalar.engine_casts import native_cast
from cratepy.functions.signatures import CONSTRUCTED, Declaration, TypeVariable, substitute
from cratepy.model.plan.expressions import Call, Cast, Column, Expression, Literal
from cratepy.model.plan.relations import OutputColumn
from cratepy.types.canonical_strings import json_text
from cratepy.types.cast_rules import can_cast
from cratepy.types.data_types import (
    BIGINT,
    BOOLEAN,
    BYTE,
    DATE,
    DOUBLE,
    INTEGER,
    INTERVAL,
    IP,
    NUMERIC,
    REAL,
    SMALLINT,
    TEXT,
    TIMESTAMP,
    TIMESTAMPTZ,
    UUID,
    DataType,
    numeric,
)
from tests import effort
from tests.execution.engine.evaluation import CONTEXT, computed, expected
from tests.functions.edge_values import MONEY, VALUES, values_of

KINDS = (BOOLEAN, BYTE, SMALLINT, INTEGER, BIGINT, REAL, DOUBLE, NUMERIC, TEXT, IP, UUID, TIMESTAMP, TIMESTAMPTZ, DATE)


@pytest.fixture(scope="module")
def engine(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Engine]:
    made = Engine(memory_bytes=64 * 1024 * 1024, spill_path=Path(tmp_path_factory.mktemp("spill")), partitions=1)
    yield made
    made.close()


def same(left: Any, right: Any, data_type: DataType) -> bool:
    if left is None or right is None:
        return left is None and right is None
    if data_type.element is not None:
        return len(left) == len(right) and all(same(*pair, data_type.element) for pair in zip(left, right, strict=True))
    if data_type.kind == "object":
        return json_text(left) == json_text(right)  # An object holds NaN as a string.
    if data_type.kind in ("real", "double precision"):
        if math.isnan(left) or math.isnan(right):
            return math.isnan(left) and math.isnan(right)
        return left == right or math.isclose(left, right, rel_tol=1e-6 if data_type.kind == "real" else 1e-14)
    if data_type.kind == "numeric":
        return Decimal(left) == Decimal(right)
    return bool(left == right)


def combinations(types: tuple[DataType, ...]) -> list[tuple[Any, ...]]:
    """Return all combinations of edge values, or a sample for the six fields of a timestamp, which have millions.

    Half of the integers in a sample are 1, so that some of its rows are valid. The short form also samples the
    combinations of five arguments.
    """
    choices = [values_of(kind) for kind in types]
    if len(types) < 6:
        rows = list(itertools.product(*choices))
        return rows if effort.is_long or len(types) < 5 else random.Random(5).sample(rows, min(len(rows), 3_000))
    choices = [values + [1] * len(values) * (kind == INTEGER) for values, kind in zip(choices, types, strict=True)]
    chance = random.Random(len(types))
    return [tuple(map(chance.choice, choices)) for _ in range(500)]


def compare(engine: Engine, expression: Expression, types: tuple[DataType, ...]) -> None:
    """Assert that the engine agrees with Python.

    Rows that succeed are evaluated together, and each failing row alone.
    """
    columns = tuple(OutputColumn(number, f"x{number}", kind) for number, kind in enumerate(types, 1))
    rows = combinations(types)
    wanted = [expected(expression, dict(enumerate(row, 1))) for row in rows]
    good = [(row, value) for row, value in zip(rows, wanted, strict=True) if not isinstance(value, type)]
    bad = [(row, value) for row, value in zip(rows, wanted, strict=True) if isinstance(value, type)]

    async def main() -> None:
        found = await computed(engine, expression, rows_input(columns, [row for row, _ in good])) if good else []
        assert not isinstance(found, type), found
        for (row, value), answer in zip(good, found, strict=True):
            assert same(answer, value, expression.type), (row, answer, value)
        for row, error in bad[:12]:
            assert await computed(engine, expression, rows_input(columns, [row])) is error, row

    trio.run(main)


def calls() -> Iterator[tuple[Declaration, tuple[DataType, ...], DataType]]:
    for declaration in SCALARS:
        if declaration.sql is None and declaration.arrow is None:
            continue
        if not declaration.is_immutable:
            continue
        for signature in declaration.signatures:
            if CONSTRUCTED in signature.parameters:
                continue  # compared with PostgreSQL in tests/postgres/scripts
            variables = any(isinstance(p, TypeVariable) for p in signature.parameters)
            for kind in KINDS if variables else (TEXT,):
                types = tuple(substitute(p, kind) for p in signature.parameters)
                result = substitute(signature.result, kind)
                if all(t.kind in VALUES for t in types) and types:
                    yield declaration, types, result


CALLS = [
    pytest.param(declaration.name, types, result, id=f"{declaration.name}({','.join(t.name for t in types)})")
    for declaration, types, result in calls()
    if not declaration.name.startswith("op_any") and not declaration.name.startswith("op_all")
]


def has_engine_implementation(name: str, types: tuple[DataType, ...], result: DataType) -> bool:
    declaration = next(d for d in SCALARS if d.name == name)
    template = declaration.sql if isinstance(declaration.sql, str | None) else declaration.sql(types, result)
    return template is not None or (declaration.arrow is not None and declaration.arrow(types, result) is not None)


@pytest.mark.parametrize(
    ("name", "types", "result"), [call for call in CALLS if has_engine_implementation(*call.values)]
)
def test_a_function_is_the_same_in_the_engine_and_in_python(
    engine: Engine, name: str, types: tuple[DataType, ...], result: DataType
) -> None:
    arguments = tuple(Column(number, f"x{number}", kind) for number, kind in enumerate(types, 1))
    compare(engine, Call(name, arguments, result), types)


CASTS = [
    pytest.param(source, target, id=f"{source.name} to {target.name}")
    for source in (*KINDS, MONEY, INTERVAL)
    for target in (*KINDS, MONEY, numeric(38, 0))
    if source != target and can_cast(source, target, explicit=True)
    # Both executors leave the other casts to the same Python function.
    if native_cast("x", source, target) is not None or (target.is_integer and source.is_numeric)
]


@pytest.mark.parametrize(("source", "target"), CASTS)
def test_a_cast_is_the_same_in_the_engine_and_in_python(engine: Engine, source: DataType, target: DataType) -> None:
    compare(engine, Cast(Column(1, "x1", source), target), (source,))


AMOUNTS = {
    MONEY: ["0.00", "1.50", "-99999999.99", "12345678.90", None],
    numeric(38, 18): ["0.000000000000000000", "99999999999999999999.999999999999999999", "-1.000000000000000001", None],
    numeric(38, 0): ["0", "-99999999999999999999999999999999999999", "7", None],
    INTEGER: [0, 2**31 - 1, -(2**31), None],
}


@pytest.mark.parametrize("symbol", ["+", "-", "*", "%"])
@pytest.mark.parametrize(
    ("left", "right"),
    [pair for pair in itertools.product(AMOUNTS, AMOUNTS) if pair != (INTEGER, INTEGER)],
    ids=lambda kind: kind.name,
)
def test_numerics_of_known_size_are_computed_exactly(
    engine: Engine, symbol: str, left: DataType, right: DataType
) -> None:
    chosen = resolve(f"op_{symbol}", [left, right])
    columns = (OutputColumn(1, "a", left), OutputColumn(2, "b", right))
    rows = [row for row in itertools.product(AMOUNTS[left], AMOUNTS[right]) if symbol != "%" or row[1] in ("7", "1.50")]
    arguments = (Cast(Column(c.id, c.name, c.type), t) for c, t in zip(columns, chosen.argument_types, strict=True))
    call = Call(chosen.function, tuple(arguments), chosen.result_type)
    assert declaration_of(call.function).can_raise(call) == (symbol == "%" or call.type.bounds is None)

    async def main() -> None:
        found = await computed(engine, call, rows_input(columns, rows))
        assert found == [evaluate_expression(call, {1: a, 2: b}, CONTEXT) for a, b in rows]

    trio.run(main)


UNITS = ("second", "Minute", "hour", "day", "week", "month", "quarter", "year")


@pytest.mark.parametrize("unit", UNITS)
@pytest.mark.parametrize("source", [TIMESTAMP, TIMESTAMPTZ, DATE])
def test_date_trunc_with_a_constant_unit_agrees_with_python(engine: Engine, unit: str, source: DataType) -> None:
    call = Call("date_trunc", (Literal(unit, TEXT), Column(1, "x1", source)), TIMESTAMPTZ)
    compare(engine, call, (source,))


PATTERNS = (
    "a",
    "^a",
    "b.*k$",
    "(a)(%)",
    "x+",
    "[^a]",
    "a|A",
    "(?i)a",
    "line\nb",
    "(?=a)",
    "(.)\\1",
    "\\w",
    "a$",
    "x{2,}",
    "(",
)


@pytest.mark.parametrize("pattern", PATTERNS)
@pytest.mark.parametrize(("replacement", "flags"), [("<$1>", ""), ("-", "g"), ("\\$0", "g"), ("$9", "")])
def test_regexp_replace_with_a_constant_pattern_agrees_with_python(
    engine: Engine, pattern: str, replacement: str, flags: str
) -> None:
    arguments = (Column(1, "x1", TEXT), *(Literal(part, TEXT) for part in (pattern, replacement, flags)))
    compare(engine, Call("regexp_replace", arguments, TEXT), (TEXT,))


@pytest.mark.parametrize("pattern", PATTERNS)
def test_matching_a_constant_pattern_agrees_with_python(engine: Engine, pattern: str) -> None:
    compare(engine, Call("op_~", (Column(1, "x1", TEXT), Literal(pattern, TEXT)), BOOLEAN), (TEXT,))
