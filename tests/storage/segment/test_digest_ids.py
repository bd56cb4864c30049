"""Tests how segments store and find the ids that are made from the digests of requests."""

from __future__ import annotations

import random
from pathlib import Path

import msgspec
import numpy as np
import pytest

from cratepy.model.cluster.digest_ids import DIGEST_BYTES, make_digest_ids
from cratepy.model.cluster.routing import IdGenerator
from cratepy.storage.chunks.encoding import Encoding
from cratepy.storage.rows.tuple_rows import TupleRows
from cratepy.storage.segment import key_search
from cratepy.storage.segment.stored_blocks import StoredBlock
from cratepy.storage.shard import Shard
from cratepy.types.data_types import BIGINT
from tests import effort
from tests.fake_clock import FakeClock
from tests.named_limits import limits
from tests.storage.segment.keyed_shards import batch_of, id_encodings
from tests.storage.shards import delete, open_shard, scanned, table

TABLE = table((("n", BIGINT),))
NOW_S = 1_800_000_000


def request_ids(chance: random.Random, rows: int, time_s: int) -> list[str]:
    return make_digest_ids(chance.randbytes(DIGEST_BYTES), np.array([time_s]), np.arange(rows)).to_pylist()


def record_ids(chance: random.Random, rows: int, time_s: int) -> list[str]:
    return make_digest_ids(chance.randbytes(DIGEST_BYTES * rows), np.full(rows, time_s)).to_pylist()


def insert(shard: Shard, ids: list[str]) -> list[str]:
    """Insert rows with the ids, and return those that exist."""
    rows = [(number * 7 % 11,) for number in range(len(ids))]
    return [ids[at] for at, _ in shard.write(batch_of(rows, TABLE, ids=ids)).failures]


def insert_tuples(shard: Shard, ids: list[str]) -> list[str]:
    """Do the same as :func:`insert` with tuple rows."""
    rows = TupleRows(batch_of([(0,)], TABLE, ids=["a"]).rows.schema, ids, [(number,) for number in range(len(ids))])
    are_new = shard.write_rows(rows, primary_term=1, is_awaited=False)
    return [one for one, is_new in zip(ids, are_new, strict=True) if not is_new]


@pytest.mark.parametrize("seed", effort.seeds(short=6, long=200))
def test_exactly_the_stored_ids_are_refused(seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    chance, stored, sent = random.Random(seed), set[str](), list[list[str]]()
    monkeypatch.setattr(limits, "SEGMENT_BLOCK_ROWS", chance.choice([100, 700]))
    definition = table((("n", BIGINT),), sort_key=("n",) * (seed % 2), segment_format=chance.choice([4, 5]))
    shard, generator = open_shard(tmp_path, definition=definition), IdGenerator(FakeClock(seed=seed))
    for step in range(40):
        rows = chance.choice([1, 30, 300])
        time_s = chance.choice([NOW_S + step, NOW_S - chance.randrange(10**8), 0, 2**24 - 1])
        new = (request_ids(chance, rows, time_s), record_ids(chance, rows, time_s), generator.take(rows))
        sent.append(chance.choice(sent if sent and chance.random() < 0.4 else new))
        ids = [one for one in sent[-1] if step % 3 or chance.random() < 0.5] or sent[-1]
        assert (insert_tuples if (seed + step) % 2 else insert)(shard, ids) == [one for one in ids if one in stored]
        stored.update(ids)
        if step % 7 == 0:
            shard.write(delete(*(deleted := chance.sample(sorted(stored), min(len(stored), 20)))))
            stored.difference_update(deleted)
        if step == 20:
            definition = msgspec.structs.replace(definition, segment_format=5, version=definition.version + 1)
            shard.update_definition(definition)
        if step % 4 == 0:
            shard.build_segment()
        if step % 13 == 12:
            shard.optimize(max_num_segments=1)
            shard.close()
            shard = open_shard(tmp_path, definition=definition, create=False)
    shard.build_segment()
    assert Encoding.DIGESTS in id_encodings(shard)
    assert sorted(scanned(shard, ["_id"])) == [(one,) for one in sorted(stored)]
    ids = chance.choices([one for ids in sent for one in ids], k=100)
    assert shard.get(ids, ["_id"]) == [(one,) if one in stored else None for one in ids]
    shard.close()


@pytest.mark.parametrize(("rows", "bytes_max"), [(500, 0.1), (20, 0.8), (1, 11)])
def test_a_request_takes_a_few_bytes_however_many_rows_it_has(rows: int, bytes_max: float, tmp_path: Path) -> None:
    chance, shard = random.Random(1), open_shard(tmp_path, definition=TABLE)
    ids = [one for number in range(max(10_000 // rows // 4, 20)) for one in request_ids(chance, rows, NOW_S + number)]
    insert(shard, ids)
    shard.build_segment()
    shard.optimize(max_num_segments=1)
    (segment,) = shard.segments()
    assert segment.id_file is None
    assert segment.blocks[0].chunk_metadata("_id").size <= bytes_max * len(ids)


def test_format_4_keeps_to_the_encodings_that_older_nodes_read_and_is_not_converted(tmp_path: Path) -> None:
    chance, shard = random.Random(1), open_shard(tmp_path, definition=table((("n", BIGINT),), segment_format=4))
    for ids in (request_ids(chance, 300, NOW_S), record_ids(chance, 300, NOW_S)):
        insert(shard, ids)
        shard.build_segment()
    assert Encoding.DIGESTS not in id_encodings(shard)
    shard.optimize(max_num_segments=1)
    shard.update_definition(table((("n", BIGINT),), version=2))
    shard.optimize(max_num_segments=1)
    assert [segment.entry.format for segment in shard.segments()] == [4]


def test_a_new_request_reads_only_prefixes_and_only_of_its_time(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "SEGMENT_BLOCK_ROWS", 1_000)
    chance, shard = random.Random(1), open_shard(tmp_path, definition=TABLE)
    for second in range(60):  # One sender lags by an hour, and the clock of another is a day ahead.
        insert(shard, [one for lag in (0, 3_600, -86_400) for one in request_ids(chance, 20, NOW_S + second - lag)])
    shard.build_segment()
    monkeypatch.delattr(key_search._BlockKeys, "_build_index")
    for rows in (1, 30, 700):
        with monkeypatch.context() as patch:
            patch.delattr(StoredBlock, "_verified_chunk")
            for time_s in (NOW_S + 61, NOW_S - 1_800):
                assert insert(shard, request_ids(chance, rows, time_s)) == []
    for rows in (1, 30, 700):
        assert insert(shard, request_ids(chance, rows, NOW_S + 30)) == []


def test_digests_without_a_time_get_a_stored_index(tmp_path: Path) -> None:
    shard = open_shard(tmp_path, definition=TABLE)
    for time_s in (0, NOW_S):
        insert(shard, record_ids(random.Random(1), 300, time_s))
        shard.build_segment()
    assert [segment.id_file is not None for segment in shard.segments()] == [True, False]
