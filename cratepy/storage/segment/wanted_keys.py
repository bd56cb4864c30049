"""Turns ids that are looked up into the key values that segments are searched by.

A *key* is a tuple with an int for each number in the id and a string for each other value. A generated id is its prefix
and its counter. An id that no key spells exactly, such as ``07`` for a number, has no key and belongs to no row.

The id of a composite key is the Base64 of the number of values, and then each value's length and text. The bytes
``2, 1, "a", 2, "42"`` are the key ``("a", 42)``. ``parse_key`` decodes one id, and ``WantedIds.keys`` many.
"""

from __future__ import annotations

import binascii
from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from functools import cached_property
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.model.cluster.routing import composite_ids, vint
from cratepy.storage.chunks.dictionary_arrays import expand, is_dictionary
from cratepy.storage.io.hashing import hash_array, hash_id, stored_hashes
from cratepy.storage.io.integer_strings import parse_canonical_integers
from cratepy.storage.rows.ids import IdArray
from cratepy.storage.segment.generated_ids import split_id, split_ids
from cratepy.storage.segment.key_recipes import KeyPart, KeyRecipe, has_key_columns, part_texts
from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import TypeKind
from cratepy.types.fixed_width import view_numbers
from cratepy.types.temporal import TICKS_PER_DAY

type Key = tuple[Any, ...]
#: One value of many keys: int64 numbers, or strings in an Arrow array that may be a dictionary array.
type KeyValues = Any

#: The *shape* of an id has one of these letters for each of its values, or it is ``GENERATED``.
_NUMBER, _TEXT = "n", "t"
GENERATED: Final = "generated"
#: Fewer ids than this are parsed one by one, which is faster than the array operations.
_ARRAY_IDS_MIN: Final = 128
#: The length of -2⁶³.
_NUMBER_CHARS_MAX: Final = 20
_WORD: Final = (1 << 64) - 1
#: An odd multiplier whose product with a word has well mixed high bits: 2⁶⁴ divided by the golden ratio.
_MULTIPLIER: Final = 0x9E3779B97F4A7C15


def shape_of(recipe: KeyRecipe) -> str:
    """Return the shape of the ids that a recipe makes. The empty recipe stands for generated ids."""
    return "".join(_NUMBER if part.is_number else _TEXT for part in recipe) or GENERATED


def key_values(part: KeyPart, column: pa.Array) -> KeyValues:
    """Return the values that a stored key column without NULLs contributes to keys."""
    if not part.is_number:
        return column if part.kind == TypeKind.TEXT else part_texts(part, column)
    numbers: np.ndarray = view_numbers(column).astype(np.int64, copy=False)
    return numbers * TICKS_PER_DAY if part.kind == TypeKind.DATE else numbers


def hash_key(key: Key) -> int:
    """Return a 64-bit hash of a key, of which the high bits are the better ones. It is never stored."""
    mixed = 0
    for value in key:
        mixed = (mixed + (value if type(value) is int else hash_id(value))) * _MULTIPLIER & _WORD
    return mixed


def hash_keys(columns: Sequence[KeyValues]) -> np.ndarray:
    """Return :func:`hash_key` of each row (uint64)."""
    mixed: np.ndarray = np.zeros(len(columns[0]), np.uint64)
    for column in columns:
        mixed += column.view(np.uint64) if isinstance(column, np.ndarray) else _hash_texts(column)
        mixed *= np.uint64(_MULTIPLIER)
    return mixed


def hash_weight(part: int, parts: int) -> int:
    """Return the factor with which the number at an index enters the hash of a key of so many values."""
    return pow(_MULTIPLIER, parts - part, 1 << 64)


def _hash_texts(texts: pa.Array) -> np.ndarray:
    if is_dictionary(texts):
        return _hash_texts(texts.dictionary).take(view_numbers(texts.indices))
    return hash_array(texts)


# --- one id ----------------------------------------------------------------------------------------------------------


def parse_key(row_id: str, shape: str) -> Key | None:
    """Return the key of an id, or None if no key of this shape has exactly that id."""
    if shape == _TEXT:
        return (row_id,)
    if shape == GENERATED:
        return split_id(row_id)
    try:
        return (_parse_number(row_id),) if shape == _NUMBER else _parse_composite(row_id, shape)
    except ValueError, IndexError:
        return None


