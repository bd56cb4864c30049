"""Checks that ids are derived exactly when that gives the same ids, and how little space they then take."""

from __future__ import annotations

import base64
import random
from pathlib import Path
from typing import Any

import msgspec
import pyarrow as pa
import pytest

from cratepy.errors import ShardFailed
from cratepy.model.cluster.digest_ids import join_ids
from cratepy.model.cluster.routing import IdGenerator, composite_id, routing_hash
from cratepy.storage.chunks.encoding import Encoding
from cratepy.storage.segment import derived_ids
from cratepy.storage.segment.generated_ids import split_id, split_ids
from cratepy.types.data_types import BIGINT, DOUBLE, TEXT, TIMESTAMP, DataType, Field, TypeKind, object_of
from tests import effort
from tests.fake_clock import FakeClock
from tests.named_limits import limits
from tests.storage.segment.keyed_shards import batch_of, id_bytes, id_encodings
from tests.storage.shards import open_shard, scanned, table


@pytest.mark.parametrize(
    ("data_type", "keys", "encoding"),
    [
        (BIGINT, [1, -5, 2**63 - 1, -(2**63)], Encoding.SAME),
        (TIMESTAMP, [0, -1, 1700000000000], Encoding.SAME),
        (TEXT, ["a", "", "1"], Encoding.SAME),
        (DOUBLE, [1.0, 2.5], Encoding.PLAIN),
    ],
)
def test_format_2_derives_only_what_earlier_versions_can_read(
    data_type: DataType, keys: list[Any], encoding: Encoding, tmp_path: Path
) -> None:
    definition = table((("k", data_type),), primary_key=("k",), segment_format=2)
    shard = open_shard(tmp_path, definition=definition)
    shard.write(batch_of([(key,) for key in keys], definition))
    shard.build_segment()
    assert id_encodings(shard) == {encoding}
    assert [file.name for file in shard.segments()[0].entry.files] == ["columns", "meta", "ids"]


def test_ids_are_stored_if_the_format_does_not_specify_the_text_of_a_key(tmp_path: Path) -> None:
    definition = table((("k", BIGINT), ("v", DataType(TypeKind.FLOAT_VECTOR, length=2))), primary_key=("k", "v"))
    shard = open_shard(tmp_path, definition=definition)
    batch = batch_of([(1, [0.5, 2.0]), (2, [0.0, 1.0])], definition)
    shard.write(batch)
    shard.optimize(max_num_segments=1)
    assert id_encodings(shard) == {Encoding.PLAIN}
    assert shard.get(batch.ids, ["c1"]) == [(1,), (2,)]


@pytest.mark.parametrize("segment_format", [2, 3])
@pytest.mark.parametrize(("row_id", "key"), [("3", 2), ("01", 1), ("+1", 1), ("1", None), ("a", 1), ("٣", 3)])
def test_ids_that_differ_from_their_key_are_stored(
    row_id: str, key: int | None, segment_format: int, tmp_path: Path
) -> None:
    definition = table((("k", BIGINT),), primary_key=("k",), segment_format=segment_format)
    shard = open_shard(tmp_path, definition=definition)
    for one, value in (("7", 7), (row_id, key)):
        shard.write(batch_of([(value,)], definition, ids=[one]))
        shard.build_segment()
    shard.optimize(max_num_segments=1)
    assert id_encodings(shard) == {Encoding.PLAIN}
    assert shard.get(["7", row_id], ["_id", "c1"]) == [("7", 7), (row_id, key)]


