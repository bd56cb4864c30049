"""Finds the rows of a block in which a column contains a search term, skipping rows that word filters rule out.

A word filter tells in which *slices* (ranges of a block's rows) a word may occur. If it answers ``0b0100`` for
``timeout``, only the third slice is searched. Start at ``TermFinder.find_rows``.

A dictionary is tested once for each entry. An object that is stored as a shape and sub-columns is tested in those
parts. Masks have a flag for each stored row, including the deleted ones.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.functions.analysis.search_terms import SearchTerm
from cratepy.functions.analysis.term_tests import holds_json, match_values
from cratepy.functions.kernel_utils import to_mask, to_numbers
from cratepy.model.catalog.subcolumns import split_path
from cratepy.storage.buffer.buffered_segment import BufferedBlock, SearchableSegment
from cratepy.storage.chunks.decoding import read_dictionary_array
from cratepy.storage.chunks.dictionary_arrays import expand, is_dictionary
from cratepy.storage.chunks.encoding import Encoding
from cratepy.storage.read.scanning import LiveBlock
from cratepy.storage.segment.blocks import Layout
from cratepy.storage.segment.json_members import NULL, find_members
from cratepy.storage.segment.object_shapes import SHAPES_SUFFIX
from cratepy.storage.segment.stored_blocks import SegmentDamaged, StoredBlock
from cratepy.storage.segment.word_filters import ALL_SLICES, WordPlaces, hash_listed_words, list_searched_subcolumns
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import stored_type
from cratepy.types.data_types import TEXT, innermost

#: The words of one term that are looked up in a filter of words. In a cold partition, each may cost a request.
WORD_FILTER_PROBES_MAX: Final = 4
#: Packed strings are unpacked in part, and not cached, for a range of at most one in this many rows.
_RANGE_PARTS: Final = 4


class TermFinder:
    """Looks for one term during one scan, and asks each filter of words only once."""

    def __init__(self, term: SearchTerm) -> None:
        self._term = term
        self._hashes = hash_listed_words(term.ascii_words[:WORD_FILTER_PROBES_MAX])
        #: By the key of a segment and the first block of a filter.
        self._places: dict[tuple[object, int], WordPlaces] = {}

    def find_slices(self, live: SearchableSegment, index: int, source: str, layout: Layout) -> int:
        """Return a bit for each slice of a block in which a column may have the term. Raises SegmentDamaged."""
        stored = live.segment.blocks[index]
        if not isinstance(stored, StoredBlock) or (places := self._ask_filter(live, index)) is None:
            return ALL_SLICES
        names = _list_chunks(stored, source, layout)
        if names is None:
            key = layout.subcolumns.get(source)
            if key is None or stored.has(source) or innermost(key.type) != TEXT:
                return ALL_SLICES
            # A text without a chunk of its own is made of scalars of its object, which may lie in several chunks.
            return self.find_slices(live, index, key.base, layout)
        return places.get_slices(index, *names)

    def find_rows(self, block: LiveBlock, source: str, among: np.ndarray, *, uses_filters: bool) -> np.ndarray:
        """Return a mask of the rows in which a column has the term. Only the live rows in ``among`` are tested."""
        stored, is_json = block.stored, holds_json(block.layout.type_of(source))
        try:
            if isinstance(stored, StoredBlock) and (names := _list_chunks(stored, source, block.layout)) is not None:
                places = self._ask_filter(block.live, block.index) if uses_filters else None
                return self._search_chunks(block, names, among, places, is_json=is_json)
        except SegmentDamaged as error:
            raise block.fail_as_corrupt(error) from error
        found = np.zeros_like(among)
        found[among] = match_values(_read_column(block, source, np.flatnonzero(among)), self._term, is_json=is_json)
        return found

    def _search_chunks(
        self, block: LiveBlock, names: Sequence[str], among: np.ndarray, places: WordPlaces | None, *, is_json: bool
    ) -> np.ndarray:
        """Search the chunk of a column, or the shapes of an object and then its sub-columns."""
        stored, found = block.stored, np.zeros_like(among)
        assert isinstance(stored, StoredBlock)
        for name in names:
            slices = ALL_SLICES if places is None else places.get_slices(block.index, name)
            if not slices:
                continue
            if not len(rows := np.flatnonzero(among & ~found & mask_slices(block.live, block.index, slices))):
                continue
            is_first = name == names[0]
            rows = rows[match_values(_read_chunk(stored, name, rows), self._term, is_json=is_json and is_first)]
            if len(rows) and not is_first:
                # A sub-column of doubles has 5.0 where the object has 5, which then is still in the shape.
                rows = rows[_mask_cut_values(_read_chunk(stored, names[0], rows), name)]
            found[rows] = True
        return found

    def _ask_filter(self, live: SearchableSegment, index: int) -> WordPlaces | None:
        filters = live.segment.filters
        if filters is None or not self._hashes or (word_filter := filters.word_filters.get(index)) is None:
            return None
        key = live.segment.key, word_filter.first_block
        if key not in self._places:
            self._places[key] = filters.find_words(word_filter, self._hashes)
        return self._places[key]


def mask_slices(live: SearchableSegment, index: int, slices: int) -> np.ndarray:
    """Return a mask of the rows of a block that are in some slices of its filter of words."""
    filters, count = live.segment.filters, live.segment.blocks[index].row_count
    mask: np.ndarray = np.ones(count, bool)
    if filters is not None and slices != ALL_SLICES:
        size = filters.word_filters[index].slice_rows
        for number, first in enumerate(range(0, count, size)):
            mask[first : first + size] = slices >> number & 1
    return mask


def _list_chunks(block: StoredBlock, source: str, layout: Layout) -> list[str] | None:
    """Return the names of the chunks that have a column's values, or None if a scan has to compute the values."""
    if not block.has(source):
        return None if source in layout.subcolumns or source in layout.missing else []
    if block.has(source + SHAPES_SUFFIX):
        return [source + SHAPES_SUFFIX, *list_searched_subcolumns(block, source)]
    return [source] if block.schema.field(source).type == stored_type(layout.type_of(source)) else None


