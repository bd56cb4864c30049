"""Finds the values of keys in an array of JSON objects without parsing them, and writes values as JSON.

The structural characters of all texts are found at once with NumPy, as in Langdale and Lemire, "Parsing Gigabytes of
JSON per Second", 2019. Python runs once for each distinct key, and never for a row.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec
import numpy as np
import orjson
import pyarrow as pa

from cratepy.records import dataclass
from cratepy.types import lazy_compute as pc
from cratepy.types.fixed_width import from_numpy, view_numbers

Path = tuple[str, ...]

NULL: Final = pa.scalar("null", pa.string())
_EMPTY, _QUOTE_TEXT, _COMMA_TEXT, _OPEN_TEXT, _CLOSE_TEXT, _TRUE, _FALSE = (
    pa.scalar(text, pa.string()) for text in ("", '"', ",", "[", "]", "true", "false")
)
_QUOTE, _COLON, _COMMA, _OPEN, _CLOSE, _OPEN_ARRAY, _CLOSE_ARRAY = b'":,{}[]'
_IS_STRUCTURAL: Final = bytes(byte in b'":,{}[]' for byte in range(256))
#: The backslash comes first, because the other escapes contain one.
_ESCAPES: Final = {"\\": "\\\\", '"': '\\"', "\b": "\\b", "\f": "\\f", "\n": "\\n", "\r": "\\r", "\t": "\\t"}
#: Between these magnitudes every JSON library writes a double without an exponent.
_PLAIN_DOUBLE_MIN: Final = 1e-4
_PLAIN_DOUBLE_MAX: Final = 1e15


@dataclass(frozen=True, slots=True, kw_only=True)
class Members:
    """The occurrences of some paths in an array of JSON objects, in the order of the text."""

    #: The characters of all texts, and the offset of each text followed by the end of the last.
    data: bytes
    offsets: np.ndarray
    #: For each occurrence, the index of its text, the index of its path, and the offsets of its value in ``data``.
    rows: np.ndarray
    paths: np.ndarray
    starts: np.ndarray
    ends: np.ndarray

    def values(self) -> pa.Array:
        """Return the JSON text of each occurrence."""
        return cut_strings(self.data, self.starts, self.ends)


def find_members(texts: pa.Array, paths: Sequence[Path]) -> Members:
    """Return where the objects have a scalar or an array at one of the paths. No path leads through an array.

    Of a key that an object repeats, only the last occurrence counts, as it does for a parser.
    """
    data, offsets = string_buffers(texts)
    places, kinds, key_starts, key_ends = _find_structure(data)
    colons = np.flatnonzero(kinds == _COLON)
    depths = np.cumsum((kinds == _OPEN).view(np.int8) - (kinds == _CLOSE).view(np.int8), dtype=np.int32)
    assert not np.append(0, depths)[places.searchsorted(offsets)].any(), "each object ends where its text ends"
    rows = np.repeat(np.arange(len(texts), dtype=np.int32), np.diff(places[colons].searchsorted(offsets)))
    # The paths are numbered first, and then the objects that lead to them.
    numbers = {path: number for number, path in enumerate(paths)}
    for path in paths:
        for length in range(1, len(path)):
            numbers.setdefault(path[:length], len(numbers))
    found = _number_members(cut_strings(data, key_starts, key_ends), rows, depths[colons], numbers)
    known = np.flatnonzero((found >= 0) & (found < len(paths)) & (kinds[colons + 1] != _OPEN))
    colons = colons[known]
    starts, ends = places[colons] + 1, places[colons + 1]
    return Members(data=data, offsets=offsets, rows=rows[known], paths=found[known], starts=starts, ends=ends)


def _find_structure(data: bytes) -> tuple[np.ndarray, ...]:
    """Return the offsets and the characters of the braces, colons and commas outside strings and arrays.

    Also return where the key before each such colon starts and ends, with its quotes.
    """
    if b"\\" in data:
        data = data.replace(b"\\\\", b"__").replace(b'\\"', b"__")
    places = np.flatnonzero(np.frombuffer(data.translate(_IS_STRUCTURAL), bool))
    kinds = np.frombuffer(data, np.uint8)[places]
    is_quote = kinds == _QUOTE
    is_hidden = np.logical_xor.accumulate(is_quote) | is_quote
    quotes, quotes_so_far = places[np.flatnonzero(is_quote)], np.cumsum(is_quote, dtype=np.int32)
    if b"[" in data:
        opens, closes = (kinds == _OPEN_ARRAY) & ~is_hidden, (kinds == _CLOSE_ARRAY) & ~is_hidden
        is_hidden |= (np.cumsum(opens.view(np.int8) - closes.view(np.int8), dtype=np.int32) != 0) | closes
    kept = np.flatnonzero(~is_hidden)
    kinds = kinds[kept]
    before = quotes_so_far[kept[np.flatnonzero(kinds == _COLON)]]
    return places[kept], kinds, quotes[before - 2], quotes[before - 1] + 1


def _number_members(keys: pa.Array, rows: np.ndarray, depths: np.ndarray, numbers: dict[Path, int]) -> np.ndarray:
    """Return the number of each member's path, or -1 if it has none, given each member's quoted key, row and depth."""
    encoded = keys.dictionary_encode()
    codes = view_numbers(encoded.indices)
    names = msgspec.json.decode(f"[{','.join(encoded.dictionary.to_pylist())}]")
    found: np.ndarray = np.full(len(keys), -1, np.int32)
    paths, parents = list(numbers), np.flatnonzero(depths == 1)
    for depth in range(1, max(map(len, paths), default=0) + 1):
        if depth == 1:
            members, own, own_codes = parents, [(name,) for name in names], codes[parents]
        else:
            level = np.flatnonzero(depths == depth)
            above = found[parents[parents.searchsorted(level) - 1]].astype(np.int64)
            members, parents = level[above >= 0], level
            pairs = from_numpy(above[above >= 0] * len(names) + codes[members], pa.int64()).dictionary_encode()
            own = [(*paths[pair // len(names)], names[pair % len(names)]) for pair in pairs.dictionary.to_pylist()]
            own_codes = view_numbers(pairs.indices)
        found[members] = np.array([numbers.get(path, -1) for path in own], np.int32)[own_codes]
        members = members[found[members] >= 0]
        found[members[_find_superseded(rows[members].astype(np.int64) * len(paths) + found[members])]] = -1
    return found


def _find_superseded(numbers: np.ndarray) -> np.ndarray:
    """Return the positions of the numbers that occur again later."""
    order = numbers.argsort(kind="stable")
    ordered = numbers[order]
    return order[:-1][ordered[1:] == ordered[:-1]]


def find_flat_strings(texts: pa.Array, key: str) -> tuple[pa.Array, np.ndarray]:
    """Return the string that each object has under a top-level key, and the rows for which that needs a parser.

    This is a search for the key's characters, which is several times as fast as parsing. It settles the objects that
    lack the key, and those without nested objects and escapes in which the key has a string.
    """
    data, offsets = string_buffers(texts)
    characters, quoted = np.frombuffer(data, np.uint8), msgspec.json.encode(key)
    if b"\\" in quoted or not key or key[0] in ",:]} ":  # The search could start at the quote that ends a string.
        return pa.nulls(len(texts), pa.string()), np.arange(len(texts))

    def rows_at(places: np.ndarray) -> np.ndarray:
        return offsets.searchsorted(places, side="right") - 1

    after = _find_all(characters, quoted) + len(quoted)
    after = after[~np.isin(characters.take(after, mode="clip"), (_COMMA, _CLOSE, _CLOSE_ARRAY))]  # These are values.
    rows = rows_at(after)
    is_unsettled: np.ndarray = np.zeros(len(texts), bool)
    is_string = (characters.take(after, mode="clip") == _COLON) & (characters.take(after + 1, mode="clip") == _QUOTE)
    is_unsettled[rows[~is_string]] = is_unsettled[rows[1:][rows[1:] == rows[:-1]]] = True
    if len(rows):
        braces = np.flatnonzero(characters == _OPEN)
        is_unsettled[rows[np.diff(braces.searchsorted(offsets))[rows] != 1]] = True
    if b"\\" in data:
        backslashes = np.flatnonzero(characters[:-1] == ord("\\"))
        is_unsettled[np.intersect1d(rows, rows_at(backslashes))] = True
        # These two escapes can spell the key in another way.
        is_unsettled[rows_at(backslashes[np.isin(characters[backslashes + 1], tuple(b"u/"))])] = True
    starts, rows = after[~is_unsettled[rows]] + 2, rows[~is_unsettled[rows]]
    quotes = np.flatnonzero(characters == _QUOTE) if len(rows) else starts
    strings = cut_strings(data, starts, quotes[quotes.searchsorted(starts)])
    return scatter(strings, rows, len(texts)), np.flatnonzero(is_unsettled)


def _find_all(characters: np.ndarray, wanted: bytes) -> np.ndarray:
    """Return the offsets at which the three or more ``wanted`` bytes occur."""
    count = max(len(characters) - len(wanted) + 1, 0)
    is_candidate = characters[:count] == wanted[0]
    for place in (1, len(wanted) - 2):
        is_candidate &= characters[place : place + count] == wanted[place]
    places = np.flatnonzero(is_candidate)
    for place in range(2, len(wanted)):
        places = places[characters[places + place] == wanted[place]]
    return places


# --- writing values --------------------------------------------------------------------------------------------------


def format_json(values: pa.Array) -> pa.Array:
    """Return the JSON text of each boolean, integer, timestamp, float, string or list of them.

    The texts are part of the segment format. A float whose text would differ between libraries gets ``null``.
    """
    kind = values.type
    if pa.types.is_list(kind):
        elements = pc.binary_join(pa.ListArray.from_arrays(values.offsets, format_json(values.values)), _COMMA_TEXT)
        texts = pc.binary_join_element_wise(_OPEN_TEXT, elements, _CLOSE_TEXT, _EMPTY)
        texts = pc.if_else(values.is_valid(), texts, NULL)
    elif pa.types.is_floating(kind):
        texts = _format_floats(values)
    elif pa.types.is_boolean(kind):
        texts = pc.if_else(values, _TRUE, _FALSE)
    elif kind == pa.string():
        data, _ = string_buffers(values)
        for character, escape in _ESCAPES.items():
            if character.encode() in data:
                values = pc.replace_substring(values, character, escape)
        texts = pc.binary_join_element_wise(_QUOTE_TEXT, values, _QUOTE_TEXT, _EMPTY)
    else:
        texts = (values.view(pa.int64()) if pa.types.is_timestamp(kind) else values).cast(pa.string())
    return texts.fill_null(NULL) if texts.null_count else texts


def _format_floats(values: pa.Array) -> pa.Array:
    """Return the shortest decimal text that identifies each float as a double, with a digit after the point."""
    if not len(values):
        return pa.nulls(0, pa.string())
    with np.errstate(invalid="ignore"):  # The bits under a NULL may be a signalling NaN.
        numbers = view_numbers(values).astype(np.float64)
    sizes = np.abs(numbers)
    is_plain = ((sizes >= _PLAIN_DOUBLE_MIN) & (sizes < _PLAIN_DOUBLE_MAX)) | (sizes == 0)
    if values.null_count:
        is_plain &= values.is_valid().to_numpy(zero_copy_only=False)
    numbers[~is_plain] = np.nan  # It is written as null.
    data = orjson.dumps(numbers, option=orjson.OPT_SERIALIZE_NUMPY)
    ends = np.append(np.flatnonzero(np.frombuffer(data, np.uint8) == _COMMA), len(data) - 1)
    return cut_strings(data, np.append(0, ends[:-1]) + 1, ends)


# --- arrays of strings -----------------------------------------------------------------------------------------------


def string_buffers(texts: pa.Array) -> tuple[bytes, np.ndarray]:
    """Return the characters of the strings, and the offset of each followed by the end. A NULL has no characters."""
    if not len(texts):
        return b"", np.zeros(1, np.int32)
    _, offsets, data = texts.buffers()
    edges = np.frombuffer(offsets, np.int32, len(texts) + 1, 4 * texts.offset)
    if texts.null_count and np.diff(edges)[texts.is_null().to_numpy(zero_copy_only=False)].any():
        return string_buffers(texts.fill_null(_EMPTY))
    first, last = int(edges[0]), int(edges[-1])
    return b"" if first == last else data.slice(first, last - first).to_pybytes(), edges - first


def view_strings(data: bytes | pa.Buffer, offsets: np.ndarray) -> pa.Array:
    """Return the strings between consecutive offsets, without copying them."""
    buffers = [None, pa.py_buffer(np.ascontiguousarray(offsets, np.int32)), pa.py_buffer(data)]
    return pa.Array.from_buffers(pa.string(), len(offsets) - 1, buffers)


def cut_strings(data: bytes, starts: np.ndarray, ends: np.ndarray) -> pa.Array:
    """Return the strings in the ascending ranges of ``data``, which must not overlap."""
    offsets: np.ndarray = np.zeros(2 * len(starts) + 1, np.int32)
    offsets[1::2], offsets[2::2] = starts, ends
    return view_strings(data, offsets).take(from_numpy(np.arange(1, len(offsets), 2, dtype=np.int32), pa.int32()))


def scatter(values: pa.Array, rows: np.ndarray, count: int) -> pa.Array:
    """Return an array of ``count`` rows that has ``values`` at the ascending ``rows`` and NULL elsewhere."""
    if len(rows) == count:
        return values
    places: np.ndarray = np.full(count, -1, np.int32)
    places[rows] = np.arange(len(rows), dtype=np.int32)
    return values.take(from_numpy(places, pa.int32(), places >= 0))
