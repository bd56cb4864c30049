"""Brings arguments to a user's function and its results back. Nothing that comes from its process is trusted."""

from __future__ import annotations

import functools
import importlib.util
import json
import threading
from collections.abc import Sequence
from typing import Any, Final

import msgspec
import pyarrow as pa

from cratepy import limits
from cratepy.errors import ConversionError, ScriptFailed, UnsupportedFeature, ValueConversionError
from cratepy.functions.casts import json_value_as
from cratepy.functions.sandbox.processes import Check, Processes
from cratepy.functions.user_functions import argument_types
from cratepy.model.arrow import arrow_type, from_arrow, stored_type, to_arrow
from cratepy.model.catalog_objects import UserFunction
from cratepy.model.types import NUMERIC_KINDS, TIMESTAMP_KINDS, DataType, innermost

_PROCESSES: Final = Processes()
#: Kinds of which every Arrow value is a SQL value. Results of others come as JSON and are cast.
_PLAIN: Final = NUMERIC_KINDS - {"numeric"} | TIMESTAMP_KINDS | {"boolean", "text", "date"}


def check_function(function: UserFunction) -> None:
    """Raises ScriptFailed if the source does not define it."""
    _ask(function, None, lambda: None)


def call_function(function: UserFunction, arrays: Sequence[pa.Array], count: int, check: Check) -> pa.Array:
    """The results for so many rows, in flight. The arguments of an aggregate are lists."""
    types, wanted = argument_types(function), stored_type(function.result)
    if function.language == "python":
        columns = [array.cast(stored_type(kind)) for array, kind in zip(arrays, types, strict=True)]
        batch = pa.record_batch([*columns, pa.nulls(count, wanted)], [""] * (len(columns) + 1))
        request = b"".join((batch.schema.serialize(), batch.serialize()))
    else:
        request = msgspec.json.encode(
            list(zip(*map(_numbers_or_values, arrays, types), strict=True)) if types else [[]] * count
        )
    reply = _ask(function, request, check)
    try:
        if _gives_json(function):
            found = to_arrow(
                [json_value_as(value, function.result, is_implicit=True) for value in json.loads(reply)],
                function.result,
            )
        else:
            found = pa.ipc.read_record_batch(reply, pa.schema({"result": wanted})).column(0)
            found.validate(full=True)
    except ValueConversionError as error:
        raise ConversionError(f"Function {function.name}: {error.message}") from error
    except (ValueError, TypeError, AttributeError, OSError, RecursionError, OverflowError, pa.ArrowException) as error:
        raise ScriptFailed(
            f"Function {function.name} gave no values of type {function.result.name}: {error}"
        ) from error
    if len(found) != count:
        raise ScriptFailed(f"Function {function.name} gave {len(found)} values for {count} rows")
    return found.cast(arrow_type(function.result))


def _numbers_or_values(array: pa.Array, kind: DataType) -> list[Any]:
    """JavaScript gets a numeric as a number, and JSON parsed."""
    values = from_arrow(array, kind)
    return [value and msgspec.Raw(value) for value in values] if kind.kind in ("numeric", "json", "jsonb") else values


def _gives_json(function: UserFunction) -> bool:
    inner = innermost(function.result)
    return function.language != "python" or inner.kind not in _PLAIN or inner.length is not None


def _ask(function: UserFunction, request: bytes | None, check: Check) -> bytes:
    if threading.current_thread() is threading.main_thread():
        raise UnsupportedFeature(f"Function {function.name} cannot be used in this place")
    try:
        return _PROCESSES.ask(_definition(function), request, check)
    except ScriptFailed as error:
        raise type(error)(f"Function {function.name}: {error.message}") from error


@functools.lru_cache(maxsize=limits.FUNCTION_PROCESSES_MAX)
def _definition(function: UserFunction) -> bytes:
    if function.language == "javascript" and importlib.util.find_spec("quickjs") is None:
        raise UnsupportedFeature(
            "Functions in JavaScript need an extra on every node: pip install 'cratepy[javascript]'"
        )
    return msgspec.json.encode(
        {
            "key": function.key,
            "name": function.name.name,
            "language": function.language,
            "source": function.source,
            "is_aggregate": function.is_aggregate,
            "gives_json": _gives_json(function),
            "memory": limits.FUNCTION_MEMORY_BYTES,
            "life": limits.FUNCTION_PROCESS_LIFE_S + 2 * int(limits.FUNCTION_CALL_S),
        }
    )
