"""Locates the parameters of many Binds of one statement in the received bytes, without copying them.

Each parameter becomes a :class:`RepeatedColumn`, whose fixed-width values are converted to numbers in one step.
executemany spends its time here, and creating a bytes object per value took two fifths of it. Source: PostgreSQL docs,
"Message Formats", Bind.

The bytes repeat the pattern ``'B' length head values tail after``, in which only the length and the values vary. *head*
has the names and the parameters' formats and number, *tail* the result's formats, and *after* is the Execute, perhaps
preceded by a Describe. ``find_repeated_binds`` finds the messages, and ``locate_parameters`` their values.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.support.records import dataclass

#: Strings that are longer than this on average are copied faster one by one.
_TEXT_BYTES: Final = 48
_NON_ASCII: Final = 0x80
_BIND: Final = ord("B")


@dataclass(frozen=True, slots=True)
class RepeatedColumn:
    """The values of one parameter across many Binds, as offsets into the received bytes."""

    buffer: bytes
    starts: np.ndarray
    #: The length of each value, or -1 for NULL.
    sizes: np.ndarray

    @property
    def has_null(self) -> bool:
        return bool((self.sizes < 0).any())

    def items(self, count_max: int | None = None) -> list[bytes | None]:
        """Return the bytes of each value or of the first ones, or None for NULL."""
        buffer = self.buffer
        places = zip(self.starts[:count_max].tolist(), self.sizes[:count_max].tolist(), strict=True)
        return [None if size < 0 else buffer[at : at + size] for at, size in places]

    def texts(self) -> pa.StringArray | None:
        """Copy the values into an Arrow string array in one step.

        Returns None if they are long or one is not valid UTF-8. The caller then decodes them one by one.
        """
        count = len(self.sizes)
        offsets: np.ndarray = np.zeros(count + 1, dtype=np.int32)
        sizes = np.maximum(self.sizes, 0)
        np.cumsum(sizes, out=offsets[1:])
        total = int(offsets[-1])
        if total > count * _TEXT_BYTES:
            return None
        places: np.ndarray = np.repeat(self.starts - offsets[:-1], sizes)
        places += np.arange(total)
        data = np.frombuffer(self.buffer, dtype=np.uint8)[places]
        is_null = self.sizes < 0
        valid = pa.py_buffer(np.packbits(~is_null, bitorder="little")) if is_null.any() else None
        texts = pa.StringArray.from_buffers(count, pa.py_buffer(offsets), pa.py_buffer(data), valid)
        if total and int(data.max()) >= _NON_ASCII:
            try:
                texts.validate(full=True)
            except pa.ArrowInvalid:
                return None
        return texts

    def numbers(self, dtype: str) -> np.ndarray | None:
        """Return the values as a NumPy array of ``dtype``, or None if any is NULL or has another size."""
        width = np.dtype(dtype).itemsize
        if not bool((self.sizes == width).all()):
            return None
        found: np.ndarray = _unaligned_view(self.buffer, dtype)[self.starts]
        return found.astype(found.dtype.newbyteorder("="))


@dataclass(frozen=True, slots=True)
class RepeatedBinds:
    """The parameters of ``count`` repeated Binds, by column."""

    buffer: bytes
    #: The offset and the length of each value, indexed by parameter and then by Bind.
    starts: np.ndarray
    sizes: np.ndarray

    @property
    def count(self) -> int:
        return int(self.starts.shape[1])

    @property
    def columns(self) -> tuple[RepeatedColumn, ...]:
        return tuple(RepeatedColumn(self.buffer, *column) for column in zip(self.starts, self.sizes, strict=True))

    def rows(self) -> list[list[bytes | None]]:
        """Return the parameter bytes of each Bind, with None for NULL."""
        if not len(self.starts):
            return [[] for _ in range(self.count)]
        return [list(row) for row in zip(*(column.items() for column in self.columns), strict=True)]


def _unaligned_view(buffer: bytes, dtype: str) -> np.ndarray:
    """Return a view of the buffer in which element i is the ``dtype`` value that starts at byte i."""
    width = np.dtype(dtype).itemsize
    return np.ndarray((len(buffer) - width + 1,), dtype=dtype, buffer=buffer, strides=(1,))


def find_repeated_binds(
    buffer: bytes, position: int, *, head: bytes, after: bytes, rows_max: int
) -> tuple[np.ndarray, np.ndarray] | None:
    """Return the start and end offsets of consecutive complete Binds that have this ``head`` and are followed by
    ``after``.

    Splitting at ``after`` and checking the lengths takes half the time of walking frame by frame. Returns None if there
    is no such Bind, or if the first one has a value that contains the bytes of ``after``.
    """
    pieces = buffer[position:].split(after, rows_max)
    # Drop the remainder, which is not followed by ``after``.
    pieces.pop()
    count = len(pieces)
    if not count or not pieces[0].startswith(head, 5):
        return None
    sizes = np.fromiter(map(len, pieces), np.int64, count)
    ends = position + np.cumsum(sizes + len(after)) - len(after)
    starts = ends - sizes
    is_good: np.ndarray = sizes >= 5 + len(head)
    # Read only at offsets that are known to be inside the buffer.
    safe = starts if is_good.all() else np.where(is_good, starts, starts[0])
    is_good &= _unaligned_view(buffer, ">i4")[safe + 1] == sizes - 1
    is_good &= np.frombuffer(buffer, np.uint8)[safe] == _BIND
    is_good &= _unaligned_view(buffer, f"V{len(head)}")[safe + 5] == np.void(head)
    if not is_good.all():
        count = int(is_good.argmin())
    return (starts[:count], ends[:count]) if count else None


def locate_parameters(
    buffer: bytes,
    starts: Sequence[int] | np.ndarray,
    ends: Sequence[int] | np.ndarray,
    *,
    skipped: int,
    tail: bytes,
    parameter_count: int,
) -> RepeatedBinds:
    """Locate the parameter values in Bind frames, after ``skipped`` bytes and before ``tail``.

    Stops at the first frame that does not have this layout.
    """
    assert len(starts)
    at: Any = np.asarray(starts, dtype=np.int64) + skipped
    end: Any = np.asarray(ends, dtype=np.int64)
    lengths = _unaligned_view(buffer, ">i4")
    positions: np.ndarray = np.empty((parameter_count, len(starts)), dtype=np.int64)
    sizes: np.ndarray = np.empty_like(positions)
    # Each round steps over one parameter in all Binds at once.
    for position, size in zip(positions, sizes, strict=True):
        size[:] = lengths[np.minimum(at, len(lengths) - 1)]
        np.add(at, 4, out=position)
        at = position + np.maximum(size, 0)
    is_good: np.ndarray = sizes.min(axis=0, initial=0) >= -1
    # Positions only grow, so all values are inside the frame if the last one ends where it should.
    is_good &= at + len(tail) == end
    for offset, expected in enumerate(tail):
        is_good &= np.frombuffer(buffer, np.uint8)[np.where(is_good, at + offset, 0)] == expected
    count = len(starts) if is_good.all() else int(is_good.argmin())
    return RepeatedBinds(buffer, positions[:, :count], sizes[:, :count])


def concat_binds(parts: Sequence[RepeatedBinds | Sequence[Sequence[bytes | None]]]) -> RepeatedBinds:
    """Join groups of Binds, each either located or a list of rows, so that every column is decoded in one step.

    Every group must have a row, and every row a value.
    """
    located = [part if isinstance(part, RepeatedBinds) else _locate_rows(part) for part in parts]
    if len(located) == 1:
        return located[0]
    pieces: list[memoryview] = []
    starts: list[np.ndarray] = []
    size = 0
    for part in located:
        first, end = int(part.starts[0, 0]), int(part.starts[-1, -1]) + max(int(part.sizes[-1, -1]), 0)
        pieces.append(memoryview(part.buffer)[first:end])
        starts.append(part.starts + (size - first))
        size += end - first
    return RepeatedBinds(b"".join(pieces), np.hstack(starts), np.hstack([part.sizes for part in located]))


def _locate_rows(rows: Sequence[Sequence[bytes | None]]) -> RepeatedBinds:
    """Copy the values of Binds that were decoded as messages into one buffer."""
    values = [value for row in rows for value in row]
    sizes = np.array([-1 if value is None else len(value) for value in values], dtype=np.int64)
    taken = np.maximum(sizes, 0)
    starts = np.cumsum(taken) - taken
    return RepeatedBinds(
        b"".join(filter(None, values)), starts.reshape(len(rows), -1).T, sizes.reshape(len(rows), -1).T
    )
