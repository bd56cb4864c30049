"""Compares the write buffer with a dict, mixing large and small batches of the same ids."""

from __future__ import annotations

import random

import numpy as np
import pyarrow as pa
import pytest

from cratepy.storage.buffer.write_buffer import UNKNOWN, WriteBuffer
from cratepy.storage.io.hashing import hash_id
from cratepy.storage.rows.ids import IdArray
from cratepy.storage.rows.tuple_rows import TupleRow
from tests import effort


@pytest.mark.parametrize("seed", effort.seeds(short=4, long=8))
def test_an_id_maps_to_its_newest_row_across_batches_of_any_size(seed: int) -> None:
    chance = random.Random(seed)
    buffer, model, all_ids = WriteBuffer(), {}, []
    changes: dict[str, int] = {}
    names = [f"id-{i}" for i in range(400)]
    seq_no = 0
    for _ in range(60):
        first = buffer.row_count
        if chance.random() < 0.3:
            victim = chance.choice(names)
            old = buffer.find(victim)
            buffer.delete([victim], seq_no)
            if old is not None and old >= 0:
                buffer.dead.add(old)
            model[victim] = buffer.find(victim)
            assert model[victim] < UNKNOWN
            changes[victim] = seq_no
            seq_no += 1
            continue
        ids = chance.sample(names, chance.choice([1, 3, 40, 100]))
        given = IdArray.of(ids) if len(ids) > 30 else ids
        old_rows = [buffer.find(row_id) for row_id in ids]
        rows = pa.RecordBatch.from_arrays([pa.array(range(first, first + len(ids)))], names=["c1"])
        buffer.add(given, rows, first_seq_no=seq_no, primary_term=1, versions=[1] * len(ids), payload_bytes=10)
        buffer.dead.update(row for row in old_rows if row is not None and row >= 0)
        all_ids += ids
        model.update({row_id: first + place for place, row_id in enumerate(ids)})
        changes.update({row_id: seq_no + place for place, row_id in enumerate(ids)})
        seq_no += len(ids)
        for row_id in names:
            assert buffer.find(row_id) == model.get(row_id)
            assert buffer.last_seq_no_of(row_id) == changes.get(row_id)
        expected = [model.get(row_id, UNKNOWN) for row_id in names]
        assert buffer.find_many(IdArray.of(names)).tolist() == expected
    assert [buffer.id_of(row) for row in range(buffer.row_count)] == all_ids
    assert buffer.hashes().tolist() == [hash_id(row_id) for row_id in all_ids]
    live = buffer.live_rows()
    assert sorted(live.tolist()) == sorted(row for row in model.values() if row >= 0)
    assert np.array_equal(np.sort(live), live)


@pytest.mark.parametrize("seed", effort.seeds(short=4, long=40))
def test_joining_batches_and_tuples_never_makes_the_size_less_than_the_payload(seed: int) -> None:
    chance = random.Random(seed)
    batch = pa.record_batch({f"c{number}": [1] for number in range(chance.randint(4, 30))})
    forms = (batch, TupleRow(batch.schema, [1] * batch.num_columns))
    buffer = WriteBuffer()
    for seq_no in range(300):
        buffer.add(
            [str(seq_no)], chance.choice(forms), first_seq_no=seq_no, primary_term=1, versions=1, payload_bytes=9
        )
        assert buffer.buffered_bytes >= 9 * buffer.row_count