def _parse_number(text: str) -> int:
    """Return the 64-bit integer that has exactly this text. Raises ValueError."""
    if len(text) > _NUMBER_CHARS_MAX or str(number := int(text)) != text or not -(1 << 63) <= number < 1 << 63:
        raise ValueError(text)
    return number


def _parse_composite(row_id: str, shape: str) -> Key:
    """Return the key of the id of several key columns. Raises ValueError or IndexError if it is not canonical."""
    data = binascii.a2b_base64(row_id)
    count, at = (data[0], 1) if data[0] < 0x80 else _read_long_vint(data, 0)
    key: list[Any] = []
    for letter in shape:
        length = data[at]
        at += 1
        if length >= 0x80:
            length, at = _read_long_vint(data, at - 1)
        text = data[at : at + length].decode()
        key.append(text if letter == _TEXT else _parse_number(text))
        at += length
    if count != len(shape) or at != len(data) or binascii.b2a_base64(data, newline=False).decode() != row_id:
        raise ValueError(row_id)
    return tuple(key)


def _read_long_vint(data: bytes, at: int) -> tuple[int, int]:
    """Return a variable-length integer of at most five bytes and the position after it. Raises ValueError."""
    number = 0
    for place, byte in enumerate(data[at : at + 5]):
        number |= (byte & 0x7F) << 7 * place
        if byte < 0x80:
            break
    if not data.startswith(canonical := vint(number), at):
        raise ValueError("the integer is too long or has leading zeros")
    return number, at + len(canonical)


# --- many ids --------------------------------------------------------------------------------------------------------


class KeyBatch:
    """The keys of many ids, by column. Ids that have no key are left out."""

    def __init__(self, columns: Sequence[KeyValues], positions: np.ndarray | None = None) -> None:
        self.columns = columns
        self.count = len(columns[0]) if columns else 0
        #: The position of each key's id among all ids.
        self.positions = np.arange(self.count) if positions is None else positions
        self._bounds: dict[int, tuple[Any, Any]] = {}
        self._ranks: dict[int, tuple[list[str], np.ndarray]] = {}

    def bounds(self, part: int) -> tuple[Any, Any]:
        """Return the minimum and the maximum of a column. The batch must not be empty."""
        if part not in self._bounds:
            column = self.columns[part]
            if isinstance(column, np.ndarray):
                self._bounds[part] = int(column.min()), int(column.max())
            else:
                found = pc.min_max(column)
                self._bounds[part] = found["min"].as_py(), found["max"].as_py()
        return self._bounds[part]

    def are_at_least(self, part: int, bound: Any) -> np.ndarray:
        """Return a mask of the keys whose value in a column is not below the bound."""
        values = self.columns[part]
        if not isinstance(values, np.ndarray):
            ordered, values = self._rank_texts(part)
            bound = bisect_left(ordered, bound)
        return np.asarray(values >= bound)

    def are_at_most(self, part: int, bound: Any) -> np.ndarray:
        """Return a mask of the keys whose value in a column is not above the bound."""
        values = self.columns[part]
        if not isinstance(values, np.ndarray):
            ordered, values = self._rank_texts(part)
            bound = bisect_right(ordered, bound) - 1
        return np.asarray(values <= bound)

    def _rank_texts(self, part: int) -> tuple[list[str], np.ndarray]:
        """Return the sorted strings of a column, and the place of each key's string among them."""
        if part not in self._ranks:
            order: np.ndarray = view_numbers(pc.sort_indices(self.columns[part])).view(np.int64)
            ranks: np.ndarray = np.empty(self.count, np.int64)
            ranks[order] = np.arange(self.count)
            self._ranks[part] = self._arrays[part].take(order).tolist(), ranks
        return self._ranks[part]

    @cached_property
    def _arrays(self) -> list[np.ndarray]:
        return [
            column if isinstance(column, np.ndarray) else column.to_numpy(zero_copy_only=False)
            for column in self.columns
        ]

    @cached_property
    def hashes(self) -> np.ndarray:
        return hash_keys(self.columns)

    @cached_property
    def prefix_hashes(self) -> np.ndarray:
        """Return the hashes of the distinct prefixes of generated ids."""
        return hash_array(self.columns[0].unique())

    def values_at(self, chosen: np.ndarray) -> list[list[Any]]:
        """Return the values of the chosen keys as a Python list for each column."""
        return [column.take(chosen).tolist() for column in self._arrays]


