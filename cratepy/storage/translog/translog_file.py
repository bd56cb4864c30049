"""Writes and reads translog files: the write-ahead log of everything written to a shard since its last flush.

There is one file per generation, and a flush starts the next. :mod:`cratepy.storage.translog.records` defines the
payloads.

  file    magic (8) | format (u32) | generation (u64) | file id (16) | crc32c (u32) | record | … | zeros
  record  magic (u32) | payload length (u32) | crc32c (u32) | synced (u64) | payload

A record's checksum is seeded with the file id and the record's offset, so stale data in a recycled block or an old tail
never validates.

``synced`` is the file offset that was known to be durable when the record was written. It distinguishes corruption from
a torn tail. After a power cut, any unsynced records may be missing, and the log is truncated at the first gap. But a
bad record below the ``synced`` offset of a valid one *was* durable, so the shard is refused instead of silently
shortened. ``close`` writes an empty record, so that after a clean stop every record is covered in this way.

The newest file has preallocated space after its records (:data:`TRANSLOG_RESERVE_BYTES_MAX`). If the file grew,
every fsync would commit the file system's journal and wait for the data of other recently written files. Zeros are not
a record, so the log ends there as at a torn tail. Older files end with their last record (:meth:`TranslogWriter.seal`).

Small records whose clients wait for the sync anyway are held in memory, and the committer writes them in one call. That
saves the event loop a system call for each row. Any other write to the log writes them first, which keeps the order.
Records are held back only for preallocated space, so a full disk still rejects a row before it gets a sequence number.
"""

from __future__ import annotations

import errno
import struct
import threading
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Final

import google_crc32c
import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.errors import ShardFailed
from cratepy.storage.io.filesystem import AppendFile, FileSystem, SyncFailed, is_disk_full

#: The limits for the space preallocated after a translog's records, which otherwise equals the translog's size.
TRANSLOG_RESERVE_BYTES_MIN: Final = 64 * limits.KIB
TRANSLOG_RESERVE_BYTES_MAX: Final = 8 * limits.MIB
#: Records (of less than 16 kB) that wait in memory for the sync that writes them to a translog.
TRANSLOG_GATHERED_MAX: Final = 1_024

FORMAT: Final = 3
PREFIX: Final = "translog-"

_FILE_MAGIC: Final = b"CRPYTLOG"
_FILE_HEADER: Final = struct.Struct("<8sIQ16s")
_CHECKSUM: Final = struct.Struct("<I")
HEADER_BYTES: Final = _FILE_HEADER.size + _CHECKSUM.size
_RECORD_MAGIC: Final = 0x4C525043
_RECORD_MAGIC_BYTES: Final = struct.pack("<I", _RECORD_MAGIC)
_RECORD: Final = struct.Struct("<IIIQ")
_SEED: Final = struct.Struct("<QIQ")
_COPIED_BYTES_MAX: Final = 16 * limits.KIB
_extend_checksum: Final = google_crc32c.extend


def translog_name(generation: int) -> str:
    return f"{PREFIX}{generation}"


