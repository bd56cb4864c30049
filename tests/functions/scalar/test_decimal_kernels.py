"""Compares the kernels of numerics with their row functions, on seeded random numbers and edge values."""

from __future__ import annotations

import itertools
import math
from decimal import Decimal
from random import Random
from typing import Any

import pytest

from cratepy.functions.scalar.numbers import decimal_kernels
from cratepy.types.data_types import (
    BIGINT,
    DOUBLE,
    INTEGER,
    NUMERIC,
    REAL,
    SMALLINT,
    TEXT,
    DataType,
    bounded_numeric,
    decimal_digits,
    numeric,
    varchar,
)
from cratepy.types.numeric_bounds import bounded_result
from cratepy.types.values import EXACT_CONTEXT, float32, numeric_text
from tests.functions.scalar.kernel_checks import check_call, check_cast

ROWS = 100
MONEY = numeric(12, 2)
TYPES = (NUMERIC, MONEY, numeric(4, 4), numeric(38, 20), bounded_numeric(19, 0), bounded_numeric(76, 30))
#: Numbers with too many digits for the kernels.
LONG = ["1" + "0" * 48, "-0." + "0" * 80 + "7", "3" * 200 + ".5"]
EDGES = ["0", "1", "-1", "0.5", "-2.5", "99999999.5", "100000000", "89999999999", "9" * 48 + "." + "9" * 80]
EDGES += ["0." + "0" * 79 + "1", *(str(sign * 2**bits) for sign in (1, -1) for bits in (32, 63, 64)), str(2**63 - 1)]
OPERATORS = ["op_+", "op_-", "op_*", "op_/", "op_%", "mod", "div", "_postgres_divide"]


@pytest.fixture
def chance() -> Random:
    return Random(1)


def draw(chance: Random, kind: DataType) -> list[Any]:
    """Return a column with many carries, ties and zeros. Its numbers have a random greatest length."""
    precision, scale = decimal_digits(kind) or (128, 80)
    whole_max, places_max = (min(chance.choice([2, 9, 20, 80]), most) for most in (precision - scale, scale))
    column = []
    for _ in range(ROWS):
        digits = chance.choice(["0123456789", "0123456789", "9", "05", "00001", "49"])
        whole, places = ("".join(chance.choices(digits, k=chance.randint(0, n))) for n in (whole_max, places_max))
        text = numeric_text(Decimal(f"{chance.choice('+-')}0{whole}.{places}"))
        column.append(None if chance.random() < 0.05 else text)
    return column


def draw_floats(chance: Random) -> list[Any]:
    plain = [round(chance.uniform(-1, 1) * 10 ** chance.randint(-6, 9), chance.randint(0, 20)) for _ in range(ROWS)]
    ties = [float(f"{chance.randrange(999)}.{chance.randrange(100):02}5") for _ in range(ROWS)]
    return [1e300, 5e-324, math.nan, math.inf, -1e22, 1e-30, -0.0, 0.0, None, *plain, *ties]


@pytest.mark.parametrize("name", OPERATORS)
def test_an_operator_computes_every_row_that_is_no_error(name: str, chance: Random) -> None:
    for types in [*itertools.product(TYPES, TYPES), *[(NUMERIC, NUMERIC)] * 8]:
        columns = [draw(chance, kind) for kind in types]
        assert not check_call(name, types, bounded_result(name, types, NUMERIC), columns)


@pytest.mark.parametrize("name", OPERATORS)
def test_only_the_rows_with_long_numbers_are_left(name: str) -> None:
    pairs = list(itertools.product(EDGES + LONG, repeat=2))
    left = check_call(name, (NUMERIC, NUMERIC), NUMERIC, list(zip(*pairs, strict=True)))
    assert all(set(pairs[row]) & set(LONG) for row in left)
    for first, second in itertools.product([None, "0", "-1" + "0" * 30, "0." + "0" * 30 + "3"], repeat=2):
        assert not check_call(name, (NUMERIC, NUMERIC), NUMERIC, [[first] * 50, [second] * 50])


@pytest.mark.parametrize("name", ["op_/", "div", "_postgres_divide"])
def test_a_quotient_is_right_next_to_an_exact_one(name: str, chance: Random) -> None:
    divisors = [chance.randrange(1, 10 ** chance.randint(1, 24)) for _ in range(500)]
    factors = [chance.choice([10**8, 10**16 - 1, chance.randrange(10**20)]) for _ in divisors]
    dividends = [str(a * b + chance.randint(-1, 1)) for a, b in zip(divisors, factors, strict=True)]
    assert not check_call(name, (NUMERIC, NUMERIC), NUMERIC, [dividends, list(map(str, divisors))])


