"""Builds sample calls of the functions whose cost is measured."""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from typing import Any

from cratepy.errors import FunctionUnknown
from cratepy.functions.registry import resolve
from cratepy.functions.signatures import Declaration, substitute
from cratepy.types.data_types import INTEGER, OBJECT, TEXT, DataType
from cratepy.types.value_sizes import has_variable_size, value_bytes

SIZE = 20_000

DOCUMENTS = ["[" + "[]," * (SIZE // 3) + "1]", "[" * 150 + "1," * (SIZE // 2) + "1" + "]" * 150, f'"{"a" * SIZE}"']
TEXTS = [
    *(
        piece * (SIZE // len(piece))
        for piece in ("a", "a.", "a/", "a&", "'\\", "%1$s", "%9999s", "YYYY", "%Y", "a=b&", "\\001")
    ),
    *("a", ".", "escape", "g"),
]
#: Values by kind. A kind that is missing here has values of a fixed size.
VALUES: dict[str, list[Any]] = {
    "text": TEXTS,
    "character": ["a" * SIZE],
    "integer": [1, 50_000, 1_000_000, 2**31 - 1],
    "bigint": [1, 2**63 - 1],
    "numeric": ["2", "9" * 4_000, "1" + "0" * SIZE, "0." + "1" * 4_000],
    "json": DOCUMENTS,
    "jsonb": DOCUMENTS,
    "object": [{str(number): number for number in range(SIZE // 10)}, {"a": '"' * SIZE}],
    "tsvector": ["'a':1", " ".join(f"'{number:04}':{number}" for number in range(1, SIZE // 12))],
    "tsquery": ["'a'", "'0':*", " & ".join(f"'{number:04}'" for number in range(1, SIZE // 9))],
    "regconfig": ["english"],
    "bytea": ["\\x" + "00" * (SIZE // 2)],
    "bit": ["1" * SIZE],
    "boolean": [True],
    "double precision": [1e300],
    "interval": [[1, 1, 1]],
    "timestamp with time zone": [0],
    "timestamp without time zone": [0],
    "date": [0],
}


def values_of(data_type: DataType) -> list[Any]:
    if data_type.element is None:
        return VALUES.get(data_type.kind, [])
    small = min(values_of(data_type.element), key=value_bytes, default=None)
    many = [small] * (SIZE // (16 + value_bytes(small)) + 1)
    return [many, [None] * (SIZE // 16), *([value] for value in values_of(data_type.element)[:3])]


def calls_of(declaration: Declaration) -> Iterator[tuple[tuple[DataType, ...], DataType]]:
    """Yield the argument types and the result type of each overload that takes or gives a value of variable size."""
    seen = set()
    for signature, variable in itertools.product(declaration.signatures, (TEXT, INTEGER, OBJECT)):
        parameters = signature.parameters + signature.parameters[len(signature.parameters) - signature.variadic :] * 9
        try:
            found = resolve(declaration.name, [substitute(parameter, variable) for parameter in parameters])
        except FunctionUnknown:
            continue  # It takes an enum or a composite type only.
        types = found.argument_types
        if (
            types not in seen
            and all(map(values_of, types))
            and any(map(has_variable_size, (*types, found.result_type)))
        ):
            seen.add(types)
            yield types, found.result_type
