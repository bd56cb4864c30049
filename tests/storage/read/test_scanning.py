"""Checks which cache entries of a block outlast a delete, and that reads through them leave out the deleted rows."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np
import pytest

from cratepy.storage.read.scanning import LiveBlock
from cratepy.storage.segment.stored_blocks import StoredBlock
from tests.named_limits import limits
from tests.storage.shards import delete, insert, open_shard


def read_in_all_ways(block: LiveBlock) -> list[list[Any]]:
    every = np.arange(block.row_count)
    table, codes = block.value_table("c1"), block.codes("c2")
    assert table is not None
    assert codes is not None
    row_codes, code_of = block.codes_by_value("c2")
    names = {code: name for name, code in code_of.items()}
    return [
        block.column("c1").to_pylist(),
        block.numbers("c1", every)[0].tolist(),
        table.pick(slice(None))[0].tolist(),
        block.column("c2", every).to_pylist(),
        codes.decode().to_pylist(),
        [names[code] for code in row_codes.tolist()],
    ]


def test_a_delete_makes_no_read_decode_its_column_again(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    shard, rows = open_shard(tmp_path), {str(n): (n**3, f"host {n % 7}") for n in range(2_000)}
    shard.write(insert(rows))
    shard.build_segment()
    (block,) = shard.blocks()
    block.column("c1")
    read_in_all_ways(block)
    monkeypatch.delattr(StoredBlock, "execution_column")
    monkeypatch.delattr(StoredBlock, "codes")
    for key in ("5", "0", "1999"):
        shard.write(delete(key))
        shard.refresh()
        del rows[key]
        numbers, names = map(list, zip(*rows.values(), strict=True))
        assert read_in_all_ways(*shard.blocks()) == [numbers] * 3 + [names] * 3


def test_a_delete_discards_only_what_was_computed_from_its_own_block(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "SEGMENT_BLOCK_ROWS", 100)
    shard = open_shard(tmp_path)
    shard.write(insert({str(n): (n, "") for n in range(200)}))
    shard.build_segment()

    def delete_and_mark(*keys: str) -> list[str]:
        shard.write(delete(*keys))
        shard.refresh()
        return [block.compute_cached("c1", "mark", lambda: (keys[0], 1)) for block in shard.blocks()]

    assert delete_and_mark("1", "101") == ["1", "1"]
    assert delete_and_mark("102") == ["1", "102"]
    assert delete_and_mark("2") == ["2", "102"]
