"""Lists the texts that a search sees in an Arrow array: its strings, and the scalars within its lists and its JSON.

``{"a": "x", "b": [1e3, true, null]}`` has the texts ``x``, ``1000.0`` and ``true``. Numbers get one spelling, however
they were written, and keys and NULLs have no text.

``list_texts`` flattens an array into ``Texts``. If those are JSON, ``list_json_scalars`` extracts their scalars. It
avoids parsing each document: NumPy finds all quotes, and what is not quoted is punctuation or a *bare* value.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from itertools import pairwise
from typing import Final, NamedTuple

import msgspec
import numpy as np
import pyarrow as pa

from cratepy.functions.analysis.tokenizers import COLORS, ESCAPE
from cratepy.functions.kernel_utils import to_mask
from cratepy.types import lazy_compute as pc
from cratepy.types.string_arrays import cut_strings, take_strings, view_strings

#: Texts are handled in pieces of about this size, so that their masks stay in the processor's cache.
_PIECE_BYTES: Final = 512 * 1024
_QUOTE, _COLON, _BACKSLASH, _SPACE = b'":\\ '
_IS_IN_BARE_VALUE: Final = np.array([byte > _SPACE and byte not in b'":,{}[]' for byte in range(256)])


class Texts(NamedTuple):
    """Some strings without NULLs, each of which belongs to a row."""

    data: bytes
    #: Where each string starts in ``data``, followed by the length of that.
    offsets: np.ndarray
    rows: np.ndarray

    @property
    def characters(self) -> np.ndarray:
        return np.frombuffer(self.data, np.uint8)

    @property
    def strings(self) -> pa.Array:
        return view_strings(self.data, self.offsets)

    def locate(self, places: np.ndarray) -> np.ndarray:
        """Return the index of the string that has each of these bytes."""
        return np.asarray(self.offsets.searchsorted(places, side="right")) - 1

    def keep(self, mask: np.ndarray) -> Texts:
        """Return the strings for which a mask is true."""
        return self if mask.all() else make_texts(take_strings(self.strings, np.flatnonzero(mask)), self.rows[mask])

    def shorten_colors(self) -> Texts:
        """Replace each of a terminal's changes of color with one escape character."""
        if ESCAPE.encode() not in self.data:
            return self
        return make_texts(pc.replace_substring_regex(self.strings, COLORS, ESCAPE), self.rows)


def make_texts(strings: pa.Array, rows: np.ndarray) -> Texts:
    """Copy an array of the type ``string`` or ``large_string`` that has no NULLs."""
    offsets = _read_offsets(strings)
    first, end = int(offsets[0]), int(offsets[-1])
    return Texts(strings.buffers()[2][first:end].to_pybytes() if first < end else b"", offsets - first, rows)


def _read_offsets(strings: pa.Array) -> np.ndarray:
    if not len(strings):
        return np.zeros(1, np.int64)
    width = 8 if strings.type == pa.large_string() else 4
    return np.frombuffer(strings.buffers()[1], f"i{width}", len(strings) + 1, width * strings.offset).astype(np.int64)


def list_texts(values: pa.Array) -> Iterator[Texts]:
    """Yield the texts of strings, numbers, timestamps, booleans or lists of them, in pieces."""
    rows: np.ndarray = np.arange(len(values))
    while pa.types.is_list(values.type):
        rows, values = rows.repeat(values.value_lengths().fill_null(0).to_numpy()), values.flatten()
    if values.type == pa.string_view():
        values = values.cast(pa.large_string())
    if values.null_count:
        rows, values = rows[to_mask(values.is_valid())], values.drop_null()
    if not len(values):
        return
    if pa.types.is_floating(values.type):
        values = _format_floats(values)
    elif values.type not in (pa.string(), pa.large_string()):
        values = (values.view(pa.int64()) if pa.types.is_timestamp(values.type) else values).cast(pa.string())
    offsets = _read_offsets(values)
    cuts = np.asarray(offsets.searchsorted(np.arange(offsets[0], offsets[-1], _PIECE_BYTES))).tolist()
    for first, end in pairwise(sorted({0, *cuts, len(values)})):
        yield make_texts(values[first:end], rows[first:end])


