"""Announces the work of one call in Python to the work budget, from the sizes of its arguments.

The rule is the same for every function, so a new one cannot hold the event loop with a large value. A function whose
work grows faster than its arguments has to announce the rest itself.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

from cratepy.functions.signatures import Declaration
from cratepy.resources.work_budget import is_on_event_loop, spend_work
from cratepy.types.value_sizes import value_bytes

#: The rough time for a byte of an argument, and the same for a function that ``is_costly``.
_BYTE_NS: Final = 32
_COSTLY_BYTE_NS: Final = 400
#: Shorter strings are covered by the limits on the number of values and expressions.
_FREE_CHARS: Final = 32
#: These take one part of a value, or look only at its size.
_CONSTANT_TIME: Final = frozenset({"subscript", "char_length", "op_isnull", "null_or_empty"})


def announce_call(declaration: Declaration, arguments: Iterable[Any]) -> None:
    """Announce a call with these values. Raises NeedsWorkerThread."""
    for value in arguments:
        kind = type(value)
        is_sized = len(value) > _FREE_CHARS if kind is str else kind is list or kind is dict
        if is_sized and declaration.name not in _CONSTANT_TIME and is_on_event_loop():
            byte_ns = _COSTLY_BYTE_NS if declaration.is_costly else _BYTE_NS
            spend_work(byte_ns * len(value))  # This spares measuring a long array.
            if kind is not str:
                spend_work(byte_ns * value_bytes(value))