class TranslogWriter:
    """Appends records to the current translog file. The shard's writer calls ``append``; ``sync`` may run concurrently
    on another thread.

    Records whose writers wait for a sync are buffered, and the sync writes them all with one system call.
    """

    __slots__ = (
        "_allocated",
        "_buffered",
        "_file",
        "_reopen",
        "_reserved",
        "_seed",
        "_write_lock",
        "end",
        "generation",
        "synced",
    )

    def __init__(self, file: AppendFile, *, generation: int, file_id: bytes, end: int) -> None:
        self._file = file
        #: Set while the file is released; see :meth:`release_file`.
        self._reopen: Callable[[int], AppendFile] | None = None
        self._seed: int = google_crc32c.value(file_id)
        self.generation = generation
        #: The file offset after the last record.
        self.end = end
        #: The file offset up to which the data is durable.
        self.synced = 0
        self._reserved = end
        #: The file is preallocated up to this offset, so writes below it cannot find the disk full.
        self._allocated = 0
        #: Buffered records, which the next write or sync writes to the file together.
        self._buffered: list[bytes] = []
        self._write_lock = threading.Lock()

    def append(self, payload: bytes, *, is_awaited: bool = False) -> int:
        """Append a record without syncing, and return the file offset after it.

        With ``is_awaited`` the record is not acknowledged before a :meth:`sync`, so it may stay buffered until then.
        After an OSError the log is unusable, unless the disk is full, in which case nothing was appended.
        """
        return self.append_all((payload,), is_awaited=is_awaited)

    def append_all(self, payloads: Sequence[bytes], *, is_awaited: bool) -> int:
        """Do what :meth:`append` does for several records, with one write. A full disk takes none of them."""
        end, synced, seed, pieces = self.end, self.synced, self._seed, list[bytes]()
        for payload in payloads:
            length = len(payload)
            assert length <= limits.TRANSLOG_RECORD_BYTES_MAX, "callers split bigger batches"
            checksum = _extend_checksum(_extend_checksum(seed, _SEED.pack(end, length, synced)), payload)
            pieces += _RECORD.pack(_RECORD_MAGIC, length, checksum, synced), payload
            end += _RECORD.size + length
        if end > self._reserved:
            self._reserve(end)
        record = b"".join(pieces)
        has_room = len(record) < _COPIED_BYTES_MAX and len(self._buffered) < TRANSLOG_GATHERED_MAX
        if is_awaited and has_room and end <= self._allocated:
            # Buffer it before advancing ``end``, so that a sync that sees the new end also finds the record.
            self._buffered.append(record)
        else:
            self._write_buffered()
            try:
                self._file.write(record)
            except OSError as error:
                if is_disk_full(error):
                    # Remove the partial record, so that the next one starts where this one did.
                    self._truncate_partial_record()
                raise
        self.end = end
        return end

    def _write_buffered(self) -> None:
        """Write the buffered records, so that the file has everything up to the current ``end``.

        Thread-safe. Raises SyncFailed.
        """
        buffered = self._buffered
        if not buffered:
            return
        with self._write_lock:
            count = len(buffered)
            if not count:
                return  # another thread has written them
            try:
                self._file.write(buffered[0] if count == 1 else b"".join(buffered[:count]))
            except OSError as error:
                # These records already have positions and buffered rows, so even a full disk (in preallocated space) is
                # a final error.
                raise SyncFailed(error.errno, error.strerror) from error
            del buffered[:count]

    def _truncate_partial_record(self) -> None:
        """Truncate the file to the last complete record, which also releases the preallocated space."""
        try:
            self._file.truncate(self.end)
        except OSError as error:
            raise OSError(errno.EIO, f"could not truncate a partial translog record: {error}") from error
        self._reserved = self.end
        self._allocated = 0

    def _reserve(self, needed: int) -> None:
        """Preallocate about twice the needed size, within limits, so that small logs stay small and large ones rarely
        preallocate.
        """
        # Write buffered records first, because a failed preallocation truncates the file.
        self._write_buffered()
        if self._reopen is not None:  # A released file has no preallocated space, so its next record comes here.
            self._file, self._reopen = self._reopen(self.end), None
        more = min(max(needed, TRANSLOG_RESERVE_BYTES_MIN), TRANSLOG_RESERVE_BYTES_MAX)
        self._reserved = needed + more
        self._allocated = self._reserved if self._file.reserve(self._reserved) else 0

    def seal(self) -> None:
        """Write the buffered records, release the preallocated space and sync the file.

        Call it when no more records are expected.
        """
        self._write_buffered()
        if self._reserved > self.end:
            self._file.truncate(self.end)
            self._reserved = self.end
            self._allocated = 0
            self.synced = 0
        self.sync()

    def begin_sync(self) -> None:
        """Write the buffered records and start their write-back. After an OSError the log is unusable."""
        if self.end > self.synced:
            self._write_buffered()
            self._file.begin_sync()

    def sync(self) -> int:
        """Make everything appended before the call durable, and return that offset.

        After an OSError the log is unusable.
        """
        end = self.end
        if end > self.synced:
            self._write_buffered()
            self._file.sync()
            self.synced = end
        return end

    def release_file(self, reopen: Callable[[int], AppendFile]) -> None:
        """Seal and close the file. The next record calls ``reopen`` with the offset at which to open it."""
        self.seal()
        if self._reopen is None:
            self._file.close()
        self._reopen = reopen

    def close(self) -> None:
        """Close the file without writing buffered records or syncing. Call :meth:`sync` first to keep them."""
        if self._reopen is None:
            self._file.close()


def create_translog(
    files: FileSystem, directory: Path, *, generation: int, file_id: bytes, first: bytes | None = None
) -> TranslogWriter:
    """Create and sync a translog file, optionally with a first record, and return its writer.

    If the disk is full, no file is left behind.
    """
    assert len(file_id) == 16
    header = _FILE_HEADER.pack(_FILE_MAGIC, FORMAT, generation, file_id)
    path = directory / translog_name(generation)
    file = files.create(path)
    try:
        file.write(_initial_bytes(header, file_id, first))
    except OSError as error:
        file.close()
        if is_disk_full(error):
            files.unlink(path)
        raise
    file.sync()
    files.sync_directory(directory)
    return TranslogWriter(file, generation=generation, file_id=file_id, end=created_bytes(first))


def created_bytes(first: bytes | None) -> int:
    """Return the size of a newly created translog file with the given first record, if any."""
    return HEADER_BYTES + (0 if first is None else _RECORD.size + len(first))


def _initial_bytes(header: bytes, file_id: bytes, first: bytes | None) -> bytes:
    """Return the initial bytes of a translog file: the header, its checksum and the optional first record."""
    beginning = header + _CHECKSUM.pack(google_crc32c.value(header))
    if first is None:
        return beginning
    checksum = google_crc32c.extend(google_crc32c.value(file_id), _SEED.pack(HEADER_BYTES, len(first), 0) + first)
    return beginning + _RECORD.pack(_RECORD_MAGIC, len(first), checksum, 0) + first


