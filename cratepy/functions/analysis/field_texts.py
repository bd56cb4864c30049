"""Implements ``field_text(object, name)``, which reads a key as text whatever its type.

The name ``a.b`` finds both ``{"a.b": 1}`` and ``{"a": {"b": 1}}``, and in ``{"a": [{"b": 1}, {"b": 2}]}`` it finds two
values. Several values are joined by form feeds. Because the result is one text, it can be scanned like a sub-column,
and a condition on it is tested once for each distinct value of a block
(docs/architecture/search.md#finding-every-field). ``read_field_text`` defines the result, and ``extract_field_texts``
computes it for a column.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from itertools import accumulate
from typing import Any, Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy.functions.kernel_utils import as_large_string, constant_value_of, to_mask, to_numbers
from cratepy.functions.signatures import Declaration, signatures
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import with_elements

FIELD_TEXT: Final = "field_text"
SEPARATOR: Final = "\f"
#: This stands for a form feed within a string, which would otherwise count as two values.
INNER_SEPARATOR: Final = "\v"
#: With this ending, ``err`` also names keys like ``err.stack``, which is how shipped objects are stored.
AND_BELOW: Final = ".*"
#: The JSON values whose text is the same after they have been decoded.
_PLAIN_VALUE: Final = r'"[^"\\]*"|true|false|0|-?[1-9][0-9]{0,17}|-?[0-9]{1,11}\.(?:0|[0-9]{0,3}[1-9])'
#: The characters that no encoder of JSON escapes.
_PLAIN_KEY: Final = re.compile(r"[\w@ .-]*", re.ASCII)


def read_field_text(document: Any, name: str) -> str | None:
    """Return the text of the scalars at or below a name in a decoded object, or None if it has nothing there."""
    texts: list[str] = []
    is_present = False
    # Each value comes with the rest of the name, which is None once all of it has been found.
    pending: list[tuple[Any, str | None]] = [(document, name.removesuffix(AND_BELOW))]
    while pending:
        value, rest = pending.pop()
        is_present = is_present or (rest is None and value is not None)
        if isinstance(value, list | tuple):
            pending += [(element, rest) for element in reversed(value)]
        elif isinstance(value, dict) and rest is None:
            pending += [(value[key], None) for key in sorted(value, reverse=True)]
        elif isinstance(value, dict) and rest is not None:
            if name.endswith(AND_BELOW):
                below = [key for key in value if key.startswith(f"{rest}.")]
                pending += [(value[key], None) for key in sorted(below, reverse=True)]
            dot = -1
            while (dot := rest.find(".", dot + 1)) >= 0:
                if rest[:dot] in value:
                    pending.append((value[rest[:dot]], rest[dot + 1 :]))
            pending.append((value.get(rest), None))
        elif rest is None and value is not None:
            text = msgspec.json.encode(value).decode() if isinstance(value, int | float) else str(value)
            texts.append(text.replace(SEPARATOR, INNER_SEPARATOR))
    return SEPARATOR.join(texts) if is_present else None


def is_within_field(path: Sequence[str], name: str) -> bool:
    """Return True if the value at a path of keys is a part of the text for a name."""
    if name.endswith(AND_BELOW):
        return ".".join([*path, ""]).startswith(name.removesuffix("*"))
    return name in accumulate(path, "{}.{}".format)


def extract_field_texts(objects: pa.Array, name: str) -> pa.Array:
    """Return :func:`read_field_text` for each JSON text. Python decodes only those with nested or unusual values."""
    # First skip the objects whose text lacks the last key. Only a part of it that JSON never escapes is searched for.
    last_key = name.removesuffix(AND_BELOW).rpartition(".")[2]
    ending = max(_PLAIN_KEY.findall(last_key), key=len)
    may_have = pc.match_substring_regex(objects, ending + '[".]' * last_key.endswith(ending))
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
    if not _PLAIN_KEY.fullmatch(key := name.removesuffix(AND_BELOW)):
        return pa.nulls(len(objects), objects.type)
    key = key.replace(".", r"\.")
    found = pc.struct_field(pc.extract_regex(objects, f'[{{,]"{key}":(?P<value>{_PLAIN_VALUE})[,}}]'), [0])
    is_nested = pc.match_substring_regex(objects, r'(?s).\{\s*"' + rf'|"{key}\.' * name.endswith(AND_BELOW))
    return pc.if_else(is_nested, pa.scalar(None, found.type), pc.ascii_trim(found, '"'))


def extract_element_texts(arrays: pa.Array, name: str) -> pa.Array:
    """Return :func:`read_field_text` for each array of JSON texts, such as the events of a span."""
    objects = as_large_string(arrays.flatten())
    texts = extract_field_texts(objects, name)
    lengths = to_numbers(pc.list_value_length(arrays).fill_null(0))
    owners = np.arange(len(arrays)).repeat(lengths)[to_mask(texts.is_valid())]
    offsets = owners.searchsorted(np.arange(len(arrays) + 1))
    lists = pa.LargeListArray.from_arrays(offsets, texts.drop_null(), mask=pa.array(np.diff(offsets) == 0))
    joined = pc.binary_join(lists, pa.scalar(SEPARATOR, texts.type))
    # An empty text stands for an empty string or for an empty array. Only the former is one of the joined values.
    is_doubtful: np.ndarray = np.zeros(len(arrays), bool)
    is_doubtful[owners[to_mask(pc.equal(texts.drop_null(), ""))]] = True
    if not is_doubtful.any():
        return joined
    # Arrow cannot filter lists of string views.
    doubtful = with_elements(arrays, objects).filter(is_doubtful)
    decoded = (list(map(msgspec.json.decode, filter(None, row))) for row in doubtful.to_pylist())
    exact = pa.array([read_field_text(elements, name) for elements in decoded], joined.type)
    return pc.replace_with_mask(joined, is_doubtful, exact)


def _extract_for_engine(objects: pa.Array, names: pa.Array) -> pa.Array | None:
    name = constant_value_of(names)
    if name is None:
        return None
    if pa.types.is_nested(objects.type):
        return extract_element_texts(objects, name)
    return extract_field_texts(as_large_string(objects), name)


DECLARATIONS: Final = (
    Declaration(
        name=FIELD_TEXT,
        signatures=(
            *signatures("object,text -> text", protocol_level=18),
            *signatures("object[],text -> text", is_strict=True, protocol_level=21),
        ),
        row=read_field_text,
        arrow=lambda _types, _result: _extract_for_engine,
        can_raise=False,
    ),
)
