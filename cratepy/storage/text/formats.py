"""Encodes and decodes the files of text indexes: our ``text.meta``, and the tantivy files that a view needs.

  text.meta  magic (8) | format (u32) | zero (u32) | msgpack: rows, tie base, fields, and tantivy's schema
             and settings as JSON
  meta.json  in a view: tantivy's metadata, listing the segments that we choose
  .del       in a view: max_doc (u32) | one bit per row (1 = alive), padded to 8 bytes | footer
  .idx       a section for each field, which starts with its number of tokens (u64) | their list | its length (u32)
  .fast      one column, ``TIE_FIELD``, whose values lie on a line
  footer     JSON {"version": …, "crc": crc32 of all preceding bytes} | its length (u32) | 1337 (u32)

Source: tantivy 0.27 (index format 7), ``directory/footer.rs``, ``directory/composite_file.rs``,
``fastfield/alive_bitset.rs``, ``index/index_meta.rs`` and the crate ``columnar``. These formats are internal to
tantivy, so a test pins their bytes.
"""

from __future__ import annotations

import itertools
import json
import struct
import zlib
from collections.abc import Mapping
from typing import Any, Final

import msgspec
import numpy as np
from pyroaring import BitMap

from cratepy.errors import ShardFailed
from cratepy.model.catalog.full_text import AnalyzerDefinition
from cratepy.support.decoders import make_msgpack_decoder

FORMAT: Final = 1
META: Final = "text.meta"
#: The file extensions of a tantivy segment. Our segments store the files as ``text.<extension>``.
EXTENSIONS: Final = ("idx", "pos", "term", "store", "fast", "fieldnorm")
PREFIX: Final = "text."
#: A tie-breaker field that tantivy fills with consecutive numbers from a random, possibly negative, start.
TIE_FIELD: Final = "tie"

_MAGIC: Final = b"CRPYTEXT"
_HEADER: Final = struct.Struct("<8sII")
_FOOTER_END: Final = struct.Struct("<II")
_FOOTER_MAGIC: Final = 1337
#: The tantivy version that we write into footers.
_VERSION: Final = {"major": 0, "minor": 27, "patch": 0, "index_format_version": 7}
_STORE_OF_ONE_DOCUMENT: Final = bytes.fromhex(
    "09000000908000000000010000008185818080818e020000000e0000000000000001"
) + bytes(15)
#: The dictionary of the columns of a ``.fast`` file, before and after the length of its only column.
_BEFORE_TIE_LENGTH: Final = bytes.fromhex("0a000000 00 0200")
_AFTER_TIE_LENGTH: Final = b"\x50tie" + bytes(14) + struct.pack("<QQIQ", 18, 1, 3, 46)
_COLUMNAR_END: Final = bytes.fromhex("02000000 02717742")
_U32: Final = struct.Struct("<I")
_U64: Final = struct.Struct("<Q")


class FieldMeta(msgspec.Struct, frozen=True, array_like=True):
    """A field of a text index: the source it is named after, and its analyzer."""

    source: str
    analyzer: AnalyzerDefinition


class TextMeta(msgspec.Struct, frozen=True, array_like=True):
    """The contents of ``text.meta``, which describes the text index of one segment."""

    rows: int
    #: Earlier versions stored the first value of ``TIE_FIELD`` here. They do not use it if it is -1.
    tie_base: int
    #: The fields in the order of their field numbers, following ``TIE_FIELD``.
    fields: tuple[FieldMeta, ...]
    schema: bytes
    settings: bytes


#: Created at import, because msgspec crashes if two threads first inspect a type concurrently.
_decoder: Final = make_msgpack_decoder(TextMeta)


def encode_meta(meta: TextMeta) -> bytes:
    return _HEADER.pack(_MAGIC, FORMAT, 0) + msgspec.msgpack.encode(meta)


def decode_meta(data: bytes, path: str) -> TextMeta:
    """Decode a ``text.meta`` file. Raises ShardFailed if it is damaged or has a newer format."""
    if len(data) < _HEADER.size or data[:8] != _MAGIC:
        raise ShardFailed(f"{path} is damaged: it does not start with {_MAGIC!r}")
    _, format_number, _ = _HEADER.unpack_from(data)
    if format_number > FORMAT:
        raise ShardFailed(f"{path} has format {format_number}; this version reads formats up to {FORMAT}")
    try:
        return _decoder.decode(data[_HEADER.size :])
    except msgspec.MsgspecError as error:
        raise ShardFailed(f"{path} is damaged: {error}") from error


def has_valid_footer(data: memoryview) -> bool:
    """Return True if a tantivy file matches the checksum in its own footer."""
    if len(data) < _FOOTER_END.size:
        return False
    length, magic = _FOOTER_END.unpack_from(data, len(data) - _FOOTER_END.size)
    body = len(data) - _FOOTER_END.size - length
    if magic != _FOOTER_MAGIC or body < 0:
        return False
    try:
        footer = json.loads(bytes(data[body : body + length]))
    except ValueError:
        return False
    return isinstance(footer, dict) and footer.get("crc") == zlib.crc32(data[:body])


def encode_deletes_file(rows: int, deletes: BitMap) -> bytes:
    """Encode a segment's deleted rows as the contents of a tantivy ``.del`` file."""
    alive: np.ndarray = np.zeros(-rows % 64 + rows, dtype=bool)
    alive[:rows] = True
    alive[np.asarray(deletes.to_array())] = False
    return _add_footer(struct.pack("<I", rows) + np.packbits(alive, bitorder="little").tobytes())


