"""Splits and parses the JSON texts of records within a request's memory, so that a bad one costs no other record."""

from __future__ import annotations

from array import array
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import accumulate
from typing import Any, Final

import msgspec

from cratepy import limits
from cratepy.errors import BadRequest, BodyTooLarge
from cratepy.protocols.decoding.allowances import too_large_for_memory
from cratepy.protocols.decoding.invalid_text import REPAIR_WARNING, repair_json
from cratepy.protocols.log_reader.fields import is_deeper
from cratepy.telemetry.decoders.fixed_tables import InvalidRecord, OversizedRecord
from cratepy.telemetry.decoders.shippers.records import LogRecords

#: The nesting of a log record that a shipper sends as JSON.
LOG_RECORD_DEPTH_MAX: Final = 64
#: The bytes of a shipper's records that are parsed and converted together, if the node has the memory.
LOG_PARSE_CHUNK_BYTES: Final = 256 * limits.KIB
#: Stands for a text that is not JSON.
NOT_JSON: Final = object()
#: The memory for a piece of the body, apart from its bytes.
PIECE_BYTES: Final = 100

#: The memory for a value of JSON, and for a byte, while they are parsed and converted.
_VALUE_BYTES, _SCRATCH_FACTOR = 400, 8
#: What remains of a byte of the body until the batch is built: its line, and its message in Python and in Arrow.
_KEPT_FACTOR: Final = 3
_COMPRESSED: Final = (b"\x1f\x8b", b"\x28\xb5\x2f\xfd", b"\xff\x06\x00\x00sNaPpY", b"\x04\x22\x4d\x18")
#: All bytes but those that begin a value of JSON, and the zero that joins texts.
_NO_SEPARATORS: Final = bytes(range(1, 256)).translate(None, b"{[,")
_decode: Final = msgspec.json.Decoder().decode


def prepare_text(body: bytes, records: LogRecords) -> bytes:
    """Return a body as valid Unicode, and take the memory for its texts. Raises BadRequest if it is compressed."""
    if body.startswith(_COMPRESSED):
        raise BadRequest("The body is compressed, but the request has no Content-Encoding that says so")
    text = repair_json(body, records.allowance)
    if text is not body:
        records.warn(REPAIR_WARNING)
    records.allowance.take(_KEPT_FACTOR * len(text))
    return text.removeprefix(b"\xef\xbb\xbf")


def split_lines(text: bytes, records: LogRecords) -> list[bytes]:
    """Return the lines of a text. Raises BodyTooLarge if there are too many."""
    if (count := text.count(b"\n")) > limits.INGEST_LINES_MAX:
        raise BodyTooLarge(f"A request may have {limits.INGEST_LINES_MAX:,} lines. Send smaller batches.")
    records.allowance.take(PIECE_BYTES * count)
    return text.split(b"\n")


def parse_chunks(texts: Sequence[bytes], records: LogRecords) -> Iterator[tuple[int, list[Any]]]:
    """Yield the index of the first text of each chunk, and the values of the chunk's texts, or `NOT_JSON`.

    The caller has to add a chunk's records before it asks for the next one. A text that is too large or too deeply
    nested is in no chunk, and is counted as refused.
    """
    ends = array("q", accumulate(len(text) + 1 for text in texts))
    start, allowance, chunk_bytes = 0, records.allowance, LOG_PARSE_CHUNK_BYTES
    while start < len(texts):
        before = ends[start - 1] if start else 0
        end = max(bisect_right(ends, before + chunk_bytes), start + 1)
        chunk = texts[start:end]
        separators = b"\0".join(chunk).translate(None, _NO_SEPARATORS)
        size_bytes = _SCRATCH_FACTOR * (ends[end - 1] - before) + _VALUE_BYTES * len(separators)
        if len(chunk) > 1 and size_bytes > allowance.bytes_max // limits.INGEST_LARGE_REQUEST_FRACTION:
            chunk_bytes //= 2
            continue
        if size_bytes > allowance.bytes_max // 2:
            records.refuse(OversizedRecord(too_large_for_memory(allowance.bytes_max // 2, "The record").message))
        else:
            with allowance.borrow(size_bytes):
                yield from _parse_chunk(chunk, start, separators, records)
        start = end


def _parse_chunk(
    chunk: Sequence[bytes], first: int, separators: bytes, records: LogRecords
) -> Iterator[tuple[int, list[Any]]]:
    values: list[Any] = []
    if max(map(len, separators.replace(b",", b"").split(b"\0"))) <= LOG_RECORD_DEPTH_MAX:
        with suppress(msgspec.DecodeError):
            values = list(map(_decode, chunk))
    if values:
        yield first, values
        return
    for text in chunk:
        try:
            value = _decode(text)
            is_deep = len(text) > 2 * LOG_RECORD_DEPTH_MAX and _is_too_deep(text, value)
        except msgspec.DecodeError:
            value, is_deep = NOT_JSON, False
        except RecursionError:
            value, is_deep = NOT_JSON, True
        if not is_deep:
            values.append(value)
            continue
        if values:
            yield first, values
        first, values = first + len(values) + 1, []
        records.refuse(InvalidRecord(f"The record is nested more than {LOG_RECORD_DEPTH_MAX} levels deep"))
    if values:
        yield first, values


def _is_too_deep(text: bytes, value: Any) -> bool:
    if text.count(b"{") + text.count(b"[") <= LOG_RECORD_DEPTH_MAX:
        return False
    return is_deeper(value, LOG_RECORD_DEPTH_MAX)
