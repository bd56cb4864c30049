"""Parses the JSON body of ``POST /_sql`` into a statement and its arguments, and infers the arguments' types.

For ``{"stmt": "SELECT ?, ?", "args": [1, null]}``, ``parse_body`` returns the text and the arguments. ``value_type``
then gives INTEGER for the first, and None for the second, whose type the analyzer has to infer.

Errors use CrateDB's messages, but an unreadable body gives status 400 where CrateDB returns 500. Unlike CrateDB, this
parser accepts neither comments nor trailing data.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import field
from decimal import Decimal
from typing import Any, Final
from urllib.parse import parse_qsl

import orjson

from cratepy import limits
from cratepy.errors import RequestError, SQLParseError
from cratepy.functions.exact_values import has_large_integer
from cratepy.protocols.http import json_numbers
from cratepy.protocols.http.bulk_objects import parse_with_object_texts
from cratepy.support.records import dataclass
from cratepy.types.cast_rules import common_type
from cratepy.types.data_types import (
    BIGINT,
    BOOLEAN,
    DOUBLE,
    INTEGER,
    MIXED_NUMBERS,
    NUMERIC,
    OBJECT,
    TEXT,
    UNDEFINED,
    DataType,
    array_of,
    bounded_numeric,
)
from cratepy.types.memory_checks import nested_too_deeply, reserve_for_parsing
from cratepy.types.numeric_keys import LONG_NUMBER, decode_exactly, quote_long_numbers, restore_digits

#: From this size on, the objects of a bulk request are left as JSON texts until a statement needs their values.
HTTP_OBJECT_TEXTS_BYTES_MIN: Final = 8 * limits.KIB

_KEYS: Final = frozenset({"stmt", "args", "bulk_args"})
#: Words in the JSON parser's messages that name a cause which is hard to see in the body itself.
_HIDDEN_REASONS: Final = ("surrogate", "infinity", "UTF-8", "depth limit", "control character", "escaped sequence")
_SHOWN_CHARS_MAX: Final = 1_000
#: The most digits that an integer beyond 64 bits can have in a column.
_LONG_DIGITS: Final = 38
_LONG: Final = bounded_numeric(_LONG_DIGITS, 0)
#: The kinds of JSON values whose SQL type does not depend on the value.
_SCALAR_TYPES: Final[dict[type, DataType | None]] = {
    type(None): None,
    str: TEXT,
    bool: BOOLEAN,
    float: DOUBLE,
    Decimal: NUMERIC,
    dict: OBJECT,
}


@dataclass(frozen=True, slots=True, kw_only=True)
class SqlRequest:
    """A statement and its arguments from ``POST /_sql``. ``bulk_rows`` is None unless it is a bulk request.

    In the rows of a large request, all values of a column may be ``msgspec.Raw`` texts for `decode_texts`.
    """

    text: str
    arguments: tuple[Any, ...]
    bulk_rows: Sequence[Sequence[Any]] | None
    body: bytes = field(default=b"", compare=False, repr=False)


def parse_body(body: bytes) -> SqlRequest:
    """Parse and validate the JSON body of ``POST /_sql``. Raise SQLParseError or RequestError if it is invalid."""
    if not body or body.isspace():
        raise SQLParseError("Missing request body")
    reserve_for_parsing("the body of the request", body, b",[{")
    if len(body) >= HTTP_OBJECT_TEXTS_BYTES_MIN and (found := parse_with_object_texts(body)) is not None:
        return SqlRequest(text=found[0], arguments=(), bulk_rows=found[1], body=body)
    parsed = _parse_json(body)
    if not isinstance(parsed, dict) or "stmt" not in parsed:
        raise RequestError("Field [stmt] is missing")
    if not parsed.keys() <= _KEYS:
        raise SQLParseError(_parse_error_message(body))
    text = parsed["stmt"]
    if not isinstance(text, str):
        raise RequestError("Field [stmt] has an invalid value")
    if not text:
        raise RequestError("Field [stmt] has no value")
    arguments = parsed.get("args", [])
    if not isinstance(arguments, list):
        raise RequestError(f"`args` must start with an array, not `{_token_name(arguments)}`")
    bulk = parsed.get("bulk_args", [])
    if not isinstance(bulk, list):
        raise RequestError("Field [bulk_args] has an invalid value")
    if arguments and bulk:
        raise SQLParseError("request body contains args and bulk_args. It's forbidden to provide both")
    if len(arguments) > limits.PARAMETERS_MAX:
        raise SQLParseError(f"A statement has at most {limits.PARAMETERS_MAX} parameters")
    for row in bulk:
        if not isinstance(row, list):
            raise RequestError(
                f"`bulk_args` must contain a list of `args` (values list). Got unexpected: {_token_name(row)}"
            )
    is_bulk = bool(bulk) or ("bulk_args" in parsed and "args" not in parsed)
    return SqlRequest(text=text, arguments=tuple(arguments), bulk_rows=bulk if is_bulk else None, body=body)


def restore_key_digits(request: SqlRequest, types: Mapping[int, DataType]) -> SqlRequest:
    """Return the request with exact numbers for the NUMERIC keys of objects, which parsing has rounded to doubles.

    ``types`` has the object types by the position of their argument. A request without long numbers is unchanged.
    """
    if LONG_NUMBER.search(request.body) is None or (exact := decode_exactly(request.body)) is None:
        return request

    def restore(row: Sequence[Any], digits: Sequence[Any]) -> tuple[Any, ...]:
        values = list(row)
        for at, kind in ((at, kind) for at, kind in types.items() if at < len(row)):
            is_text = type(row[at]) is str
            values[at] = quote_long_numbers(row[at], kind) if is_text else restore_digits(row[at], digits[at], kind)
        return tuple(values)

    arguments = restore(request.arguments, exact.get("args", ()))
    rows = request.bulk_rows and list(map(restore, _parse_json(request.body)["bulk_args"], exact["bulk_args"]))
    return SqlRequest(text=request.text, arguments=arguments, bulk_rows=rows, body=request.body)


def decode_texts(texts: Sequence[bytes], *, body: bytes) -> list[Any]:
    """Decode JSON texts that `parse_body` has left undecoded in ``body``. Raise the body's error if one is invalid."""
    try:
        values: list[Any] = orjson.loads(b"[%b]" % b",".join(texts))
    except orjson.JSONDecodeError:
        _parse_json(body)  # Skipping a text does not notice a number that is too large for a double.
        raise SQLParseError(_parse_error_message(body)) from None
    return values