@pytest.mark.parametrize("name", ["op_/", "_postgres_divide"])
def test_short_decimals_are_divided_without_limbs(name: str, chance: Random, monkeypatch: pytest.MonkeyPatch) -> None:
    """The operands lie at and beside the powers of two and ten, so that their quotients have long runs of 0 and 9."""
    bounds = [base**power + step for base in (2, 10) for power in range(60) for step in (-1, 0, 1)]
    units = [number for number in bounds if number < 10**18] + [chance.randrange(10**18) for _ in range(100)]

    def draw_units(scale: int) -> list[Any]:
        numbers = (Decimal(chance.choice((1, -1)) * chance.choice(units)).scaleb(-scale) for _ in range(2_000))
        return [None, *map(numeric_text, numbers)]

    for scales in ((0, 0), (2, 4), (0, 17), (17, 0)):
        types = tuple(bounded_numeric(chance.choice((18, 38, 76)), scale) for scale in scales)
        assert len(check_call(name, types, NUMERIC, list(map(draw_units, scales)))) < 100
    monkeypatch.setattr(decimal_kernels, "read_numerics", None)
    prices = [[numeric_text(Decimal(chance.randint(-(10**n), 10**n)) / 100) for n in [1, 3, 7] * 300] for _ in "ab"]
    assert not check_call(name, (MONEY, MONEY), NUMERIC, prices)


@pytest.mark.parametrize("name", ["_postgres_divide", "_postgres_root_of_quotient"])
def test_a_quotient_has_the_scale_that_it_is_given(name: str, chance: Random) -> None:
    for types, scale in itertools.product(itertools.product(TYPES[:4], repeat=2), (0, 18, 40)):
        columns = [*(draw(chance, kind) for kind in types), [scale] * ROWS]
        assert len(check_call(name, (*types, INTEGER), NUMERIC, columns)) < ROWS // 10


@pytest.mark.parametrize(
    "name", ["abs", "sign", "op_negate", "ceil", "floor", "round", "trunc", "trim_scale", "scale", "min_scale"]
)
def test_a_function_of_one_numeric_computes_every_row(name: str, chance: Random) -> None:
    for kind, column in [*((kind, draw(chance, kind)) for kind in TYPES * 2), (NUMERIC, EDGES * 3)]:
        result = INTEGER if name in ("scale", "min_scale") else bounded_result(name, [kind], NUMERIC)
        assert not check_call(name, (kind,), result, [column])
    assert not check_call(name, (numeric(38, 30),), result, [["1e-29", "-1e-30"] * ROWS])


@pytest.mark.parametrize("name", ["round", "trunc"])
def test_each_row_is_rounded_to_its_own_places(name: str, chance: Random) -> None:
    for kind in TYPES * 3:
        places = chance.choices([*range(-18, 34), None, 2**31 - 1, -(2**31)], k=ROWS)
        assert not check_call(name, (kind, INTEGER), NUMERIC, [draw(chance, kind), places])


@pytest.mark.parametrize("name", ["op_-", "_postgres_divide"])
def test_a_run_of_equal_rows_is_read_once(name: str, chance: Random, monkeypatch: pytest.MonkeyPatch) -> None:
    read, counts = decimal_kernels.read_numerics, []
    monkeypatch.setattr(decimal_kernels, "read_numerics", lambda array: counts.append(len(array)) or read(array))
    totals = [total for total in ("7.25", "-3.10", "0") for _ in range(200)]
    means = [mean for mean in ("3", "0", "-1.5", "7") for _ in range(150)]
    totals[5], means[9] = None, LONG[0]
    assert check_call(name, (MONEY, NUMERIC), NUMERIC, [totals, means]) == [9]
    check_call(name, (MONEY, NUMERIC), NUMERIC, [list(map(str, range(600))), means])
    assert counts == [10, 10, 600, 6]


