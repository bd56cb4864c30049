"""Encodes and decodes the files of text indexes: our ``text.meta``, and the tantivy files that a view needs.

  text.meta  magic (8) | format (u32) | zero (u32) | msgpack: rows, tie base, fields, and tantivy's schema
             and settings as JSON
  meta.json  in a view: tantivy's metadata, listing the segments that we choose
  .del       in a view: max_doc (u32) | one bit per row (1 = alive), padded to 8 bytes | footer
  footer     JSON {"version": …, "crc": crc32 of all preceding bytes} | its length (u32) | 1337 (u32)

Source: tantivy 0.27 (index format 7), ``directory/footer.rs``, ``fastfield/alive_bitset.rs`` and
``index/index_meta.rs``. These formats are internal to tantivy, so a test pins their bytes.
"""

from __future__ import annotations

import json
import struct
import zlib
from typing import Any, Final

import msgspec
import numpy as np
from pyroaring import BitMap

from cratepy.decoders import make_msgpack_decoder
from cratepy.errors import ShardFailed
from cratepy.model.catalog.full_text import AnalyzerDefinition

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
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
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
    alive[np.array(deletes, dtype=np.int64)] = False
    return _add_footer(struct.pack("<I", rows) + np.packbits(alive, bitorder="little").tobytes())


def encode_unused_store() -> bytes:
    """Return the ``.store`` file of one document without stored fields, which serves a segment of any size.

    tantivy needs the file to open a segment, but reads documents from it only on request, which we never make. The
    file that it writes itself takes four bytes for each empty document.
    """
    return _add_footer(_STORE_OF_ONE_DOCUMENT)


def _add_footer(body: bytes) -> bytes:
    footer = json.dumps({"version": _VERSION, "crc": zlib.crc32(body)}, separators=(",", ":")).encode()
    return body + footer + _FOOTER_END.pack(len(footer), _FOOTER_MAGIC)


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
