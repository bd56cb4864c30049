"""Defines the contents of a segment's ``meta`` file: its schema, its blocks, and the metadata of each column chunk."""

from __future__ import annotations

from typing import Final

import msgspec

from cratepy.storage.segment.encoding import ColumnChunk


class BlockMeta(msgspec.Struct, frozen=True, array_like=True):
    rows: int
    #: One column chunk for each column, in schema order.
    pieces: list[ColumnChunk]


class SegmentMeta(msgspec.Struct, frozen=True, array_like=True):
    #: An Arrow IPC schema message with the column names and storage types.
    schema: bytes
    blocks: list[BlockMeta]
    codec: str
    #: True if the writer guaranteed that all strings are valid UTF-8. Earlier versions did not.
    has_sound_texts: bool = False


#: Created at import, because msgspec crashes if two threads first inspect a type concurrently.
decode_meta: Final = msgspec.msgpack.Decoder(SegmentMeta).decode
