"""Checks that invalid UTF-8 never reaches a translog, and that shards in which an earlier version stored it open with
all rows.
"""

from __future__ import annotations

from pathlib import Path

import pyarrow as pa
import pytest

from cratepy.errors import NotUtf8
from cratepy.storage.operations import WriteBatch
from cratepy.storage.rows.tuple_rows import TupleRow
from cratepy.types.arrow import stored_type
from cratepy.types.data_types import TEXT, array_of
from tests.archives import unpack
from tests.storage.shards import COLUMNS, insert, open_shard, rows, scanned, table

#: Written by the last version that did not validate strings. For each codec there is a shard with two segments and a
#: translog, each containing strings in other encodings. The second segment's strings are dictionary-encoded.
_DAMAGED = Path(__file__).parent / "fixtures" / "not_utf8.tar.gz"
_EXPECTED = {
    0: "aaa",
    1: "caf\\xe9",
    2: "m\\xfcller" * 3,
    3: "zzz",
    4: "ü",
    5: "aaa",
    6: "baf\\xe9",
    7: "tea",
    85: "tea",
    86: "zzz",
    100: "\\xe9t\\xe9",
    101: "tea",
}


def undecoded(*texts: bytes) -> pa.StringArray:
    """Return a string array without validating its bytes, as Arrow's JSON and Parquet readers do."""
    return pa.array(texts, pa.binary()).view(pa.string())


@pytest.mark.parametrize("codec", ["default", "best_compression"])
def test_a_shard_with_invalid_utf8_opens_with_all_its_rows(tmp_path: Path, codec: str) -> None:
    unpack(_DAMAGED, tmp_path)
    shard = open_shard(tmp_path / codec, definition=table(settings={"codec": codec}), create=False)
    for _ in range(2):
        found = {number: text for _, number, text in scanned(shard)}
        assert len(found) == 89
        assert {number: found[number] for number in _EXPECTED} == _EXPECTED
        ids = [f"k{number}" for number in _EXPECTED]
        assert shard.get(ids, ["c1", "c2"]) == list(_EXPECTED.items())
        shard.optimize(max_num_segments=1)  # repairs the strings permanently
    shard.close()


@pytest.mark.parametrize("count", [1, 2, 1_000])
def test_a_batch_with_invalid_utf8_is_not_logged(tmp_path: Path, count: int) -> None:
    shard = open_shard(tmp_path / "s")
    shard.write(insert({"old": (1, "x")}))
    position = shard.position
    for texts in (undecoded(*[b"tea"] * (count - 1), b"Caf\xe9"), undecoded(*[b"\xc3"] * count)):
        batch = pa.RecordBatch.from_arrays([pa.array(range(count)), texts], names=["c1", "c2"])
        ids = [f"new{i}" for i in range(count)]
        with pytest.raises(NotUtf8, match=r"Column c2 of row \d+ of the batch: byte . \(0x(e9|c3)\) is not UTF-8"):
            shard.write(WriteBatch(kind="insert", ids=ids, rows=batch, primary_term=1))
    assert shard.position == position
    assert shard.build_segment()
    assert scanned(shard) == [("old", 1, "x")]
    shard.close()


def test_lists_of_strings_are_validated_too(tmp_path: Path) -> None:
    columns = (("ts", array_of(TEXT)),)
    shard = open_shard(tmp_path / "s", definition=table(columns))
    lists = pa.ListArray.from_arrays([0, 1, 2], undecoded(b"tea", b"Caf\xe9"))
    assert lists.type == stored_type(array_of(TEXT))
    batch = pa.RecordBatch.from_arrays([lists], names=["c1"])
    with pytest.raises(NotUtf8, match="Column c1 of row 2"):
        shard.write(WriteBatch(kind="insert", ids=["a", "b"], rows=batch, primary_term=1))
    shard.close()


def test_half_of_a_surrogate_pair_is_refused_in_values_and_in_ids(tmp_path: Path) -> None:
    shard = open_shard(tmp_path / "s")
    shard.write(insert({"a segment to look into": (0, "")}))
    shard.build_segment()
    schema = rows([], COLUMNS).schema
    writes = [
        ("a", TupleRow(schema, (1, "x\ud800"))),
        ("\udc00", TupleRow(schema, (1, "x"))),
        ("\udc00", rows([(1, "x")])),
    ]
    for row_id, row in writes:
        with pytest.raises(NotUtf8, match="half of a surrogate pair"):
            shard.write(WriteBatch(kind="insert", ids=[row_id], rows=row, primary_term=1))
        if isinstance(row, TupleRow):
            with pytest.raises(NotUtf8, match="half of a surrogate pair"):
                shard.write_row(row_id, row, primary_term=1, is_awaited=True)
    assert shard.write(insert({"b": (2, "\0")})).first_seq_no == 1
    shard.close()
    reopened = open_shard(tmp_path / "s", create=False)
    assert scanned(reopened)[1:] == [("b", 2, "\0")]
    reopened.close()
