"""Chooses the columns of a segment that get filters (:mod:`cratepy.storage.segment.block_filters`), and builds them.

A filter lets ``WHERE trace_id = 'abc'`` skip blocks whose min/max cannot rule the value out. It lists a short hash
(*fingerprint*) of each value together with its block. Start at ``build_filters``.

Strings get a filter, as do integers whose name says that they are ids. Other integers are mostly measurements, which
nobody looks up, so they get one only while all filters stay small beside the segment's strings. A table of numbers
therefore pays nothing. The values are read back from the written blocks, one column at a time.

A filter covers up to 64 blocks. It fails to rule out one block in 128 for short values, and one in 4,096 for those that
take 12 bytes or more. There are these exceptions:

- A column gets none if it has ``INDEX OFF`` or a full-text index, is the whole primary key, or is in the directory.
- In a table of logs, ``body`` gets none, and the filters of words stand in for those of short ids.
- A block is left out if it has one value, or if its integers ascend or fill half the range between their bounds.
- A segment that no merge has written has filters only for chunks of at least 4,096 values outside the sort key.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

import msgspec
import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.model.catalog.subcolumns import get_key_column, split_path
from cratepy.storage.chunks.dictionary_arrays import is_dictionary
from cratepy.storage.chunks.encoding import ColumnChunk, Encoding
from cratepy.storage.io.hashing import hash_array
from cratepy.storage.segment.block_filters import (
    HASH_BITS,
    INTEGERS,
    MEMBER_STRINGS,
    MEMBERS,
    OBJECT_FILTERS,
    STRING_KINDS,
    STRINGS,
    Filter,
    FilterContents,
    hash_integers,
)
from cratepy.storage.segment.blocks import Layout
from cratepy.storage.segment.directory_pages import PageWriter
from cratepy.storage.segment.json_members import find_members, string_buffers
from cratepy.storage.segment.object_shapes import SHAPES_SUFFIX
from cratepy.storage.segment.segment import Segment
from cratepy.storage.segment.stored_blocks import StoredBlock
from cratepy.storage.segment.word_filter_writing import WORD_PRECISION, build_word_filters, holds_logs, sort_distinct
from cratepy.storage.segment.word_filters import mask_word_bytes
from cratepy.support.records import dataclass
from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import TypeKind
from cratepy.types.fixed_width import view_numbers
from cratepy.types.string_arrays import cut_strings, take_strings

#: A segment with fewer rows gets no filters of blocks, because reading it costs as little as probing them.
FILTER_ROWS_MIN: Final = 512
#: In a segment that no merge has written, a chunk with fewer distinct values gets no filter.
FILTER_UNMERGED_VALUES_MIN: Final = 4_096
#: A filter's rate of false positives is 1 in 2 ** precision. The precision is the average stored size of a distinct
#: value in bytes, within these limits.
_PRECISION_MIN: Final = 7
_PRECISION_MAX: Final = 12
#: The bits of an entry beyond the precision.
_OVERHEAD_BITS: Final = 2
#: Integers that are not ids get filters while all filters take at most one byte for this many bytes of strings.
_STRING_BYTES_PER_FILTER_BYTE: Final = 16
#: A block gets no filter if it has more than one in this many of the integers between its bounds.
_INTEGERS_PER_VALUE_MIN: Final = 2
_IS_ID_NAME: Final = re.compile(r"(?:^|[\W_])(?i:id)$|[a-z0-9]I[dD]$").search
_QUOTE, _OPEN_ARRAY, _BACKSLASH = b'"[\\'


class _BlockChunk(NamedTuple):
    """The chunk that has a column's values in one block, and the name under which the block stores it."""

    block: StoredBlock
    name: str
    chunk: ColumnChunk


@dataclass(frozen=True, slots=True, kw_only=True)
class _Candidate:
    """A column that may get filters, and the blocks in which it would, each with the name of the chunk to read."""

    source: str
    kind: str
    chunks: list[_BlockChunk]
    is_optional: bool

    @property
    def estimated_bytes(self) -> int:
        values = sum(_estimate_distinct(block, chunk) for block, _, chunk in self.chunks)
        return values * (_PRECISION_MIN + _OVERHEAD_BITS) // 8