def encode_unused_store() -> bytes:
    """Return the ``.store`` file of one document without stored fields, which serves a segment of any size.

    tantivy needs the file to open a segment, but reads documents from it only on request, which we never make. The
    file that it writes itself takes four bytes for each empty document.
    """
    return _add_footer(_STORE_OF_ONE_DOCUMENT)


def encode_file_without_fields() -> bytes:
    """Return the ``.idx``, ``.pos`` or ``.term`` file of a segment that has no terms."""
    return _add_footer(_encode_number(0) + _U32.pack(1))


def encode_tie_file(*, first: int, rows: int) -> bytes:
    """Return the ``.fast`` file of a segment whose ``TIE_FIELD`` counts up from ``first``."""
    start = first + (1 << 63)
    # The minimum, the common divisor, the range and the rows are followed by the line's slope and its intercept.
    numbers = b"".join(map(_encode_number, (start, 1, rows - 1, rows, 1 << 32, start)))
    column = b"\x00\x01" + numbers + b"\x00" + _U32.pack(1)
    dictionary = _BEFORE_TIE_LENGTH + bytes([len(column)]) + _AFTER_TIE_LENGTH
    return _add_footer(column + dictionary + _U32.pack(rows) + _COLUMNAR_END)


def read_token_counts(data: memoryview) -> dict[int, int]:
    """Return the number of tokens of each field in an ``.idx`` file, by the field's number."""
    return {field: _U64.unpack_from(data, start)[0] for field, start in _locate_fields(data).items()}


def replace_token_counts(data: memoryview, tokens: Mapping[int, int]) -> tuple[int, bytes]:
    """Change the numbers of tokens in an ``.idx`` file. Return where its footer starts, and the new footer."""
    for field, start in _locate_fields(data).items():
        _U64.pack_into(data, start, tokens.get(field, 0))
    end = _find_footer(data)
    return end, _encode_footer(data[:end])


def split_fields(data: memoryview) -> dict[int, memoryview]:
    """Return the section of each field in a verified ``.term``, ``.idx``, ``.pos`` or ``.fieldnorm`` file."""
    starts, end = _locate_fields(data), _find_footer(data) - _U32.size
    bounds = itertools.pairwise([*starts.values(), end - _U32.unpack_from(data, end)[0]])
    return {field: data[first:last] for field, (first, last) in zip(starts, bounds, strict=True)}


def _locate_fields(data: memoryview) -> dict[int, int]:
    """Return the start of each field's section in a verified file."""
    end = _find_footer(data) - _U32.size
    count, at = decode_number(data, end - _U32.unpack_from(data, end)[0])
    starts, start = {}, 0
    for _ in range(count):
        distance, at = decode_number(data, at)
        starts[_U32.unpack_from(data, at)[0]] = start = start + distance
        _, at = decode_number(data, at + _U32.size)
    return starts


def _encode_number(number: int) -> bytes:
    """Encode a number with seven bits in each byte, lowest first. The last byte has its high bit set."""
    *leading, last = (number >> shift & 127 for shift in range(0, number.bit_length() or 1, 7))
    return bytes([*leading, last | 128])


def decode_number(data: memoryview, start: int) -> tuple[int, int]:
    """Return the number at a position, and the position after it."""
    end = next(at for at in range(start, len(data)) if data[at] & 128) + 1
    return sum((data[at] & 127) << 7 * (at - start) for at in range(start, end)), end


def _find_footer(data: memoryview) -> int:
    end = len(data) - _FOOTER_END.size
    return end - int(_FOOTER_END.unpack_from(data, end)[0])


def _add_footer(body: bytes) -> bytes:
    return body + _encode_footer(body)


def _encode_footer(body: bytes | memoryview) -> bytes:
    footer = json.dumps({"version": _VERSION, "crc": zlib.crc32(body)}, separators=(",", ":")).encode()
    return footer + _FOOTER_END.pack(len(footer), _FOOTER_MAGIC)


class ViewSegment(msgspec.Struct, frozen=True):
    """A segment as listed in a view's ``meta.json``. ``opstamp`` identifies its ``.del`` file, if it has deletes."""

    number: int
    rows: int
    deleted: int
    opstamp: int

    @property
    def stem(self) -> str:
        """Return the base name of the segment's files in the directory that tantivy opens as the shard's index."""
        return f"{self.number:032x}"

    @property
    def deletes_name(self) -> str:
        """Return the name of the tantivy file that marks this segment's deleted documents."""
        return f"{self.stem}.{self.opstamp}.del"


def encode_view_meta(segments: list[ViewSegment], meta: TextMeta, *, opstamp: int) -> bytes:
    """Return the ``meta.json`` that makes tantivy open the given segments as one index.

    ``meta`` must come from the segment with the most fields.
    """
    listed: list[dict[str, Any]] = []
    for segment in segments:
        stem = segment.stem
        uuid = "-".join((stem[:8], stem[8:12], stem[12:16], stem[16:20], stem[20:]))
        deletes = {"num_deleted_docs": segment.deleted, "opstamp": segment.opstamp} if segment.deleted else None
        listed.append({"segment_id": uuid, "max_doc": segment.rows, "deletes": deletes})
    content = {
        "index_settings": json.loads(meta.settings),
        "segments": listed,
        "schema": json.loads(meta.schema),
        "opstamp": opstamp,
    }
    return json.dumps(content, indent=2).encode()