def _mask_cut_values(shapes: pa.Array, source: str) -> np.ndarray:
    """Return a mask of the shapes that take a value from a sub-column. They have no NULLs, and may be a dictionary."""
    if is_dictionary(shapes):
        return _mask_cut_values(shapes.dictionary, source).take(to_numbers(shapes.indices))
    members = find_members(shapes, [split_path(source)[1]])
    chosen = np.flatnonzero(members.paths >= 0)
    mask: np.ndarray = np.zeros(len(shapes), bool)
    mask[members.rows[chosen]] = to_mask(pc.equal(members.values(chosen), NULL))
    return mask


def _read_chunk(block: StoredBlock, name: str, rows: np.ndarray) -> pa.Array:
    """Return some ascending rows of a chunk. A dictionary is kept unless it has more entries than there are rows."""
    chunk, first, end = block.chunk_metadata(name), int(rows[0]), int(rows[-1]) + 1
    assert chunk is not None
    values: pa.Array
    if chunk.encoding is Encoding.DICTIONARY and block.has_valid_utf8:
        kind = block.schema.field(name).type
        values = read_dictionary_array(chunk, block.chunk_bytes(name), block.row_count, kind)[first:end]
    elif (end - first) * _RANGE_PARTS <= block.row_count and (read_range := block.open_strings(name)) is not None:
        values = read_range(first, end)
    else:
        values = block.values(name, None)[first:end]
    values = values if len(values) == len(rows) else values.take(rows - first)
    return expand(values) if is_dictionary(values) and len(values.dictionary) > len(rows) else values


def _read_column(block: LiveBlock, source: str, rows: np.ndarray) -> pa.Array:
    """Return some ascending stored rows of a column. The strings of the write buffer are not encoded for that."""
    stored = block.stored
    if isinstance(stored, BufferedBlock) and (read_range := stored.open_strings(source)) is not None:
        values = read_range(int(rows[0]), int(rows[-1]) + 1)
        return values if len(values) == len(rows) else values.take(rows - rows[0])
    positions = None if len(rows) == block.row_count else block.live_positions(rows)
    if (codes := block.codes(source)) is None or codes.count > len(rows):
        return block.column(source, positions)
    numbers = codes.numbers if positions is None else codes.numbers[positions]
    return pa.DictionaryArray.from_arrays(numbers, codes.with_numbers(np.arange(codes.count)).decode(), safe=False)
