"""Compares an index that has grown row by row with one that was built from all its rows at once."""

from __future__ import annotations

import random
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest

from cratepy.storage.index.keys import Lookup
from cratepy.storage.index.ordered import walk_in_order
from cratepy.storage.index.specs import make_spec
from cratepy.storage.operations import WriteBatch
from cratepy.storage.read.segment_indexes import build_in_memory, find_index
from cratepy.types.arrow import to_arrow
from cratepy.types.data_types import BIGINT, DataType
from cratepy.types.ordering import order_key
from tests.named_limits import limits
from tests.storage.index.test_searches import SAMPLES, find
from tests.storage.shards import open_shard, table
from tests.storage.simulated_disk import SimulatedDisk


@pytest.mark.parametrize(("kind", "values"), [*SAMPLES, (BIGINT, [-(2**63), *range(-6, 6), 2**63 - 1])])
def test_a_grown_index_finds_the_same_rows(kind: DataType, values: list[Any], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "ADDED_ROWS_MAX", 9)
    shard = open_shard(Path("/s"), definition=table([("a", kind), ("b", BIGINT)]), files=SimulatedDisk())
    spec = make_spec(shard.layout, "c1", "c2")
    assert spec is not None
    ranges = [spec.key_range((value, *more)) for value in (None, *values) for more in ((), (-1,))]
    ranges += [spec.key_range(**{limit: value}) for value in values for limit in ("low", "high")]
    lookups = [spec.look_up(values), *(Lookup([key_range]) for key_range in ranges)]
    written = [None, *random.Random(1).choices([None, *values], k=24)]
    indexes = []
    for number, value in enumerate(written):
        row = pa.record_batch([to_arrow([value], kind, for_storage=True), [number % 3 - 1]], names=["c1", "c2"])
        shard.write(WriteBatch(kind="insert", ids=[str(number)], rows=row, primary_term=1))
        shard.refresh()
        if number % 3 < 2:
            (live,), layout, cache, _ = shard.open_view()
            indexes.append((live.segment.blocks, find_index(live.segment, spec, layout, cache, at_once=True)))

    for blocks, grown in indexes:  # Those of earlier refreshes must not have changed.
        built, _ = build_in_memory(blocks, spec, shard.layout)
        assert grown.is_exact == built.is_exact
        assert [find(grown, lookup) for lookup in lookups] == [find(built, lookup) for lookup in lookups]
        rounds = ([written[row] for row in rows] for ((_, rows),) in walk_in_order([grown], (), rows=1))
        keys = [key for some in rounds for key in sorted(order_key(value, kind) for value in some if value is not None)]
        assert keys == sorted(order_key(value, kind) for value in written[: blocks[0].end] if value is not None)
