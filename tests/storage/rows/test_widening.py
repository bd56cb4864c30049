"""Tests that rows of all the types that a column has had can share a segment, whatever the definition says."""

from __future__ import annotations

import random
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from cratepy.model.catalog.schema import TableDefinition
from cratepy.storage.operations import WriteBatch
from cratepy.types.data_types import BIGINT, DOUBLE, INTEGER, UNDEFINED, DataType, array_of, numeric
from tests.storage.shards import open_shard, rows, scanned, table

#: The types that an inferred column has in turn, each with a value that the earlier ones cannot hold.
_HISTORIES: dict[str, list[tuple[DataType, Any]]] = {
    "bigint": [(UNDEFINED, None), (BIGINT, 1), (DOUBLE, 1.5)],
    "integer": [(INTEGER, 1), (DOUBLE, float("inf"))],
    "numeric": [(numeric(2, 1), Decimal("1.5")), (numeric(4, 3), Decimal("1.125")), (numeric(21, 3), Decimal(10**17))],
    "array": [(UNDEFINED, None), (array_of(UNDEFINED), []), (array_of(BIGINT), [2**60]), (array_of(DOUBLE), [1.5])],
    "nested": [
        (array_of(UNDEFINED), [None]),
        (array_of(array_of(BIGINT)), [[1]]),
        (array_of(array_of(DOUBLE)), [[0.5]]),
    ],
}


def _definition(data_type: DataType | None, version: int) -> TableDefinition:
    """Return a table whose second column is inferred to have this type, or is dropped."""
    if data_type is None:
        return table([("n", BIGINT)], version=version)
    definition = table([("n", BIGINT), ("x", data_type)], version=version)
    return replace(definition, columns=(definition.columns[0], replace(definition.columns[1], is_inferred=True)))


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("knowledge", ["current", "dropped", "outdated"])
@pytest.mark.parametrize("name", _HISTORIES)
def test_rows_of_every_width_survive_flushes_merges_and_replays(
    tmp_path: Path, name: str, knowledge: str, seed: int
) -> None:
    """The rows come in any order, because a writer may have planned with an older definition."""
    chance, history = random.Random(seed), _HISTORIES[name]
    written = chance.sample(history, len(history)) if seed else history
    definition = _definition({"current": history[-1][0], "dropped": None, "outdated": history[0][0]}[knowledge], 1)
    shard = open_shard(tmp_path, definition=definition)
    for number, (data_type, value) in enumerate(written):
        batch = rows([(number, value)], [("n", BIGINT), ("x", data_type)])
        shard.write(WriteBatch(kind="insert", ids=[str(number)], rows=batch, primary_term=1))
        if seed:
            chance.choice([shard.refresh, shard.flush, lambda: None])()
    shard.close()
    shard = open_shard(tmp_path, definition=definition, create=False)
    shard.optimize(max_num_segments=1)
    assert shard.segment_count == 1
    shard.update_definition(_definition(history[-1][0], 2))
    assert sorted(scanned(shard, ("c1", "c2"))) == [(number, value) for number, (_, value) in enumerate(written)]
    shard.close()
