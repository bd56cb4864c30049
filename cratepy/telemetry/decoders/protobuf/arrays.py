"""Finds the fields of many encoded protobuf messages at once, as arrays of their positions.

Only the usual spelling is read: tags of one byte, and varints of up to eight. A message with anything else is reported
as irregular, and its caller leaves it to the protobuf library, which alone decides whether it is damaged.

A field begins with its *tag*, ``number << 3 | wire type``. The bytes ``0A 02 68 69 10 05`` are field 1, the string
"hi", and field 2, the varint 5. ``WireBytes.split_messages`` gives them the starts [0, 4] and the ends [4, 6].
"""

from __future__ import annotations

from array import array
from collections.abc import MutableSequence, Sequence
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.protocols.decoding.allowances import Allowance
from cratepy.protocols.decoding.series import take_items
from cratepy.support.records import dataclass

_VARINT, _FIXED64, _LENGTH_DELIMITED, _FIXED32 = 0, 1, 2, 5
_FIXED_SIZES: Final = {_FIXED64: 9, _FIXED32: 5}
#: The tags of the fields 1 and 2, if they are strings.
_FIRST_STRING, _SECOND_STRING = 0x0A, 0x12
#: The size of a field that cannot be read. It leads beyond the end of any message.
_BEYOND: Final = 2**57
_HIGH_BITS: Final = np.uint64(0x8080808080808080)
#: With fewer messages than this, a step through all of them with NumPy costs more than a loop over them.
_STEP_MESSAGES_MIN: Final = 64
_SKIPPED_FIELDS_MAX: Final = 64
#: The memory for a field of the body, in all arrays that describe it.
_FIELD_BYTES: Final = 64


@dataclass(frozen=True, slots=True, kw_only=True)
class Fields:
    """The fields of some messages, in the order of their positions."""

    tags: np.ndarray
    starts: np.ndarray
    ends: np.ndarray
    #: The index of each field's message.
    owners: np.ndarray

    def select(self, indexes: np.ndarray) -> Fields:
        """Return the fields at some ascending indexes."""
        tags, starts, ends, owners = (array.take(indexes) for array in (self.tags, self.starts, self.ends, self.owners))
        return Fields(tags=tags, starts=starts, ends=ends, owners=owners)


def decode_varint_words(words: np.ndarray) -> np.ndarray:
    """Return the varint in each word (uint64) as int64. The bytes of a word after its varint must be zero."""
    values = (words & ~_HIGH_BITS).view(np.int64)
    values = values & 0x007F007F007F007F | (values & 0x7F007F007F007F00) >> 1
    values = values & 0x00003FFF00003FFF | (values & 0x3FFF00003FFF0000) >> 2
    return values & 0x000000000FFFFFFF | (values & 0x0FFFFFFF00000000) >> 4


def cut_ranges(data: pa.Buffer, starts: np.ndarray, ends: np.ndarray) -> pa.BinaryArray:
    """Return the bytes of ascending ranges that do not overlap."""
    offsets: np.ndarray = np.empty(2 * len(starts) + 1, np.int32)
    offsets[0] = starts[0] if len(starts) else 0
    offsets[1::2], offsets[2::2] = starts, ends
    with_gaps = pa.Array.from_buffers(pa.binary(), 2 * len(starts), [None, pa.py_buffer(offsets), data])
    return take_items(with_gaps, np.arange(1, 2 * len(starts), 2))


