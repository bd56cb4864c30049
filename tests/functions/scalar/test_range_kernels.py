"""The kernels of ranges agree with their row functions, and leave only extreme bounds to them."""

from __future__ import annotations

import contextlib
import itertools
from random import Random

import pytest
from msgspec.structs import replace

from cratepy.errors import CrateError
from cratepy.functions.evaluate import row_function
from cratepy.types.data_types import BOOLEAN, RANGES, TEXT
from cratepy.types.temporal import TICKS_PER_DAY
from tests.functions.edge_values import values_of
from tests.functions.scalar.kernel_checks import check_call


@pytest.mark.parametrize("is_extreme", [False, True])
@pytest.mark.parametrize(
    ("name", "step", "precision"),
    [
        ("int4range", 1, None),
        ("int8range", 1, None),
        ("daterange", TICKS_PER_DAY, None),
        ("tsrange", 500, None),
        ("tstzrange", 1, None),
        ("tstzrange", 500, 6),
    ],
)
def test_ranges_are_built_tested_and_read(name: str, step: int, precision: int | None, is_extreme: bool) -> None:
    kind, chance, ranges, left = RANGES[name], Random(1), [None], []
    bound = kind.attributes[0].type
    given = replace(bound, precision=precision)
    values = [None, *(values_of(given) if is_extreme else range(-2 * step, 4 * step, step))]
    pairs, types = list(itertools.product(values, repeat=2)), (given, given, TEXT)
    for ends in ("[)", "[]", "(]", "()"):
        left += check_call(name, types, kind, [*zip(*pairs, strict=True), [ends] * len(pairs)])
        for pair in pairs:
            with contextlib.suppress(CrateError, ValueError):
                text = row_function(name, types, kind)(*pair, ends)
                row_function("isempty", (kind,), BOOLEAN)(text)
                ranges.append(text)
    first, second, points = (chance.choices(pool, k=150) for pool in (ranges, ranges, values))
    for symbol in ("@>", "<@", "&&", "<<", ">>", "&<", "&>", "-|-"):
        left += check_call(f"_range_op_{symbol}", (kind, kind), BOOLEAN, [first, second])
    left += check_call("_range_op_@>", (kind, given), BOOLEAN, [first, points])
    for constant in (None, "empty", "(,)", ranges[3]):
        left += check_call("_range_op_<@", (given, kind), BOOLEAN, [values, [constant] * len(values)])
    for side in ("lower", "upper"):
        left += check_call(f"_range_{side}", (kind,), bound, [first])
    assert is_extreme or not left


def test_the_bounds_of_a_numrange_are_read() -> None:
    kind, ranges = RANGES["numrange"], ["[-1.5,2)", "(,0.001]", "empty", None] * 20
    for side in ("lower", "upper"):
        assert not check_call(f"_range_{side}", (kind,), kind.attributes[0].type, [ranges])
