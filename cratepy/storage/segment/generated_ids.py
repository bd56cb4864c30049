"""Stores generated ids as the differences of their counters, in the order in which the rows were written.

A generated id is a prefix for each process and a counter, so counters rise with ``_seq_no``. Listing them in that order
keeps the differences small however the block is sorted. A digest id (:mod:`cratepy.model.cluster.digest_ids`) has the
same form with a prefix for each request, so a block can have as many prefixes as rows.
docs/architecture/formats/segment.md#ids specifies the encodings COUNTERS and DIGESTS.

Each difference is predicted as ``step`` times the difference of ``_seq_no``, and only the error (*residual*) is stored.
The counters 100, 104, 108 at sequence numbers 0, 1, 2 have the step 4 and residuals of 0, which take no bytes.
"""

from __future__ import annotations

from binascii import a2b_base64, b2a_base64
from collections.abc import Sequence
from typing import Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy.model.cluster.digest_ids import DIGEST_COUNTER_MIN, DIGIT_PAIRS, join_ids, read_digest_times
from cratepy.resources.work_budget import spend_bytes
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
from cratepy.support.decoders import make_json_decoder
from cratepy.support.records import dataclass
from cratepy.types.data_types import DataType
from cratepy.types.fixed_width import view_numbers

#: A block whose generated ids come from more processes than this stores them in full. An index takes one byte.
BLOCK_ID_PREFIXES_MAX: Final = 256
#: The ranges by which a block's metadata describes the prefixes of digest ids, however many those are.
BLOCK_DIGEST_RANGES_MAX: Final = 8

_PREFIX_CHARS: Final = KEY_CHARS - TAIL_CHARS
_PREFIX_BYTES, _COUNTER_BYTES = 9, 6
#: The bytes of the difference between the indexes of two prefixes.
_CODE_BYTES: Final = 3
#: The memory of a prefix as a string in a list.
_PREFIX_MEMORY_BYTES: Final = 72
#: Decoding a counter takes about as long as unpacking this many bytes.
_ROW_COST_BYTES: Final = 32
_TO_STANDARD: Final = bytes.maketrans(b"-_", b"+/")
_TO_URL_SAFE: Final = bytes.maketrans(b"+/", b"-_")
#: The 12 bits that each pair of characters stands for, or -1 if it is not base64url.
_PAIR_VALUES: Final[np.ndarray] = np.full(1 << 16, -1, np.int16)
_PAIR_VALUES[DIGIT_PAIRS] = np.arange(len(DIGIT_PAIRS))

#: The lowest and the highest prefix of some ids of a block, and their lowest and highest counter.
type IdRange = tuple[str, str, int, int]

_COUNTER_RANGES: Final = make_json_decoder(list[tuple[str, int, int]])
_ID_RANGES: Final = make_json_decoder(list[IdRange])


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


def find_shared_prefix(ids: Sequence[str]) -> str | None:
    """Return the characters that would be the prefix of a generated id, if they are the same in all ids."""
    prefix = min(ids)[:_PREFIX_CHARS]
    return prefix if max(ids)[:_PREFIX_CHARS] == prefix else None