def _format_floats(values: pa.Array) -> pa.Array:
    listed = msgspec.json.encode(values.to_numpy().tolist())
    return pc.split_pattern(pa.array([listed[1:-1]], pa.string()), ",").flatten()


def find_runs(flags: np.ndarray, offsets: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return the starts and the ends of the runs of true flags. No run goes on past one of the offsets."""
    goes_on: np.ndarray = np.zeros(len(flags) + 1, bool)
    np.logical_and(flags[1:], flags[:-1], out=goes_on[1:-1])
    goes_on[offsets] = False
    return np.flatnonzero(flags > goes_on[:-1]), np.flatnonzero(flags > goes_on[1:]) + 1


def list_json_scalars(documents: Texts) -> Iterator[Texts]:
    """Yield the texts of the scalars at any depth of some valid JSON texts, in no order."""
    data = documents.data
    has_escapes = b"\\" in data
    # Escaped quotes are hidden without moving any byte, so the remaining quotes alternately open and close a string.
    masked = data.replace(b"\\\\", b"__").replace(b'\\"', b"__") if has_escapes else data
    quotes = np.flatnonzero(np.frombuffer(masked, np.uint8) == _QUOTE)
    starts: np.ndarray = quotes[::2] + 1
    ends = quotes[1::2]
    # The structure is what is left without the characters of strings: {"":"","":5}.
    between = cut_strings(data, np.append(0, ends), np.append(starts, len(data)))
    structure = make_texts(between, np.arange(len(between)))
    # A string is a key if the part of the structure that follows it has a colon.
    is_value: np.ndarray = np.ones(len(starts), bool)
    is_value[structure.locate(np.flatnonzero(structure.characters == _COLON)) - 1] = False
    strings = cut_strings(data, starts[is_value], ends[is_value])
    texts = make_texts(strings, documents.rows[documents.locate(starts[is_value])])
    yield from _unescape(texts) if has_escapes else (texts,)
    # In the structure, each document starts earlier by the length of all strings before it.
    removed = np.append(0, np.cumsum(ends - starts))[ends.searchsorted(documents.offsets)]
    yield from _list_bare_values(Texts(structure.data, documents.offsets - removed, documents.rows))


def _unescape(texts: Texts) -> Iterator[Texts]:
    """Yield the strings that the characters between JSON's quotes stand for."""
    is_escaped: np.ndarray = np.zeros(len(texts.rows), bool)
    is_escaped[texts.locate(np.flatnonzero(texts.characters == _BACKSLASH))] = True
    yield texts.keep(~is_escaped)
    if is_escaped.any():
        escaped = texts.keep(is_escaped)
        listed = '["' + '","'.join(escaped.strings.to_pylist()) + '"]'
        try:
            decoded = msgspec.json.decode(listed)
        except msgspec.DecodeError:  # Half of a surrogate pair must not keep a segment from being written.
            decoded = [text.encode(errors="replace") for text in json.loads(listed, strict=False)]
        yield make_texts(pa.array(decoded, pa.string()), escaped.rows)


def _list_bare_values(documents: Texts) -> Iterator[Texts]:
    """Yield the numbers and booleans of JSON texts whose strings are all empty."""
    starts, ends = find_runs(_IS_IN_BARE_VALUE.take(documents.characters), documents.offsets)
    is_known = documents.characters[starts] != ord("n")
    starts, ends = starts[is_known], ends[is_known]
    if not len(starts):
        return
    values = make_texts(cut_strings(documents.data, starts, ends), documents.rows[documents.locate(starts)])
    characters = values.characters
    is_float: np.ndarray = np.zeros(len(starts), bool)
    # Setting the bit of a space, 0x20, turns "E" into "e".
    is_float[values.locate(np.flatnonzero((characters == ord(".")) | (characters | _SPACE == ord("e"))))] = True
    is_float &= documents.characters[starts] <= ord("9")  # "true" and "false" have an e too.
    others = values.keep(~is_float)
    yield make_texts(pc.replace_substring(others.strings, "-0", "0"), others.rows) if b"-0" in others.data else others
    if is_float.any():
        floats = values.keep(is_float)
        yield make_texts(_format_floats(floats.strings.cast(pa.float64())), floats.rows)