def test_roots_powers_and_buckets(chance: Random) -> None:
    for kind in TYPES * 2:
        assert len(check_call("sqrt", (kind,), NUMERIC, [draw(chance, kind)])) < ROWS // 10
        exponents = chance.choices(["0", "1", "2", "3", "10", "38", "-1", "2.5", None], k=ROWS)
        check_call("op_^", (kind, NUMERIC), NUMERIC, [draw(chance, kind), exponents])
        columns = [*(draw(chance, kind) for _ in range(3)), chance.choices([-1, 0, 1, 7, 10**9, None], k=ROWS)]
        assert not check_call("width_bucket", (kind, kind, kind, INTEGER), INTEGER, columns)
    assert not check_call("op_^", (MONEY, NUMERIC), NUMERIC, [draw(chance, MONEY), ["3"] * ROWS])
    ties = [Decimal(f"1.{chance.randrange(10**33):033}5") for _ in range(ROWS)]
    squares = [str(EXACT_CONTEXT.fma(tie, tie, Decimal(f"{chance.randint(-1, 1)}e-75"))) for tie in ties]
    check_call("sqrt", (NUMERIC,), NUMERIC, [squares + EDGES])


@pytest.mark.parametrize("source", TYPES, ids=lambda kind: str(decimal_digits(kind)))
def test_casts_of_numerics(source: DataType, chance: Random) -> None:
    for target in (*TYPES, TEXT, DOUBLE, REAL, BIGINT, SMALLINT) * 2:
        assert not check_cast(source, target, draw(chance, source))
        check_cast(NUMERIC, target, (EDGES + LONG) * 3)


@pytest.mark.parametrize("target", TYPES, ids=lambda kind: str(decimal_digits(kind)))
def test_casts_to_numerics(target: DataType, chance: Random) -> None:
    odd = ["", ".", "-", "1e", "e1", "1.2.3", "NaN", "0x1F", "1_0", "٣", "\t1", "1\n", "1e999", "1e-999", "0e99", *LONG]
    texts = [*odd, "+1.", "-.5", " 007.50 ", "-0", "1E+3", "-12.5e-3", "5.e2", *draw(chance, NUMERIC)]
    assert all(row < len(odd) for row in check_cast(TEXT, target, texts))
    floats = draw_floats(chance)
    assert set(check_cast(DOUBLE, target, floats)) <= {0, 1}
    assert not check_cast(REAL, target, [number and float32(number) for number in floats])
    assert not check_cast(BIGINT, target, [-(2**63), 2**63 - 1, None, *range(-50, 50)])


def test_a_long_array_is_computed_in_slices() -> None:
    assert check_call("abs", (NUMERIC,), NUMERIC, [[*map(str, range(-8_200, 0)), LONG[0]]]) == [8_200]


def test_numerics_are_written_with_display_scales_and_templates(chance: Random) -> None:
    for scale in (0, 0), (2, 2), (3, 0), (0, 2), (30, 30):
        columns = [draw(chance, NUMERIC), *([digits] * ROWS for digits in scale)]
        assert not check_call("_pad_number", (TEXT, INTEGER, INTEGER), TEXT, columns)
    for kind, template in itertools.product(TYPES, ["9990.0", "FM999G999G999G999G990D999", "S99V99", "999TH"]):
        left = check_call("_number_to_char", (kind, TEXT), TEXT, [draw(chance, kind), [template] * ROWS])
        assert kind != MONEY or not left


def test_functions_of_floats(chance: Random) -> None:
    floats = draw_floats(chance)
    for places in (-3, 0, 2, 3, 15, 30, -(2**31)):
        left = check_call("trunc", (DOUBLE, INTEGER), DOUBLE, [floats, [places] * len(floats)])
        assert abs(places) > 3 or max(left) < 5
    assert not check_call("_narrow_to_real", (DOUBLE,), DOUBLE, [floats])
    assert check_call("_extended_numeric", (DOUBLE,), NUMERIC, [floats]) == [0, 1, 2, 3]
    assert not check_cast(REAL, TEXT, [number and float32(number) for number in floats])
    pairs = list(zip(*itertools.product(floats[:10], repeat=2), strict=True))
    for name in ("nullif", "greatest", "least"):
        assert not check_call(name, (DOUBLE, DOUBLE), DOUBLE, pairs)


def test_texts_of_one_shape_are_read_together(chance: Random) -> None:
    texts = [
        "",
        "€ 5",
        "1" * 70,
        "<7.5>",
        "12-",
        "-0",
        None,
        *(f"{chance.uniform(-5e4, 5e4):,.2f}" for _ in range(ROWS)),
    ]
    for template in ("9999.9", "L99G999D99S", "99999V99", "9D9PR", "RN", "99G999D99"):
        left = check_call("to_number", (TEXT, TEXT), NUMERIC, [texts, [template] * len(texts)])
    assert len(left) < ROWS // 4


def test_only_the_texts_that_must_be_cut_are_left() -> None:
    assert check_cast(MONEY, varchar(5), ["100", *map(str, range(100))]) == [0]
