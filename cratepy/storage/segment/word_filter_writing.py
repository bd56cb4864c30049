"""Builds the filters of words (:mod:`cratepy.storage.segment.word_filters`) for the segments of tables of logs.

They cover the columns of texts and of objects, and arrays of those. The values are read back from the written blocks,
one chunk at a time, so an object that is stored as a shape and sub-columns is never put together.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.functions.analysis.analyzers import LOGS_ANALYZER
from cratepy.functions.analysis.scalar_texts import list_json_scalars, list_texts
from cratepy.functions.analysis.term_tests import holds_json
from cratepy.model.catalog.schema import TableDefinition
from cratepy.runtime.loop_priority import give_way
from cratepy.storage.chunks.dictionary_arrays import drop_unused_values, is_dictionary
from cratepy.storage.segment.block_filters import STRING_KINDS
from cratepy.storage.segment.blocks import Layout
from cratepy.storage.segment.directory_pages import PageWriter
from cratepy.storage.segment.object_shapes import SHAPES_SUFFIX, read_texts
from cratepy.storage.segment.stored_blocks import StoredBlock
from cratepy.storage.segment.word_filters import WORD_HASH_BITS, WordFilter, hash_words, list_searched_subcolumns
from cratepy.types.arrow import stored_type
from cratepy.types.data_types import innermost

#: The rows that a filter of words keeps or rules out together.
WORD_FILTER_SLICE_ROWS: Final = 8_192
#: A filter of words takes no further block once it has this many entries. Building it takes 20 bytes for each.
WORD_FILTER_ENTRIES_MAX: Final = 4_000_000
#: A filter fails to rule out about one slice in 2 to the power of this.
WORD_PRECISION: Final = 8
#: A short list is no smaller with fewer fingerprints, because the entry of its page outweighs it.
_FINGERPRINTS_MIN: Final = 2**16
#: Every table that was created for the logs of agents has these columns.
_LOG_COLUMNS: Final = frozenset({"body", "severity_text", "attributes", "resource"})


class _SliceWords(NamedTuple):
    """The distinct hashes of the words that one chunk has in one slice."""

    block: int
    number: int
    chunk: str
    hashes: np.ndarray


def holds_logs(definition: TableDefinition) -> bool:
    """Return True for a table with the columns of ``otel.logs``, or with a column that has the analyzer for logs."""
    columns = definition.columns
    return _LOG_COLUMNS.issubset(c.name for c in columns) or any(c.analyzer == LOGS_ANALYZER for c in columns)


def build_word_filters(writer: PageWriter, blocks: Sequence[StoredBlock], layout: Layout) -> Iterator[WordFilter]:
    """Write the filters of a segment's blocks, and yield them in the order of the blocks."""
    waiting, count, size = list[_SliceWords](), 0, WORD_FILTER_SLICE_ROWS
    for block in blocks:
        for name, is_json in list_word_chunks(block, layout):
            values = read_texts(block, name, None)
            for number, first in enumerate(range(0, block.row_count, size)):
                give_way()
                waiting.append(_SliceWords(block.index, number, name, hash_slice(values.slice(first, size), is_json)))
                count += len(waiting[-1].hashes)
        is_last = block is blocks[-1] or (block.index + 1) % limits.FILTER_BLOCKS_MAX == 0
        if waiting and (is_last or count >= WORD_FILTER_ENTRIES_MAX):
            yield _write_filter(writer, waiting, count)
            waiting, count = [], 0


def list_word_chunks(block: StoredBlock, layout: Layout) -> Iterator[tuple[str, bool]]:
    """Yield the name of each chunk whose words are listed, and whether its strings are JSON."""
    for _, source in layout.columns:
        kind = layout.types[source]
        if (
            source not in layout.indexed
            or not block.has(source)
            or block.schema.field(source).type != stored_type(kind)
        ):
            continue
        if holds_json(kind):
            yield source + SHAPES_SUFFIX if block.has(source + SHAPES_SUFFIX) else source, True
            yield from ((name, False) for name in list_searched_subcolumns(block, source))
        elif innermost(kind).kind in STRING_KINDS:
            yield source, False


def hash_slice(values: pa.Array, is_json: bool) -> np.ndarray:
    """Return the distinct hashes of the words in some values of a chunk."""
    found: list[np.ndarray] = [np.zeros(0, np.uint32)]
    if values.null_count == len(values):
        return found[0]
    if is_dictionary(values):
        values = drop_unused_values(values).dictionary
    elif pa.types.is_primitive(values.type):
        values = values.unique()
    for piece in list_texts(values):
        found += [sort_distinct(hash_words(texts)) for texts in (list_json_scalars(piece) if is_json else (piece,))]
    return sort_distinct(np.concatenate(found))


def sort_distinct(numbers: np.ndarray) -> np.ndarray:
    """Sort numbers in place, and return each once. For hashes, this is several times as fast as ``np.unique``."""
    numbers.sort()
    differs = numbers[1:] != numbers[:-1]
    distinct: np.ndarray = numbers[np.append(True, differs)] if len(numbers) else numbers
    return distinct


def _write_filter(writer: PageWriter, slices: Sequence[_SliceWords], count: int) -> WordFilter:
    first_block, block_count = slices[0].block, slices[-1].block - slices[0].block + 1
    block_slices = max(words.number for words in slices) + 1
    slice_count = block_count * block_slices
    chunks = {name: number for number, name in enumerate(dict.fromkeys(words.chunk for words in slices))}
    chunk_bits = len(chunks).bit_length()
    fingerprints = min(max(count // slice_count << WORD_PRECISION, _FINGERPRINTS_MIN), 2**WORD_HASH_BITS)
    entries: np.ndarray = np.empty(count, np.int64)
    end = 0
    for block, number, chunk, hashes in slices:
        scaled = (hashes.astype(np.uint64) * np.uint64(fingerprints) >> np.uint64(WORD_HASH_BITS)).view(np.int64)
        place = ((block - first_block) * block_slices + number) << chunk_bits | chunks[chunk]
        entries[end : end + len(hashes)] = scaled * (slice_count << chunk_bits) + place
        end += len(hashes)
    entries.sort()
    numbers = entries & (2**chunk_bits - 1)
    entries >>= chunk_bits
    page = writer.add(writer.add_numbers(entries, numbers))
    return WordFilter(first_block, block_count, WORD_FILTER_SLICE_ROWS, block_slices, chunks, fingerprints, page)
