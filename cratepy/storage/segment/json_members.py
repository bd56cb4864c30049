"""Finds the values of keys in an array of JSON objects without parsing them, and writes values as JSON.

The structural characters of all texts are found at once with NumPy, as in Langdale and Lemire, "Parsing Gigabytes of
JSON per Second", 2019. Python runs once for each distinct key, and never for a row.

``find_members`` cuts ``{"a":1,"b":{"c":[2]}}`` into the pieces ``{"a":``, ``1``, ``,"b":{"c":``, ``[2]`` and ``}}``.
Its two values have the paths (a) and (b, c). ``find_flat_strings`` is a faster search for one top-level string.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec
import numpy as np
import orjson
import pyarrow as pa
from numpy.lib.stride_tricks import sliding_window_view

from cratepy.support.records import dataclass
from cratepy.types import lazy_compute as pc
from cratepy.types.fixed_width import from_numpy, view_numbers
from cratepy.types.string_arrays import cut_strings, view_strings

Path = tuple[str, ...]

NULL: Final = pa.scalar("null", pa.string())
_EMPTY, _QUOTE_TEXT, _COMMA_TEXT, _OPEN_TEXT, _CLOSE_TEXT, _TRUE, _FALSE = (
    pa.scalar(text, pa.string()) for text in ("", '"', ",", "[", "]", "true", "false")
)
_QUOTE, _COLON, _COMMA, _OPEN, _CLOSE, _OPEN_ARRAY, _CLOSE_ARRAY = b'":,{}[]'
#: The backslash comes first, because the other escapes contain one.
_ESCAPES: Final = {"\\": "\\\\", '"': '\\"', "\b": "\\b", "\f": "\\f", "\n": "\\n", "\r": "\\r", "\t": "\\t"}
#: Between these magnitudes every JSON library writes a double without an exponent.
_PLAIN_DOUBLE_MIN: Final = 1e-4
_PLAIN_DOUBLE_MAX: Final = 1e15
#: A search reads this much at a time, so that its masks stay in the processor's cache.
_WINDOW_BYTES: Final = 120 * 1024
_SHORT_BYTES: Final = 32


@dataclass(frozen=True, slots=True, kw_only=True)
class Members:
    """An array of JSON objects, cut before and after each member's value that is a scalar or an array.

    The pieces of one text are in turn the characters around the values and the values, so there is an odd number.
    """

    pieces: pa.Array
    #: The index of each text's first piece, followed by the number of pieces.
    first_pieces: np.ndarray
    #: The index of each text's first value, followed by the number of values.
    first_values: np.ndarray
    #: For each value, the index of its text, that of its piece, and that of its path or -1.
    rows: np.ndarray
    value_pieces: np.ndarray
    paths: np.ndarray

    def values(self, chosen: np.ndarray) -> pa.Array:
        """Return the JSON texts of the values with the chosen indexes."""
        return self.pieces.take(from_numpy(self.value_pieces[chosen], pa.int32()))


def find_members(texts: pa.Array, paths: Sequence[Path] = ()) -> Members:
    """Cut objects into pieces, and find which values are at the given paths. No path leads through an array.

    Of a key that an object repeats, only the last occurrence is at its path, as it is for a parser.
    """
    data, offsets = string_buffers(texts)
    places, kinds = _find_structure(data)
    colons = np.flatnonzero(kinds == _COLON)
    is_value = kinds[colons + 1] != _OPEN
    before_values = colons[is_value]
    starts, ends = places[before_values] + 1, places[before_values + 1]
    first_values = starts.searchsorted(offsets)
    numbered: np.ndarray = np.arange(len(texts) + 1, dtype=np.int32)
    rows: np.ndarray = np.repeat(numbered[:-1], np.diff(first_values))
    first_pieces, value_pieces = 2 * first_values + numbered, np.arange(1, 2 * len(rows), 2, dtype=np.int32) + rows
    edges: np.ndarray = np.empty(first_pieces[-1] + 1, np.int32)
    edges[first_pieces], edges[value_pieces], edges[value_pieces + 1] = offsets, starts, ends
    assert (edges[1:] >= edges[:-1]).all(), "each value ends within its text"
    found: np.ndarray = np.full(len(rows), -1, np.int32)
    if paths:
        keys = cut_strings(data, places[colons - 1] + 1, places[colons])
        key_rows: np.ndarray = np.repeat(numbered[:-1], np.diff(places[colons].searchsorted(offsets)))
        depths = _running_balance(kinds == _OPEN, kinds == _CLOSE)[colons]
        found = _number_members(keys, key_rows, depths, paths)[is_value]
    return Members(
        pieces=view_strings(data, edges),
        first_pieces=first_pieces,
        first_values=first_values,
        rows=rows,
        value_pieces=value_pieces,
        paths=found,
    )


def _find_structure(data: bytes) -> tuple[np.ndarray, np.ndarray]:
    """Return the offsets and the characters of the braces, colons and commas outside strings and arrays."""
    if b"\\" in data:
        # Hide escaped quotes without changing any offset. Every remaining quote starts or ends a string.
        data = data.replace(b"\\\\", b"__").replace(b'\\"', b"__")
    characters, is_in_string = np.frombuffer(data, np.uint8), False
    found: list[np.ndarray] = [np.zeros(0, np.int32)]
    for first in range(0, len(data), _WINDOW_BYTES):
        window = characters[first : first + _WINDOW_BYTES]
        # A bracket differs from its brace in one bit.
        folded = window | (_OPEN ^ _OPEN_ARRAY)
        is_wanted = (folded == _OPEN) | (folded == _CLOSE) | (window == _COLON) | (window == _COMMA)
        in_strings = _find_odd_prefixes(window == _QUOTE)
        is_wanted &= in_strings if is_in_string else ~in_strings
        found.append(np.flatnonzero(is_wanted).astype(np.int32) + first)
        is_in_string ^= bool(in_strings[-1])
    places = np.concatenate(found)
    kinds = characters.take(places)
    if (opens := kinds == _OPEN_ARRAY).any():
        closes = kinds == _CLOSE_ARRAY
        kept = np.flatnonzero((_running_balance(opens, closes) == 0) & ~closes)
        return places[kept], kinds[kept]
    return places, kinds


def _find_odd_prefixes(flags: np.ndarray) -> np.ndarray:
    """Return for each flag whether an odd number of the flags up to and including it are set, taking 64 at a time."""
    words: np.ndarray = np.zeros(-(-len(flags) // 64), "<u8")
    packed = np.packbits(flags, bitorder="little")
    words.view(np.uint8)[: len(packed)] = packed
    for shift in (1, 2, 4, 8, 16, 32):
        words ^= words << shift
    words[1:] ^= -np.bitwise_xor.accumulate(words[:-1] >> 63)
    return np.unpackbits(words.view(np.uint8), count=len(flags), bitorder="little").view(bool)


def _running_balance(opens: np.ndarray, closes: np.ndarray) -> np.ndarray:
    """Return for each position how many more have opened than closed, up to and including it."""
    return (opens.view(np.int8) - closes.view(np.int8)).astype(np.int32).cumsum(dtype=np.int32)


def _number_members(keys: pa.Array, rows: np.ndarray, depths: np.ndarray, wanted: Sequence[Path]) -> np.ndarray:
    """Return the index of each member's path among the wanted ones or -1, given its quoted key, row and depth."""
    # The wanted paths are numbered first, and then the objects that lead to them.
    numbers = {path: number for number, path in enumerate(wanted)}
    for path in wanted:
        for length in range(1, len(path)):
            numbers.setdefault(path[:length], len(numbers))
    encoded = keys.dictionary_encode()
    codes = view_numbers(encoded.indices)
    names = msgspec.json.decode(f"[{','.join(encoded.dictionary.to_pylist())}]")
    found: np.ndarray = np.full(len(keys), -1, np.int32)
    paths, parents = list(numbers), np.flatnonzero(depths == 1)
    for depth in range(1, max(map(len, paths), default=0) + 1):
        if depth == 1:
            members, level_paths, level_codes = parents, [(name,) for name in names], codes[parents]
        else:
            level = np.flatnonzero(depths == depth)
            above = found[parents[parents.searchsorted(level) - 1]].astype(np.int64)
            members, parents = level[above >= 0], level
            pairs = from_numpy(above[above >= 0] * len(names) + codes[members], pa.int64()).dictionary_encode()
            level_paths = [
                (*paths[pair // len(names)], names[pair % len(names)]) for pair in pairs.dictionary.to_pylist()
            ]
            level_codes = view_numbers(pairs.indices)
        found[members] = np.array([numbers.get(path, -1) for path in level_paths], np.int32)[level_codes]
        members = members[found[members] >= 0]
        found[members[_find_superseded(rows[members].astype(np.int64) * len(paths) + found[members])]] = -1
    return np.where(found < len(wanted), found, -1)


def _find_superseded(numbers: np.ndarray) -> np.ndarray:
    """Return the positions of the numbers that occur again later."""
    order = numbers.argsort(kind="stable")
    ordered = numbers[order]
    return order[:-1][ordered[1:] == ordered[:-1]]


def find_flat_strings(texts: pa.Array, key: str) -> tuple[pa.Array, np.ndarray]:
    """Return the string that each object has under a top-level key, and the rows for which that needs a parser.

    This is a search for the key's characters, which is several times as fast as parsing. It handles the objects that
    lack the key, and those without nested objects and escapes in which the key has a string.
    """
    data, offsets = string_buffers(texts)
    characters, quoted = np.frombuffer(data, np.uint8), msgspec.json.encode(key)
    if b"\\" in quoted or not key or key[0] in ",:]} ":  # The search could start at the quote that ends a string.
        return pa.nulls(len(texts), pa.string()), np.arange(len(texts))

    def rows_at(places: np.ndarray) -> np.ndarray:
        return offsets.searchsorted(places, side="right") - 1

    after: np.ndarray = _find_all(characters, quoted) + len(quoted)
    after = after[~np.isin(characters.take(after, mode="clip"), (_COMMA, _CLOSE, _CLOSE_ARRAY))]  # These are values.
    rows = rows_at(after)
    needs_parser: np.ndarray = np.zeros(len(texts), bool)
    is_string = (characters.take(after, mode="clip") == _COLON) & (characters.take(after + 1, mode="clip") == _QUOTE)
    is_repeated = rows[1:] == rows[:-1]
    repeated_rows = rows[1:][is_repeated]
    needs_parser[rows[~is_string]] = needs_parser[repeated_rows] = True
    if len(rows) and np.count_nonzero(characters == _OPEN) > len(texts) - texts.null_count:
        braces = np.flatnonzero(characters == _OPEN)
        needs_parser[rows[np.diff(braces.searchsorted(offsets))[rows] != 1]] = True
    if b"\\" in data:
        backslashes = np.flatnonzero(characters[:-1] == ord("\\"))
        needs_parser[np.intersect1d(rows, rows_at(backslashes))] = True
        # These two escapes can spell the key in another way.
        needs_parser[rows_at(backslashes[np.isin(characters[backslashes + 1], tuple(b"u/"))])] = True
    starts, rows = after[~needs_parser[rows]] + 2, rows[~needs_parser[rows]]
    strings = cut_strings(data, starts, _find_next_quotes(characters, starts))
    return scatter(strings, rows, len(texts)), np.flatnonzero(needs_parser)


def _find_all(characters: np.ndarray, wanted: bytes) -> np.ndarray:
    """Return the offsets at which the three or more ``wanted`` bytes occur."""
    end = len(characters) - len(wanted) + 1
    found: list[np.ndarray] = [np.zeros(0, np.intp)]
    for first in range(0, end, _WINDOW_BYTES):
        last = min(first + _WINDOW_BYTES, end)
        is_candidate = characters[first:last] == wanted[0]
        for place in (1, len(wanted) - 2):
            is_candidate &= characters[first + place : last + place] == wanted[place]
        found.append(np.flatnonzero(is_candidate) + first)
    places = np.concatenate(found)
    for place in range(2, len(wanted)):
        places = places[characters[places + place] == wanted[place]]
    return places


def _find_next_quotes(characters: np.ndarray, starts: np.ndarray) -> np.ndarray:
    """Return the offset of the first quote from each ascending start on. Most labels are short, so it looks nearby."""
    inner = int(starts.searchsorted(len(characters) - _SHORT_BYTES, side="right"))
    nearby = characters.take(starts[inner:, None] + np.arange(_SHORT_BYTES), mode="clip")
    if inner:  # Copying whole windows needs no index for each of their characters.
        nearby = np.concatenate([sliding_window_view(characters, _SHORT_BYTES)[starts[:inner]], nearby])
    ends = starts + (nearby == _QUOTE).argmax(axis=1)
    if (characters[ends] != _QUOTE).any():
        quotes = np.flatnonzero(characters == _QUOTE)
        return quotes[quotes.searchsorted(starts)]
    return ends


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
        numbers: np.ndarray = view_numbers(values).astype(np.float64)
    sizes = np.abs(numbers)
    is_plain = ((sizes >= _PLAIN_DOUBLE_MIN) & (sizes < _PLAIN_DOUBLE_MAX)) | (sizes == 0)
    if values.null_count:
        is_plain &= values.is_valid().to_numpy(zero_copy_only=False)
    numbers[~is_plain] = np.nan  # It is written as null.
    data = orjson.dumps(numbers, option=orjson.OPT_SERIALIZE_NUMPY)
    ends: np.ndarray = np.append(np.flatnonzero(np.frombuffer(data, np.uint8) == _COMMA), len(data) - 1)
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


def scatter(values: pa.Array, rows: np.ndarray, count: int) -> pa.Array:
    """Return an array of ``count`` rows that has ``values`` at the ascending ``rows`` and NULL elsewhere."""
    if len(rows) == count:
        return values
    places: np.ndarray = np.full(count, -1, np.int32)
    places[rows] = np.arange(len(rows), dtype=np.int32)
    return values.take(from_numpy(places, pa.int32(), places >= 0))