class WireBytes:
    """Encoded messages. The ranges that its methods take are ascending, and do not overlap."""

    def __init__(self, body: bytes) -> None:
        # The padding lets a word be read at any position of a field that is cut off.
        self.body = body + bytes(24)
        self._size = len(body)
        self._bytes = np.frombuffer(self.body, np.uint8)
        self._following = self._bytes[1:]
        self._words: np.ndarray = np.ndarray((len(self.body) - 7,), "<u8", self.body, strides=(1,))

    def list_fields(self, allowance: Allowance) -> Fields | None:
        """Return the fields of the body as one message, or None if it is irregular or has too many."""
        pieces, count, at = [], 0, 0
        while at < self._size and count <= limits.INGEST_MESSAGE_FIELDS_MAX:
            found: list[int] = []
            at = self._follow(at, min(at + limits.INGEST_PARSE_CHUNK_BYTES, self._size), found)
            allowance.take(_FIELD_BYTES * len(found))
            pieces.append(np.array(found, np.int64))
            count += len(found)
        if at != self._size or not 0 < count <= limits.INGEST_MESSAGE_FIELDS_MAX:
            return None
        bounds = np.concatenate([*pieces, [at]])
        starts = bounds[:-1]
        return Fields(tags=self._bytes[starts], starts=starts, ends=bounds[1:], owners=np.zeros(count, np.int64))

    def split_messages(
        self, starts: np.ndarray, ends: np.ndarray, allowance: Allowance | None = None
    ) -> tuple[Fields, np.ndarray]:
        """Return the fields of at least one message, and a mask of the regular messages. The others have no fields.

        The memory for the result is taken from the allowance. Counting the fields takes five times their bytes at most.
        """
        last, pieces = starts.copy(), []
        active = np.flatnonzero(starts < ends)
        at, end = starts[active], ends[active]
        # Each pass moves one field ahead in all unfinished messages. A Python loop finishes the last few.
        while len(active) >= _STEP_MESSAGES_MIN:
            pieces.append(at)
            at = self._skip_fields(at)
            if not (goes_on := at < end).all():
                last[active] = at
                active, at, end = active[goes_on], at[goes_on], end[goes_on]
        found = array("q")
        last[active] = [self._follow(*bounds, found) for bounds in zip(at.tolist(), end.tolist(), strict=True)]
        if allowance is not None:
            allowance.take(_FIELD_BYTES * (len(found) + sum(map(len, pieces))))
        positions = np.sort(np.concatenate([*pieces, np.array(found, np.int64)]).astype(np.int32)).astype(np.int64)
        counts, is_regular = np.diff(np.searchsorted(positions, starts), append=len(positions)), last == ends
        if not is_regular.all():
            positions, counts = positions[np.repeat(is_regular, counts)], counts * is_regular
        field_ends = np.empty_like(positions)
        field_ends[:-1] = positions[1:]
        field_ends[np.cumsum(counts)[counts > 0] - 1] = ends[counts > 0]
        owners: np.ndarray = np.repeat(np.arange(len(starts)), counts)
        return Fields(tags=self._bytes.take(positions), starts=positions, ends=field_ends, owners=owners), is_regular

    def skip_repeated(self, starts: np.ndarray, ends: np.ndarray, tag: int) -> np.ndarray:
        """Return a position in each message before which it has only whole length-delimited fields with this tag.

        That is usually the end of those fields, and costs a fraction of listing them.
        """
        at = starts
        for _ in range(_SKIPPED_FIELDS_MAX if len(starts) >= _STEP_MESSAGES_MIN else 0):
            following = self._read_lengths(at)[1]
            if not (goes_on := (self._bytes.take(at) == tag) & (following <= ends)).any():
                break
            at = np.where(goes_on, following, at)
        return at

    def find_contents(self, starts: np.ndarray) -> np.ndarray:
        """Return where the contents of the length-delimited fields at these positions start."""
        contents: np.ndarray = starts + 2
        while (goes_on := self._bytes[contents - 1] > 0x7F).any():
            contents += goes_on
        return contents

    def read_scalars(self, starts: np.ndarray, ends: np.ndarray, tags: Sequence[int]) -> tuple[np.ndarray, np.ndarray]:
        """Read messages of varints and doubles, whose fields have these tags.

        Return a row of integers for each tag, with the bits of a double and 0 for a missing field, and a mask of the
        regular messages. The last value of a repeated field counts.
        """
        values: np.ndarray = np.zeros((len(tags), len(starts)), np.int64)
        last, active = starts.copy(), np.flatnonzero(starts < ends)
        for _ in tags:
            at = last[active]
            found = self._bytes[at]
            last[active] = _BEYOND
            for row, tag in zip(values, tags, strict=True):
                if len(matching := np.flatnonzero(found == tag)):
                    content, messages = at[matching] + 1, active[matching]
                    if tag & 7 == _FIXED64:
                        row[messages], last[messages] = self._words[content].view(np.int64), content + 8
                    else:
                        row[messages], sizes = self.read_varints(content)
                        last[messages] = content + sizes
            if not len(active := np.flatnonzero(last < ends)):
                break
        return values, last == ends

    def read_tags(self, starts: np.ndarray) -> np.ndarray:
        """Return the byte at each position."""
        tags: np.ndarray = self._bytes.take(starts)
        return tags

    def read_words(self, starts: np.ndarray) -> np.ndarray:
        """Return the eight bytes at each position (uint64)."""
        words: np.ndarray = self._words[starts]
        return words

    def find_sole_strings(self, starts: np.ndarray, ends: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Return a mask of the messages whose only field is field 1, a string, and where its contents start."""
        is_string = (self._bytes.take(starts) == _FIRST_STRING) & (starts < ends)
        is_string[is_string] = self._skip_fields(starts[is_string]) == ends[is_string]
        contents = starts.copy()
        contents[is_string] = self.find_contents(starts[is_string])
        return is_string, contents

    def read_varints(self, starts: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Return the varints at these positions and their sizes. One that is too long has a huge size."""
        words = self._words[starts]
        # A varint ends at its first byte without the high bit. The mask covers the bytes up to and including that.
        stops = ~words & _HIGH_BITS
        mask = stops ^ (stops - np.uint64(1))
        sizes = np.where(stops, np.bitwise_count(mask).astype(np.int64) >> 3, _BEYOND)
        return decode_varint_words(words & mask), sizes

    def read_packed(self, starts: np.ndarray, ends: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Read packed varints. Return all of them, with -1 for one of more than three bytes, and each range's count.

        A range that ends within a varint has none.
        """
        ends = np.where(self._bytes[ends - 1] > 0x7F, starts, ends)
        _, offsets, contents = self.slice(starts, ends).buffers()
        bounds = np.frombuffer(offsets, np.int32, len(starts) + 1)
        data = np.frombuffer(contents or b"", np.uint8, bounds[-1])
        stops = np.flatnonzero(data <= 0x7F)
        values, longer = data[stops].astype(np.int64), np.flatnonzero(data[stops - 1] > 0x7F)
        for back in (1, 2):
            at = stops[longer] - back
            values[longer] = values[longer] << 7 | data[at] & 0x7F
            longer = longer[data[at - 1] > 0x7F]
        values[longer] = -1
        return values, np.diff(np.searchsorted(stops, bounds))

    def read_pairs(self, starts: np.ndarray, ends: np.ndarray) -> tuple[pa.BinaryArray, pa.BinaryArray, np.ndarray]:
        """Read the fields at these positions as messages that have the strings 1 and 2, each once.

        Return both strings, and a mask of the regular messages. The others have empty strings.
        """
        ranges, is_regular = self.find_pairs(starts, ends)
        return self.slice(ranges[0], ranges[1]), self.slice(ranges[2], ranges[3]), is_regular

    def find_pairs(self, starts: np.ndarray, ends: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Do the same as :meth:`read_pairs`, but return the starts and ends of both strings as four rows."""
        first_at = self._read_lengths(starts)[0]
        first_starts, first_ends = self._read_lengths(first_at)
        second_starts, second_ends = self._read_lengths(first_ends)
        tags = self._bytes.take(first_at), self._bytes.take(first_ends, mode="clip")
        ranges = np.array([first_starts, first_ends, second_starts, second_ends])
        is_regular = (tags[0] == _FIRST_STRING) & (tags[1] == _SECOND_STRING) & (second_ends == ends)
        if not is_regular.all():
            is_swapped = (tags[0] == _SECOND_STRING) & (tags[1] == _FIRST_STRING) & (second_ends == ends)
            ranges[:, is_swapped] = ranges[:, is_swapped][[2, 3, 0, 1]]
            is_regular |= is_swapped
            ranges[:, ~is_regular] = starts[~is_regular]
        return ranges, is_regular

    def slice(self, starts: np.ndarray, ends: np.ndarray) -> pa.BinaryArray:
        """Return the bytes of the ranges."""
        return cut_ranges(pa.py_buffer(self.body), starts, ends)

    def list_bytes(self, starts: np.ndarray, ends: np.ndarray) -> list[bytes]:
        """Return the bytes of the ranges as Python objects."""
        body = self.body
        return [body[start:end] for start, end in zip(starts.tolist(), ends.tolist(), strict=True)]

    def _read_lengths(self, starts: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Return the range of the contents of length-delimited fields. It ends beyond the body from 16 KiB on."""
        lengths = self._following.take(starts, mode="clip")
        contents: np.ndarray = starts + 2
        ends = contents + lengths
        if len(longer := (lengths > 0x7F).nonzero()[0]):
            high = self._bytes.take(contents[longer], mode="clip").astype(np.int64)
            contents[longer] += 1
            ends[longer] += np.where(high > 0x7F, _BEYOND, (high << 7) - 127)
        return contents, ends

    def _skip_fields(self, starts: np.ndarray) -> np.ndarray:
        """Return the ends of the fields at these positions."""
        kinds, ends = self._bytes.take(starts) & 0x87, self._read_lengths(starts)[1]
        if len(rare := ((kinds != _LENGTH_DELIMITED) | (ends >= _BEYOND)).nonzero()[0]):
            (values, varint_sizes), kinds = self.read_varints(starts[rare] + 1), kinds[rare]
            has_length = (kinds == _LENGTH_DELIMITED) & (varint_sizes <= 4)
            sizes = 1 + varint_sizes + np.where(has_length, values, np.where(kinds == _VARINT, 0, _BEYOND))
            for kind, size in _FIXED_SIZES.items():
                sizes[kinds == kind] = size
            ends[rare] = starts[rare] + sizes
        return ends

    def _follow(self, at: int, end: int, starts: MutableSequence[int]) -> int:
        """Append the positions of the fields that start from ``at`` up to ``end``. Return where the last one ends."""
        body, append = self.body, starts.append
        while at < end:
            append(at)
            if body[at] & 0x87 != _LENGTH_DELIMITED:
                at += self._measure_field(at)
            elif (length := body[at + 1]) <= 0x7F:
                at += length + 2
            elif (high := body[at + 2]) <= 0x7F:
                at += length + (high << 7) - 125  # Three bytes of tag and length, minus the continuation bit (128).
            else:
                at += self._measure_field(at)
        return at

    def _measure_field(self, start: int) -> int:
        """Return the size of the field at a position, as :meth:`_skip_fields` finds it."""
        kind, value = self.body[start] & 0x87, 0
        for index in range({_VARINT: 8, _LENGTH_DELIMITED: 4}.get(kind, 0)):
            byte = self.body[start + 1 + index]
            value |= (byte & 0x7F) << 7 * index
            if byte <= 0x7F:
                return index + 2 + (value if kind == _LENGTH_DELIMITED else 0)
        return _FIXED_SIZES.get(kind, _BEYOND)
