"""Stores generated ids as the differences of their counters, in the order in which the rows were written.

A generated id is a prefix for each process and a counter, so counters rise with ``_seq_no``. Listing them in that order
keeps the differences small however the block is sorted. docs/architecture/storage.md specifies the COUNTERS encoding.
"""

from __future__ import annotations

from binascii import a2b_base64, b2a_base64
from collections.abc import Sequence
from typing import Final, TypeAlias

import msgspec
import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.decoders import make_json_decoder
from cratepy.records import dataclass
from cratepy.storage.chunks.derivation import Derivation, DerivedChunk, SourceBlock
from cratepy.storage.chunks.encoding import (
    ALPHABET,
    KEY_CHARS,
    TAIL_CHARS,
    ColumnChunk,
    Encoding,
    SectionReader,
    SectionWriter,
)
from cratepy.storage.rows.cells import CellReader
from cratepy.storage.segment.blocks import ID, SEQ_NO
from cratepy.types.data_types import DataType
from cratepy.types.fixed_width import view_numbers
from cratepy.work_budget import spend_bytes

_PREFIX_CHARS: Final = KEY_CHARS - TAIL_CHARS
_COUNTER_BYTES: Final = 6
#: Decoding a counter takes about as long as unpacking this many bytes.
_ROW_COST_BYTES: Final = 32
_TO_STANDARD: Final = bytes.maketrans(b"-_", b"+/")
_TO_URL_SAFE: Final = bytes.maketrans(b"+/", b"-_")

#: A prefix with its lowest and its highest counter in a block.
CounterRange: TypeAlias = tuple[str, int, int]

_RANGES: Final = make_json_decoder(list[CounterRange])


@dataclass(frozen=True, slots=True, kw_only=True)
class Counters:
    """Generated ids in two parts."""

    prefixes: Sequence[str]
    #: For each id, the index of its prefix, and its counter (int64).
    codes: np.ndarray
    counters: np.ndarray

    @property
    def prefix_array(self) -> pa.DictionaryArray:
        """Return the prefix of each id."""
        prefixes = pa.array(self.prefixes, pa.string())
        return pa.DictionaryArray.from_arrays(self.codes.astype(np.int32), prefixes, safe=False)


def split_id(row_id: str) -> tuple[str, int] | None:
    """Return the prefix and the counter of an id, or None if it does not have the form of a generated one."""
    if len(row_id) != KEY_CHARS or not row_id.isascii() or (data := row_id.encode()).translate(None, ALPHABET):
        return None
    return row_id[:_PREFIX_CHARS], int.from_bytes(a2b_base64(data[_PREFIX_CHARS:].translate(_TO_STANDARD)))


def split_ids(ids: pa.StringArray) -> Counters | None:
    """Apply :func:`split_id` to a non-empty array without NULLs. Return None if any id has another form."""
    count = len(ids)
    offsets = np.frombuffer(ids.buffers()[1], np.int32, count + 1, 4 * ids.offset)
    if not (np.diff(offsets) == KEY_CHARS).all():
        return None
    data = ids.buffers()[2].slice(offsets[0], KEY_CHARS * count).to_pybytes()
    if data.translate(None, ALPHABET):
        return None
    characters = np.frombuffer(data, np.uint8).reshape(count, KEY_CHARS)
    tails = a2b_base64(characters[:, _PREFIX_CHARS:].tobytes().translate(_TO_STANDARD))
    words: np.ndarray = np.zeros((count, 8), np.uint8)
    words[:, -_COUNTER_BYTES:] = np.frombuffer(tails, np.uint8).reshape(count, _COUNTER_BYTES)
    heads = pa.py_buffer(characters[:, :_PREFIX_CHARS].tobytes())
    encoded = pa.Array.from_buffers(pa.binary(_PREFIX_CHARS), count, [None, heads]).dictionary_encode()
    return Counters(
        prefixes=encoded.dictionary.cast(pa.binary()).cast(pa.string()).to_pylist(),
        codes=view_numbers(encoded.indices),
        counters=words.view(">i8").ravel().astype(np.int64),
    )


# --- writing ---------------------------------------------------------------------------------------------------------


