"""Splits the arrays and objects in a column of JSON texts into their members, and puts members together again.

NumPy finds the quotes, brackets and commas of all rows at once, so the shapes of the documents do not matter.
``{"a": 1, "b": [2]}`` and ``[3]`` have the three members ``"a": 1``, ``"b": [2]`` and ``3``, in the rows 0, 0 and 1.

The texts must be valid, and written as ``jsonb`` or :func:`cratepy.types.json_columns.rewrite` writes them. That module
also explains what NULL and the empty string mean here.

A *kernel* computes an SQL function for a whole array, and the *row function* does so for one value.
"""

from __future__ import annotations

from functools import cached_property
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.types import lazy_compute as pc
from cratepy.types.json_columns import ARRAY, AS_JSONB, OBJECT, UNSURE, kinds_of, rewrite, unquote
from cratepy.types.string_arrays import (
    change_rows,
    concatenate,
    cut_strings,
    find_rows,
    null_rows,
    string_bytes,
    take_strings,
    view_strings,
)

#: A kernel follows documents and paths to this depth, and leaves deeper ones to the row function.
JSON_KERNEL_DEPTH_MAX: Final = 32

_QUOTE, _COMMA, _SPACE, _BACKSLASH, _OPENING, _CLOSING = b'", \\{}'
_DEPTH_STEPS: Final[np.ndarray] = np.zeros(256, np.int8)
_DEPTH_STEPS[list(b"[{]}")] = 1, 1, -1, -1


class Members:
    """The top-level members of all rows, in order. A scalar has none."""

    def __init__(self, texts: pa.Array) -> None:
        self.kinds = kinds_of(texts)
        self._data, self._row_offsets = string_bytes(texts.fill_null("") if texts.null_count else texts)
        data = self._data
        # Hide the escaped backslashes and quotes, so that each remaining quote opens or closes a string.
        if (data == _BACKSLASH).any():
            data = np.frombuffer(data.tobytes().replace(b"\\\\", b"__").replace(b'\\"', b"__"), np.uint8)
        folded = data | 0x20  # This turns square brackets into braces.
        #: The positions of all quotes, commas and brackets, which are called *marks*.
        self._marks = np.flatnonzero((data == _QUOTE) | (data == _COMMA) | (folded == _OPENING) | (folded == _CLOSING))
        characters = data.take(self._marks)
        self._is_quote = characters == _QUOTE
        # A mark after an odd number of quotes is part of a string. The others give the structure and its depth.
        is_in_string = np.logical_xor.accumulate(self._is_quote) | self._is_quote
        outside = np.flatnonzero(~is_in_string)
        steps = _DEPTH_STEPS.take(characters.take(outside))
        depths = steps.cumsum(dtype=np.int32)
        # A member lies between two neighbours among a row's own brackets and commas.
        # The depth is 1 after its opening bracket and its commas, and 0 after its closing bracket.
        # In ``[1,[2,3]]``, the marks have the depths 1 1 2 2 1 0. The first two and the last one are the row's own.
        outermost = np.flatnonzero(depths == (steps >= 0))
        edges = outside.take(outermost)
        positions = self._marks.take(edges)
        # A member follows each of them, except for a closing bracket and the opening of an empty container.
        leading = np.flatnonzero((steps.take(outermost[:-1]) >= 0) & (np.diff(positions) > 1))
        self._leading_marks = edges.take(leading)
        self._starts, self._ends = self._skip_space(positions.take(leading) + 1), positions.take(leading + 1)
        #: The index of each row's first member, and then the number of all members.
        self.offsets: np.ndarray = np.asarray(np.searchsorted(self._starts, self._row_offsets))
        self.counts: np.ndarray = np.diff(self.offsets)
        too_deep = self._marks.take(outside[depths > JSON_KERNEL_DEPTH_MAX])
        #: The rows that are nested deeper than a kernel follows.
        self.deep_rows: np.ndarray = np.searchsorted(self._row_offsets, too_deep, side="right") - 1

    @cached_property
    def rows(self) -> np.ndarray:
        """The row of each member."""
        return np.repeat(np.arange(len(self.counts)), self.counts)

    @cached_property
    def has_key(self) -> np.ndarray:
        """Whether each member belongs to an object."""
        return np.repeat(self.kinds == OBJECT, self.counts)

    @cached_property
    def items(self) -> pa.Array:
        """The whole text of each member."""
        return cut_strings(self._data.data, self._starts, self._ends)

    @cached_property
    def keys(self) -> pa.Array:
        """The key of each member in its quotes, or the empty string for an element of an array."""
        return cut_strings(self._data.data, self._starts, self._key_ends)

    @cached_property
    def values(self) -> pa.Array:
        """The value of each member."""
        return cut_strings(self._data.data, self._value_starts, self._ends)

    def find_keys(self, keys: pa.Array) -> np.ndarray:
        """Return the index of the member that has each row's quoted key, or -1."""
        distinct = keys.dictionary_encode("encode")
        codes = pc.index_in(self.keys, distinct.dictionary).fill_null(-1).to_numpy()
        matches = np.flatnonzero(codes == distinct.indices.to_numpy().take(self.rows))
        found = np.full(len(self.counts), -1)
        found[self.rows[matches]] = matches
        return found

    def find_elements(self, indexes: np.ndarray | int) -> np.ndarray:
        """Return the index of the member at each row's array index, or -1. A negative one counts from the end."""
        wanted = np.where(indexes < 0, indexes + self.counts, indexes)
        return np.where((self.kinds == ARRAY) & (wanted >= 0) & (wanted < self.counts), self.offsets[:-1] + wanted, -1)

    def pick(self, found: np.ndarray) -> pa.Array:
        """Return the value of one member for each row, given the result of a ``find_`` method."""
        return self._keep_unsure(take_strings(self.values, found, found >= 0).fill_null(""))

    def replace_values(self, indexes: np.ndarray, values: pa.Array) -> pa.Array:
        """Return the rows with other values for the members at these ascending indexes."""
        starts, ends = self._value_starts[indexes], self._ends[indexes]
        filled = values.fill_null("")
        # Alternate the bytes between the old values with the new values, and move each row's offset by their growth.
        kept = cut_strings(self._data.data, np.append(0, ends), np.append(starts, len(self._data)))
        data, _ = string_bytes(concatenate(kept, pa.concat_arrays([filled, pa.array([""], pa.string())])))
        growth: np.ndarray = np.append(0, (np.diff(string_bytes(filled)[1]) - (ends - starts)).cumsum())
        texts = view_strings(data.data, self._row_offsets + growth[np.searchsorted(indexes, self.offsets)])
        return null_rows(self._keep_unsure(texts), self.rows[indexes[find_rows(values.is_null())]])

    def _keep_unsure(self, texts: pa.Array) -> pa.Array:
        return null_rows(texts, np.flatnonzero(self.kinds == UNSURE))

    def _skip_space(self, positions: np.ndarray) -> np.ndarray:
        skipped: np.ndarray = positions + (self._data.take(positions) == _SPACE)
        return skipped

    @cached_property
    def _key_ends(self) -> np.ndarray:
        closing = self._leading_marks + 2 * self.has_key
        # The closing quote is the second mark after the comma, unless the key itself contains marks.
        if len(odd := np.flatnonzero(self.has_key & ~self._is_quote.take(closing))):
            quotes = np.flatnonzero(self._is_quote)
            closing[odd] = quotes[np.searchsorted(quotes, closing[odd])]
        return np.where(self.has_key, self._marks.take(closing) + 1, self._starts)

    @cached_property
    def _value_starts(self) -> np.ndarray:
        return self._skip_space(self._key_ends + self.has_key)


