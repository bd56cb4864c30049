"""Checks which scans are aggregated block by block, and which are left to the engine because of their size."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import numpy as np
import pytest

from cratepy.execution.scan.block_groups import find_obstacle, group_blocks
from cratepy.execution.scan.block_rows import BlockRows
from cratepy.model.plan.expressions import Aggregate, Column
from cratepy.model.plan.relations import Aggregation, ExchangeInput, Item, ScanColumn
from cratepy.types.arrow import arrow_schema
from cratepy.types.data_types import BIGINT, TEXT
from tests.named_limits import limits
from tests.storage.shards import insert, open_shard

COLUMNS = ScanColumn(1, "n", BIGINT, "c1"), ScanColumn(2, "t", TEXT, "c2")
#: ``SELECT n, t, count(*) … GROUP BY n, t``
STEP = Aggregation(
    ExchangeInput(0, ()),
    tuple(Item(column.id, column.name, Column(column.id, column.name, column.type)) for column in COLUMNS),
    (Item(3, "count", Aggregate("count", (), BIGINT)),),
)


def _block(directory: Path, rows: Sequence[tuple[int, str]]) -> BlockRows:
    shard = open_shard(directory)
    shard.write(insert({str(number): row for number, row in enumerate(rows)}))
    shard.build_segment()
    (block,) = shard.blocks()
    return BlockRows(block, COLUMNS, arrow_schema(COLUMNS), 0)


def test_the_groups_of_whole_and_partial_blocks_are_merged(tmp_path: Path) -> None:
    block = _block(tmp_path, [(1, "a"), (2, "a"), (1, "a"), (1, "b")])
    found = group_blocks(STEP, [block, block.take(np.array([0, 3]))])
    assert found is not None
    assert sorted(tuple(row.values()) for row in found.to_pylist()) == [(1, "a", 3), (1, "b", 2), (2, "a", 1)]


@pytest.mark.parametrize("is_shared", [False, True])
def test_long_keys_are_left_to_the_engine(tmp_path: Path, is_shared: bool) -> None:
    text = "x" * (limits.BLOCK_GROUPS_BYTES_MAX // 50)
    block = _block(tmp_path, [(n, text if is_shared else f"{text}{n}") for n in range(60)])
    assert group_blocks(STEP, [block]) is None


def test_many_groups_are_left_to_the_engine(tmp_path: Path) -> None:
    block = _block(tmp_path, [(n, "a") for n in range(1_024)])
    assert group_blocks(STEP, [block] * (limits.BLOCK_GROUPS_MAX // 1_024)) is not None
    assert group_blocks(STEP, [block] * (limits.BLOCK_GROUPS_MAX // 1_024 + 1)) is None


def test_a_few_rows_of_very_many_blocks_are_left_to_the_engine(tmp_path: Path) -> None:
    block = _block(tmp_path, [(1, "a")])
    assert not find_obstacle(STEP, [block] * 100)
    assert "too large" in find_obstacle(STEP, [block] * 10_000)
