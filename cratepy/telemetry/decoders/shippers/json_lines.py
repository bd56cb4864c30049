"""Decodes log records that are sent as JSON objects: one on each line, or in an array, or one after the other."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

import msgspec

from cratepy.protocols.decoding.batches import Batch, Outcome
from cratepy.protocols.log_reader.context import FieldNames
from cratepy.support.decoders import make_json_decoder
from cratepy.telemetry.decoders.shippers.documents import DocumentReader
from cratepy.telemetry.decoders.shippers.json_texts import PIECE_BYTES, prepare_text, split_lines
from cratepy.telemetry.decoders.shippers.parameters import Target
from cratepy.telemetry.decoders.shippers.records import LogRecords


class _AnyObject(msgspec.Struct, gc=False):
    """A JSON object whose members are skipped."""


_OBJECT: Final = make_json_decoder(_AnyObject)
_ARRAY: Final = make_json_decoder(list[msgspec.Raw])
_VALUE: Final = make_json_decoder(msgspec.Raw)


def decode_json_lines(body: bytes, target: Target, names: FieldNames) -> tuple[list[Batch], Outcome]:
    """Return the batch of a body's records, and an outcome that counts the refused ones.

    Raises CrateError if the body is bad as a whole, or if the allowance lacks the memory for it.
    """
    records = LogRecords(target)
    DocumentReader(records, names).add(_split_documents(prepare_text(body, records), records))
    return records.build_batches(body)


def _split_documents(text: bytes, records: LogRecords) -> list[bytes]:
    """Return the text of each document. A body that has none of the other layouts is split into its lines."""
    start = text.lstrip()
    with suppress(msgspec.DecodeError, RecursionError):
        if start.startswith(b"[") and start.rstrip().endswith(b"]"):
            records.allowance.take(PIECE_BYTES * text.count(b","))
            return list(map(bytes, _ARRAY.decode(text)))
        if start.startswith(b"{") and not _is_json(start.partition(b"\n")[0]):
            records.allowance.take(PIECE_BYTES * text.count(b"{"))
            _OBJECT.decode_lines(text)  # This refuses other values, whose number is not known.
            return list(map(bytes, _VALUE.decode_lines(text)))
    return list(filter(bytes.strip, split_lines(text, records)))


def _is_json(text: bytes) -> bool:
    try:
        _VALUE.decode(text)
    except msgspec.DecodeError:
        return False
    return True
