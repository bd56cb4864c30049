"""Converts between label sets and their JSON texts with Arrow's kernels, without a Python object for each series.

The text of a label set is compact and sorted, such as ``{"a":"1","b":"2"}``. Python sees only the strings that need an
escape.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from cratepy.functions.promql.labels import EMPTY, FEW_SERIES, Labels, find_dicts, remember, to_dicts
from cratepy.types.string_arrays import string_offsets

_SPACE, _QUOTE, _BACKSLASH = b' "\\'
#: With more names than this, most series lack most labels, and Python only visits those that they have.
_DENSE_NAMES_MAX: Final = 40
#: The series and the bytes of their values that are printed at once, which bound the intermediate strings.
_SLICE_SERIES: Final = 8_192
_SLICE_BYTES: Final = 2**20
#: The escapes that could be mistaken for the end of a string, and the characters that JSON never has unescaped.
_PLACEHOLDERS: Final = (("\\\\", "\x01"), ('\\"', "\x02"))


def print_label_sets(labels: Labels) -> pa.Array:
    """Return the JSON text of each label set, as string views."""
    return remember(labels, "texts", lambda: _print_label_sets(labels), lambda texts: texts.get_total_buffer_size())


def _print_label_sets(labels: Labels) -> pa.Array:
    if labels.count <= FEW_SERIES or not 0 < len(labels.columns) <= _DENSE_NAMES_MAX:
        return pa.array(
            [msgspec.json.encode(label_set).decode() for label_set in find_dicts(labels) or to_dicts(labels)],
            pa.string_view(),
        )
    parts = []
    size_bytes = sum(int(ends[-1] - ends[0]) for ends in map(string_offsets, labels.columns.values()))
    step = min(_SLICE_SERIES, 1 + labels.count * _SLICE_BYTES // max(size_bytes, 1))
    for start in range(0, labels.count, step):
        columns = {name: labels.columns[name].slice(start, step) for name in sorted(labels.columns)}
        pieces: list[pa.Array | str] = ["{"]
        for name, values in columns.items():
            pair = (f'{msgspec.json.encode(name).decode()}:"', escape_strings(values), '",')
            if np.diff(string_offsets(values)).all():
                pieces += pair  # Every series has this label, which is usual.
            else:
                pieces.append(pc.if_else(pc.equal(values, EMPTY), EMPTY, join_strings(*pair)))
        parts.append(join_strings(pc.ascii_rtrim(join_strings(*pieces), ","), "}").cast(pa.string_view()))
    return pa.concat_arrays(parts)


def split_label_sets(texts: pa.Array) -> tuple[pa.Array, pa.Array]:
    """Return the name and the value of every label in the JSON texts of some label sets."""
    texts = texts.cast(pa.string())
    has_escapes = bool((_view_characters(texts) == _BACKSLASH).any())
    for escape, placeholder in _PLACEHOLDERS if has_escapes else ():
        texts = pc.replace_substring(texts, escape, placeholder)
    # Without the last brace, each label is four parts: what precedes its name, the name, a colon and the value.
    inner = pc.binary_slice(texts.filter(pc.not_equal(texts, "{}")).view(pa.binary()), 0, -2).view(pa.string())
    parts = pc.split_pattern(inner, '"').flatten()
    names, values = (parts.take(pa.array(np.arange(first, len(parts), 4))) for first in (1, 3))
    if not has_escapes:
        return names, values
    return _replace_matching(names, r"[\\\x01\x02]", _unescape), _replace_matching(values, r"[\\\x01\x02]", _unescape)


def escape_strings(values: pa.Array) -> pa.Array:
    """Return strings as they are written between the quotes of JSON."""
    if values.type == pa.string():  # Compiling the pattern takes longer than looking at the characters.
        found = _view_characters(values)
        if not ((found < _SPACE) | (found == _QUOTE) | (found == _BACKSLASH)).any():
            return values
    return _replace_matching(values, r'["\\\x00-\x1f]', lambda text: msgspec.json.encode(text).decode()[1:-1])


def join_strings(*parts: pa.Array | str) -> pa.Array:
    """Return for each row the concatenation of its strings and of the constants."""
    return pc.binary_join_element_wise(*parts, EMPTY)


def _view_characters(texts: pa.Array) -> np.ndarray:
    """Return the bytes of all strings of an ordinary string array."""
    if not len(texts) or (offsets := string_offsets(texts))[0] == offsets[-1]:
        return np.zeros(0, np.uint8)
    return np.frombuffer(texts.buffers()[2], np.uint8)[offsets[0] : offsets[-1]]


def _unescape(text: str) -> str:
    for escape, placeholder in _PLACEHOLDERS:
        text = text.replace(placeholder, escape)
    decoded: str = msgspec.json.decode(f'"{text}"')
    return decoded


def _replace_matching(values: pa.Array, pattern: str, convert: Callable[[str], str]) -> pa.Array:
    """Convert the strings in which the pattern occurs, each distinct one once."""
    matches = pc.match_substring_regex(values, pattern)
    if not matches.true_count:
        return values
    found = values.filter(matches).dictionary_encode()
    converted = pa.array(list(map(convert, found.dictionary.to_pylist())), pa.string())
    return pc.replace_with_mask(values, matches, converted.take(found.indices))
