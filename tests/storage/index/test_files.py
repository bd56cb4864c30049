"""Tests that segments gain and lose the files of indexes, whatever happens to the shard or its disk meanwhile."""

from __future__ import annotations

import math
import random
from contextlib import suppress
from pathlib import Path
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from cratepy.errors import DiskFull, SegmentBuildFailed, ShardFailed
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.sorted_indexes import IndexKey, SortedIndexDefinition
from cratepy.model.plan.expressions import Call, Column, Literal
from cratepy.resources.memory import LEDGER, Use
from cratepy.storage.index.specs import list_declared, make_spec
from cratepy.storage.maintenance import index_files
from cratepy.storage.read.segment_indexes import STORED_INDEX_ROWS_MIN, find_index, request_index
from cratepy.storage.shard import Shard
from cratepy.types.data_types import BIGINT, DOUBLE
from tests.storage.shards import delete, insert, open_shard, table
from tests.storage.simulated_disk import PowerCut, SimulatedDisk

ROWS = STORED_INDEX_ROWS_MIN
DIRECTORY = Path("/shard")
QUOTIENT = Call("op_/", (Literal(6_000, BIGINT), Column(0, "c1", BIGINT)), BIGINT)
KEYS = {
    "number": IndexKey(sql="", source="c1"),
    "text": IndexKey(sql="", source="c2"),
    "quotient": IndexKey(sql="", expression=msgspec.msgpack.encode(QUOTIENT)),
}


def indexed(*names: str) -> TableDefinition:
    return table(sorted_indexes=tuple(SortedIndexDefinition(name=name, keys=(KEYS[name],)) for name in names))


def fill(shard: Shard, first: int = 0) -> Shard:
    shard.write(insert({str(n): (n, f"name {n % 1_000}") for n in range(first, first + ROWS)}))
    shard.flush()
    return shard


def look_up(shard: Shard, name: str, value: Any) -> list[int] | None:
    """Return the ids that an index finds, or None if a segment lacks it. Each segment must have one block."""
    ids = []
    for block in shard.blocks():
        spec = list_declared(block.layout)[name]
        if (index := find_index(block.live.segment, spec, block.layout, block.cache)) is None:
            return None
        found = index.find(spec.look_up([value]), math.inf)
        assert found is not None
        ids += block.column("_id", block.live_positions(found)).to_pylist()
    return sorted(map(int, ids))


def count_files(disk: SimulatedDisk) -> int:
    folders = (DIRECTORY / name for name in disk.names(DIRECTORY) if name.startswith("seg-"))
    return sum(name.startswith("index-") for folder in folders for name in disk.names(folder))


def test_buffers_flushes_and_merges_all_have_the_index() -> None:
    disk = SimulatedDisk()
    shard = fill(fill(open_shard(DIRECTORY, definition=indexed("text"), files=disk)), ROWS)
    shard.write(delete("1007"))
    shard.write(insert({"9000": (0, "name 7")}))
    shard.refresh()
    assert (look_up(shard, "text", "name 7"), count_files(disk)) == ([7, 2007, 3007, 4007, 9000], 2)
    shard.optimize(max_num_segments=1)
    assert (look_up(shard, "text", "name 7"), count_files(disk)) == ([7, 2007, 3007, 4007, 9000], 1)
    shard.update_definition(indexed())
    shard.update_indexes()
    assert count_files(disk) == 0


def test_the_first_index_unpacks_a_segment_and_later_ones_leave_it_as_it_is() -> None:
    shard = fill(open_shard(DIRECTORY, files=SimulatedDisk()))
    shard.optimize(max_num_segments=1)
    segments = []
    for names in ((), ("text",), ("text", "number")):
        shard.update_definition(indexed(*names))
        shard.update_indexes()
        segments.append(shard.blocks()[0].live.segment)
    assert [any(chunk.raw_size for chunk in segment.blocks[0].chunks) for segment in segments] == [True, False, False]
    assert segments[1] is segments[2]
    assert look_up(shard, "number", 5) == [5]


def test_a_background_build_survives_the_flushes_beside_it() -> None:
    disk = SimulatedDisk()
    shard = fill(open_shard(DIRECTORY, definition=indexed("quotient"), files=disk))
    shard.update_definition(indexed("number", "text"))
    doomed, reserved = iter(range(7, ROWS)), []

    def write_and_flush(_size: int) -> None:
        reserved.append(LEDGER.accounts[Use.MERGES].reserved_bytes)
        shard.write(delete(str(next(doomed))))
        shard.flush()

    while shard.wants_merge:
        shard.merge(pause=write_and_flush)
    shard._maintainer.pin_files()
    shard._maintainer.unpin_files()  # This removes the files that no manifest lists.
    shard.flush()
    disk.power_cut(random.Random(1))
    shard = open_shard(DIRECTORY, definition=indexed("number", "text"), files=disk, create=False)
    assert (look_up(shard, "text", "name 7"), look_up(shard, "number", 3), count_files(disk)) == ([1007, 2007], [3], 2)
    assert min(reserved) > 8 * ROWS