def assemble(kinds: np.ndarray, rows: np.ndarray, items: pa.Array, *, is_jsonb: bool = True) -> pa.Array:
    """Return a container of each kind, with the texts of its members. ``rows`` ascends. Any other kind gives NULL."""
    offsets: np.ndarray = np.append(0, np.bincount(rows, minlength=len(kinds)).cumsum()).astype(np.int32)
    inner = pc.binary_join(pa.ListArray.from_arrays(offsets, items), ", " if is_jsonb else ",")
    brackets = pa.array(list("[{]}"), pa.string())
    is_object = kinds == OBJECT
    openings = take_strings(brackets, is_object, kinds >= ARRAY)
    closings = take_strings(brackets, is_object + 2)
    return concatenate(openings, inner, closings)


def sort_members(rows: np.ndarray, keys: pa.Array) -> np.ndarray:
    """Return the indexes of members by row and in the order of ``jsonb``. Of a repeated key, only the last is kept."""
    distinct = keys.dictionary_encode()
    names, codes = unquote(distinct.dictionary), distinct.indices.to_numpy()
    table = pa.record_batch([pc.binary_length(names), names], ["length", "name"])
    ranks = np.argsort(pc.sort_indices(table, [("length", "ascending"), ("name", "ascending")]).to_numpy())
    # ``jsonb`` sorts keys by length and then by bytes. One integer combines a member's row and the rank of its key.
    places = rows * len(names) + ranks.take(codes)
    order = np.argsort(places, kind="stable")
    is_kept = np.diff(places.take(order), append=-1) != 0
    if names.null_count:  # The elements of arrays have no key, and are all kept.
        is_kept |= codes.take(order) == find_rows(names.is_null())[0]
    kept: np.ndarray = order[is_kept]
    return kept


def parse_jsonb_column(texts: pa.Array) -> pa.Array:
    """Return the canonical ``jsonb`` of any texts."""
    return to_jsonb(rewrite(null_rows(texts, find_rows(pc.equal(texts, ""))), AS_JSONB))


def to_jsonb(texts: pa.Array) -> pa.Array:
    """Sort the keys at all depths, and put a space after each comma and colon."""
    return change_rows(texts, np.flatnonzero(kinds_of(texts) >= ARRAY), _sort_containers)


def _sort_containers(texts: pa.Array) -> pa.Array:
    members = Members(texts)
    if len(members.deep_rows):
        return to_jsonb(null_rows(texts, members.deep_rows))
    rows, items = members.rows, to_jsonb(members.values)
    if members.has_key.any():
        order = sort_members(rows, members.keys)
        colons = ": " if members.has_key.all() else take_strings(pa.array(["", ": "], pa.string()), members.has_key)
        rows, items = rows.take(order), concatenate(members.keys, items, separator=colons).take(order)
    return assemble(members.kinds, rows, items)
