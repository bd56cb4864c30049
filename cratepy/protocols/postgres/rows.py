"""Encodes rows of SQL values as DataRow messages. Small results take this path.

A :class:`RowEncoder` chooses each column's encoder once, so a row costs one call per value. Large results are Arrow
batches and go through ``batches``.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable, Sequence
from functools import cached_property
from typing import Any

from cratepy.model.catalog.dump_escapes import escape_for_dump
from cratepy.model.plan.relations import OutputColumn
from cratepy.protocols.postgres.binary import binary_encoder
from cratepy.protocols.postgres.encoder import column_formats
from cratepy.protocols.postgres.styles import Styles
from cratepy.protocols.postgres.text import text_encoder
from cratepy.protocols.postgres.transcoding import value_converter
from cratepy.types.arrow import JSON_KINDS
from cratepy.types.data_types import TEXT, DataType, TypeKind
from cratepy.types.object_numbers import has_typed_numbers
from cratepy.types.registry import codec_of
from cratepy.types.wire_formats import NULL_LENGTH, pack_int4

_HEAD = struct.Struct(">ciH").pack


def _make_text_encoder(column: OutputColumn, styles: Styles | None) -> Callable[[Any], bytes]:
    encode = text_encoder(column.type, styles)
    return (lambda value: escape_for_dump(encode(value))) if styles is not None and styles.is_dump else encode


def _make_encoder(column: OutputColumn, styles: Styles | None, *, is_binary: bool) -> Callable[[Any], bytes]:
    """Return the function that encodes a value of the column, with its text in the client's encoding."""
    encode = binary_encoder(column.type) if is_binary else _make_text_encoder(column, styles)
    if styles is None or styles.encoding is None:
        return encode
    convert = value_converter(column.type, styles.encoding.from_utf8, is_binary=is_binary)
    return encode if convert is None else lambda value: convert(encode(value))


def _is_json_text(data_type: DataType) -> bool:
    """Return True if both formats of the type's values are the JSON text that a batch holds."""
    if has_typed_numbers(data_type):
        return False
    return data_type.kind in JSON_KINDS and data_type.kind != TypeKind.RECORD and codec_of(data_type).is_verbatim


class RowEncoder:
    """Encodes the rows of one result. ``formats`` are the result format codes of the Bind."""

    def __init__(
        self, columns: Sequence[OutputColumn], formats: Sequence[int] = (), styles: Styles | None = None
    ) -> None:
        self.styles = styles
        self.formats = column_formats(formats, len(columns))
        self.columns = tuple(columns)
        self._encoders: list[Callable[[Any], bytes]] = [
            _make_encoder(column, styles, is_binary=bool(code))
            for column, code in zip(columns, self.formats, strict=True)
        ]

    @cached_property
    def for_object_texts(self) -> RowEncoder:
        """An encoder that takes objects as strings of JSON, which is how a batch holds them, and sends the same."""
        columns = [
            OutputColumn(column.id, column.name, TEXT) if _is_json_text(column.type) else column
            for column in self.columns
        ]
        return self if tuple(columns) == self.columns else RowEncoder(columns, self.formats, self.styles)

    def encode(self, rows: Iterable[Sequence[Any]]) -> bytes:
        """Encode rows as consecutive DataRow messages."""
        encoders = self._encoders
        count = len(encoders)
        parts: list[bytes] = []
        for row in rows:
            size = 6 + 4 * count
            start = len(parts)
            parts.append(b"")
            for value, encode in zip(row, encoders, strict=True):
                if value is None:
                    parts.append(NULL_LENGTH)
                else:
                    data = encode(value)
                    length = len(data)
                    size += length
                    parts.append(pack_int4(length))
                    parts.append(data)
            parts[start] = _HEAD(b"D", size, count)
        return b"".join(parts)
