"""Parses a bulk request without decoding the objects among its arguments.

Building a dict for every row is half the cost of parsing metrics, and a write that knows an object's text does not
need the dict (:mod:`cratepy.execution.writes.rows.object_cache`). The first row suggests which arguments are objects.
A body that departs from it in any way is left to the general parser, which also reports all errors of syntax.
"""

from __future__ import annotations

import functools
import json
import re
import types
from typing import Any, Final

import msgspec

from cratepy.limits import KIB
from cratepy.protocols.http import json_numbers
from cratepy.support.decoders import make_json_decoder

#: The beginning of a large bulk request in which its first row must end; and the row shapes whose decoders are kept.
HTTP_FIRST_ROW_BYTES_MAX: Final = 16 * KIB
HTTP_ROW_DECODERS_MAX: Final = 64

_ROWS_START: Final = re.compile(rb'"bulk_args"\s*:\s*\[\s*')
_decode_prefix: Final = json.JSONDecoder().raw_decode


def parse_with_object_texts(body: bytes) -> tuple[str, list[Any]] | None:
    """Return the statement and the rows of a bulk request, in which some columns hold ``msgspec.Raw`` JSON texts.

    Return None if the first row has no object, or if the body needs the general parser.
    """
    head = body[:HTTP_FIRST_ROW_BYTES_MAX]
    start = _ROWS_START.search(head)
    if start is None:
        return None
    try:
        first, _ = _decode_prefix(head[start.end() :].decode("latin-1"))
        are_objects = tuple(type(value) is dict for value in first) if type(first) is list else ()
        if not any(are_objects) or json_numbers.has_long_numbers(body):
            return None
        if not body.isascii():
            body.decode()  # msgspec does not check the UTF-8 of the texts that it skips.
        request = _make_decoder(are_objects).decode(body)
    except ValueError, RecursionError, msgspec.MsgspecError:
        return None
    return (request.stmt, request.bulk_args) if request.stmt else None


@functools.lru_cache(HTTP_ROW_DECODERS_MAX)
def _make_decoder(are_objects: tuple[bool, ...]) -> msgspec.json.Decoder[Any]:
    """Return a decoder for requests whose rows have this length, which leaves the marked arguments undecoded."""
    row = types.GenericAlias(tuple, tuple(msgspec.Raw if is_object else Any for is_object in are_objects))
    fields = [("stmt", str), ("bulk_args", list[row])]  # type: ignore[valid-type]
    return make_json_decoder(msgspec.defstruct("BulkRequest", fields, forbid_unknown_fields=True))
