"""Parses a bulk request whose rows repeat their objects, as the tags and labels of machine data do.

The objects are first skipped, and each distinct text is then parsed once. Rows with the same text share one value,
which the write path also checks and encodes once. This module reports no errors: any other body is parsed as a whole.
"""

from __future__ import annotations

import functools
import json
import re
from collections.abc import Sequence
from typing import Any, Final

import msgspec
import orjson

from cratepy.model.plan.parameter_columns import ParameterColumns
from cratepy.protocols.http.json_numbers import has_long_numbers

#: The start of the first row, and the number of bytes from there in which that row must end.
_FIRST_ROW: Final = re.compile(rb'"bulk_args"\s*:\s*\[\s*(?=\[)')
_FIRST_ROW_BYTES: Final = 4096
#: Shorter bodies are not worth the look at their first row.
_BODY_BYTES_MIN: Final = 8192
_DECODERS_CACHED: Final = 64
_decode_prefix: Final = json.JSONDecoder().raw_decode
_split_row: Final = msgspec.json.Decoder(list[msgspec.Raw]).decode


def parse_repeated_objects(body: bytes) -> tuple[str, ParameterColumns] | None:
    """Return the statement and the rows of a valid bulk request, or None unless an object of its first row recurs."""
    found = _FIRST_ROW.search(body) if len(body) >= _BODY_BYTES_MIN else None
    if found is None:
        return None
    try:
        are_repeated = _find_repeated_objects(body, found.end())
        if not any(are_repeated) or has_long_numbers(body):
            return None
        request = _make_decoder(are_repeated).decode(body)
        if not request.stmt or not request.bulk_args:
            return None
        columns = zip(zip(*request.bulk_args, strict=True), are_repeated, strict=True)
        parsed = [_parse_distinct(values) if is_repeated else values for values, is_repeated in columns]
    except (ValueError, RecursionError):  # The errors of all three parsers are ValueErrors.
        return None
    return request.stmt, ParameterColumns(parsed, len(request.bulk_args))


def _find_repeated_objects(body: bytes, start: int) -> tuple[bool, ...]:
    """Return, for each value of the row at ``start``, whether it is an object whose text occurs again later."""
    end = start + _decode_prefix(body[start : start + _FIRST_ROW_BYTES].decode("latin-1"))[1]
    texts = map(bytes, _split_row(body[start:end]))
    return tuple(text.startswith(b'{"') and body.find(text, end) >= 0 for text in texts)


@functools.lru_cache(maxsize=_DECODERS_CACHED)
def _make_decoder(are_raw: tuple[bool, ...]) -> msgspec.json.Decoder[Any]:
    """Return a decoder for requests whose rows have this many values, of which the marked ones stay unparsed."""
    row: Any = tuple[tuple(msgspec.Raw if is_raw else Any for is_raw in are_raw)]  # type: ignore[misc]
    fields = [("stmt", str), ("bulk_args", list[row])]
    return msgspec.json.Decoder(msgspec.defstruct("BulkRequest", fields, forbid_unknown_fields=True))


def _parse_distinct(raws: Sequence[msgspec.Raw]) -> list[Any]:
    texts = list(map(bytes, raws))
    distinct = dict.fromkeys(texts)
    values = dict(zip(distinct, orjson.loads(b"[%s]" % b",".join(distinct)), strict=True))
    return list(map(values.__getitem__, texts))
