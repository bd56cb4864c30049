"""Reads where a term occurs in the rows of a segment, from tantivy's files. Its Python binding gives no positions.

  a term in .idx   length of the skip list | skip list | rows and counts of each full block | other rows | their counts
  a term in .pos   number of full blocks | the bit width of each | those blocks | other positions

A full block has 128 bit-packed numbers, and other numbers have a variable length. Rows, and the positions within a row,
are stored as differences. Source: tantivy 0.27, ``postings``, ``positions`` and ``fieldnorm``.

A term at the positions 2 and 7 of row 3, and at position 4 of row 10, thus has the rows 3, 7, the counts 2, 1 and the
*steps* 2, 5, 4. The *skip list* has the last row of each full block, so that a reader can pass over it. ``phrases``
calls :meth:`FieldIndex.read_occurrences` for its candidates.

Three files are read: ``.idx`` has each term's *postings* (its rows, and how often it occurs in each), ``.pos`` has its
positions, and ``.fieldnorm`` has the length of each row. ``term_dictionary`` reads the fourth, ``.term``.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.storage.text.formats import decode_number, split_fields
from cratepy.storage.text.term_dictionary import TermDictionary, TermEntry

#: An *occurrence* is one integer: a row, shifted left by this many bits, plus a position in that row.
ROW_SHIFT: Final = 32

#: These are fixed by tantivy's format: the numbers in a full block, the longest number of variable length, and the size
#: of the count of tokens that begins a field's postings.
_BLOCK: Final = 128
_NUMBER_BYTES_MAX: Final = 5
_TOKEN_COUNT_BYTES: Final = 8
#: An entry of the skip list: a block's last row, its two bit widths, the sum of its counts, and two bytes for ranking
#: that are not read here.
_SKIP: Final[np.dtype] = np.dtype(
    [("last", "<u4"), ("row_bits", "u1"), ("count_bits", "u1"), ("total", "<u4"), ("best", "V2")]
)
#: The number of tokens that each byte of a ``.fieldnorm`` file stands for. Large ones have four significant bits.
_LENGTHS: Final = np.array([code if code < 32 else 24 + ((8 + code % 8) << (code // 8 - 4)) for code in range(256)])
#: A full block deals its numbers to four *lanes*, and the 32-bit words of the lanes take turns. These tables give, for
#: each bit width (0 to 32) and each number of a block, the word in which it starts and its first bit there. With 5
#: bits, number 29 has the index 7 in lane 1. It starts at bit 35 of that lane, which is bit 3 of the lane's word 1, and
#: that is word 4 * 1 + 1 of the block.
_LANE_WORDS, _FIRST_BITS = np.divmod(np.outer(np.arange(33), np.arange(_BLOCK) // 4), 32)
_FIRST_WORDS: Final = 4 * _LANE_WORDS + np.arange(_BLOCK) % 4
_NONE: Final[np.ndarray] = np.empty(0, np.int64)


class IndexFiles:
    """The mapped files of one segment's text index. They stay readable after they have been removed."""

    def __init__(self, directory: Path, stem: str) -> None:
        self._files: dict[str, memoryview] = {}
        self._fields: dict[int, FieldIndex | None] = {}
        for extension in ("term", "idx", "pos", "fieldnorm"):
            with pa.memory_map(f"{directory}/{stem}.{extension}") as file:
                self._files[extension] = memoryview(file.read_buffer()).cast("B")

    def open_field(self, number: int) -> FieldIndex | None:
        """Return the index of the field with this number, or None if the segment has no terms in it."""
        if number not in self._fields:
            sections = {kind: found for kind, data in self._files.items() if (found := split_fields(data).get(number))}
            self._fields[number] = FieldIndex(sections) if len(sections) == len(self._files) else None
        return self._fields[number]


