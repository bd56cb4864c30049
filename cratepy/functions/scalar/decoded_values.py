"""Declares functions of ``bytea`` and ``time``, whose values are stored as strings, on bytes and microseconds."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from cratepy.functions.signatures import Declaration, signatures
from cratepy.functions.sliced_kernels import for_all_types
from cratepy.types.canonical_strings import bytea_bytes, bytea_text, time_micros, time_text
from cratepy.types.data_types import BYTEA, TIME, DataType
from cratepy.types.temporal import MICROS_PER_DAY

_READ: Final[dict[DataType, Callable[[str], Any]]] = {BYTEA: bytea_bytes, TIME: time_micros}
_WRITE: Final[dict[DataType, Callable[[Any], str]]] = {
    BYTEA: bytea_text,
    TIME: lambda micros: time_text(micros % MICROS_PER_DAY),
}


def declare_on_decoded_values(
    name: str,
    types: str,
    compute: Callable[..., Any],
    *,
    protocol_level: int = 0,
    kernel: Callable[..., Any] | None = None,
) -> Declaration:
    """Declare a function whose ``compute`` takes and returns ``bytea`` as bytes and ``time`` as microseconds."""

    def row_of(arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any]:
        def row(*values: Any) -> Any:
            answer = compute(*(_READ[t](v) if t in _READ else v for v, t in zip(values, arguments, strict=True)))
            return _WRITE[result](answer) if result in _WRITE else answer

        return row

    return Declaration(
        name=name,
        signatures=signatures(*types.split("; "), protocol_level=protocol_level),
        row_of=row_of,
        arrow=None if kernel is None else for_all_types(kernel),
    )
