"""The expressions of a write have the same values and errors whichever executor computes them."""

from __future__ import annotations

from pathlib import Path

import pyarrow as pa
import pytest

from cratepy.errors import CrateError
from cratepy.execution.engine.engine import Engine
from cratepy.execution.rows.batch_expressions import evaluate_items
from cratepy.limits import MIB
from cratepy.model.plan.expressions import Call, Cast, Column, Expression, Literal, Parameter
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import Item
from cratepy.model.settings.access_paths import TAKEN, AccessPath
from cratepy.types.arrow import to_arrow
from cratepy.types.data_types import BIGINT, TEXT, TIMESTAMPTZ

_TIME = Column(1, "ts", TIMESTAMPTZ)
_STORED = Column(2, "n", BIGINT)
#: The columns of ``excluded`` have negative ids.
_PROPOSED = Column(-2, "n", BIGINT)


@pytest.fixture
def engine(tmp_path: Path) -> Engine:
    return Engine(memory_bytes=64 * MIB, spill_path=tmp_path, partitions=1)


def _make_context() -> StatementContext:
    return StatementContext(job_id="job", handler_id="node", user="crate", text="", now_ms=0, parameters=(7,))


def _make_batch(row_count: int) -> pa.RecordBatch:
    numbers = range(-5, row_count - 6)
    return pa.record_batch(
        {
            "c1": to_arrow([None, *(number * 40_000_000 for number in numbers)], TIMESTAMPTZ),
            "c2": to_arrow([*numbers, None], BIGINT),
            "c-2": to_arrow([None, *numbers], BIGINT),
        }
    )


@pytest.mark.parametrize("row_count", [20, 1000])
@pytest.mark.parametrize(
    "expression",
    [
        Call("date_trunc", (Literal("day", TEXT), _TIME), TIMESTAMPTZ),
        Call("date_trunc", (Literal("month", TEXT), Literal("Europe/Vienna", TEXT), _TIME), TIMESTAMPTZ),
        Call("op_-", (_PROPOSED, _STORED), BIGINT),
        Call("op_*", (_STORED, Parameter(0, BIGINT)), BIGINT),
        Cast(_STORED, TEXT),
        Literal("a default that reads no column", TEXT),
    ],
)
def test_arrays_compute_what_the_engine_does(engine: Engine, expression: Expression, row_count: int) -> None:
    items = (Item(2, "result", expression),)
    batch = _make_batch(row_count)
    context = _make_context()
    result = evaluate_items(engine, items, batch, context)
    assert list(context.path_notes) == [(AccessPath.SMALL_BATCHES, TAKEN)]
    assert result.equals(engine.evaluate(items, batch, context))


@pytest.mark.parametrize("row_count", [20, 1000])
def test_a_failing_row_raises_its_error(engine: Engine, row_count: int) -> None:
    items = (Item(3, "result", Call("op_/", (_PROPOSED, _STORED), BIGINT)),)
    with pytest.raises(CrateError, match="by zero"):
        evaluate_items(engine, items, _make_batch(row_count), _make_context())
