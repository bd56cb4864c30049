"""Reads a segment's ``filters`` file, which says in which blocks a value may be.

Each value of a block is reduced to a *fingerprint*: its hash, scaled to a range that is some hundred times the number
of the block's values. The filter of a column is one ascending list for up to 64 blocks::

    fingerprint · number of blocks + position of the block

The entries of one value are therefore adjacent, and a probe reads one page for all the blocks. The list is stored as
compressed differences, like a Golomb-coded set. That takes about 2 + log2(1 / p) bits for a value, where p is the share
of the other blocks that a probe fails to rule out. Deleted rows are included. See
docs/architecture/indexes.md#how-a-scan-chooses-its-rows.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from functools import cached_property
from typing import Any, Final, NamedTuple

import msgspec
import numpy as np
import xxhash

from cratepy.model.catalog.full_text import subcolumn_path
from cratepy.resources.work_budget import spend_work
from cratepy.storage.io.hashing import splitmix64
from cratepy.storage.operations import ColumnRange
from cratepy.storage.segment.blocks import Layout
from cratepy.storage.segment.directory_pages import NumberList, Page, PagedList, PageFile
from cratepy.storage.segment.stored_blocks import StoredBlock
from cratepy.storage.segment.word_filters import WordFilter, WordPlaces, hash_listed_words
from cratepy.support.decoders import make_msgpack_decoder
from cratepy.types.data_types import TEXT, TypeKind

#: A filter is asked about this many values of an IN list, and one more for each so many rows that it could rule out.
#: For a longer list, comparing the rows is faster.
FILTER_PROBES_MIN: Final = 32
FILTER_ROWS_PER_PROBE: Final = 256
#: What a filter has hashed: the strings or the integers of a column, or the scalars in the texts of an object column,
#: or only the strings among those.
STRINGS: Final = "strings"
INTEGERS: Final = "integers"
MEMBERS: Final = "members"
MEMBER_STRINGS: Final = "member_strings"
OBJECT_FILTERS: Final = (MEMBERS, MEMBER_STRINGS)
#: The kinds whose values are equal only if their stored strings are.
STRING_KINDS: Final = frozenset({TypeKind.TEXT, TypeKind.UUID, TypeKind.IP})
#: The bits of a hash that its fingerprint is made from.
HASH_BITS: Final = 32
_INTEGER_LIMIT: Final = 2**63
#: A decoded list of pages takes about this many times its bytes.
_DECODED_BYTES: Final = 12
#: The rough time in nanoseconds for looking up one value in a cached page.
_PROBE_NS: Final = 4_000


class Filter(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The filter of one column in some blocks. ``page`` has its list."""

    kind: str
    #: The ascending indexes of the blocks.
    blocks: list[int]
    #: Fingerprints are below this number, which is at most 2³².
    fingerprints: int
    page: Page


class FilterContents(msgspec.Struct, frozen=True, omit_defaults=True):
    """The contents of a ``filters`` file. Readers ignore other keys, and filters of other kinds."""

    #: The filters of each column, sub-column and object column, by source. A block is in at most one of a source's.
    filters: dict[str, list[Filter]]
    #: The filters of words, in the order of their blocks.
    words: list[WordFilter] = []
    #: By source, the blocks that need no filter of values, because each of their strings is one of those words.
    single_words: dict[str, list[int]] = {}


class _UsableFilter(NamedTuple):
    """A filter, and those of its blocks for which it knows all values of the wanted column or key."""

    filter: Filter
    blocks: set[int]


#: Created at import, because msgspec crashes if two threads first inspect a type concurrently.
_decode_contents: Final = make_msgpack_decoder(FilterContents).decode
_decode_list: Final = make_msgpack_decoder(PagedList).decode


