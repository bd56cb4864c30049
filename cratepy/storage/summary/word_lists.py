"""Lists the fingerprints of all words in a shard copy of a table of logs.

Words and their hashes are those of :mod:`cratepy.storage.segment.word_filters`. Those filters cannot rule out a whole
copy: each fails for one slice in 256, a day has hundreds of slices, and a small segment has no filter at all.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy.functions.analysis import first_tokenizers
from cratepy.functions.analysis.tokenizers import LOG_TOKEN_CHARS_MAX, split_logs
from cratepy.functions.analysis.words.spelling import LOGS_SPELLING
from cratepy.runtime.loop_priority import give_way
from cratepy.storage.chunks.dictionary_arrays import listed_values
from cratepy.storage.segment.blocks import Layout
from cratepy.storage.segment.directory_pages import PagedList, PageWriter
from cratepy.storage.segment.object_shapes import SHAPES_SUFFIX, read_texts
from cratepy.storage.segment.segment import LiveSegment
from cratepy.storage.segment.word_filter_writing import (
    WORD_FILTER_SLICE_ROWS,
    hash_slice,
    holds_logs,
    list_word_chunks,
    sort_distinct,
)
from cratepy.storage.segment.word_filters import WORD_HASH_BITS, hash_listed_words
from cratepy.types import lazy_compute as pc

#: A copy with more rows or distinct words gets no list. Making one reads every text again, and holds all hashes.
SUMMARY_ROWS_MAX: Final = 2_000_000
SUMMARY_WORDS_MAX: Final = 4_000_000
#: A list fails to rule out a word in about one copy of 2 to the power of this.
_PRECISION: Final = 9


class WordList(msgspec.Struct, frozen=True, kw_only=True):
    """The words of a copy, including those of its deleted rows."""

    #: The columns whose words are all listed.
    sources: frozenset[str]
    #: A fingerprint is the hash of a word without this many of its low bits.
    dropped_bits: int
    fingerprints: PagedList


def write_word_list(writer: PageWriter, segments: Sequence[LiveSegment], layout: Layout) -> WordList | None:
    """Write the pages of the list and return it, or return None if the copy gets none. Raises SegmentDamaged."""
    if not holds_logs(layout.definition) or sum(live.segment.rows for live in segments) > SUMMARY_ROWS_MAX:
        return None
    sources = {source for _, source in layout.columns}
    hashes: np.ndarray = np.zeros(0, np.uint32)
    for block in (block for live in segments for block in live.segment.blocks):
        chunks = dict(list_word_chunks(block, layout))
        # A column that a block does not store has no words there, unless it was added with a default.
        empty = {source for source in sources if not block.has(source) and source not in layout.missing}
        sources &= empty | {name.removesuffix(SHAPES_SUFFIX) for name in chunks}
        found = [hashes]
        for name, is_json in chunks.items():
            found += _hash_chunk(read_texts(block, name, None), is_json=is_json)
        hashes = sort_distinct(np.concatenate(found))
        if len(hashes) > SUMMARY_WORDS_MAX:
            return None
    dropped_bits = max(WORD_HASH_BITS - len(hashes).bit_length() - _PRECISION, 0)
    fingerprints = writer.add_numbers(sort_distinct(hashes >> dropped_bits))
    return WordList(sources=frozenset(sources), dropped_bits=dropped_bits, fingerprints=fingerprints)


def _hash_chunk(values: pa.Array, *, is_json: bool) -> Iterator[np.ndarray]:
    for first in range(0, len(values), WORD_FILTER_SLICE_ROWS):
        give_way()
        yield hash_slice(values.slice(first, WORD_FILTER_SLICE_ROWS), is_json)
    texts = listed_values(values)
    if texts.type == pa.string() and texts.nbytes > LOG_TOKEN_CHARS_MAX:
        # A text index cuts a very long word into pieces, and MATCH finds each of them.
        for text in texts.filter(pc.greater(pc.binary_length(texts), LOG_TOKEN_CHARS_MAX)).to_pylist():
            pieces = {*split_logs(LOGS_SPELLING(text)), *first_tokenizers.split_logs(text)}
            yield np.array(hash_listed_words(sorted(pieces)), np.uint32)
