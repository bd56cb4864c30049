"""Both forms of an ASOF join agree with a search of all pairs, and the sorts take over if the index does not fit."""

from __future__ import annotations

import math
import operator
import random
from typing import Any

import msgspec
import pytest

from cratepy.execution.engine.engine import Engine
from cratepy.model.plan.expressions import NEAREST_ROW, TRUE
from cratepy.model.plan.relations import ASOF, Join
from cratepy.model.settings.access_paths import CLOSED_PATHS
from cratepy.types.data_types import BIGINT, DOUBLE, INTEGER, TEXT, DataType
from cratepy.types.ordering import order_key
from tests.execution.engine.tables import CONTEXT, TABLES, Rows, Table, call, rows
from tests.named_limits import limits

COMPARISONS = {">=": operator.ge, ">": operator.gt, "<=": operator.le, "<": operator.lt}
#: The extremes of bigint and the floats are searched by their ranks.
TIMES: dict[DataType, list[Any]] = {
    INTEGER: [-(2**31), -1, 0, 1, 2, 2**31 - 1],
    BIGINT: [-(2**63), -1, 0, 1, 2**62, 2**63 - 1],
    DOUBLE: [-math.inf, -0.0, 0.5, 1.0, math.inf, math.nan],
}


def build_join(kind: DataType, comparison: str, left_rows: Rows, right_rows: Rows, patch: pytest.MonkeyPatch) -> Join:
    left, right = Table(90, 100, (TEXT, kind, INTEGER), left_rows), Table(91, 110, (TEXT, kind, TEXT), right_rows)
    patch.setitem(TABLES, 90, left)
    patch.setitem(TABLES, 91, right)
    nearest = call(NEAREST_ROW, call(f"op_{comparison}", left[1], right[1]), TRUE)
    return Join(ASOF, left.leaf, right.leaf, call("op_and", call("op_=", left[0], right[0]), nearest))


@pytest.mark.parametrize("closed", ["", "in_memory"], ids=["index", "sorts"])
@pytest.mark.parametrize("comparison", COMPARISONS)
@pytest.mark.parametrize("kind", TIMES, ids=lambda kind: kind.name)
def test_each_row_gets_its_nearest_partner(
    engine: Engine, kind: DataType, comparison: str, closed: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    pairs = [(key, time) for key in ("a", "b", "c", None) for time in (*TIMES[kind], None)]
    left = [(*pair, number) for number, pair in enumerate(pairs)]
    right = [(*pair, repr(pair)) for pair in random.Random(comparison).sample(pairs, 14)]

    def find_partner(key: str | None, time: Any) -> str | None:
        candidates = {
            order_key(other, kind): name
            for other_key, other, name in right
            if None not in (key, time, other) and key == other_key
            if COMPARISONS[comparison](order_key(time, kind), order_key(other, kind))
        }
        return candidates[(max if ">" in comparison else min)(candidates)] if candidates else None

    context = msgspec.structs.replace(CONTEXT, settings={CLOSED_PATHS: closed})
    found = rows(engine, build_join(kind, comparison, left, right, monkeypatch), context)
    assert sorted((row[2], row[5]) for row in found) == [
        (number, find_partner(key, time)) for key, time, number in left
    ]


@pytest.mark.parametrize("index_bytes_max", [limits.JOIN_INDEX_BYTES_MAX, 1_000])
def test_many_batches_are_joined_whether_or_not_the_index_fits(
    engine: Engine, index_bytes_max: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "JOIN_INDEX_BYTES_MAX", index_bytes_max)
    left = [(str(number % 7), number, number) for number in range(20_000)]
    right = [(str(number % 7), number, str(number)) for number in reversed(range(0, 20_000, 2))]
    found = rows(engine, build_join(INTEGER, ">=", left, right, monkeypatch))
    wanted = [(number, number - 7 * (number % 2)) for number in range(20_000)]
    assert sorted((row[2], row[5]) for row in found) == [(n, str(time) if time >= 0 else None) for n, time in wanted]
