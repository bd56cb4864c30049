"""Compares reals with seeded numbers. The right answer is that of the decimals which were written."""

from __future__ import annotations

import operator
import random

import pytest

from harness.processes import Cluster

pytestmark = pytest.mark.one_node

_OPERATORS = {"=": operator.eq, "<>": operator.ne, "<": operator.lt, "<=": operator.le, ">": operator.gt}


@pytest.mark.parametrize("layout", ["(r REAL)", "(r REAL PRIMARY KEY)", "(r REAL) PARTITIONED BY (r)"])
def test_a_real_compares_as_the_number_that_was_written(cluster: Cluster, layout: str) -> None:
    node = cluster.nodes[0]
    chance = random.Random(layout)
    # A real holds any six digits.
    numbers = sorted(float(f"{chance.randint(-999_999, 999_999)}e{chance.randint(-8, 6)}") for _ in range(5))
    node.sql(f"CREATE TABLE written_reals {layout} CLUSTERED INTO 1 SHARDS")
    node.sql("INSERT INTO written_reals VALUES (?)", bulk_args=[[number] for number in numbers])
    node.sql("REFRESH TABLE written_reals")

    def find(condition: str, *arguments: object) -> list[float]:
        rows = node.sql(f"SELECT r FROM written_reals WHERE {condition} ORDER BY r", list(arguments))["rows"]
        return [value for (value,) in rows]

    for bound in numbers:
        for symbol, holds in _OPERATORS.items():
            expected = [number for number in numbers if holds(number, bound)]
            assert find(f"r {symbol} {bound}") == find(f"r {symbol} ?", bound) == expected
        nearby = bound * (1 + 1e-12)
        assert find(f"r = {nearby}") == find("r = ?", nearby) == []
        assert find(f"r IN ({bound}, {nearby})") == find("r = ANY (?)", [bound, nearby]) == [bound]
        assert find("r BETWEEN ? AND ?", bound, bound) == [bound]
    node.sql("DELETE FROM written_reals WHERE r = ?", bulk_args=[[numbers[-1]], [numbers[-2]]])
    node.sql("DELETE FROM written_reals WHERE r < ?", [numbers[1]])
    node.sql("REFRESH TABLE written_reals")
    assert find("true") == numbers[1:3]
    node.sql("DROP TABLE written_reals")
