"""Encodes a statement and its Python arguments as the JSON body of ``/_sql``."""

from __future__ import annotations

import datetime
import ipaddress
import math
import uuid
from collections.abc import Mapping, Sequence
from decimal import Decimal
from typing import Any, Final

import orjson

from cratepy.library.statement_text import number_parameters, resolve_paths

Parameters = Sequence[Any] | Mapping[str, Any]
#: The names of the classes of pandas' missing values.
MISSING_VALUE_CLASSES: Final = ("NAType", "NaTType")


def encode_statement(statement: str, parameters: Parameters, *, has_local_files: bool = False) -> bytes:
    """Return the request body. Raises TypeError for a value that has no counterpart in SQL.

    With ``has_local_files``, the node sees this program's files, so relative paths are made absolute for it.
    """
    if isinstance(parameters, str | bytes):
        raise TypeError("The parameters have to be a list or a tuple for ? and $n, or a dict for :name")
    if isinstance(parameters, Mapping):
        statement, parameters = number_parameters(statement, parameters)
    if has_local_files:
        statement = resolve_paths(statement)
    return orjson.dumps({"stmt": statement, "args": list(map(convert_to_json, parameters))})


def convert_to_json(value: Any, *, is_nan_null: bool = False) -> Any:
    """Convert a value to what orjson writes for it. Values that JSON lacks become strings that SQL casts."""
    match value:
        case None | bool() | str():
            return value
        case int():
            return orjson.Fragment(b"%d" % value)
        case float() if is_nan_null and math.isnan(value):
            return None
        case float():
            return float(value) if math.isfinite(value) else str(Decimal(value))
        case Decimal():
            return orjson.Fragment(_write_decimal(value)) if value.is_finite() else str(value)
        case _ if type(value).__name__ in MISSING_VALUE_CLASSES:
            return None
        case datetime.date() | datetime.time():
            return value.isoformat()
        case datetime.timedelta():
            sign, length = "-" * (value.days < 0), abs(value)
            return f"{sign}{length.days} days {sign}{length.seconds}.{length.microseconds:06} seconds"
        case bytes() | bytearray() | memoryview():
            return "\\x" + value.hex()
        case uuid.UUID() | ipaddress.IPv4Address() | ipaddress.IPv6Address():
            return str(value)
        case Mapping():
            return {key: convert_to_json(item, is_nan_null=is_nan_null) for key, item in value.items()}
        case list() | tuple():
            return [convert_to_json(item, is_nan_null=is_nan_null) for item in value]
        case _ if hasattr(value, "tolist"):
            # NumPy turns times in nanoseconds into integers, which SQL would take for milliseconds.
            unit = {"M": "datetime64[us]", "m": "timedelta64[us]"}.get(
                getattr(getattr(value, "dtype", None), "kind", "")
            )
            return convert_to_json((value.astype(unit) if unit else value).tolist(), is_nan_null=is_nan_null)
        case _:
            raise TypeError(f"A value of type {type(value).__name__} has no counterpart in SQL")


def _write_decimal(value: Decimal) -> str:
    """Write a finite decimal. One that a double would change gets so many zeros that the node reads it exactly."""
    text = format(value, "f")
    return text + "000" if "." in text and Decimal(repr(float(value))) != value else text