class TranslogReader:
    """Iterates over the record payloads of one translog file. Afterwards, ``end`` is the offset after the last valid
    record.

    ``is_blank`` is True if even the header is missing, after a crash just after the file was created. Such a file has
    no records.
    """

    def __init__(self, data: memoryview, *, path: str, generation: int) -> None:
        self._data = data.cast("B") if data.format != "B" else data
        self._path = path
        self.is_blank = False
        self.end = 0
        #: After iteration, the highest offset that any record reports as durable, or 0.
        self.known_durable = 0
        self.file_id = b""
        self.format = FORMAT
        self._read_header(generation)

    def _read_header(self, generation: int) -> None:
        """Validate the file header, or set ``is_blank`` if a crash left none. Raises ShardFailed if damaged."""
        header = bytes(self._data[:HEADER_BYTES])
        checksum = google_crc32c.value(header[: _FILE_HEADER.size])
        if len(header) < HEADER_BYTES or _CHECKSUM.unpack_from(header, _FILE_HEADER.size)[0] != checksum:
            # The header is synced before any record is written, so a bad header followed by more data means corruption.
            if len(self._data) > HEADER_BYTES:
                raise ShardFailed(f"{self._path} is damaged: its header's checksum does not match")
            self.is_blank = True
            return
        magic, format_number, found, self.file_id = _FILE_HEADER.unpack_from(header)
        if magic == _FILE_MAGIC and found != generation and len(self._data) == HEADER_BYTES:
            # Treat as blank: after a crash, the new file's block shows the bytes of an older translog.
            self.is_blank = True
            return
        if magic != _FILE_MAGIC or found != generation:
            raise ShardFailed(f"{self._path} is damaged: it is not generation {generation} of a translog")
        if format_number > FORMAT:
            raise ShardFailed(f"{self._path} has format {format_number}; this version reads formats up to {FORMAT}")
        self.format = format_number
        self._seed: int = google_crc32c.value(self.file_id)
        self.end = HEADER_BYTES

    @property
    def has_tail(self) -> bool:
        """Return True if any bytes follow the last valid record. Call after iterating."""
        return self.end < len(self._data)

    @property
    def is_torn(self) -> bool:
        """Return True if non-zero bytes, rather than preallocated space, follow the last valid record.

        Call after iterating.
        """
        tail = np.frombuffer(self._data[self.end :], dtype=np.uint8)
        return bool(len(tail) and tail.max())

    def good_bytes(self) -> bytes:
        """Return the file's contents up to the end of the last valid record. Call after iterating."""
        return bytes(self._data[: self.end])

    def __iter__(self) -> Iterator[bytes | memoryview]:
        """Yield the payloads in order. Raise ShardFailed at a corrupt record that had been durable."""
        if self.is_blank:
            return
        while self.end < len(self._data):
            found = self._record_at(self.end)
            if found is None:
                self._raise_if_corrupt()
                return
            payload, synced = found
            if synced > self.known_durable:
                self.known_durable = synced
            yield payload
            self.end += _RECORD.size + len(payload)

    def _record_at(self, offset: int) -> tuple[bytes | memoryview, int] | None:
        """Return the payload and ``synced`` offset of the record at ``offset``, or None if there is no valid record
        there.
        """
        data, start = self._data, offset + _RECORD.size
        if start > len(data):
            return None
        magic, length, checksum, synced = _RECORD.unpack_from(data, offset)
        if magic != _RECORD_MAGIC or length > limits.TRANSLOG_RECORD_BYTES_MAX or start + length > len(data):
            return None
        head = _SEED.pack(offset, length, synced)
        # google_crc32c does not accept a memoryview. Except for large records, copying is cheaper than creating a
        # buffer object.
        if length < _COPIED_BYTES_MAX:
            copied = bytes(data[start : start + length])
            return (copied, synced) if google_crc32c.extend(self._seed, head + copied) == checksum else None
        payload = data[start : start + length]
        found = google_crc32c.extend(google_crc32c.extend(self._seed, head), pa.py_buffer(payload))
        return (payload, synced) if found == checksum else None

    def _raise_if_corrupt(self) -> None:
        """Raise ShardFailed if a later valid record proves that the bad record at ``end`` had been durable."""
        tail = bytes(self._data[self.end :])
        at = tail.find(_RECORD_MAGIC_BYTES, 1)
        while at >= 0:
            found = self._record_at(self.end + at)
            if found is not None and found[1] > self.end:
                raise ShardFailed(
                    f"{self._path} is damaged: the record at byte {self.end} is bad although it had been written safely"
                )
            at = tail.find(_RECORD_MAGIC_BYTES, at + 1)


def translog_generation(name: str) -> int:
    """Return the generation in the name of a translog file. Raises ShardFailed if there is none."""
    number = name.removeprefix(PREFIX)
    if not number.isdecimal():
        raise ShardFailed(f"{name} is not a valid translog file name")
    return int(number)
