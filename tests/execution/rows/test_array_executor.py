"""Whatever the array executor computes equals the engine's result, and it computes the plain cases."""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Any

import numpy as np
import pyarrow as pa
import pytest
import trio
from hypothesis import given, settings
from hypothesis import strategies as st

from cratepy import limits
from cratepy.execution.batches import batch_of_rows
from cratepy.execution.engine.constants import fold
from cratepy.execution.engine.engine import Engine
from cratepy.execution.engine.inputs import FragmentInput
from cratepy.execution.rows.array_executor import can_run_on_arrays, try_run_on_arrays
from cratepy.execution.rows.executor import rows_of_batch
from cratepy.execution.scan.sources import leaves
from cratepy.model.plan.plans import NO_STATEMENT
from cratepy.model.plan.relations import OutputColumn, Relation, output_columns
from cratepy.sql.plan.optimizer import optimize
from cratepy.storage.chunks.column_cache import take_rows
from cratepy.types.arrow import to_arrow
from cratepy.types.data_types import DataType, TypeKind, array_of
from cratepy.types.registry import DEFINITIONS
from tests import effort
from tests.sql.analyze.helpers import analysis, with_tables

STATE = with_tables(
    "CREATE TABLE t (n int, s smallint, b bigint, x double, r real, w text, f boolean, ts timestamptz, l text[][])"
)
#: Ordinary values, whose sums are exact in any order, and values at the edges of their types.
PLAIN: dict[str, list[Any]] = {
    "s": [-32768, 0, 32767],
    "b": [-7, 0, 2**40],
    "x": [-1.5, 0.0, 0.25, 1e9],
    "r": [-0.5, 0.0, 3.0],
    "w": ["", "a", "B", "ä", "a string that is not inlined"],
    "f": [False, True],
    "l": [[], [["a", None], None, []], [["a string that is not inlined"]]],
    "ts": [-1, 0, 59_999, 60_000, 1_772_402_410_525],
}
EDGES = PLAIN | {
    "b": [-(2**63), 2**53 + 1, 2**63 - 1],
    "x": [-0.0, 0.0, math.inf, math.nan, 1.5],
    "r": [-0.0, math.nan],
}
AGGREGATES = "count(*), count(w), sum(s), sum(b), sum(x), avg(s), avg(x), min(x), max(r), min(ts), max(b)"
QUERIES = [
    f"SELECT {AGGREGATES} FROM t",
    f"SELECT w, f, {AGGREGATES} FROM t GROUP BY 1, 2 ORDER BY 1 DESC, 3, 4",
    "SELECT date_trunc('minute', ts), max(x) FROM t GROUP BY 1 ORDER BY 1 DESC NULLS LAST LIMIT 3 OFFSET 1",
    "SELECT date_bin('1 day'::interval, ts, 0), s, count(*) * 2 FROM t GROUP BY 1, 2 HAVING count(*) > 1 ORDER BY 1, 2",
    "SELECT DISTINCT b, w FROM t ORDER BY b DESC, w NULLS FIRST",
    "SELECT * FROM t ORDER BY x DESC, r NULLS FIRST, w, n LIMIT 20",
    "SELECT w, n, w FROM t LIMIT 5",
    "SELECT x / nullif(b, 0::bigint), coalesce(b, 0::bigint) FROM t ORDER BY n",
    "SELECT n / 5, w, count(*) FROM t GROUP BY 1, 2 ORDER BY 1, 2",
    "SELECT n FROM t WHERE (ts >= 60000 AND NOT f) OR w IS NULL OR (f AND b < 1::bigint AND x IS NOT NULL) ORDER BY n",
    "SELECT w, sum(k) FROM (SELECT w, b AS k FROM t UNION ALL SELECT w, count(*) FROM t WHERE f GROUP BY w) AS u "
    "GROUP BY 1 ORDER BY 1",
]


@pytest.fixture(scope="module")
def engine(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Engine]:
    made = Engine(memory_bytes=64 * limits.MIB, spill_path=tmp_path_factory.mktemp("spill"), partitions=1)
    yield made
    made.close()


def _rows(values: dict[str, list[Any]]) -> st.SearchStrategy[list[dict[str, Any]]]:
    return st.lists(
        st.fixed_dictionaries({name: st.sampled_from([*own, None]) for name, own in values.items()}), max_size=30
    )


def _plan(sql: str, rows: list[dict[str, Any]]) -> tuple[Relation, list[FragmentInput]]:
    relation = optimize(analysis(sql, STATE).statement.relation, fold).relation  # type: ignore[union-attr]
    return relation, [_to_input(output_columns(leaf), rows) for leaf in leaves(relation)]


def _to_input(columns: tuple[OutputColumn, ...], rows: list[dict[str, Any]]) -> FragmentInput:
    values = [[(row | {"n": number})[column.name] for column in columns] for number, row in enumerate(rows)]
    return FragmentInput(columns, [[batch_of_rows(values[:3], columns)], [batch_of_rows(values[3:], columns)]])


@given(sql=st.sampled_from(QUERIES), rows=_rows(PLAIN) | _rows(EDGES))
@settings(max_examples=effort.choose(short=150, long=300), deadline=None)
def test_a_result_equals_the_engines(engine: Engine, sql: str, rows: list[dict[str, Any]]) -> None:
    relation, given = _plan(sql, rows)
    assert can_run_on_arrays(relation, given, NO_STATEMENT)
    found = try_run_on_arrays(relation, given, NO_STATEMENT)
    if found is None:
        assert any(
            value is not None and repr(value) not in repr(PLAIN[name]) for row in rows for name, value in row.items()
        )
        return
    wanted = trio.run(engine.run_small, relation, given, NO_STATEMENT)
    shown = [
        [repr(row) for batch in one for row in rows_of_batch(batch, output_columns(relation))]
        for one in (found, wanted)
    ]
    # The second query leaves the order of some rows open.
    assert shown[0] == shown[1] if sql != QUERIES[1] else sorted(shown[0]) == sorted(shown[1])


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT count(*) FILTER (WHERE f) FROM t",
        "SELECT x FROM t GROUP BY x",
        "SELECT sum(r) FROM t",
        "SELECT n FROM t WHERE s > n",
    ],
)
def test_other_operators_are_left_to_the_engine(sql: str) -> None:
    relation, given = _plan(sql, [])
    assert not can_run_on_arrays(relation, given, NO_STATEMENT)


def test_an_error_and_a_long_sort_are_left_to_the_engine() -> None:
    for sql, count in (
        ("SELECT 1 / n FROM t", 2),
        ("SELECT n FROM t ORDER BY 1", limits.ARRAY_EXECUTOR_SORTED_ROWS_MAX + 1),
    ):
        assert try_run_on_arrays(*_plan(sql, [{}] * count), NO_STATEMENT) is None


@pytest.mark.parametrize("kind", [kind for kind, definition in DEFINITIONS.items() if definition.arrow is not None])
def test_rows_of_every_type_can_be_taken(kind: TypeKind) -> None:
    for data_type in (DataType(kind), array_of(DataType(kind))):
        for rows in (0, 3):
            column = pa.concat_arrays([to_arrow([None] * rows, data_type)] * 2)
            assert take_rows(column, np.arange(rows)).equals(column[:rows])