class WantedIds:
    """Ids that are looked up together. What segments need to know about them is computed once, when it is needed.

    ``rows`` may be the rows whose ids these are, made by ``recipe``. Their key columns then save decoding the ids.
    """

    def __init__(self, ids: IdArray, rows: pa.RecordBatch | None = None, recipe: KeyRecipe = ()) -> None:
        self.ids = ids
        self._rows, self._recipe = rows, recipe
        self._keys: dict[str, KeyBatch] = {}

    @cached_property
    def sorted_hashes(self) -> tuple[np.ndarray, np.ndarray]:
        """Return the ids' stored hashes in ascending order, and the position of each among the ids."""
        hashes = stored_hashes(self.ids.hashes)
        order = np.argsort(hashes)
        return hashes[order], order

    def keys(self, shape: str) -> KeyBatch:
        """Return the keys of those ids that have this shape."""
        if shape not in self._keys:
            columns = self._keys_in_rows(shape) or _parse_all(self.ids, shape)
            self._keys[shape] = _parse_each(self.ids.texts, shape) if columns is None else KeyBatch(columns)
        return self._keys[shape]

    def _keys_in_rows(self, shape: str) -> list[KeyValues] | None:
        rows, recipe = self._rows, self._recipe
        if rows is None or len(recipe) < 2 or shape != shape_of(recipe) or not has_key_columns(rows.schema, recipe):
            return None
        columns = [rows.column(part.source) for part in recipe]
        return None if any(column.null_count for column in columns) else list(map(key_values, recipe, columns))


def _parse_each(ids: Sequence[str], shape: str) -> KeyBatch:
    found = [(position, key) for position, row_id in enumerate(ids) if (key := parse_key(row_id, shape))]
    if not found:
        return KeyBatch(())
    positions, keys = zip(*found, strict=True)
    columns = [
        np.array(values, np.int64) if type(values[0]) is int else pa.array(values, pa.string())
        for values in zip(*keys, strict=True)
    ]
    return KeyBatch(columns, np.array(positions))


def _parse_all(ids: IdArray, shape: str) -> list[KeyValues] | None:
    """Parse the ids with array operations. Return None if they are few, or if any of them is unusual."""
    if shape == _TEXT:
        return [ids.array]
    if len(ids) < _ARRAY_IDS_MIN:
        return None
    if shape == GENERATED:
        split = split_ids(ids.array)
        return None if split is None else [expand(split.prefix_array), split.counters]
    texts = [ids.array] if shape == _NUMBER else _split_composites(ids.array, len(shape))
    if texts is None:
        return None
    columns = [
        text if letter == _TEXT else parse_canonical_integers(text) for letter, text in zip(shape, texts, strict=True)
    ]
    return None if any(column is None for column in columns) else columns


def _split_composites(ids: pa.StringArray, count: int) -> list[pa.StringArray] | None:
    """Return the ``count`` texts in each id, or None if an id is malformed or has a text of 16 kB or more."""
    offsets = np.frombuffer(ids.buffers()[1], np.int32, len(ids) + 1, 4 * ids.offset)
    characters = ids.buffers()[2].slice(offsets[0], offsets[-1] - offsets[0]).to_pybytes()
    offsets = offsets - offsets[0]
    if (offsets % 4).any() or not characters:
        return None
    try:
        # Without the padding between them, one call decodes all ids.
        decoded = binascii.a2b_base64(characters.replace(b"=", b"A"), strict_mode=True)
        data, edges = np.frombuffer(decoded, np.uint8), offsets.astype(np.int64) // 4 * 3
        at, texts = edges[:-1] + len(vint(count)), []
        for _ in range(count):
            # A length takes two bytes if the high bit of its first byte is set.
            first, second = (data.take(at + place, mode="clip").astype(np.int64) for place in (0, 1))
            starts = at + 1 + (first >> 7)
            at = starts + (first & 0x7F) + (first >> 7) * (second << 7)
            if (at > edges[1:]).any():
                return None
            # Every other string of this array is a value, and the rest are the bytes between them.
            cuts = pa.py_buffer(np.stack([starts, at], axis=1).astype(np.int32).ravel())
            pieces = pa.Array.from_buffers(pa.binary(), 2 * len(ids) - 1, [None, cuts, pa.py_buffer(decoded)])
            texts.append(pieces.take(np.arange(0, len(pieces), 2)).cast(pa.string()))
    except ValueError:  # The characters are not Base64, or a value is not UTF-8.
        return None
    return texts if composite_ids(texts, None).equals(ids) else None