class FieldIndex:
    """The index of one field in one segment, including its deleted rows."""

    def __init__(self, sections: Mapping[str, memoryview]) -> None:
        self.dictionary = TermDictionary(sections["term"])
        self.token_count = int.from_bytes(sections["idx"][:_TOKEN_COUNT_BYTES], "little")
        self._postings = sections["idx"][_TOKEN_COUNT_BYTES:]
        self._positions = sections["pos"]
        self._lengths: np.ndarray = np.frombuffer(sections["fieldnorm"], np.uint8)

    def read_lengths(self, rows: np.ndarray) -> np.ndarray:
        """Return the number of tokens in each row, rounded as for tantivy's own scores."""
        return _LENGTHS.take(self._lengths[rows])

    def read_occurrences(self, term: TermEntry, wanted: np.ndarray) -> np.ndarray:
        """Return the ascending occurrences of a term in some ascending rows. Only their blocks are decoded."""
        rows, counts, ends = self._read_postings(term, wanted)
        # ``kept`` becomes the indexes of those decoded rows that are wanted.
        kept: np.ndarray = np.asarray(rows.searchsorted(wanted))
        kept = kept[rows.take(kept, mode="clip") == wanted] if len(rows) else _NONE
        if not len(kept):
            return _NONE
        rows, counts = rows[kept], counts[kept]
        # ``ends`` counts the positions of all the term's rows, and ``bounds`` only those of the kept rows.
        # If the kept rows have the counts 2, 1 and the ends 5, 9, their steps have the indexes 3, 4 and 8.
        bounds = counts.cumsum()
        indexes = np.arange(bounds[-1]) + (ends[kept] - bounds).repeat(counts)
        steps = self._read_steps(term, indexes)
        # One running sum serves all rows, if each row subtracts what has come before its first step.
        sums = steps.cumsum()
        sums_before_row = (sums - steps)[bounds - counts]
        occurrences: np.ndarray = sums + ((rows << ROW_SHIFT) - sums_before_row).repeat(counts)
        return occurrences

    def _read_postings(self, term: TermEntry, wanted: np.ndarray) -> tuple[np.ndarray, ...]:
        """Return the term's rows in the blocks of the wanted ones, and how often it occurs in each and up to each."""
        data, at = self._postings, term.postings_start
        block_count, rest = divmod(term.row_count, _BLOCK)
        if not block_count:
            # Such a term has no skip list. The differences of its rows are followed by their counts.
            numbers = _read_numbers(data, at, 2 * rest)
            return numbers[:rest].cumsum(), numbers[rest:], numbers[rest:].cumsum()
        size, at = decode_number(data, at)
        skips = np.frombuffer(data, _SKIP, block_count, at)
        last_rows, totals = skips["last"].astype(np.int64), skips["total"].cumsum(dtype=np.int64)
        # Each entry of the skip list has two packed blocks: that of the rows, and that of the counts.
        # Only the low five bits of ``row_bits`` are the width.
        packed = _PackedBlocks(data, at + size, np.column_stack([skips["row_bits"] & 31, skips["count_bits"]]).ravel())
        # These are the distinct numbers of the full blocks in which a wanted row would lie.
        blocks = np.bincount(last_rows.searchsorted(wanted))[:block_count].nonzero()[0]
        parts = []
        if len(blocks):
            # Packed numbers are stored less one. Their running sums are then shifted to end where the skip list says.
            # Entry n has the packed blocks 2n and 2n + 1. For each chosen entry, ``steps[0]`` gets the 128 differences
            # of rows, and ``steps[1]`` the 128 counts.
            steps: np.ndarray = packed.read_whole(np.add.outer((0, 1), 2 * blocks)) + 1
            rows, ends = steps.cumsum(axis=2)
            rows += last_rows[blocks, None] - rows[:, -1:]
            ends += totals[blocks, None] - ends[:, -1:]
            parts.append((rows.ravel(), steps[1].ravel(), ends.ravel()))
        # The rows after the last full block have numbers of variable length.
        if wanted[-1] > last_rows[-1]:
            steps = (_read_numbers(data, packed.end, 2 * rest) if rest else _NONE).reshape(2, rest)
            parts.append((last_rows[-1] + steps[0].cumsum(), steps[1], totals[-1] + steps[1].cumsum()))
        return parts[0] if len(parts) == 1 else tuple(map(np.concatenate, zip(*parts, strict=True)))

    def _read_steps(self, term: TermEntry, indexes: np.ndarray) -> np.ndarray:
        """Return the differences of positions that have these ascending indexes among all of the term."""
        data = self._positions
        block_count, at = decode_number(data, term.positions_start)
        if not block_count:
            return _read_numbers(data, at, int(indexes[-1]) + 1).take(indexes)
        packed = _PackedBlocks(data, at + block_count, np.frombuffer(data, np.uint8, block_count, at))
        # The indexes before ``split`` lie in full blocks, and the others among the numbers of variable length.
        split = indexes.searchsorted(block_count * _BLOCK)
        steps = packed.read(*np.divmod(indexes[:split], _BLOCK))
        rest: np.ndarray = indexes[split:] - block_count * _BLOCK
        return np.append(steps, _read_numbers(data, packed.end, int(rest[-1]) + 1)[rest]) if len(rest) else steps


