"""Builds msgspec's decoders and converters for a type, in a way that is safe on any thread.

The first time that msgspec meets a struct, dataclass, named tuple or typed dictionary, it attaches an empty table of
field types to the class and only then fills it, so that recursive types can refer to it (``StructInfo_Convert`` in
``_core.c``). Filling it runs Python code, during which another thread can take the table for finished and follow a null
pointer. That holds for every class that the type contains, so two different types can collide too.

All first uses therefore happen here, under one lock. What these functions return is complete, and threads can share it
without a lock. ``tests/support/test_decoders.py`` fails if another module passes a type to msgspec.
"""

from __future__ import annotations

import functools
import threading
from collections.abc import Callable
from typing import Any, Final, overload

import msgspec

_FIRST_USE: Final = threading.Lock()


@overload
def make_json_decoder[Value](type: type[Value]) -> msgspec.json.Decoder[Value]: ...
@overload
def make_json_decoder(type: Any) -> msgspec.json.Decoder[Any]: ...
def make_json_decoder(type: Any) -> msgspec.json.Decoder[Any]:
    """Return a decoder of JSON texts that hold a value of this type."""
    with _FIRST_USE:
        return msgspec.json.Decoder(type)


@overload
def make_msgpack_decoder[Value](type: type[Value]) -> msgspec.msgpack.Decoder[Value]: ...
@overload
def make_msgpack_decoder(type: Any) -> msgspec.msgpack.Decoder[Any]: ...
def make_msgpack_decoder(type: Any) -> msgspec.msgpack.Decoder[Any]:
    """Return a decoder of MessagePack data that holds a value of this type."""
    with _FIRST_USE:
        return msgspec.msgpack.Decoder(type)


def make_converter(type: Any) -> Callable[[Any], Any]:
    """Return a function that converts built-in values to this type, or raises ``msgspec.ValidationError``."""
    make_msgpack_decoder(type)  # This completes the tables of the type's classes, which ``convert`` uses too.
    return functools.partial(msgspec.convert, type=type)