def build_filters(segment: Segment, layout: Layout, *, is_merged: bool) -> list[bytes] | None:
    """Return the parts of the ``filters`` file of a segment, or None if no column gets one.

    A segment that no merge has written is soon replaced, so only its chunks with many values are worth the time.
    """
    if segment.rows < FILTER_ROWS_MIN:
        return None
    writer, filters = PageWriter(), dict[str, list[Filter]]()
    words = list(build_word_filters(writer, segment.blocks, layout)) if holds_logs(layout.definition) else []
    single_words: dict[str, list[int]] = {}
    budget = writer.size + sum(map(_count_string_bytes, segment.blocks)) // _STRING_BYTES_PER_FILTER_BYTE
    candidates = _list_candidates(segment, layout, is_merged=is_merged)
    for candidate in sorted(candidates, key=lambda candidate: (candidate.is_optional, candidate.estimated_bytes)):
        if candidate.is_optional and writer.size + candidate.estimated_bytes > budget:
            break
        if words and _is_served_by_words(candidate):
            single_words[candidate.source] = [found.block.index for found in candidate.chunks]
            continue
        for first in range(0, len(candidate.chunks), limits.FILTER_BLOCKS_MAX):
            if built := _build_filter(
                writer, candidate.kind, candidate.chunks[first : first + limits.FILTER_BLOCKS_MAX]
            ):
                filters.setdefault(candidate.source, []).append(built)
    return writer.finish(FilterContents(filters, words, single_words)) if filters or words else None


def _is_served_by_words(candidate: _Candidate) -> bool:
    """Return True if each of a column's values is one word, and a filter of them would be hardly more precise."""
    count = sum(_estimate_distinct(block, chunk) for block, _, chunk in candidate.chunks)
    if candidate.kind != STRINGS or sum(found.chunk.size for found in candidate.chunks) // count > WORD_PRECISION:
        return False
    for block, name, _ in candidate.chunks:
        data, offsets = string_buffers(_read_listed_values(block, name))
        if not np.diff(offsets).all() or not mask_word_bytes(np.frombuffer(data, np.uint8)).all():
            return False
    return True


def _read_listed_values(block: StoredBlock, name: str) -> pa.Array:
    """Return the entries of a chunk's dictionary, or else its values, without NULLs."""
    values = block.batch_with_dictionaries([name]).column(0)
    return (values.dictionary if is_dictionary(values) else values).drop_null()


def _count_string_bytes(block: StoredBlock) -> int:
    return sum(chunk.size for chunk, field in zip(block.chunks, block.schema, strict=True) if field.type == pa.string())


def _list_candidates(segment: Segment, layout: Layout, *, is_merged: bool) -> Iterator[_Candidate]:
    """Yield the columns, sub-columns and object columns that no other index serves."""
    definition, directory = layout.definition, segment.directory
    names = {f"c{column.oid}": column.name for column in definition.columns}
    skipped = {f"c{column.oid}" for column in definition.columns if column.index == "fulltext"}
    if holds_logs(definition):
        skipped.update(source for source, name in names.items() if name == "body")  # It is searched by its words.
    if len(definition.primary_key) == 1:
        skipped.add(get_key_column(definition, definition.primary_key[0]).source)
    if not is_merged:
        skipped.update(layout.sort_sources)  # They name series, which a merge lists in a directory.
    values_min = 1 if is_merged else FILTER_UNMERGED_VALUES_MIN
    for source in dict.fromkeys(name for block in segment.blocks for name in block.schema.names):
        if source not in layout.indexed or source in skipped or (directory and directory.is_constant(source, layout)):
            continue
        kind = _choose_kind(source, layout)
        if kind is None:
            continue
        chunks = []
        for block in segment.blocks:
            found = _find_chunk(block, source, kind, is_merged=is_merged)
            if found is not None and _estimate_distinct(block, found.chunk) >= values_min:
                chunks.append(found)
        if chunks:
            # An integer such as user_id always gets a filter, and one such as bytes_sent only if there is room.
            base, path = split_path(source)
            is_optional = kind == INTEGERS and not _IS_ID_NAME(path[-1] if path else names[base])
            yield _Candidate(source=source, kind=kind, chunks=chunks, is_optional=is_optional)


def _choose_kind(source: str, layout: Layout) -> str | None:
    data_type = layout.types[source]
    if data_type.kind is TypeKind.OBJECT:
        return MEMBER_STRINGS if data_type.policy == "ignored" else MEMBERS
    return INTEGERS if data_type.is_integer else STRINGS if data_type.kind in STRING_KINDS else None


def _find_chunk(block: StoredBlock, source: str, kind: str, *, is_merged: bool) -> _BlockChunk | None:
    """Return the chunk that has a column's values in a block, or None if its statistics are as good as a filter."""
    if kind in OBJECT_FILTERS and block.has(source + SHAPES_SUFFIX):
        source += SHAPES_SUFFIX
    elif kind in OBJECT_FILTERS and not is_merged:
        return None  # The writer has chosen not to parse these objects.
    if (chunk := block.chunk_metadata(source)) is None or chunk.null_count == block.row_count:
        return None
    stored = block.schema.field(source).type
    if not (pa.types.is_signed_integer(stored) if kind == INTEGERS else stored == pa.string()):
        return None
    is_decided = chunk.encoding is Encoding.SEQUENCE or (kind not in OBJECT_FILTERS and chunk.minimum == chunk.maximum)
    return None if is_decided else _BlockChunk(block, source, chunk)


