"""Takes fields out of log records, and brings nested ones into the form that a table stores.

Nested objects are flattened, so ``{"log": {"level": 1}}`` and ``{"log.level": 1}`` are the same, as in Elasticsearch,
and the keys are those that OTLP would have.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from itertools import chain, repeat
from typing import Any, Final

#: The longest dotted name of an object that is still flattened.
LOG_FLAT_PREFIX_CHARS_MAX: Final = 128
#: The fields of a record or of a resource by name.
Fields = dict[str, Any]

_DIGITS_TO_ZERO: Final = bytes.maketrans(b"123456789", b"0" * 9)
_LONG_NUMBER: Final = b"0" * len(str(2**63))


def has_long_number(text: bytes) -> bool:
    """Return True if a JSON text may have an integer beyond 64 bits."""
    return _LONG_NUMBER in text.translate(_DIGITS_TO_ZERO)


def spell_long_integers(value: Any) -> Any:
    """Return a value with strings for its integers beyond 64 bits. The decoder has limited its depth."""
    if type(value) is dict:
        return {key: spell_long_integers(child) for key, child in value.items()}
    if type(value) is list:
        return list(map(spell_long_integers, value))
    return str(value) if type(value) is int and not -(2**63) <= value < 2**63 else value


def take_field[Value](
    records: list[Fields],
    present: set[str],
    names: Sequence[str],
    read: Callable[[list[Any]], list[Value | None]],
    *,
    found: list[Value | None] | None = None,
    is_kept: bool = False,
) -> list[Value | None]:
    """Return for each record the first of the named fields that ``read`` accepts, and remove that field from it.

    ``read`` converts the values of one field, and gives None for those that do not fit. ``present`` has at least the
    names that occur. With ``found``, only its gaps are filled, in place.
    """
    found = [None] * len(records) if found is None else found
    for name in filter(present.__contains__, names):
        gaps = found.count(None)
        if not gaps:
            break
        values = read(list(map(dict.get, records, repeat(name))))
        if gaps == len(found) and None not in values and not is_kept:
            # Usually every record has the field. The deque only runs the map, without a loop in Python.
            deque(map(dict.pop, records, repeat(name)), maxlen=0)
            found[:] = values
            break
        for index, value in enumerate(values):
            if value is not None and found[index] is None:
                found[index] = value
                if not is_kept:
                    del records[index][name]
    return found


def put_field(fields: Fields, name: str, value: Any) -> None:
    """Add a field without replacing another value. If the name is in use, a number is appended to it."""
    while fields.get(name, value) != value:
        name = f"{name}_{len(fields)}"
    fields[name] = value


def flatten_all(documents: list[Fields]) -> list[Fields]:
    """Return the documents with dotted names in place of nested objects."""
    if dict not in set(map(type, chain.from_iterable(map(dict.values, documents)))):
        return documents
    return list(map(flatten, documents))


def flatten(document: Fields) -> Fields:
    """Return a document with dotted names, or unchanged if two names would be equal.

    An object stays one if it is empty, or if its name is so long that repeating it would multiply the record's size.
    """
    flat: Fields = {}
    return flat if _copy_flat(document, "", flat) == len(flat) else document


def _copy_flat(source: Fields, prefix: str, flat: Fields) -> int:
    """Copy the values of an object and of those within it, and return their number."""
    count = len(source)
    for key, value in source.items():
        if type(value) is dict and value and len(prefix) + len(key) < LOG_FLAT_PREFIX_CHARS_MAX:
            count += _copy_flat(value, f"{prefix}{key}.", flat) - 1
        else:
            flat[prefix + key] = value
    return count


def is_deeper(value: Any, depth: int) -> bool:
    """Return True if a value of JSON is nested more than ``depth`` levels deep."""
    level = [value] if type(value) in (dict, list) else []
    for _ in range(depth):
        children = chain.from_iterable(parent.values() if type(parent) is dict else parent for parent in level)
        level = [child for child in children if type(child) in (dict, list)]
        if not level:
            return False
    return True