def encode_counters(ids: pa.StringArray, seq_nos: pa.Array) -> DerivedChunk | None:
    """Encode the ids of a block, or return None if they are not generated ids of a few processes."""
    split = split_ids(ids)
    if split is None or len(split.prefixes) > limits.BLOCK_ID_PREFIXES_MAX:
        return None
    numbers = view_numbers(seq_nos)
    written = np.argsort(numbers, kind="stable")
    codes = split.codes[written].astype(np.uint8)
    order = written[np.argsort(codes, kind="stable")]
    counters, sizes = split.counters[order], np.bincount(codes)
    starts = np.cumsum(sizes) - sizes
    lows, highs = np.minimum.reduceat(counters, starts), np.maximum.reduceat(counters, starts)
    differences = np.diff(counters - np.repeat(lows, sizes), prepend=0)
    # With n shards, a counter rises by about n for each sequence number.
    gaps = _gaps(numbers[order])
    step = int(np.median(differences // np.maximum(gaps, 1)))
    residuals = differences - step * gaps
    zigzag = (residuals << 1 ^ residuals >> 63).view(np.uint64)
    width = (int(zigzag.max()).bit_length() + 7) // 8
    body = SectionWriter()
    if len(sizes) > 1:
        body.add(codes)
    body.add(zigzag.view(np.uint8).reshape(-1, 8)[:, :width].T)
    ranges = msgspec.json.encode(list(zip(split.prefixes, lows.tolist(), highs.tolist(), strict=True))).decode()
    return ColumnChunk(Encoding.COUNTERS, 0, None, None, step=step, width=width, source=ranges), body.bytes()


def _gaps(seq_nos: np.ndarray) -> np.ndarray:
    """Return the difference of each sequence number from the one before, and 0 for the first."""
    return np.diff(seq_nos, prepend=seq_nos[0])


# --- reading ---------------------------------------------------------------------------------------------------------


def read_counter_ranges(chunk: ColumnChunk) -> list[CounterRange]:
    """Return the prefixes of a COUNTERS chunk with the bounds of their counters, without reading its bytes."""
    ranges: list[CounterRange] = _RANGES.decode(chunk.source)
    return ranges


def read_counters(block: SourceBlock) -> Counters:
    """Return the ids of a block with a COUNTERS chunk, through the node's cache."""
    return block.cached((ID, "counters"), lambda: (_decode_counters(block), 9 * block.row_count))


def _decode_counters(block: SourceBlock) -> Counters:
    chunk, rows = block.chunk_metadata(ID), block.row_count
    assert chunk is not None
    spend_bytes(_ROW_COST_BYTES * rows)
    prefixes, lows, _ = zip(*read_counter_ranges(chunk), strict=True)
    parts = SectionReader(block.chunk_bytes(ID))
    listed = parts.array(rows, np.uint8) if len(prefixes) > 1 else np.zeros(rows, np.uint8)
    words: np.ndarray = np.zeros((rows, 8), np.uint8)
    words[:, : chunk.width] = parts.array(rows * chunk.width, np.uint8).reshape(chunk.width, rows).T
    zigzag: np.ndarray = words.view(np.uint64).ravel()
    residuals = (zigzag >> np.uint64(1)).view(np.int64) ^ -(zigzag.view(np.int64) & 1)
    numbers = view_numbers(block.values(SEQ_NO, None))
    written = np.argsort(numbers, kind="stable")
    order = written[np.argsort(listed, kind="stable")]
    codes: np.ndarray = np.empty(rows, np.uint8)
    counters: np.ndarray = np.empty(rows, np.int64)
    codes[written] = listed
    counters[order] = np.cumsum(residuals + chunk.step * _gaps(numbers[order]))
    counters += np.array(lows, np.int64)[codes]
    return Counters(prefixes=prefixes, codes=codes, counters=counters)


def _read_ids(block: SourceBlock, _source: str, positions: np.ndarray | None) -> pa.Array:
    # A merge reads each block once, and must not fill the cache.
    split = _decode_counters(block) if positions is None else read_counters(block)
    chosen = slice(None) if positions is None else positions
    codes, counters = split.codes[chosen], split.counters[chosen]
    count = len(codes)
    tails = counters.astype(">i8").view(np.uint8).reshape(count, 8)[:, -_COUNTER_BYTES:].tobytes()
    tails = b2a_base64(tails, newline=False).translate(_TO_URL_SAFE)
    heads = np.frombuffer("".join(split.prefixes).encode(), np.uint8).reshape(-1, _PREFIX_CHARS)
    characters: np.ndarray = np.empty((count, KEY_CHARS), np.uint8)
    characters[:, :_PREFIX_CHARS] = heads[0] if len(heads) == 1 else heads[codes]
    characters[:, _PREFIX_CHARS:] = np.frombuffer(tails, np.uint8).reshape(count, TAIL_CHARS)
    offsets = np.arange(count + 1, dtype=np.int32) * np.int32(KEY_CHARS)
    return pa.Array.from_buffers(pa.string(), count, [None, pa.py_buffer(offsets), pa.py_buffer(characters.ravel())], 0)


def _id_reader(block: SourceBlock, _source: str, _data_type: DataType) -> CellReader:
    def read(row: int) -> str:
        split = read_counters(block)
        tail = b2a_base64(split.counters.item(row).to_bytes(_COUNTER_BYTES), newline=False)
        prefix: str = split.prefixes[split.codes.item(row)]
        return prefix + tail.translate(_TO_URL_SAFE).decode()

    return read


IDS_FROM_COUNTERS: Final = Derivation(values=_read_ids, reader=_id_reader, inputs=lambda _block, _source: (SEQ_NO,))
