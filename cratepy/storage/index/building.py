"""Sorts the entries of an index into sections, each as large as the node can sort in memory.

An *entry* is a key and the position of its row. A key has a *part* for each indexed column, and a value is stored as
*words* of 64 bits (``keys``). Each part is first replaced by *ranks*, which are integers that sort as its values do::

    texts        pear  fig  pear  apple
    ranks        2     1    2     0
    positions    3 1 0 2                  the rows in the order of their ranks

Texts whose last words are left out are *cut*. A search may then find a few rows too many.

Texts are never compared as such. The distinct ones are sorted by one word after the other, and only until the words
tell nearly all rows apart. An index of UUIDs thus keeps 8 of their 36 bytes.

A *section* is one sorted run of the index. If keys repeat, it stores each key once, with the *start* of its rows among
the positions, which makes a *posting list*. The index of a unique key has only the hashes of its keys
(``sort_hashes``). ``bulk.run_bytes()`` is the memory that one sort may use.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import Final, NamedTuple

import numpy as np
import pyarrow as pa

from cratepy.limits import KIB
from cratepy.resources import bulk
from cratepy.storage.index.entries import Entries, IndexedBlock, read_column, read_entries
from cratepy.storage.index.keys import INDEX_TEXT_BYTES_MAX, WORD_BYTES, Form
from cratepy.storage.index.sorted_index import Section, WordColumn
from cratepy.storage.index.specs import IndexSpec
from cratepy.storage.index.unique_keys import NO_KEY, SPARE_BITS, UniqueKey
from cratepy.storage.segment.block_pieces import split_block
from cratepy.storage.segment.blocks import Layout
from cratepy.storage.segment.stored_blocks import StoredBlock
from cratepy.types.fixed_width import to_numpy

#: The memory for sorting: for each entry, for each of its parts, and as a multiple of the bytes of its values.
_ENTRY_BYTES: Final = 24
_PART_BYTES: Final = 16
_VALUE_COPIES: Final = 4
#: The memory for sorting the hash of a unique key.
_HASH_ENTRY_BYTES: Final = 40
#: The assumed length of a text that has not been read yet.
_USUAL_TEXT_BYTES: Final = 64
#: Texts are not cut if there are at most this many distinct ones, or if they are stored as posting lists.
_FEW_TEXTS: Final = 4_096
#: The words of a part may always take this much.
_NEGLIGIBLE_BYTES: Final = 256 * KIB
#: Texts are cut once at most one in 50 has the same leading words as another, and no words that several texts share
#: belong to more than 8 rows.
_SHARED_FRACTION: Final = 50
_SHARED_ROWS: Final = 8
#: For each number of bytes that a text has left, the mask that keeps them in a word.
#: For example, the mask for 2 bytes is 0xFFFF_0000_0000_0000.
_BYTE_MASKS: Final = np.array([2**64 - 2 ** (64 - 8 * count) for count in range(WORD_BYTES + 1)], np.uint64)


class _RankedPart(NamedTuple):
    """One part of the keys of a section's entries."""

    #: 1 for each entry that is NULL, or None if none is.
    nulls: np.ndarray | None
    #: A number for each entry that sorts as its value does (int64).
    ranks: np.ndarray
    #: For texts, each word by rank. The rank of a number is its word.
    words: list[np.ndarray] | None = None
    is_cut: bool = False


def build_sections(
    blocks: Iterable[IndexedBlock], spec: IndexSpec, layout: Layout, check: Callable[[], None] = lambda: None
) -> Iterator[Section]:
    """Yield the sections of the index of adjacent blocks. ``check`` is called often, and may raise to end the work."""
    if isinstance(spec, UniqueKey):
        yield from sort_hashes(_hash_blocks(blocks, spec, layout, check))
        return
    waiting: list[Entries] = []
    size = 0
    for entries in read_entries(blocks, spec, layout, check):
        waiting.append(entries)
        size += _measure(len(entries.positions), spec, sum(part.nbytes for part in entries.parts))
        if size >= bulk.run_bytes():
            yield _sort(waiting)
            waiting, size = [], 0
    if waiting:
        yield _sort(waiting)


def _hash_blocks(
    blocks: Iterable[IndexedBlock], key: UniqueKey, layout: Layout, check: Callable[[], None]
) -> Iterator[np.ndarray]:
    for block in blocks:
        for piece in split_block(block) if isinstance(block, StoredBlock) else (block,):
            check()
            yield key.hash_rows(partial(read_column, piece, layout=layout), piece.row_count)