class BlockFilters:
    """The filters of one segment. Its methods raise SegmentDamaged. Thread-safe."""

    def __init__(self, file: PageFile, blocks: Sequence[StoredBlock]) -> None:
        self._file, self._blocks = file, blocks

    @cached_property
    def _contents(self) -> FilterContents:
        contents: FilterContents = _decode_contents(self._file.read_contents())
        return contents

    @property
    def by_source(self) -> dict[str, list[Filter]]:
        """The filters of values."""
        return self._contents.filters

    @cached_property
    def word_filters(self) -> dict[int, WordFilter]:
        """The filter of words of each block that has one, by the index of the block."""
        return {index: word_filter for word_filter in self._contents.words for index in word_filter.blocks}

    def find_words(self, word_filter: WordFilter, hashes: Sequence[int]) -> WordPlaces:
        """Return where the blocks of a filter may have all the words with these hashes."""
        return WordPlaces(word_filter, self._file.read(word_filter.page, self._unpack_list), hashes)

    def narrow(self, among: Sequence[int], wanted: ColumnRange, layout: Layout) -> Sequence[int]:
        """Return the indexes in ``among`` without those of the blocks that have none of a range's listed values."""
        values: Collection[Any]
        if wanted.members:
            values = {value for _, value in wanted.members}
            usable = self._find_member_filters(wanted)
        else:
            values = wanted.values
            usable = self._find_filters(wanted.source, layout)
        absent = self._find_absent_words(among, wanted)
        for value_filter, covered in usable:
            asked = covered.intersection(among)
            if self._pays_to_probe(asked, len(values)) and (hashes := _hash_values(values, value_filter.kind)):
                absent |= self._find_absent(value_filter, asked, hashes)
        return [index for index in among if index not in absent] if absent else among

    def covers(self, index: int, source: str, layout: Layout) -> bool:
        """Return True if a filter can rule out values of a column in a block."""
        if index in self._contents.single_words.get(source, ()):
            return True
        return any(index in usable.blocks for usable in self._find_filters(source, layout))

    def _pays_to_probe(self, asked: set[int], values: int) -> bool:
        """Return False without blocks, and for an IN list so long that comparing their rows is faster."""
        rows = sum([self._blocks[index].row_count for index in asked])
        return bool(asked) and values <= FILTER_PROBES_MIN + rows // FILTER_ROWS_PER_PROBE

    def _find_absent_words(self, among: Sequence[int], wanted: ColumnRange) -> set[int]:
        """Return the blocks whose strings are single words, none of which is a listed value."""
        values: Collection[Any] = wanted.values
        absent = set(self._contents.single_words.get(wanted.source, ())).intersection(among)
        if not self._pays_to_probe(absent, len(values)) or set(map(type, values)) != {str}:
            return set()
        for word_hash in hash_listed_words([value for value in values if value.isascii() and value.isalnum()]):
            for word_filter in self._contents.words:
                if asked := absent.intersection(word_filter.blocks):
                    places = self.find_words(word_filter, [word_hash])
                    absent -= {index for index in asked if places.get_slices(index, wanted.source)}
        return absent

    def _find_filters(self, source: str, layout: Layout) -> Iterator[_UsableFilter]:
        """Yield the filters that hold a column's values as a scan reads them now."""
        subcolumn = layout.subcolumns.get(source)
        kind = layout.types.get(source) if subcolumn is None else subcolumn.type
        if kind is None:
            return
        # After a widening, the column has other values than those that were hashed.
        filter_kind = INTEGERS if kind.is_integer else STRINGS if kind.kind in STRING_KINDS else None
        for value_filter in self.by_source.get(source, ()):
            if value_filter.kind == filter_kind:
                yield _UsableFilter(value_filter, set(value_filter.blocks))
        if subcolumn is not None and not subcolumn.is_field and (kind == TEXT or kind.is_integer):
            # The filter of the whole object has the key's values too, unless the key has a chunk of its own.
            chunk = subcolumn_path(subcolumn.base, *subcolumn.path)
            for value_filter in self.by_source.get(subcolumn.base, ()):
                if value_filter.kind == MEMBERS:
                    blocks = {index for index in value_filter.blocks if not self._blocks[index].has(chunk)}
                    yield _UsableFilter(value_filter, blocks)

    def _find_member_filters(self, wanted: ColumnRange) -> Iterator[_UsableFilter]:
        """Yield the filters of an object column, for the blocks in which none of the wanted keys has a chunk."""
        keys = {key for key, _ in wanted.members}
        for value_filter in self.by_source.get(wanted.source, ()):
            if value_filter.kind in OBJECT_FILTERS:
                blocks = {index for index in value_filter.blocks if not any(map(self._blocks[index].has, keys))}
                yield _UsableFilter(value_filter, blocks)

    def _find_absent(self, value_filter: Filter, asked: set[int], hashes: Sequence[int]) -> set[int]:
        """Remove from the ``asked`` blocks those that have the fingerprint of a hash, and return the rest."""
        entries = self._file.read(value_filter.page, self._unpack_list)
        block_count = len(value_filter.blocks)
        for value_hash in hashes:
            spend_work(_PROBE_NS)
            fingerprint = (value_hash >> HASH_BITS) * value_filter.fingerprints >> HASH_BITS
            first = fingerprint * block_count
            present = [value_filter.blocks[entry - first] for entry in entries.between(first, first + block_count)]
            asked.difference_update(present)
            if not asked:
                break
        return asked

    def _unpack_list(self, data: memoryview) -> tuple[NumberList, int]:
        return NumberList(self._file, _decode_list(data)), _DECODED_BYTES * len(data)


def hash_integers(values: np.ndarray) -> np.ndarray:
    """Return the hash of each signed integer (uint64), which does not depend on its width."""
    return splitmix64(values.astype(np.int64, copy=False).view(np.uint64))


def _hash_values(values: Collection[Any], kind: str) -> list[int] | None:
    """Return the hashes that a filter of this kind has for SQL values, or None if it cannot tell."""
    types = set(map(type, values))
    if types == {int} and kind == INTEGERS:
        numbers = np.array([value for value in values if -_INTEGER_LIMIT <= value < _INTEGER_LIMIT], np.int64)
        hashes: list[int] = hash_integers(numbers).tolist()
        return hashes
    if types == {int} and kind == MEMBERS:
        # The filter of an object has hashed numbers as they are written, and JSON has two spellings of the integer 0.
        values = [*map(str, values), *(["-0"] if 0 in values else [])]
    elif types != {str} or kind == INTEGERS:
        return None
    return [xxhash.xxh3_64_intdigest(value.encode(errors="surrogatepass")) for value in values]