def _parse_json(body: bytes) -> Any:
    """Decode a whole body. Raise SQLParseError if it is not valid JSON."""
    try:
        return json_numbers.loads(body.removeprefix(b"\xef\xbb\xbf"))
    except orjson.JSONDecodeError as error:
        # Add the parser's reason if the JSON looks correct. Otherwise CrateDB's message is enough.
        include_reason = any(word in error.msg for word in _HIDDEN_REASONS)
        raise SQLParseError(
            f"{_parse_error_message(body)} ({error})" if include_reason else _parse_error_message(body)
        ) from error
    except RecursionError:
        raise nested_too_deeply("the body of a request") from None


def _parse_error_message(body: bytes) -> str:
    """Return CrateDB's error message for a body that cannot be parsed."""
    shown = body[:_SHOWN_CHARS_MAX].decode("utf-8", "replace")
    return f"Can't parse [{shown}]. Expecting payload with `stmt` string and `args` or `bulk_args` arrays"


def _token_name(value: Any) -> str:
    """Return the name of a JSON value's token type, as CrateDB's error messages spell it."""
    if value is None:
        return "VALUE_NULL"
    if isinstance(value, bool):
        return "VALUE_TRUE" if value else "VALUE_FALSE"
    if isinstance(value, int | float):
        return "VALUE_NUMBER"
    return "VALUE_STRING" if isinstance(value, str) else "START_OBJECT"


def value_type(value: Any, *, depth: int = 0) -> DataType | None:
    """Infer the SQL type of a JSON value. Return None for null, which fits any type.

    An array whose elements are all null or disagree in type gives what :func:`column_type` gives for them. Raises
    SQLParseError for arrays that are nested too deeply for any column.
    """
    if (kind := type(value)) in _SCALAR_TYPES:
        return _SCALAR_TYPES[kind]
    if kind is int:
        return _integer_type(value)
    if not value:
        return array_of(UNDEFINED)
    if depth >= limits.ARRAY_DEPTH_MAX:
        raise SQLParseError(f"Arrays are nested deeper than {limits.ARRAY_DEPTH_MAX} levels")
    element = column_type(value, depth=depth + 1)
    return element if element is None or element is MIXED_NUMBERS else array_of(element)


def _integer_type(value: int) -> DataType:
    if -(2**31) <= value < 2**31:
        return INTEGER
    if -(2**63) <= value < 2**63:
        return BIGINT
    return _LONG if abs(value) < 10**_LONG_DIGITS else NUMERIC


def column_type(values: Sequence[Any], *, depth: int = 0) -> DataType | None:
    """Infer one SQL type for all the JSON values.

    Return None if all are null or they disagree, so that the analyzer decides. It also decides for MIXED_NUMBERS.
    """
    kinds = set(map(type, values))
    kinds.discard(type(None))
    if not kinds:
        return None
    if len(kinds) == 1 and (scalar := _SCALAR_TYPES.get(next(iter(kinds)))) is not None:
        return scalar
    if kinds == {int}:
        present = [value for value in values if value is not None]
        smallest, largest = _integer_type(min(present)), _integer_type(max(present))
        return INTEGER if smallest == largest == INTEGER else common_type(smallest, largest)
    if kinds == {int, float}:
        return NUMERIC if has_large_integer(list(values)) else DOUBLE  # A double would round a large integer.
    if Decimal in kinds and kinds <= {int, float, Decimal}:
        return NUMERIC
    if len(kinds) > 1:
        return MIXED_NUMBERS if kinds <= {int, float, Decimal, str} else None
    found: DataType | None = None
    for value in values:
        suggested = value_type(value, depth=depth)
        if suggested is MIXED_NUMBERS:
            return suggested
        if suggested is not None:
            found = suggested if found is None else common_type(found, suggested)
    return found


def has_query_flag(query: str, name: str) -> bool:
    """Return True if the query string has ``name``, ``name=`` or ``name=true``. The last occurrence wins."""
    if name not in query:
        return False
    return dict(parse_qsl(query, keep_blank_values=True)).get(name, "false") in ("", "true")
