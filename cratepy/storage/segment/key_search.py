"""Finds rows by key in a segment whose ids are derived, without a stored index.

The bounds of the key columns exclude blocks, so keys that are newer than all of a segment's read nothing of it. A block
that remains is searched by bisection if it is sorted by the key, and otherwise through a hash index, which is built on
demand and kept in the node's cache of indexes. A run whose blocks overlap first asks its index of series
(:mod:`cratepy.storage.segment.series_index`). See docs/architecture/storage.md#finding-a-row.

Start at ``KeySearch.find``. A *box* is the min/max of each key column in a block or run, which is its *holder*. The key
("b", 25) lies outside the box [("a", "c"), (10, 20)], so that block is not read.
"""

from __future__ import annotations

import operator
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import accumulate
from typing import Any, Final

import numpy as np

from cratepy.model.cluster.routing import key_text
from cratepy.resources.work_budget import spend_bytes
from cratepy.storage.chunks.column_cache import ColumnCache
from cratepy.storage.chunks.encoding import Encoding
from cratepy.storage.io.hashing import hash_array, hash_id
from cratepy.storage.rows.cells import CellReader
from cratepy.storage.segment.blocks import ID
from cratepy.storage.segment.derived_ids import read_recipe
from cratepy.storage.segment.generated_ids import read_counters, read_id_ranges, read_prefixes
from cratepy.storage.segment.key_recipes import KeyRecipe
from cratepy.storage.segment.runs import Run
from cratepy.storage.segment.series_index import SeriesIndex, build_series_index
from cratepy.storage.segment.stored_blocks import StoredBlock
from cratepy.storage.segment.wanted_keys import Key, KeyBatch, KeyValues, hash_key, hash_keys, key_values, shape_of
from cratepy.types.data_types import DataType

#: A lookup should not have to search more blocks, because each may need a hash index that takes milliseconds.
SEARCHED_BLOCKS_MAX: Final = 4

#: An entry of a block's hash index is the high bits of a key's hash, followed by this many bits of its position.
_POSITION_BITS: Final = 24
_POSITION: Final = (1 << _POSITION_BITS) - 1
#: A sorted block gets a hash index once it has been bisected this often, which has cost about as much as the index.
_BISECTIONS_MAX: Final = 128
#: How often the position of a number is estimated before the remaining rows are bisected.
_ESTIMATES_MAX: Final = 6
#: With fewer keys than this for each block that they may be in, searching for one key after the other is faster.
_KEYS_PER_BLOCK_MIN: Final = 8
#: From this many keys on, sorting their hashes costs less than the cache misses of searching in any order.
_SORTED_KEYS_MIN: Final = 256
#: The masks of a group of boxes take memory in proportion to the square of this number.
_GROUP_BOXES: Final = 1_024
_ENTRY_BYTES: Final = 512
#: Indexing a row takes about as long as unpacking this many bytes.
_ROW_COST_BYTES: Final = 32
_NOTHING: Final[np.ndarray] = np.empty(0, np.int64)

#: The lower and the upper bound of each value of a key. Either is None if it is unknown.
type _Box = Sequence[tuple[Any, Any]]