def test_a_power_cut_at_any_step_leaves_an_index_whole_or_missing() -> None:
    for step in range(1, 200):
        disk = SimulatedDisk()
        shard = fill(open_shard(DIRECTORY, definition=indexed("number"), files=disk))
        shard.update_definition(indexed("text"))
        disk.cut_at, is_done = disk.calls + step, False
        with suppress(PowerCut):
            shard.update_indexes()
            is_done = True
        disk.power_cut(random.Random(step))
        shard = open_shard(DIRECTORY, definition=indexed("text"), files=disk, create=False)
        if not is_done:
            shard.update_indexes()
        assert (look_up(shard, "text", "name 7"), count_files(disk)) == ([7, 1007, 2007], 1)
        if is_done:
            return
    pytest.fail("the build never ended")


@pytest.mark.parametrize("is_shown", [True, False])
def test_a_full_disk_only_delays_the_index(is_shown: bool) -> None:
    disk = SimulatedDisk()
    shard = fill(open_shard(DIRECTORY, definition=indexed("number"), files=disk))
    disk.quota, disk.is_quota_shown = disk.used() + 2_000, is_shown
    shard.update_definition(indexed("number", "text"))
    with pytest.raises(DiskFull):
        shard.update_indexes()
    assert (shard.failure, look_up(shard, "text", "name 7"), count_files(disk)) == (None, None, 1)
    shard.update_definition(indexed("text"))
    with pytest.raises(DiskFull):
        shard.update_indexes()
    assert count_files(disk) == 0
    disk.quota = None
    shard.update_indexes()
    assert look_up(shard, "text", "name 7") == [7, 1007, 2007]


def test_a_row_on_which_the_expression_fails_is_found_by_every_search() -> None:
    shard = fill(open_shard(DIRECTORY, definition=indexed("quotient"), files=SimulatedDisk()))
    assert look_up(shard, "quotient", 1_000) == [0, 6]
    shard.write(delete("0"))
    shard.refresh()
    assert look_up(shard, "quotient", 1_000) == [6]


def test_a_widened_column_gets_a_new_index_and_its_expressions_rest() -> None:
    disk, before = SimulatedDisk(), indexed("number", "quotient")
    shard = fill(open_shard(DIRECTORY, definition=before, files=disk))
    widened = replace(before.columns[0], type=DOUBLE, is_inferred=True)
    shard.update_definition(replace(before, columns=(widened, *before.columns[1:])))
    assert list(list_declared(shard.blocks()[0].layout)) == ["number"]
    assert look_up(shard, "number", 5.0) is None
    while shard.wants_merge:
        shard.merge()
    shard.flush()
    assert (look_up(shard, "number", 5.0), count_files(disk)) == ([5], 1)


def test_an_error_in_a_build_does_not_stop_the_flush(monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as broken:
        broken.setattr(index_files, "build_sections", lambda *_: 1 / 0)
        shard = fill(open_shard(DIRECTORY, definition=indexed("number"), files=SimulatedDisk()))
        assert not shard.is_unflushed
        with pytest.raises(SegmentBuildFailed):
            shard.update_indexes()
    shard.update_indexes()
    assert look_up(shard, "number", 5) == [5]


def test_a_damaged_file_is_never_searched(tmp_path: Path) -> None:
    fill(open_shard(tmp_path, definition=indexed("number"))).close()
    (path,) = tmp_path.glob("seg-*/index-*")
    data = bytearray(path.read_bytes())
    data[20] ^= 1
    path.write_bytes(data)
    with pytest.raises(ShardFailed, match="checksum"):
        look_up(open_shard(tmp_path, definition=indexed("number"), create=False), "number", 5)


def test_an_adaptive_index_is_built_once_scans_have_read_the_segment_twice() -> None:
    (block,) = fill(open_shard(DIRECTORY, files=SimulatedDisk())).blocks()
    spec = make_spec(block.layout, "c2")
    assert spec is not None
    wanted = (block.live.segment, spec, block.layout, block.cache)
    for is_built in (False, True):
        request_index(*wanted, scanned_rows=ROWS)
        assert block.cache.indexes.build_next() is is_built
        assert (find_index(*wanted) is not None) is is_built
