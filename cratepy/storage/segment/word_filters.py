"""Reads word filters, which tell a search in which chunks and *slices* (ranges of a block's rows) a word may occur.

A word is here a run of ASCII letters and digits in any case, so the format depends on no version of Unicode. The list
has the form of the filters of values (:mod:`cratepy.storage.segment.block_filters`), but serves all columns at once.
One page therefore answers a search of the whole record. See docs/architecture/search.md#searching-for-words.

A filter is a sorted list of ``fingerprint * slice count + slice``, each with a chunk's number. A *fingerprint* is a
shortened hash of a word. With 10 slices, the entries 70 and 73 place fingerprint 7 in slices 0 and 3.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import reduce
from operator import or_
from typing import Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy.functions.analysis.scalar_texts import Texts, find_runs, make_texts
from cratepy.functions.analysis.search_terms import ASCII_SPELLINGS
from cratepy.resources.work_budget import spend_work
from cratepy.storage.io.hashing import splitmix64
from cratepy.storage.segment.directory_pages import NumberList, Page
from cratepy.storage.segment.object_shapes import stored_subcolumns
from cratepy.storage.segment.stored_blocks import StoredBlock
from cratepy.types import lazy_compute as pc

WORD_HASH_BITS: Final = 32
#: The slices of a block in which a word may be if no filter knows better.
ALL_SLICES: Final = -1
_LOWER_CASE: Final = np.uint64(0x2020202020202020)
_MULTIPLIER: Final = np.uint64(0x9E3779B97F4A7C15)
#: A word is hashed in steps: its first bytes, and then others from its end backwards.
_STEP_BYTES: Final = 8
_HASHED_BYTES_MAX: Final = 64
_DIGITS, _LETTERS = 10, 26
#: The rough time in nanoseconds for looking up one word in a cached page, and for each entry that it has.
_PROBE_NS: Final = 20_000
_ENTRY_NS: Final = 500


class WordFilter(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The filter of the words of some adjacent blocks. ``page`` has its list."""

    first_block: int
    block_count: int
    slice_rows: int
    #: The slice numbers reserved for each block, even if it is shorter.
    block_slices: int
    #: The number of each chunk whose words are listed, by its name.
    chunks: dict[str, int]
    #: Fingerprints are below this number, which is at most 2³².
    fingerprints: int
    page: Page

    @property
    def blocks(self) -> range:
        return range(self.first_block, self.first_block + self.block_count)


class WordPlaces:
    """The slices and chunks in which some words may be, for the blocks of one filter."""

    def __init__(self, word_filter: WordFilter, entries: NumberList, hashes: Sequence[int]) -> None:
        """Look the words up. There is at least one."""
        self._filter = word_filter
        slice_count = word_filter.block_count * word_filter.block_slices
        #: For each word, its slices as bits, by the index of a block and the number of a chunk.
        self._words: list[dict[tuple[int, int], int]] = []
        for word_hash in hashes:
            first = (word_hash * word_filter.fingerprints >> WORD_HASH_BITS) * slice_count
            slices: dict[tuple[int, int], int] = {}
            self._words.append(slices)
            for numbers, chunks in entries.read_between(first, first + slice_count):
                spend_work(_PROBE_NS + _ENTRY_NS * len(numbers))
                for number, chunk in zip(numbers.tolist(), chunks.tolist(), strict=True):
                    block, in_block = divmod(number - first, word_filter.block_slices)
                    key = word_filter.first_block + block, chunk
                    slices[key] = slices.get(key, 0) | 1 << in_block
            if not slices:
                break

    def get_slices(self, block: int, *chunks: str) -> int:
        """Return a bit for each slice of a block that may contain all the words, each in any of the chunks."""
        numbers, found = self._filter.chunks, ALL_SLICES
        if not all(name in numbers for name in chunks):
            return ALL_SLICES
        for slices in self._words:
            found &= reduce(or_, [slices.get((block, numbers[name]), 0) for name in chunks], 0)
        return found


def list_searched_subcolumns(block: StoredBlock, source: str) -> list[str]:
    """Return the stored sub-columns of an object column, without those whose values are always in its shapes too."""
    return [name for name in stored_subcolumns(block, source) if _is_plain(block.schema.field(name).type)]


def _is_plain(kind: pa.DataType) -> bool:
    kind = kind.value_type if pa.types.is_list(kind) else kind
    is_number = pa.types.is_integer(kind) or pa.types.is_floating(kind) or pa.types.is_timestamp(kind)
    return bool(is_number or kind in (pa.string(), pa.bool_()))


def mask_word_bytes(characters: np.ndarray) -> np.ndarray:
    """Return a mask of the bytes that are ASCII letters or digits."""
    mask: np.ndarray = ((characters | 0x20) - ord("a") < _LETTERS) | (characters - ord("0") < _DIGITS)
    return mask


def hash_words(texts: Texts) -> np.ndarray:
    """Return the hash of each word of some texts (uint32)."""
    texts = texts.shorten_colors()
    for letter, plain in () if texts.data.isascii() else ASCII_SPELLINGS.items():
        if letter.encode() in texts.data:
            texts = make_texts(pc.replace_substring(texts.strings, letter, plain), texts.rows)
    starts, ends = find_runs(mask_word_bytes(texts.characters), texts.offsets)
    padded = texts.data + bytes(_STEP_BYTES)
    at_each_byte: np.ndarray = np.ndarray((len(texts.data),), "<u8", padded, strides=(1,))
    lengths: np.ndarray = ends - starts
    beyond_word = (8 * np.maximum(_STEP_BYTES - lengths, 0)).view(np.uint64)
    mixed = ((at_each_byte[starts] | _LOWER_CASE) << beyond_word) + lengths.view(np.uint64) * _MULTIPLIER
    long = np.flatnonzero(lengths > _STEP_BYTES)
    for taken in range(_STEP_BYTES, _HASHED_BYTES_MAX, _STEP_BYTES):
        if not len(long):
            break
        mixed[long] = splitmix64(mixed[long]) ^ (at_each_byte[ends[long] - taken] | _LOWER_CASE)
        long = long[lengths[long] > taken + _STEP_BYTES]
    return (splitmix64(mixed) >> np.uint64(WORD_HASH_BITS)).astype(np.uint32)


def hash_listed_words(words: Sequence[str]) -> list[int]:
    """Return the hash of each of some words."""
    data = " ".join(words).encode()
    hashes: list[int] = hash_words(Texts(data, np.array([0, len(data)]), np.arange(1))).tolist()
    return hashes