class _BlockKeys:
    """Searches the keys of one block."""

    __slots__ = (
        "_bisections",
        "_block",
        "_cache",
        "_entry",
        "_has_digests",
        "_is_sorted",
        "_parts",
        "_recipe",
        "is_sorted_number",
        "start",
    )

    def __init__(self, block: StoredBlock, start: int, recipe: KeyRecipe, cache: ColumnCache, owner: object) -> None:
        self._block, self._recipe, self._cache = block, recipe, cache
        #: The number of the block's first row in the segment.
        self.start = start
        self._entry = owner, ID, block.index, "keys"
        self._parts = [(part.source, part.type, part.is_ordered) for part in recipe]
        chunk = block.chunk_metadata(ID)
        self._is_sorted = chunk is not None and chunk.encoding is Encoding.PRIMARY_KEY and chunk.step == 1
        self._has_digests = chunk is not None and chunk.encoding is Encoding.DIGESTS
        #: True if the key is one number, and the block is sorted by it.
        self.is_sorted_number = self._is_sorted and len(recipe) == 1 and recipe[0].is_number
        self._bisections = 0

    def boxes(self) -> list[_Box]:
        """Return boxes that together contain all keys: one for each range of generated ids, otherwise just one."""
        if not self._recipe:
            chunk = self._block.chunk_metadata(ID)
            assert chunk is not None
            return [((first, last), (low, high)) for first, last, low, high in read_id_ranges(chunk)]
        chunks = (self._block.chunk_metadata(source) if is_ordered else None for source, _, is_ordered in self._parts)
        return [[(None, None) if chunk is None else (chunk.minimum, chunk.maximum) for chunk in chunks]]

    def columns(self) -> list[KeyValues]:
        """Decode the keys of all rows, in order to index them."""
        spend_bytes(_ROW_COST_BYTES * self._block.row_count)
        if not self._recipe:
            split = read_counters(self._block)
            return [split.prefix_array, split.counters]
        batch = self._block.batch_with_dictionaries([part.source for part in self._recipe])
        return list(map(key_values, self._recipe, batch.columns))

    def _readers(self) -> list[CellReader]:
        """Return a cell reader for each key column. They are not kept, because they may hold cached data."""
        block = self._block
        return [
            block.reader(source, data_type) if is_ordered else _as_text(block.reader(source, data_type), data_type)
            for source, data_type, is_ordered in self._parts
        ]

    def key_at(self, position: int) -> Key:
        """Return the primary key of a row."""
        return tuple(read(position) for read in self._readers())

    def find(self, key: Key, key_hash: int) -> int:
        """Return the position of the row with this key, or -1."""
        if self._has_digests and not self.may_have_prefix(key[0]):
            return -1
        if self._is_sorted and self._bisections < _BISECTIONS_MAX and not self._cache.peek(self._entry):
            self._bisections += 1
            return self._bisect(key)
        index: memoryview = self._cache.get(self._entry, self._build_index)
        hashed = key_hash & ~_POSITION
        at = bisect_left(index, hashed)
        while at < len(index) and (position := index[at] - hashed) <= _POSITION:
            if self._is_at(position, key):
                return position
            at += 1
        return -1

    def may_have_prefix(self, prefix: str) -> bool:
        """Return False if the block has digest ids, and none with this prefix."""
        if not self._has_digests:
            return True
        known, hashed = self._prefix_hashes(), hash_id(prefix)
        return (at := bisect_left(known, hashed)) < len(known) and known[at] == hashed

    def may_have_any(self, keys: KeyBatch) -> bool:
        """Return False if the block has digest ids but none of the keys' prefixes, which saves building its index."""
        if not self._has_digests:
            return True
        known, wanted = np.asarray(self._prefix_hashes()), keys.prefix_hashes
        return bool((known.take(known.searchsorted(wanted), mode="clip") == wanted).any())

    def _prefix_hashes(self) -> memoryview:
        """Return the sorted hashes of the prefixes of a block with digest ids."""

        def build() -> tuple[memoryview, int]:
            hashes = np.sort(hash_array(read_prefixes(self._block)))
            return hashes.data, hashes.nbytes + _ENTRY_BYTES

        known: memoryview = self._cache.get((*self._entry[:3], "prefixes"), build)
        return known

    def _is_at(self, position: int, key: Key) -> bool:
        """Return True if the row at this position has the key."""
        block = self._block
        if not self._recipe:
            split = read_counters(block)
            return (split.prefixes[split.codes.item(position)], split.counters.item(position)) == key
        at = 0
        for source, data_type, is_ordered in self._parts:
            value = (block.readers.get(source) or block.reader(source, data_type))(position)
            if (value if is_ordered else key_text(value, data_type)) != key[at]:
                return False
            at += 1  # noqa: SIM113 (``enumerate`` and ``zip`` take as long as reading a value.)
        return True

    def find_number(self, number: int) -> int:
        """Do what :meth:`find` does if ``is_sorted_number``, which needs no index to be fast."""
        source, data_type, _ = self._parts[0]
        block = self._block
        read, rows = block.readers.get(source) or block.reader(source, data_type), block.row_count
        # Distinct integers are at least one apart, so this is the last possible position, and exact without gaps.
        lowest: int = read(0)
        first, last = 0, min(number - lowest, rows - 1)
        if last < 0 or (found := read(last)) <= number:
            return last if last >= 0 and found == number else -1
        # A shard has an even sample of a sequence's numbers, so their density leads to a row in about four reads.
        at, density = last, last / (found - lowest)
        for _ in range(_ESTIMATES_MAX):
            at += int((number - found) * density) or (1 if found < number else -1)
            if not first <= at < last:
                break
            if (found := read(at)) == number:
                return at
            first, last = (at + 1, last) if found < number else (first, at)
        at = bisect_left(range(rows), number, first, last, key=read)
        return at if read(at) == number else -1

    def _bisect(self, key: Key) -> int:
        rows = range(self._block.row_count)
        low, high = 0, len(rows)
        for read, value in zip(self._readers(), key, strict=True):
            low = bisect_left(rows, value, low, high, key=read)
            if low == high or read(low) != value:
                return -1
            high = bisect_right(rows, value, low, high, key=read)
        return low

    def _build_index(self) -> tuple[memoryview, int]:
        """Return the sorted entries of the hash index, and its size. Takes 20 to 50 ns for each row."""
        assert self._block.row_count <= _POSITION
        entries = hash_keys(self.columns()) & ~np.uint64(_POSITION)
        self._bisections = 0
        entries |= np.arange(len(entries), dtype=np.uint64)
        entries.sort()
        return entries.data, entries.nbytes + _ENTRY_BYTES

    def find_many(self, keys: KeyBatch, chosen: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Return those of the ``chosen`` keys that the block has, and their positions."""
        if self._is_sorted and self._bisections + len(chosen) <= _BISECTIONS_MAX and not self._cache.peek(self._entry):
            self._bisections += len(chosen)
            return _find_each(self._bisect, keys, chosen)
        index = np.asarray(self._cache.get(self._entry, self._build_index))
        if len(chosen) >= _SORTED_KEYS_MIN:
            chosen = chosen[keys.hashes[chosen].argsort()]
        hashed = keys.hashes[chosen] & ~np.uint64(_POSITION)
        rest = index.take(index.searchsorted(hashed), mode="clip") ^ hashed
        is_hit = rest <= _POSITION
        chosen, positions = chosen[is_hit], rest[is_hit].view(np.int64)
        if not len(chosen) or self.match_keys(positions, keys, chosen).all():
            return chosen, positions
        # Two keys share a hash, which is rare.
        return _find_each(lambda key: self.find(key, hash_key(key)), keys, chosen)

    def match_keys(self, positions: np.ndarray, keys: KeyBatch, chosen: np.ndarray) -> np.ndarray:
        """Return a mask that says whether the row at each position has the chosen key at the same index."""
        are_numbers = bool(self._recipe) and all(part.is_number for part in self._recipe)
        if not are_numbers or not self._block.is_worth_decoding(len(positions)):
            return np.array(self._are_at(positions.tolist(), keys.values_at(chosen)), dtype=bool)
        matches: np.ndarray = np.ones(len(positions), dtype=bool)
        for part, wanted in zip(self._recipe, keys.columns, strict=True):
            matches &= key_values(part, self._block.values(part.source, positions)) == wanted[chosen]
        return matches

    def _are_at(self, positions: list[int], values: Sequence[list[Any]]) -> list[bool]:
        """Return whether the row at each position has the key whose values, by column, are at the same index."""
        if self._recipe:
            stored = [list(map(read, positions)) for read in self._readers()]
        else:
            split = read_counters(self._block)
            prefixes = map(split.prefixes.__getitem__, split.codes[positions].tolist())
            stored = [list(prefixes), split.counters[positions].tolist()]
        if stored == values:
            return [True] * len(positions)
        return list(map(operator.eq, zip(*stored, strict=True), zip(*values, strict=True)))


class _RunKeys:
    """Searches adjacent blocks whose bounds overlap, such as a run whose sort key begins with another column."""

    __slots__ = ("_blocks", "_cache", "_entry", "start")

    def __init__(self, blocks: Sequence[_BlockKeys], cache: ColumnCache, owner: object) -> None:
        self._blocks, self._cache = blocks, cache
        self.start = blocks[0].start
        self._entry = owner, ID, (self.start, len(blocks)), "series"

    def has_series(self) -> bool:
        """Return True if the rows form series, so that an index chooses the blocks. This builds the index."""
        return self._cache.get(self._entry, self._build_index) is not None

    def boxes(self) -> list[_Box]:
        """Return one box that contains all keys."""
        box = []
        for bounds in zip(*(box for block in self._blocks for box in block.boxes()), strict=True):
            lows, highs = zip(*bounds, strict=True)
            box.append((None if None in lows else min(lows), None if None in highs else max(highs)))
        return [box]

    def find(self, key: Key, key_hash: int) -> int:
        """Return the position in the run of the row with this key, or -1."""
        series: SeriesIndex | None = self._cache.get(self._entry, self._build_index)
        for index in range(len(self._blocks)) if series is None else series.find(key, key_hash):
            block = self._blocks[index]
            if (position := block.find(key, key_hash)) >= 0:
                return block.start - self.start + position
        return -1

    def find_many(self, keys: KeyBatch, chosen: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Return those of the ``chosen`` keys that the run has, and their positions in it."""
        series: SeriesIndex | None = self._cache.get(self._entry, self._build_index)
        candidates = enumerate([chosen] * len(self._blocks)) if series is None else series.find_many(keys, chosen)
        return _find_in_each(((self._blocks[index], some) for index, some in candidates), keys, first=self.start)

    def _build_index(self) -> tuple[SeriesIndex | None, int]:
        series = build_series_index(block.columns() for block in self._blocks)
        return series, _ENTRY_BYTES + (0 if series is None else series.nbytes)


#: The rows that a box describes.
type _Rows = _BlockKeys | _RunKeys


def _find_in_each(
    candidates: Iterable[tuple[_Rows, np.ndarray]], keys: KeyBatch, *, first: int
) -> tuple[np.ndarray, np.ndarray]:
    """Search each block or run for its keys. Return those that are found, and their rows counted from ``first``."""
    found, rows = [_NOTHING], [_NOTHING]
    for holder, chosen in candidates:
        if len(chosen):
            present, positions = holder.find_many(keys, chosen)
            found.append(present)
            rows.append(positions + (holder.start - first))
    return np.concatenate(found), np.concatenate(rows)


def _as_text(read: CellReader, data_type: DataType) -> CellReader:
    return lambda row: key_text(read(row), data_type)


def _find_each(find: Callable[[Key], int], keys: KeyBatch, chosen: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return the chosen keys for which ``find`` gives a row, and those rows."""
    rows = np.fromiter(map(find, zip(*keys.values_at(chosen), strict=True)), np.int64, len(chosen))
    return chosen[rows >= 0], rows[rows >= 0]


class _BoxGroup:
    """Finds the boxes that contain a key with two bisections for each value, however the boxes overlap.

    A set of boxes is an integer with one bit for each.
    """

    __slots__ = ("boxes", "everything", "holders", "parts")

    def __init__(self, entries: Sequence[tuple[_Rows, _Box]], parts: Sequence[int]) -> None:
        self.holders, self.boxes = [holder for holder, _ in entries], [box for _, box in entries]
        self.everything = (1 << len(entries)) - 1
        #: For each value: its index in the key, the sorted lower bounds, the set of the boxes before each of these, the
        #: sorted upper bounds, and the set of the boxes from each of those on.
        self.parts = []
        for part in parts:
            lows, before = _sort_bounds([box[part][0] for box in self.boxes], is_descending=False)
            highs, after = _sort_bounds([box[part][1] for box in self.boxes], is_descending=True)
            self.parts.append((part, lows, before, highs[::-1], after[::-1]))

    def overlapping(self, keys: KeyBatch) -> Iterator[tuple[_Rows, _Box]]:
        """Yield the boxes that overlap the bounds of the keys, each with its block or run."""
        mask = self.everything
        for part, lows, before, highs, after in self.parts:
            if mask:
                low, high = keys.bounds(part)
                mask &= before[bisect_right(lows, high)] & after[bisect_left(highs, low)]
        while mask:
            bit = mask.bit_length() - 1
            mask ^= 1 << bit
            yield self.holders[bit], self.boxes[bit]


def _contains(box: _Box, key: Key) -> bool:
    pairs = zip(box, key, strict=True)
    return all((low is None or low <= value) and (high is None or value <= high) for (low, high), value in pairs)


def _sort_bounds(bounds: Sequence[Any], *, is_descending: bool) -> tuple[list[Any], list[int]]:
    """Sort the known bounds. Also return, for each n, the set of the first n boxes and those with unknown bounds."""
    known = sorted(((bound, 1 << bit) for bit, bound in enumerate(bounds) if bound is not None), reverse=is_descending)
    unknown = sum(1 << bit for bit, bound in enumerate(bounds) if bound is None)
    return [bound for bound, _ in known], list(accumulate((bit for _, bit in known), operator.or_, initial=unknown))


class KeySearch:
    """Searches a segment in which all blocks derive their ids in the same way. Deleted rows are found too.

    Thread-safe.
    """

    __slots__ = ("_all_blocks", "_boxes_max", "_groups", "_parts", "blocks", "recipe", "shape")

    def __init__(
        self, blocks: Sequence[StoredBlock], runs: Sequence[Run], recipe: KeyRecipe, cache: ColumnCache, owner: object
    ) -> None:
        #: The key columns, or nothing for generated ids.
        self.recipe = recipe
        self.shape = shape_of(recipe)
        starts = accumulate((block.row_count for block in blocks), initial=0)
        self.blocks = [
            _BlockKeys(block, start, recipe, cache.indexes, owner) for block, start in zip(blocks, starts, strict=False)
        ]
        # Times exclude the most, and numbers are cheaper to compare than strings.
        ranked = [
            (not part.type.is_timestamp, not part.is_number, at) for at, part in enumerate(recipe) if part.is_ordered
        ]
        # A generated id is (prefix, counter), so its counter is compared first.
        self._parts = [at for _, _, at in sorted(ranked)] if recipe else [1, 0]
        holders: list[_Rows] = []
        for run in runs:
            run_blocks = self.blocks[run.blocks.start : run.blocks.stop]
            holders += [_RunKeys(run_blocks, cache.indexes, owner)] if self._is_mixed(run) else run_blocks
        entries = [(holder, box) for holder in holders for box in holder.boxes()]
        self._groups = [
            _BoxGroup(entries[first : first + _GROUP_BOXES], self._parts)
            for first in range(0, len(entries), _GROUP_BOXES)
        ]
        # If series were loaded one after the other, a key lies in most boxes. Indexing the series of all blocks then
        # takes about as long as indexing the rows of those boxes, and far less memory.
        self._all_blocks = _RunKeys(self.blocks, cache.indexes, owner)
        self._boxes_max = max(SEARCHED_BLOCKS_MAX, len(entries) // 2) if len(recipe) > 1 else len(entries)

    def _is_mixed(self, run: Run) -> bool:
        """Return True if the run is searched through an index of its series."""
        is_long = len(run.blocks) > 1 and len(self.recipe) > 1
        return is_long and bool(run.sorted_by) and all(part.source != run.sorted_by[0] for part in self.recipe)

    def count_searched_blocks(self, run: Run) -> int:
        """Return how many blocks of a run may have to be searched for a primary key from its middle."""
        blocks = self.blocks[run.blocks.start : run.blocks.stop]
        middle = blocks[len(blocks) // 2]
        if self._is_mixed(run):
            return len(blocks) if build_series_index([middle.columns()]) is None else 1
        key = middle.key_at(0)
        return sum(_contains(box, key) for block in blocks for box in block.boxes())

    def find(self, key: Key) -> int:
        """Return the row with this key, or -1."""
        hashed = -1
        for group in self._groups:
            mask = group.everything
            for part, lows, before, highs, after in group.parts:
                value = key[part]
                mask &= after[bisect_left(highs, value)] & before[bisect_right(lows, value)]
                if not mask:
                    break
            if mask and mask.bit_count() > self._boxes_max and self._all_blocks.has_series():
                return self._all_blocks.find(key, hash_key(key))
            while mask:
                bit = mask.bit_length() - 1
                holder = group.holders[bit]
                if type(holder) is _BlockKeys and holder.is_sorted_number:
                    position = holder.find_number(key[0])
                else:
                    if hashed < 0:
                        hashed = hash_key(key)
                    position = holder.find(key, hashed)
                if position >= 0:
                    return holder.start + position
                mask ^= 1 << bit
        return -1

    def may_have_prefix(self, prefix: str) -> bool:
        """Return False if the segment has generated ids, and none with this prefix."""
        if self.recipe:
            return True
        for group in self._groups:
            _, lows, before, highs, after = group.parts[self._parts.index(0)]
            mask = after[bisect_left(highs, prefix)] & before[bisect_right(lows, prefix)]
            while mask:
                bit = mask.bit_length() - 1
                if type(holder := group.holders[bit]) is not _BlockKeys or holder.may_have_prefix(prefix):
                    return True
                mask ^= 1 << bit
        return False

    def find_many(self, keys: KeyBatch) -> tuple[np.ndarray, np.ndarray]:
        """Return the indexes of the keys that the segment has, and their rows (both int64)."""
        boxes = [box for group in self._groups for box in group.overlapping(keys)] if keys.count else []
        if not self.recipe:
            boxes = [(holder, box) for holder, box in boxes if type(holder) is _BlockKeys and holder.may_have_any(keys)]
        if not boxes:
            return _NOTHING, _NOTHING
        if len(boxes) > self._boxes_max:
            (first_key,) = zip(*keys.values_at(np.arange(1)), strict=True)
            if sum(_contains(box, first_key) for _, box in boxes) > self._boxes_max and self._all_blocks.has_series():
                return self._all_blocks.find_many(keys, np.arange(keys.count))
        if keys.count < _KEYS_PER_BLOCK_MIN * len(boxes):
            return _find_each(self.find, keys, np.arange(keys.count))
        return _find_in_each(((holder, self._inside(keys, box)) for holder, box in boxes), keys, first=0)

    def _inside(self, keys: KeyBatch, box: _Box) -> np.ndarray:
        """Return the indexes of the keys that are inside a box."""
        is_inside: np.ndarray = np.ones(keys.count, dtype=bool)
        for part in self._parts:
            (low, high), (least, greatest) = box[part], keys.bounds(part)
            if low is not None and least < low:
                is_inside &= keys.are_at_least(part, low)
            if high is not None and high < greatest:
                is_inside &= keys.are_at_most(part, high)
        return np.flatnonzero(is_inside)


def find_common_recipe(blocks: Sequence[StoredBlock]) -> KeyRecipe | None:
    """Return the recipe of all blocks, which is empty for generated ids, or None if some ids are stored or differ."""
    chunks = [chunk for block in blocks if (chunk := block.chunk_metadata(ID)) is not None]
    if all(chunk.encoding in (Encoding.COUNTERS, Encoding.DIGESTS) for chunk in chunks):
        return ()
    first = chunks[0]
    if any(chunk.encoding is not first.encoding or chunk.source != first.source for chunk in chunks):
        return None
    return read_recipe(first, blocks[0].schema) or None
