"""A join on documents or arrays finds the equal pairs without a kernel that compares all pairs."""

from __future__ import annotations

from typing import Any

import pytest

from cratepy.execution.engine.engine import Engine
from cratepy.functions.scalar import equality_kernels
from cratepy.model.plan.relations import Join
from cratepy.types.data_types import BIGINT, JSONB, TEXT, DataType, array_of
from tests.execution.engine.evaluation import expected
from tests.execution.engine.tables import TABLES, Table, call, cast, ordered, rows


@pytest.mark.parametrize(
    ("kind", "values"),
    [
        (JSONB, ["1", "1.0", '"1"', "true", "null", '{"a": [0, 10]}', '{"a": [-0.0, 10.00]}', "[]", "{}"]),
        (array_of(TEXT), [[], [""], [None], ["NULL"], ["a,b"], ["a", "b"], ['a","b'], ["a"], ["a "]]),
        (array_of(BIGINT), [[], [None], [1, 2], [12], [2, 1]]),
    ],
)
def test_pairs(engine: Engine, monkeypatch: pytest.MonkeyPatch, kind: DataType, values: list[Any]) -> None:
    given = [(value,) for value in (*values, None)]
    monkeypatch.setitem(TABLES, 98, left := Table(98, 1, (kind,), given))
    monkeypatch.setitem(TABLES, 99, right := Table(99, 2, (kind,), given))
    monkeypatch.delattr(equality_kernels, "in_slices")
    equality = call("op_=", right[0], left[0])
    pairs = [(a, b) for a in values for b in values if expected(equality, {1: a, 2: b})]
    for join, unmatched in (("inner", 0), ("left", 1), ("full", 2)):
        found = rows(engine, Join(left=left.leaf, right=right.leaf, kind=join, condition=equality))
        assert ordered(found) == ordered(pairs + [(None, None)] * unmatched)


def test_another_key_keeps_an_invalid_document_from_being_read(engine: Engine, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(TABLES, 98, left := Table(98, 1, (BIGINT, TEXT), [(1, "{}"), (2, "{oops")]))
    monkeypatch.setitem(TABLES, 99, right := Table(99, 3, (BIGINT, JSONB), [(1, "{}")]))
    both = call("op_and", call("op_=", left[0], right[0]), call("op_=", cast(left[1], JSONB), right[1]))
    assert rows(engine, Join(left=left.leaf, right=right.leaf, kind="inner", condition=both)) == [(1, "{}", 1, "{}")]
