"""Pins the bytes of text.meta and of the internal tantivy formats that we write or check."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
import tantivy
from pyroaring import BitMap

from cratepy.errors import ShardFailed
from cratepy.model.catalog.full_text import AnalyzerDefinition
from cratepy.storage.text.formats import (
    EXTENSIONS,
    FieldMeta,
    TextMeta,
    ViewSegment,
    decode_meta,
    encode_deletes_file,
    encode_meta,
    encode_unused_store,
    encode_view_meta,
    has_valid_footer,
)

_META = TextMeta(
    rows=3,
    tie_base=7,
    fields=(FieldMeta("c2", AnalyzerDefinition(name="standard", token_filters=(("lowercase", ()),))),),
    schema=b'[{"name":"tie","type":"tie_breaker"}]',
    settings=b'{"docstore_compression":"lz4"}',
)


def test_a_meta_file_has_the_expected_bytes() -> None:
    data = encode_meta(_META)
    assert data.startswith(b"CRPYTEXT\x01\x00\x00\x00\x00\x00\x00\x00\x95\x03\x07")
    assert decode_meta(data, "x") == _META


@pytest.mark.parametrize("cut", [0, 7, 15, 16, 20, -1])
def test_a_truncated_meta_file_is_corrupt(cut: int) -> None:
    with pytest.raises(ShardFailed, match="damaged"):
        decode_meta(encode_meta(_META)[:cut], "x")


def test_a_newer_format_is_refused() -> None:
    data = bytearray(encode_meta(_META))
    data[8] = 9
    with pytest.raises(ShardFailed, match="this version reads formats up to 1"):
        decode_meta(bytes(data), "x")


def test_the_unused_store_is_what_tantivy_writes_for_one_document(tmp_path: Path) -> None:
    writer = tantivy.Index(tantivy.SchemaBuilder().add_tie_breaker_field("tie").build(), str(tmp_path)).writer()
    writer.add_document(tantivy.Document())
    writer.commit()
    writer.wait_merging_threads()
    assert [path.read_bytes() for path in tmp_path.glob("*.store")] == [encode_unused_store()]


def test_a_deletes_file_has_the_expected_bytes() -> None:
    data = encode_deletes_file(70, BitMap([0, 65]))
    assert data[:4] == (70).to_bytes(4, "little")
    assert data[4:20] == bytes([0xFE, *[0xFF] * 7, 0b00111101, *[0] * 7])
    footer = data[20:-8]
    assert json.loads(footer)["version"] == {"major": 0, "minor": 27, "patch": 0, "index_format_version": 7}
    assert data[-8:] == len(footer).to_bytes(4, "little") + (1337).to_bytes(4, "little")
    assert has_valid_footer(memoryview(data))


def test_a_view_lists_its_segments_as_tantivy_does() -> None:
    content = json.loads(encode_view_meta([ViewSegment(1, 3, 0, 0), ViewSegment(0xABC, 70, 2, 5)], _META, opstamp=6))
    assert content == {
        "index_settings": {"docstore_compression": "lz4"},
        "segments": [
            {"segment_id": "00000000-0000-0000-0000-000000000001", "max_doc": 3, "deletes": None},
            {
                "segment_id": "00000000-0000-0000-0000-000000000abc",
                "max_doc": 70,
                "deletes": {"num_deleted_docs": 2, "opstamp": 5},
            },
        ],
        "schema": [{"name": "tie", "type": "tie_breaker"}],
        "opstamp": 6,
    }


def test_the_footer_of_every_tantivy_file_detects_a_flipped_bit(tmp_path: Path) -> None:
    builder = tantivy.SchemaBuilder()
    builder.add_text_field("c2", stored=False, tokenizer_name="raw")
    index = tantivy.Index(builder.build(), str(tmp_path))
    writer = index.writer(15_000_000, num_threads=1)
    document = tantivy.Document()
    document.add_text("c2", "x")
    writer.add_document(document)
    writer.commit()
    del writer
    for extension in EXTENSIONS:
        (path,) = tmp_path.glob(f"*.{extension}")
        data = bytearray(path.read_bytes())
        assert has_valid_footer(memoryview(data))
        assert b'"index_format_version":7' in data
        data[0] ^= 1
        assert not has_valid_footer(memoryview(data))
        assert not has_valid_footer(memoryview(data[:5]))