class _PackedBlocks:
    """Consecutive full blocks. Each deals its numbers to four lanes, whose words of 32 bits take turns."""

    def __init__(self, data: memoryview, start: int, widths: np.ndarray) -> None:
        self._widths: np.ndarray = widths.astype(np.int64)
        # 128 numbers of n bits fill 4n words. ``ends`` and ``_starts`` count words, and ``end`` counts bytes.
        ends = 4 * self._widths.cumsum()
        self._starts = ends - 4 * self._widths
        self.end = start + 4 * int(ends[-1])
        # NumPy reads an aligned copy much faster.
        self._words: np.ndarray = np.frombuffer(bytes(data[start : self.end]) or bytes(4), "<u4")

    def read(self, blocks: np.ndarray, indexes: np.ndarray) -> np.ndarray:
        """Return the number at each index of each block."""
        widths = self._widths[blocks]
        return self._unpack(self._starts[blocks] + _FIRST_WORDS[widths, indexes], _FIRST_BITS[widths, indexes], widths)

    def read_whole(self, blocks: np.ndarray) -> np.ndarray:
        """Return all numbers of some blocks, along one more axis."""
        widths = self._widths[blocks]
        return self._unpack(self._starts[blocks, None] + _FIRST_WORDS[widths], _FIRST_BITS[widths], widths[..., None])

    def _unpack(self, words: np.ndarray, bits: np.ndarray, widths: np.ndarray) -> np.ndarray:
        """Return the numbers that begin at these bits. One may continue in its lane's next word, four words on."""
        pairs = self._words.take(words + 4, mode="clip").astype(np.int64) << 32 | self._words.take(words, mode="clip")
        numbers: np.ndarray = (pairs >> bits) & ((1 << widths) - 1)
        return numbers


def _read_numbers(data: memoryview, start: int, count: int) -> np.ndarray:
    """Decode some numbers with seven bits in each byte, lowest first. The last byte of each has its high bit set."""
    # For example, 300 is 44 + 2 * 128, and is stored as the bytes 44 and 128 + 2.
    encoded = np.frombuffer(data[start : start + count * _NUMBER_BYTES_MAX], np.uint8)
    ends = (encoded >= 128).nonzero()[0][:count]
    numbers: np.ndarray = encoded[ends].astype(np.int64) - 128
    if ends[-1] >= count:  # Some number has more than one byte.
        sizes = ends - np.append(-1, ends[:-1])
        # Going back from the last byte, each turn appends seven lower bits to the numbers that have more bytes.
        for back in range(1, sizes.max()):
            numbers = np.where(sizes > back, numbers << 7 | encoded[ends - back], numbers)
    return numbers