def _estimate_distinct(block: StoredBlock, chunk: ColumnChunk) -> int:
    """Return an upper bound on the number of a chunk's distinct values."""
    count = chunk.count if chunk.encoding is Encoding.DICTIONARY else block.row_count - chunk.null_count
    if isinstance(chunk.minimum, int) and isinstance(chunk.maximum, int):
        return min(count, chunk.maximum - chunk.minimum + 1)
    return count


def _build_filter(writer: PageWriter, kind: str, chunks: Sequence[_BlockChunk]) -> Filter | None:
    """Write the filter of some blocks, leaving out those that it could not help with. Return None if that is all."""
    blocks, hashes, stored_bytes = list[int](), list[np.ndarray](), 0
    for block, name, chunk in chunks:
        if (chunk_hashes := _hash_chunk(block, name, kind)) is not None:
            blocks.append(block.index)
            hashes.append(chunk_hashes)
            stored_bytes += chunk.size
    if not blocks:
        return None
    count = sum(map(len, hashes))
    precision = min(max(stored_bytes // max(count, 1), _PRECISION_MIN), _PRECISION_MAX)
    # A short list is no smaller with less precision, because the entry of its page outweighs it.
    fingerprints = min(max(count // len(blocks) << precision, 2**_PRECISION_MAX), 2**HASH_BITS)
    entries: np.ndarray = np.empty(count, np.uint64)
    end = 0
    for position, chunk_hashes in enumerate(hashes):
        scaled = chunk_hashes.astype(np.uint64) * np.uint64(fingerprints) >> np.uint64(HASH_BITS)
        entries[end : end + len(chunk_hashes)] = scaled * np.uint64(len(blocks)) + np.uint64(position)
        end += len(chunk_hashes)
    if len(blocks) > 1:
        entries.sort()
    return Filter(kind, blocks, fingerprints, writer.add(writer.add_numbers(entries.view(np.int64))))


def _hash_chunk(block: StoredBlock, name: str, kind: str) -> np.ndarray | None:
    """Return the upper halves of the hashes of a chunk's values, ascending and distinct, or None for no filter."""
    values = _read_listed_values(block, name)
    if kind == INTEGERS:
        numbers = view_numbers(values)
        if (numbers[1:] >= numbers[:-1]).all():
            return None  # The bounds of such blocks seldom overlap.
        distinct = _list_distinct(hash_integers(numbers))
        is_dense = len(distinct) * _INTEGERS_PER_VALUE_MIN > int(numbers.max()) - int(numbers.min()) + 1
        return None if is_dense else distinct
    try:
        return _list_distinct(hash_array(_list_scalars(values, kind) if kind in OBJECT_FILTERS else values))
    except msgspec.DecodeError:
        return None


def _list_distinct(hashes: np.ndarray) -> np.ndarray:
    return sort_distinct((hashes >> np.uint64(HASH_BITS)).astype(np.uint32))


def _list_scalars(texts: pa.Array, kind: str) -> pa.Array:
    """Return the distinct values of JSON objects' keys outside arrays: strings as they are, others as their JSON.

    The kind ``MEMBER_STRINGS`` has only the strings. Raises DecodeError for a string that is not valid.
    """
    members = find_members(texts)
    tokens = pc.ascii_trim_whitespace(members.values(np.arange(len(members.rows))).unique())
    if not len(tokens):
        return tokens
    data, offsets = string_buffers(tokens)
    characters, starts, ends = np.frombuffer(data, np.uint8), offsets[:-1], offsets[1:]
    is_string = characters[starts] == _QUOTE
    is_kept = is_string if kind == MEMBER_STRINGS else characters[starts] != _OPEN_ARRAY
    is_escaped: np.ndarray = np.zeros(len(tokens), bool)
    is_escaped[offsets.searchsorted(np.flatnonzero(characters == _BACKSLASH), side="right") - 1] = True
    is_plain = is_kept & ~is_escaped
    plain = cut_strings(data, (starts + is_string)[is_plain], (ends - is_string)[is_plain])
    escaped = take_strings(tokens, np.flatnonzero(is_kept & is_escaped)).to_pylist()
    return pa.concat_arrays([plain, pa.array(msgspec.json.decode(f"[{','.join(escaped)}]"), pa.string())])
