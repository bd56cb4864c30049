"""Sends arguments to a user-defined function and converts its results. Nothing from its process is trusted."""

from __future__ import annotations

import atexit
import functools
import importlib.util
import json
import threading
from collections.abc import Sequence
from typing import Any, Final

import msgspec
import pyarrow as pa

from cratepy import limits
from cratepy.errors import (
    ConversionError,
    ScriptFailed,
    UnsupportedFeature,
    ValueConversionError,
    describe_missing_extra,
)
from cratepy.functions.sandbox.processes import Check, ProcessPool
from cratepy.model.catalog.catalog_objects import UserFunction, argument_types
from cratepy.types.arrow import arrow_type, from_arrow, stored_type, to_arrow
from cratepy.types.casts import cast_json_value, to_json_value
from cratepy.types.data_types import NUMERIC_KINDS, TIMESTAMP_KINDS, DataType, TypeKind, innermost

_PROCESSES: Final = ProcessPool()
atexit.register(_PROCESSES.close)
#: The type kinds for which every Arrow value is a valid SQL value. Other results are returned as JSON and cast.
_PLAIN: Final = NUMERIC_KINDS - {TypeKind.NUMERIC} | TIMESTAMP_KINDS | {TypeKind.BOOLEAN, TypeKind.TEXT, TypeKind.DATE}


def check_function(function: UserFunction) -> None:
    """Compile a user-defined function in a sandbox. Raise ScriptFailed if its source does not define it."""
    _send_request(function, None, lambda: None)


def call_function(function: UserFunction, arrays: Sequence[pa.Array], count: int, check: Check) -> pa.Array:
    """Run a user-defined function in a sandbox process, and return its ``count`` results as an Arrow array.

    The array has the type that the engine uses for the function's result. The arguments of an aggregate are list
    arrays. ``check`` raises to cancel the call. Raise ScriptFailed or ConversionError if the function fails or returns
    unsuitable values.
    """
    types, wanted = argument_types(function), stored_type(function.result)
    if function.language == "python":
        columns = [array.cast(stored_type(kind)) for array, kind in zip(arrays, types, strict=True)]
        batch = pa.record_batch([*columns, pa.nulls(count, wanted)], [""] * (len(columns) + 1))
        request = b"".join((batch.schema.serialize(), batch.serialize()))
    else:
        request = msgspec.json.encode(
            list(zip(*map(_to_javascript_values, arrays, types), strict=True)) if types else [[]] * count
        )
    reply = _send_request(function, request, check)
    try:
        if _returns_json(function):
            found = to_arrow(
                [cast_json_value(value, function.result, is_implicit=True) for value in json.loads(reply)],
                function.result,
            )
        else:
            found = pa.ipc.read_record_batch(reply, pa.schema({"result": wanted})).column(0)
            found.validate(full=True)
    except ValueConversionError as error:
        raise ConversionError(f"Function {function.name}: {error.message}") from error
    except (ValueError, TypeError, AttributeError, OSError, RecursionError, OverflowError, pa.ArrowException) as error:
        raise ScriptFailed(
            f"Function {function.name} did not return values of type {function.result.name}: {error}"
        ) from error
    if len(found) != count:
        raise ScriptFailed(f"Function {function.name} returned {len(found)} values for {count} rows")
    return found.cast(arrow_type(function.result))


def _to_javascript_values(array: pa.Array, kind: DataType) -> list[Any]:
    """Convert a column to values for a JavaScript function, which gets numerics as numbers and JSON already parsed."""
    values = from_arrow(array, kind)
    if innermost(kind).has_micros:
        return [to_json_value(value, kind) for value in values]
    return (
        [value and msgspec.Raw(value) for value in values]
        if kind.kind in (TypeKind.NUMERIC, TypeKind.JSON, TypeKind.JSONB)
        else values
    )


def _returns_json(function: UserFunction) -> bool:
    """Return True if the function's results come back as JSON instead of Arrow."""
    inner = innermost(function.result)
    return function.language != "python" or inner.kind not in _PLAIN or inner.length is not None


def _send_request(function: UserFunction, request: bytes | None, check: Check) -> bytes:
    """Send a request to a sandbox process for the function, and wait for and return the reply.

    With no request, only compile the function and return empty bytes. Raise UnsupportedFeature on the main thread,
    because the call would block the event loop.
    """
    if threading.current_thread() is threading.main_thread():
        raise UnsupportedFeature(f"Function {function.name} cannot be used in this place")
    try:
        return _PROCESSES.call(_encode_definition(function), request, check)
    except ScriptFailed as error:
        raise error.with_message(f"Function {function.name}: {error.message}") from error


@functools.lru_cache(maxsize=limits.FUNCTION_PROCESSES_MAX)
def _encode_definition(function: UserFunction) -> bytes:
    """Serialize the definition and limits that a worker process receives as its first message.

    Raise UnsupportedFeature for a JavaScript function if ``quickjs`` is not installed.
    """
    if function.language == "javascript" and importlib.util.find_spec("quickjs") is None:
        raise UnsupportedFeature(describe_missing_extra("A function in JavaScript", "javascript"))
    return msgspec.json.encode(
        {
            "key": function.key,
            "name": function.name.name,
            "language": function.language,
            "source": function.source,
            "is_aggregate": function.is_aggregate,
            "gives_json": _returns_json(function),
            "memory": limits.FUNCTION_MEMORY_BYTES,
            "life": limits.FUNCTION_PROCESS_LIFE_S + 2 * int(limits.FUNCTION_CALL_S),
        }
    )