def split_ids(ids: pa.StringArray) -> Counters | None:
    """Apply :func:`split_id` to a non-empty array without NULLs. Return None if any id has another form."""
    count = len(ids)
    offsets = np.frombuffer(ids.buffers()[1], np.int32, count + 1, 4 * ids.offset)
    if not (np.diff(offsets) == KEY_CHARS).all():
        return None
    data = ids.buffers()[2].slice(offsets[0], KEY_CHARS * count)
    counters: np.ndarray = np.zeros(count, np.int64)
    for pairs in np.frombuffer(data, "<u2").reshape(count, -1).T[_PREFIX_CHARS // 2 :]:
        counters <<= 12
        counters |= _PAIR_VALUES.take(pairs)
    if counters.min() < 0:
        return None
    # Neighbours mostly have the same prefix, so only the first of each run is hashed.
    heads = np.frombuffer(data, "<u4").reshape(count, -1)[:, : _PREFIX_CHARS // 4]
    is_first: np.ndarray = np.zeros(count, bool)
    is_first[0] = True
    for words in heads.T:
        is_first[1:] |= words[1:] != words[:-1]
    firsts = np.flatnonzero(is_first)
    listed = np.ndarray(count, f"V{_PREFIX_CHARS}", data, strides=(KEY_CHARS,))[firsts].tobytes()
    if listed.translate(None, ALPHABET):
        return None
    encoded = pa.Array.from_buffers(pa.binary(_PREFIX_CHARS), len(firsts), [None, pa.py_buffer(listed)])
    encoded = encoded.dictionary_encode()
    return Counters(
        prefixes=encoded.dictionary.cast(pa.binary()).cast(pa.string()).to_pylist(),
        codes=view_numbers(encoded.indices).repeat(np.diff(firsts, append=count)),
        counters=counters,
    )


# --- writing ---------------------------------------------------------------------------------------------------------


def encode_counters(ids: pa.StringArray, seq_nos: pa.Array, *, allows_digests: bool) -> DerivedChunk | None:
    """Encode the ids of a block, or return None if they are neither digest ids nor those of a few processes."""
    if (split := split_ids(ids)) is None:
        return None
    numbers = view_numbers(seq_nos)
    written_order = np.argsort(numbers, kind="stable")
    codes = split.codes[written_order].astype(np.min_scalar_type(len(split.prefixes) - 1))
    order = written_order[np.argsort(codes, kind="stable")]
    counters, sizes = split.counters[order], np.bincount(codes)
    starts = np.cumsum(sizes) - sizes
    lows, highs = np.minimum.reduceat(counters, starts), np.maximum.reduceat(counters, starts)
    is_digest = (lows >= DIGEST_COUNTER_MIN) & allows_digests
    if np.count_nonzero(~is_digest) > BLOCK_ID_PREFIXES_MAX:
        return None
    differences = np.diff(counters - np.repeat(lows, sizes), prepend=0)
    # With n shards, a counter rises by about n for each sequence number.
    gaps = _gaps(numbers[order])
    step = int(np.median(differences // np.maximum(gaps, 1)))
    residuals = _to_zigzag(differences - step * gaps)
    width = (int(residuals.max()).bit_length() + 7) // 8
    body, chunk = SectionWriter(), ColumnChunk(Encoding.COUNTERS, 0, None, None, step=step, width=width)
    if is_digest.any():
        characters = np.frombuffer("".join(split.prefixes).encode(), np.uint8).reshape(-1, _PREFIX_CHARS)
        heads = np.frombuffer(a2b_base64(characters.tobytes().translate(_TO_STANDARD)), np.uint8)
        body.add(heads.reshape(-1, _PREFIX_BYTES).T)
        body.add(_to_planes(lows, _COUNTER_BYTES))
        body.add(_to_planes(_to_zigzag(np.diff(codes.astype(np.int64), prepend=0)), _CODE_BYTES))
        chunk = _describe_digests(chunk, characters, lows, highs)
    else:
        if len(sizes) > 1:
            body.add(codes)
        ranges = list(zip(split.prefixes, lows.tolist(), highs.tolist(), strict=True))
        chunk = msgspec.structs.replace(chunk, source=msgspec.json.encode(ranges).decode())
    body.add(_to_planes(residuals, width))
    return chunk, body.bytes()


def _describe_digests(chunk: ColumnChunk, characters: np.ndarray, lows: np.ndarray, highs: np.ndarray) -> ColumnChunk:
    """Return the metadata of a DIGESTS chunk, given the characters and the bounds of the counters of each prefix.

    The digests are cut into ranges where their times are furthest apart, so that a sender that lags, or whose clock is
    wrong, does not make the block seem to hold all times in between.
    """
    prefixes: np.ndarray = characters.view(f"S{_PREFIX_CHARS}").ravel()
    is_digest = lows >= DIGEST_COUNTER_MIN
    digests = np.flatnonzero(is_digest)
    digests = digests[np.argsort(prefixes[digests])]
    times = read_digest_times(characters[digests])
    distances = np.diff(times)
    widest = np.argsort(-distances, kind="stable")[: BLOCK_DIGEST_RANGES_MAX - 1]
    groups = [
        *np.flatnonzero(~is_digest).reshape(-1, 1),
        *np.split(digests, np.sort(widest[distances[widest] > 1]) + 1),
    ]
    ranges = [
        (prefixes[group[0]].decode(), prefixes[group[-1]].decode(), int(lows[group].min()), int(highs[group].max()))
        for group in groups
    ]
    return msgspec.structs.replace(
        chunk,
        encoding=Encoding.DIGESTS,
        base=int(np.count_nonzero(times == 0)),
        count=len(prefixes),
        source=msgspec.json.encode(ranges).decode(),
    )


def _to_zigzag(numbers: np.ndarray) -> np.ndarray:
    """Map 0, -1, 1, -2 to 0, 1, 2, 3, so that small negative numbers need few bytes too."""
    zigzag: np.ndarray = (numbers << 1 ^ numbers >> 63).view(np.uint64)
    return zigzag


def _to_planes(numbers: np.ndarray, width: int) -> np.ndarray:
    """Return the lowest bytes of all 64-bit numbers, then their second bytes, and so on."""
    return numbers.view(np.uint8).reshape(-1, 8)[:, :width].T


def _gaps(seq_nos: np.ndarray) -> np.ndarray:
    """Return the difference of each sequence number from the one before, and 0 for the first."""
    return np.diff(seq_nos, prepend=seq_nos[0])


# --- reading ---------------------------------------------------------------------------------------------------------


def read_id_ranges(chunk: ColumnChunk) -> list[IdRange]:
    """Return ranges that contain all ids of a COUNTERS or DIGESTS chunk, without reading its bytes."""
    if chunk.encoding is Encoding.COUNTERS:
        return [(prefix, prefix, low, high) for prefix, low, high in _COUNTER_RANGES.decode(chunk.source)]
    ranges: list[IdRange] = _ID_RANGES.decode(chunk.source)
    return ranges


def read_prefixes(block: SourceBlock) -> pa.StringArray:
    """Return the prefixes of a DIGESTS chunk, without decoding the ids of its rows."""
    chunk = block.chunk_metadata(ID)
    assert chunk is not None
    return _decode_prefixes(SectionReader(block.chunk_bytes(ID)), chunk.count)


def _decode_prefixes(parts: SectionReader, count: int) -> pa.StringArray:
    spend_bytes(_ROW_COST_BYTES * count)
    heads = parts.array(count * _PREFIX_BYTES, np.uint8).reshape(_PREFIX_BYTES, count).T.tobytes()
    characters = b2a_base64(heads, newline=False).translate(_TO_URL_SAFE)
    offsets = np.arange(count + 1, dtype=np.int32) * np.int32(_PREFIX_CHARS)
    return pa.StringArray.from_buffers(count, pa.py_buffer(offsets), pa.py_buffer(characters))


def read_counters(block: SourceBlock) -> Counters:
    """Return the ids of a block with a COUNTERS or DIGESTS chunk, through the node's cache."""

    def decode() -> tuple[Counters, int]:
        split = _decode_counters(block)
        return split, split.codes.nbytes + split.counters.nbytes + _PREFIX_MEMORY_BYTES * len(split.prefixes)

    return block.cached((ID, "counters"), decode)


def _from_planes(parts: SectionReader, count: int, width: int) -> np.ndarray:
    """Read the section that :func:`_to_planes` has made (uint64)."""
    words: np.ndarray = np.zeros((count, 8), np.uint8)
    words[:, :width] = parts.array(count * width, np.uint8).reshape(width, count).T
    return words.view(np.uint64).ravel()


def _from_zigzag(zigzag: np.ndarray) -> np.ndarray:
    numbers: np.ndarray = (zigzag >> np.uint64(1)).view(np.int64) ^ -(zigzag.view(np.int64) & 1)
    return numbers


def _decode_counters(block: SourceBlock) -> Counters:
    chunk, rows = block.chunk_metadata(ID), block.row_count
    assert chunk is not None
    spend_bytes(_ROW_COST_BYTES * rows)
    parts = SectionReader(block.chunk_bytes(ID))
    if chunk.encoding is Encoding.DIGESTS:
        prefixes = _decode_prefixes(parts, chunk.count).to_pylist()
        lows: np.ndarray = _from_planes(parts, chunk.count, _COUNTER_BYTES).view(np.int64)
        written_codes = np.cumsum(_from_zigzag(_from_planes(parts, rows, _CODE_BYTES)))
        written_codes = written_codes.astype(np.min_scalar_type(chunk.count - 1))
    else:
        ranges = read_id_ranges(chunk)
        prefixes, lows = [id_range[0] for id_range in ranges], np.array([id_range[2] for id_range in ranges], np.int64)
        written_codes = parts.array(rows, np.uint8) if len(prefixes) > 1 else np.zeros(rows, np.uint8)
    residuals = _from_zigzag(_from_planes(parts, rows, chunk.width))
    seq_nos = view_numbers(block.values(SEQ_NO, None))
    written_order = np.argsort(seq_nos, kind="stable")
    order = written_order[np.argsort(written_codes, kind="stable")]
    codes: np.ndarray = np.empty(rows, written_codes.dtype)
    counters: np.ndarray = np.empty(rows, np.int64)
    codes[written_order] = written_codes
    counters[order] = np.cumsum(residuals + chunk.step * _gaps(seq_nos[order]))
    counters += lows[codes]
    return Counters(prefixes=prefixes, codes=codes, counters=counters)


def _read_ids(block: SourceBlock, _source: str, positions: np.ndarray | None) -> pa.Array:
    # A merge reads each block once, and must not fill the cache.
    split = _decode_counters(block) if positions is None else read_counters(block)
    chosen = slice(None) if positions is None else positions
    return join_ids(split.prefixes, split.codes[chosen], split.counters[chosen])


def _id_reader(block: SourceBlock, _source: str, _data_type: DataType) -> CellReader:
    def read(row: int) -> str:
        split = read_counters(block)
        tail = b2a_base64(split.counters.item(row).to_bytes(_COUNTER_BYTES), newline=False)
        prefix: str = split.prefixes[split.codes.item(row)]
        return prefix + tail.translate(_TO_URL_SAFE).decode()

    return read


IDS_FROM_COUNTERS: Final = Derivation(values=_read_ids, reader=_id_reader, inputs=lambda _block, _source: (SEQ_NO,))