def sort_hashes(batches: Iterable[np.ndarray]) -> Iterator[Section]:
    """Yield the sections of an index whose only part is the hash of a unique key. Rows without a key are left out."""
    # A row's number must fit into SPARE_BITS. Half of that range is left for the batch that crosses the limit.
    rows_max = min(bulk.run_bytes() // _HASH_ENTRY_BYTES, 2**SPARE_BITS // 2)
    waiting: list[np.ndarray] = []
    first = end = 0
    for hashes in batches:
        waiting.append(hashes)
        end += len(hashes)
        if end - first >= rows_max:
            yield from _sort_hashes(waiting, first)
            waiting, first = [], end
    if waiting:
        yield from _sort_hashes(waiting, first)


def _sort_hashes(batches: Sequence[np.ndarray], first_row: int) -> Iterator[Section]:
    """Yield the section of some hashes. Each is sorted as one integer, with its row's number in the low bits."""
    packed = np.concatenate(batches) << SPARE_BITS
    packed |= np.arange(len(packed), dtype=np.uint64)
    packed.sort()
    # The rows without a key have the lowest hash, so they now come first, and are cut off.
    packed = packed[packed.searchsorted(np.uint64((NO_KEY + 1) << SPARE_BITS)) :]
    if len(packed):
        yield Section(
            key_count=len(packed),
            # The only part has two words: the flag for NULL, which is always 0, and the hash.
            parts=((WordColumn(0, None), WordColumn(0, (packed >> SPARE_BITS).data)),),
            are_cut=(False,),
            starts=None,
            positions=_shrink((packed & (2**SPARE_BITS - 1)) + first_row),
            unknown=np.empty(0, np.uint32).data,
        )


def estimate_build_bytes(rows: int, spec: IndexSpec) -> int:
    """Estimate the memory that :func:`build_sections` holds at once."""
    if isinstance(spec, UniqueKey):
        return min(rows * _HASH_ENTRY_BYTES, bulk.run_bytes())
    # Only an index with expressions has an allowance. One with elements has an entry for each element of an array.
    if spec.allowance is not None and spec.has_elements:
        return bulk.run_bytes()  # Nothing tells how many elements an expression will give.
    are_numbers = (part.form in (Form.INTEGER, Form.FLOAT) and not part.has_elements for part in spec.parts)
    value_bytes = rows * sum(WORD_BYTES if is_number else _USUAL_TEXT_BYTES for is_number in are_numbers)
    return min(_measure(rows, spec, value_bytes), bulk.run_bytes())


def _measure(count: int, spec: IndexSpec, value_bytes: int) -> int:
    return count * (_ENTRY_BYTES + _PART_BYTES * len(spec.parts)) + _VALUE_COPIES * value_bytes


def _sort(batches: Sequence[Entries]) -> Section:
    """Sort some entries into one section."""
    positions = np.concatenate([batch.positions for batch in batches])
    by_part = list(zip(*(batch.parts for batch in batches), strict=True))
    parts = [_rank(pa.concat_arrays(arrays), is_whole_key=len(by_part) == 1) for arrays in by_part]
    columns = [column for part in parts for column in (part.nulls, part.ranks) if column is not None]
    order = _find_order(columns)
    # ``firsts`` has the index in ``order`` at which each distinct key begins.
    firsts = _mark_changes([column[order] for column in columns]).nonzero()[0]
    # If keys have two rows on average, each key is stored once, with the start of its rows.
    has_starts = 2 * len(firsts) <= len(order)
    keys = order[firsts] if has_starts else order
    return Section(
        key_count=len(keys),
        parts=tuple(_list_words(part, keys) for part in parts),
        are_cut=tuple(part.is_cut for part in parts),
        starts=_shrink(np.append(firsts, len(order))) if has_starts else None,
        positions=_shrink(positions[order]),
        unknown=np.array(sorted({row for batch in batches for row in batch.unknown}), np.uint32).data,
    )


def _rank(values: pa.Array, *, is_whole_key: bool) -> _RankedPart:
    """Return the ranks of one part's values. ``is_whole_key`` says that the key has no other part."""
    encoded = values.dictionary_encode() if values.type == pa.binary() else None
    numbers, is_valid = to_numpy(values if encoded is None else encoded.indices)
    nulls: np.ndarray | None = None if is_valid is None else (~is_valid).astype(np.int64)
    if values.null_count == len(values):
        return _RankedPart(nulls, np.zeros(len(values), np.int64))
    present = numbers if is_valid is None else numbers[is_valid]
    if is_valid is not None:
        numbers = np.where(is_valid, numbers, present[0])  # All NULLs get one value, which widens no array.
    if encoded is None:
        return _RankedPart(nulls, numbers)
    texts = encoded.dictionary
    # Predict how many keys the section will store: one for each text in a posting list, else one for each entry.
    key_count = len(texts) if is_whole_key and 2 * len(texts) < len(values) else len(values)
    may_cut = len(texts) > _FEW_TEXTS and 2 * key_count > len(present)
    ranks, words, is_cut = _rank_texts(texts, np.bincount(present), key_count=key_count, may_cut=may_cut)
    return _RankedPart(nulls, ranks[numbers], words, is_cut)


def _rank_texts(
    texts: pa.Array, counts: np.ndarray, *, key_count: int, may_cut: bool
) -> tuple[np.ndarray, list[np.ndarray], bool]:
    """Return the rank of each distinct text, the words of each rank, and whether more words are left out.

    ``counts`` has the number of entries with each text, and each word will be stored for ``key_count`` keys. With
    ``may_cut``, the words end as soon as they tell the texts apart.
    """
    _, offset_buffer, characters = texts.buffers()
    offsets = np.frombuffer(offset_buffer, np.int32, len(texts) + 1)
    starts, ends, size = offsets[:-1], offsets[1:], int(offsets[-1])
    # Each byte is raised by one, as in ``keys``. ``word_at[i]`` reads the eight bytes from offset i as one word.
    raised: np.ndarray = np.zeros(size + WORD_BYTES, np.uint8)
    np.add(np.frombuffer(characters or b"", np.uint8, size), 1, out=raised[:size])
    word_at: np.ndarray = np.ndarray(size + 1, ">u8", raised, strides=1)
    needed = int((ends - starts).max()) // WORD_BYTES + 1
    # A few long texts must not widen all of many keys.
    # ``needed`` words hold the longest text with its end mark. A key gets at most twice the sum of the average length
    # and one word, and what fits into memory. It may always have one word, or a negligible total. With texts of 20
    # bytes on average, that is 56 bytes, so the ``depth`` is at most 7 words.
    usual_bytes = 2 * (int((ends - starts) @ counts) // int(counts.sum()) + WORD_BYTES)
    key_bytes = max(min(usual_bytes, bulk.run_bytes() // key_count), _NEGLIGIBLE_BYTES // key_count, WORD_BYTES)
    depth = min(needed, min(key_bytes, INDEX_TEXT_BYTES_MAX) // WORD_BYTES)
    # All texts begin with the rank 0, and each word splits the ranks further. ``examples`` has a text of each rank.
    ranks: np.ndarray = np.zeros(len(texts), np.int64)
    examples: np.ndarray = np.zeros(1, np.int64)
    words: list[np.ndarray] = []
    while len(words) < depth and not (may_cut and _are_told_apart(ranks, counts, len(examples))):
        lengths = np.minimum(ends - starts, WORD_BYTES)
        word = word_at[starts] & _BYTE_MASKS[lengths]
        words.append(word)
        starts = starts + lengths
        # Once each text has a rank of its own, further words cannot change the order.
        if len(examples) < len(texts):
            # Sort by the word, and then stably by the rank so far.
            order = word.argsort()
            if len(examples) > 1:
                order = order[_find_order([ranks[order]])]
            is_new = _mark_changes([ranks[order], word[order]])
            ranks[order] = is_new.cumsum() - 1
            examples = order[is_new]
    return ranks, [word[examples] for word in words], len(words) < needed


def _are_told_apart(ranks: np.ndarray, counts: np.ndarray, rank_count: int) -> bool:
    """Return True if a search for any of the texts would find few rows of the others."""
    if (len(ranks) - rank_count) * _SHARED_FRACTION > len(ranks):
        return False
    # The first bincount has the rows of each rank. The second selects the ranks that several texts share.
    return bool(np.bincount(ranks, counts)[np.bincount(ranks) > 1].max(initial=0) <= _SHARED_ROWS)


def _find_order(columns: Sequence[np.ndarray]) -> np.ndarray:
    """Return the stable order of entries by some columns of int64.

    If the columns and an entry's number fit into one integer, sorting those is ten times as fast as ``lexsort``.
    """
    count = len(columns[0])
    # From the high bits to the low ones, an integer has the first column, the later ones, and the entry's number. Each
    # column is stored as its distance from its lowest value, in just the bits that it needs.
    packed: np.ndarray = np.arange(count, dtype=np.uint64)
    bits = count.bit_length()
    for column in reversed(columns):
        lowest = int(column.min())
        width = (int(column.max()) - lowest).bit_length()
        if bits + width > 8 * WORD_BYTES:
            return np.lexsort(columns[::-1])
        packed |= (column - lowest).view(np.uint64) << np.uint64(bits)
        bits += width
    packed.sort()
    packed &= np.uint64(2 ** count.bit_length() - 1)
    return packed.view(np.int64)


def _mark_changes(columns: Sequence[np.ndarray]) -> np.ndarray:
    """Return a mask of the first entry, and of those that differ from their predecessor in any column."""
    is_new: np.ndarray = np.zeros(len(columns[0]), bool)
    is_new[0] = True
    for column in columns:
        is_new[1:] |= column[1:] != column[:-1]
    return is_new


def _list_words(part: _RankedPart, entries: np.ndarray) -> tuple[WordColumn, ...]:
    """Return the stored columns of one part for some entries: first the flag for NULL, and then the words."""
    ranks = part.ranks[entries]
    words = [ranks] if part.words is None else (word[ranks] for word in part.words)
    nulls = WordColumn(0, None) if part.nulls is None else _to_column(part.nulls[entries])
    return nulls, *map(_to_column, words)


def _to_column(words: np.ndarray) -> WordColumn:
    """Store words as distances from the smallest: 1000, 1003 and 1001 become the base 1000 with 0, 3 and 1."""
    base: np.integer = words.min()
    return WordColumn(int(base), None if base == words.max() else _shrink((words - base).view(np.uint64)))


def _shrink(numbers: np.ndarray) -> memoryview:
    """Return numbers, of which none is negative, in the narrowest unsigned type."""
    return numbers.astype(np.min_scalar_type(int(numbers.max())), copy=False).data
