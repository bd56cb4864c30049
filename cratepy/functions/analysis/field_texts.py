"""Implements ``field_text(object, name)``, which reads a key as text whatever its type, and comparisons with that text.

The dots of a name may lie within a key or between nested keys, and arrays are looked into. A name can therefore have
several values, which are joined by form feeds. Being one text, the result is scanned like a sub-column, and a condition
on it is tested once for each distinct value of a block (decision 0128).
"""

from __future__ import annotations

import operator
import re
from collections.abc import Callable
from typing import Any, Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy.functions.kernel_utils import PartialResult, as_large_string, constant_value_of, to_mask, to_numbers
from cratepy.functions.signatures import Declaration, signatures
from cratepy.types import lazy_compute as pc

FIELD_TEXT: Final = "field_text"
COMPARE_FIELD: Final = "_compare_field"
SEPARATOR: Final = "\f"
#: A number, as a search or a field may spell it.
NUMBER: Final = re.compile(r"[-+]?(?:[0-9]+(?:\.[0-9]+)?|\.[0-9]+)(?:[eE][-+]?[0-9]{1,3})?")
_BIGINT: Final = re.compile(r"[-+]?[0-9]{1,19}")
_EXACT_INTEGER_MAX: Final = 2**53
_ORDERINGS: Final[dict[str, Callable[[Any, Any], Any]]] = {
    "<": operator.lt,
    "<=": operator.le,
    ">": operator.gt,
    ">=": operator.ge,
}
#: The JSON values whose text is the same after they have been decoded.
_PLAIN_VALUE: Final = r'"[^"\\]*"|true|false|0|-?[1-9][0-9]{0,17}|-?[0-9]{1,11}\.(?:0|[0-9]{0,3}[1-9])'
#: The characters that no encoder of JSON escapes.
_PLAIN_KEY: Final = re.compile(r"[\w@ .-]*", re.ASCII)


def read_field_text(document: Any, name: str) -> str | None:
    """Return the text of the scalars at or below a name in a decoded object, or None if it has nothing there."""
    texts: list[str] = []
    is_present = False
    # Each value comes with the rest of the name, which is None once all of it has been found.
    pending: list[tuple[Any, str | None]] = [(document, name)]
    while pending:
        value, rest = pending.pop()
        is_present = is_present or (rest is None and value is not None)
        if isinstance(value, list | tuple):
            pending += [(element, rest) for element in reversed(value)]
        elif isinstance(value, dict) and rest is None:
            pending += [(value[key], None) for key in sorted(value, reverse=True)]
        elif isinstance(value, dict) and rest is not None:
            dot = -1
            while (dot := rest.find(".", dot + 1)) >= 0:
                if rest[:dot] in value:
                    pending.append((value[rest[:dot]], rest[dot + 1 :]))
            pending.append((value.get(rest), None))
        elif rest is None and value is not None:
            texts.append(msgspec.json.encode(value).decode() if isinstance(value, int | float) else str(value))
    return SEPARATOR.join(texts) if is_present else None


def extract_field_texts(objects: pa.Array, name: str) -> pa.Array:
    """Return :func:`read_field_text` for each JSON text. Python decodes only those with nested or unusual values."""
    last_key = name.rpartition(".")[2]
    ending = max(_PLAIN_KEY.findall(last_key), key=len)
    may_have = pc.match_substring_regex(objects, ending + '"' * last_key.endswith(ending))
    rows = np.flatnonzero(to_mask(may_have))
    if not len(rows):
        return pa.nulls(len(objects), objects.type)
    candidates = objects if len(rows) == len(objects) else objects.take(rows)
    texts = _find_plain_values(candidates, name)
    if texts.null_count:
        is_left = texts.is_null()
        decoded = map(msgspec.json.decode, candidates.filter(is_left).to_pylist())
        others = pa.array([read_field_text(document, name) for document in decoded], texts.type)
        texts = pc.replace_with_mask(texts, is_left, others)
    indexes: np.ndarray = np.full(len(objects), -1)
    indexes[rows] = np.arange(len(rows))
    return texts.take(pa.array(indexes, mask=indexes < 0))


def _find_plain_values(objects: pa.Array, name: str) -> pa.Array:
    """Return the text of a key in the flat objects that have a plain value there, and NULL for the other objects."""
    if not _PLAIN_KEY.fullmatch(name):
        return pa.nulls(len(objects), objects.type)
    key = name.replace(".", r"\.")
    found = pc.struct_field(pc.extract_regex(objects, f'[{{,]"{key}":(?P<value>{_PLAIN_VALUE})[,}}]'), [0])
    is_nested = pc.match_substring_regex(objects, r'(?s).\{\s*"')
    return pc.if_else(is_nested, pa.scalar(None, found.type), pc.ascii_trim(found, '"'))


def _extract_for_engine(objects: pa.Array, names: pa.Array) -> pa.Array | None:
    name = constant_value_of(names)
    return None if name is None else extract_field_texts(as_large_string(objects), name)


def _read_number(text: str) -> float:
    return int(text) if _BIGINT.fullmatch(text) else float(text)


def _compare(text: str, symbol: str, operand: str) -> bool:
    """Return True if any value of a field compares so with the operand: as a number if that is one, or else as text."""
    if (holds := _ORDERINGS.get(symbol)) is None:
        return False
    values = text.split(SEPARATOR)
    if not NUMBER.fullmatch(operand):
        return any(holds(value, operand) for value in values)
    return any(holds(_read_number(value), _read_number(operand)) for value in values if NUMBER.fullmatch(value))


def _compare_all(texts: pa.Array, symbols: pa.Array, operands: pa.Array) -> pa.Array | PartialResult | None:
    """Do what :func:`_compare` does, once for each distinct text."""
    if texts.null_count == len(texts):
        return pa.nulls(len(texts), pa.bool_())
    holds, operand = _ORDERINGS.get(constant_value_of(symbols)), constant_value_of(operands)
    if holds is None or operand is None:
        return None
    encoded = as_large_string(texts).dictionary_encode()
    lists = pc.split_pattern(encoded.dictionary, SEPARATOR)
    values, owners = lists.flatten(), to_numbers(pc.list_parent_indices(lists))

    def find_rows(flags: np.ndarray) -> pa.Array:
        return pa.array(np.bincount(owners[flags], minlength=len(lists)) > 0).take(encoded.indices)

    if not NUMBER.fullmatch(operand):
        bound = pa.scalar(operand, values.type)
        return find_rows(holds(to_mask(pc.greater(values, bound)), to_mask(pc.less(values, bound))))
    is_number = pc.match_substring_regex(values, f"^{NUMBER.pattern}$")
    numbers = to_numbers(pc.if_else(is_number, values, pa.scalar("nan", values.type)).cast(pa.float64()))
    passes = find_rows(holds(numbers, float(operand)))
    if abs(float(operand)) < _EXACT_INTEGER_MAX:
        return passes
    return PartialResult(passes, to_mask(find_rows(numbers == float(operand))))


DECLARATIONS: Final = (
    Declaration(
        name=FIELD_TEXT,
        signatures=signatures("object,text -> text", protocol_level=18),
        row=read_field_text,
        arrow=lambda _types, _result: _extract_for_engine,
        can_raise=False,
    ),
    Declaration(
        name=COMPARE_FIELD,
        signatures=signatures("text,text,text -> boolean", protocol_level=18),
        row=_compare,
        arrow=lambda _types, _result: _compare_all,
        can_raise=False,
    ),
)