def test_a_merge_makes_no_ids_for_a_key_with_a_sub_column(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    columns = (("time", BIGINT), ("tags", object_of((Field("host", TEXT),))))
    definition = table(columns, primary_key=("time", "tags['host']"), clustered_by="tags['host']")
    shard, ids = open_shard(tmp_path, definition=definition), []
    for first in (0, 100):
        rows = [(time, {"host": f"h{host}"}) for time in range(first, first + 100) for host in range(3)]
        ids += [composite_id([tags["host"], str(time)], None) for time, tags in rows]
        shard.write(batch_of(rows, definition, ids=ids[-len(rows) :]))
        shard.build_segment()
    with monkeypatch.context() as patch:
        patch.delattr(derived_ids, "make_ids")
        shard.optimize(max_num_segments=1)
    assert (shard.segment_count, id_bytes(shard)) == (1, 0)
    assert shard.get(ids, ["_id"]) == [(one,) for one in ids]


def test_ids_survive_a_change_of_the_type_of_a_key_column(tmp_path: Path) -> None:
    before = table((("a", TEXT), ("b", BIGINT)), primary_key=("a", "b"))
    shard = open_shard(tmp_path, definition=before)
    old = batch_of([("x", number) for number in range(50)], before)
    shard.write(old)
    shard.build_segment()
    after = table((("a", TEXT), ("b", DOUBLE)), primary_key=("a", "b"))
    shard.update_definition(msgspec.structs.replace(after, version=before.version + 1))
    new = batch_of([("x", 1.0), ("x", 1.5)], after)
    assert not shard.write(new).failures
    shard.build_segment()
    ids = [(one,) for one in (*old.ids, *new.ids)]
    for _ in range(2):
        assert shard.get([one for (one,) in ids], ["_id"]) == ids
        assert sorted(scanned(shard, ["_id"])) == sorted(ids)
        shard.optimize(max_num_segments=1)


@pytest.mark.parametrize(("shards", "sort_key", "bytes_max"), [(1, "host", 0.1), (4, "", 0.6), (4, "host", 1.0)])
def test_generated_ids_take_less_than_a_byte(
    shards: int, sort_key: str, bytes_max: float, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "SEGMENT_BLOCK_ROWS", 4_096)
    chance, ids = random.Random(effort.seed(1)), []
    definition = table((("host", BIGINT),), sort_key=(sort_key,) if sort_key else ())
    shard, generators = open_shard(tmp_path, definition=definition), [IdGenerator(FakeClock(seed=n)) for n in range(3)]
    for number in range(16):
        new = [one for one in chance.choice(generators).take(1_000 * shards) if routing_hash(one) % shards == 0]
        shard.write(batch_of([(chance.randrange(500),) for _ in new], definition, ids=new))
        ids += new
        if number % 8 == 7:
            shard.build_segment()
    shard.optimize(max_num_segments=1)
    assert id_bytes(shard) <= bytes_max * len(ids)
    stored = [one for (one,) in scanned(shard, ["_id"])]
    assert (stored != ids) == bool(sort_key)
    assert sorted(stored) == sorted(ids)


@pytest.mark.parametrize("processes", [limits.BLOCK_ID_PREFIXES_MAX, limits.BLOCK_ID_PREFIXES_MAX + 1])
def test_generated_ids_of_many_processes_and_with_extreme_counters_are_kept(processes: int, tmp_path: Path) -> None:
    definition = table((("n", BIGINT),))
    ids = [f"{process:012}{tail}" for tail in ("________", "AAAAAAAA", "-AAAAAAz") for process in range(processes)]
    shard = open_shard(tmp_path, definition=definition)
    shard.write(batch_of([(0,)] * len(ids), definition, ids=ids))
    shard.build_segment()
    assert (id_encodings(shard) == {Encoding.COUNTERS}) == (processes <= limits.BLOCK_ID_PREFIXES_MAX)
    assert shard.get(ids, ["_id"]) == scanned(shard, ["_id"]) == [(one,) for one in ids]


@pytest.mark.parametrize(("first", "encoding"), [("A", Encoding.COUNTERS), ("0", Encoding.DIGESTS)])
def test_damaged_counters_fail_the_shard(first: str, encoding: Encoding, tmp_path: Path) -> None:
    definition, ids = table((("n", BIGINT),)), [f"{0:012}{first}{number**2:07}" for number in range(50)]
    shard = open_shard(tmp_path, definition=definition)
    shard.write(batch_of([(0,)] * len(ids), definition, ids=ids))
    shard.flush()
    chunk = shard.segments()[0].blocks[0].chunk_metadata("_id")
    assert chunk is not None
    assert chunk.encoding is encoding
    shard.close()
    with next(tmp_path.rglob("columns")).open("r+b") as file:
        file.seek(chunk.offset)
        file.write(b"\xff")
    with pytest.raises(ShardFailed, match="the checksum of column _id"):
        open_shard(tmp_path, definition=definition, create=False).get(ids[:1], ["c1"])


def test_an_array_of_ids_is_split_like_each_id_and_joined_again() -> None:
    chance = random.Random(1)
    heads = [bytes(9), *((1 << bit).to_bytes(9) for bit in (0, 30, 70))]
    ids = [base64.urlsafe_b64encode(chance.choice(heads) + chance.randbytes(6)).decode() for _ in range(200)]
    split = split_ids(pa.array(["odd", *ids])[1:])
    assert list(zip(split.prefix_array.to_pylist(), split.counters.tolist(), strict=True)) == list(map(split_id, ids))
    assert join_ids(split.prefixes, split.codes, split.counters).to_pylist() == ids
    assert not len(join_ids(split.prefixes, split.codes[:0], split.counters[:0]))
    for position in range(20):
        assert split_ids(pa.array([ids[0], f"{ids[0][:position]}+{ids[0][position + 1 :]}"])) is None
