"""Stores the current term and the accepted cluster state durably, as a log with one record per publication.

The calls block, and only one thread may use the log at a time.

The file ``state-<n>`` with the highest n is the current generation. Its first record is a full state and each later one
is a diff. A record is ``magic, length, crc32c, body``. The checksum also covers the record's offset in the file, so a
stale or misplaced record never passes. The last record is followed by reserved space, filled with zeros::

    | full state | diff | diff | diff | 0 0 0 0 0 0 0 0 0 0 0 0 |
                                      ^ end                     ^ reserved

A publication costs one appended diff and one fsync, whatever the size of the state. Because the zeros are written in
advance, that fsync has no new file size or block to record, so it waits neither for the file system's journal nor for
other writers on the disk. When the diffs outgrow the first record, the next generation is written (temporary file,
fsync, rename, fsync of the directory), and only then is the old one deleted. Dropping or changing a user mapping
starts a generation too, so that its password does not stay in an earlier record.

Each append is durable before the next begins, so only the last record can be torn. It was never acknowledged and is
truncated. A bad record followed by good ones, or an unreadable newest generation, is corruption. The node then refuses
to start, because with an older state it could vote twice in one term.

After a failed write or fsync the outcome is unknown, so the log becomes unusable and the node must stop. A full disk is
recoverable: the log is durably truncated to its last good record and read back, which undoes the write. The reserved
space also delays that case, so that tables can be dropped and settings changed after rows have filled the disk. Where
space cannot be preallocated, the zeros occupy it; on copy-on-write file systems only the truncation helps.

A new file for each state would cost two files, two renames and three fsyncs for each publication.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Callable
from pathlib import Path
from typing import Final

import google_crc32c
import msgspec

from cratepy import limits
from cratepy.cluster.state.diff import BaseMismatch, StateDiff, diff, patch
from cratepy.cluster.state.features import find_reader_level
from cratepy.model.catalog.catalog_objects import ForeignServer, UserMapping
from cratepy.model.cluster.state import ClusterState
from cratepy.protocols.node.capabilities import PROTOCOL_LEVEL, Capability
from cratepy.storage.io.filesystem import DISK_FULL_ERRNOS, AppendFile, FileSystem, RealFileSystem, is_disk_full
from cratepy.support.decoders import make_msgpack_decoder

#: The state log is compacted when its changes exceed the size of its first record by this many bytes.
STATE_LOG_BYTES_MIN: Final = 1 * limits.MIB

_MAGIC: Final = b"cpS1"
_RECORD: Final = struct.Struct(">4sII")
STATE_FILE: Final = re.compile(r"state-(\d+)")


class StateDamaged(Exception):
    """Raised when the data directory cannot be used. The message says what the operator can do."""


class StateLogFull(OSError):
    """Raised when a write fails on a full disk. The log is unchanged, and the write may be retried."""


class FullStateRecord(msgspec.Struct, frozen=True, tag_field="$", tag="whole"):
    """A log record with the term and a full cluster state. It starts each generation."""

    term: int
    state: ClusterState


class DiffRecord(msgspec.Struct, frozen=True, tag_field="$", tag="change"):
    """A log record with the term and the diff from the previous state, or no diff if only the term changed."""

    term: int
    diff: StateDiff | None


class FullStateWithViews(FullStateRecord, frozen=True, tag="state with materialized views"):
    """A full state that has materialized views. Earlier versions refuse the tag, and so cannot take them for tables."""


class DiffWithViews(DiffRecord, frozen=True, tag="change with materialized views"):
    """A diff that adds a materialized view, under a tag that earlier versions refuse."""


class FullStateWithLevel(FullStateRecord, frozen=True, tag="state with tokens or limits of users"):
    """A full state that only nodes of this protocol level may read. Versions below level 8 refuse the tag.

    The tag is named after the first feature that needed it.
    """

    level: int = int(Capability.AGENT_CREDENTIALS)


class DiffWithLevel(DiffRecord, frozen=True, tag="change with tokens or limits of users"):
    """A diff that only nodes of this protocol level may read."""

    level: int = int(Capability.AGENT_CREDENTIALS)


_encode = msgspec.msgpack.Encoder().encode
_record_decoder = make_msgpack_decoder(
    FullStateRecord | DiffRecord | FullStateWithViews | DiffWithViews | FullStateWithLevel | DiffWithLevel
)


def _make_full_record(term: int, state: ClusterState) -> FullStateRecord:
    """Return the record for a full state, of a kind that exactly the versions which understand the state can read."""
    level = find_reader_level(state)
    if level > Capability.MATERIALIZED_VIEWS:
        return FullStateWithLevel(term, state, level)
    return FullStateWithViews(term, state) if level else FullStateRecord(term, state)


def _make_diff_record(term: int, change: StateDiff | None) -> DiffRecord:
    """Return the record for a diff, of a kind that exactly the versions which understand the diff can read."""
    level = 0 if change is None else find_reader_level(change)
    if level > Capability.MATERIALIZED_VIEWS:
        return DiffWithLevel(term, change, level)
    return DiffWithViews(term, change) if level else DiffRecord(term, change)


def _removes_credentials(state: ClusterState, change: StateDiff) -> bool:
    """Return True if the change drops or replaces an object that may hold the password of a foreign server."""
    keys = (*change.removed_objects, *change.objects)
    return any(isinstance(state.objects.get(key), UserMapping | ForeignServer) for key in keys)


class StateLog:
    """The durable log of the term and the accepted cluster state.

    ``term`` and ``state`` hold the latest saved values.
    """

    def __init__(self, path: Path, *, cluster_name: str | None, files: FileSystem | None = None) -> None:
        """Read the log in the directory, or create an empty one. Raise StateDamaged or OSError on failure."""
        self._path = path
        self._files = RealFileSystem() if files is None else files
        self._is_usable = True
        #: Called with the saved state and the next one before each write. An error prevents the write.
        self.before_write: Callable[[ClusterState, ClusterState], None] = lambda _old, _new: None
        names = self._files.names(path)
        for name in names:
            if name.endswith(".tmp"):
                self._files.unlink(path / name)
        generations = sorted(int(found[1]) for name in names if (found := STATE_FILE.fullmatch(name)))
        if not generations:
            self.term, self.state = 0, ClusterState(cluster_name=cluster_name or "")
            self._generation = 0
            self._begin_generation(self.term, self.state)
            return
        self._generation = generations[-1]
        self._read()
        for old in generations[:-1]:
            self._files.unlink(self._file_path(old))
        if cluster_name is not None and self.state.cluster_name != cluster_name:
            raise StateDamaged(
                f"the data directory {path.parent} belongs to cluster [{self.state.cluster_name}], "
                f"but cluster.name is [{cluster_name}]"
            )

    def _file_path(self, generation: int) -> Path:
        return self._path / f"state-{generation}"

    # --- reading -----------------------------------------------------------------------------------------------------

    def _read(self) -> None:
        """Replay the current log file into ``term`` and ``state``, and open it for appending.

        A torn last record is truncated. Raise StateDamaged if the file is corrupt in any other way.
        """
        path = self._file_path(self._generation)
        data = self._files.read(path)
        records, end = _read_records(data)
        if end < len(data) and _has_record_after(data, end):
            raise StateDamaged(f"{path} is damaged at byte {end}: records after it are intact. Restore this node")
        if not records or not isinstance(records[0], FullStateRecord):
            raise StateDamaged(f"{path} is damaged: it does not begin with a state. Restore this node")
        if any(
            isinstance(stored_record, FullStateWithLevel | DiffWithLevel) and stored_record.level > PROTOCOL_LEVEL
            for stored_record in records
        ):
            raise StateDamaged(f"{path} uses features of a later version. Start this node with that version")
        self.term, self.state = records[0].term, records[0].state
        for record in records[1:]:
            if not isinstance(record, DiffRecord):
                raise StateDamaged(f"{path} is damaged: a second whole state")
            self.term = record.term
            if record.diff is not None:
                try:
                    self.state = patch(self.state, record.diff)
                except BaseMismatch as error:
                    raise StateDamaged(f"{path} is damaged: {error}") from error
        file = self._files.append(path, at=end)
        if data[end:].strip(b"\0"):
            file.truncate(end)
            file.sync()
        self._switch_to_file(file, first_bytes=_valid_record_size(data, 0), end=end)
        # The previous process may have been killed between a write and its fsync. What was just read must be durable.
        file.sync()
        self._files.sync_directory(self._path)

    def _switch_to_file(self, file: AppendFile, *, first_bytes: int, end: int) -> None:
        """Make ``file`` the one that records are appended to, and reserve space in it if little is left.

        ``first_bytes`` is the size of its first record, and ``end`` is the offset after its last.
        """
        self._file = file
        self._end = end
        #: The offset beyond which a new generation is started.
        self._renew_at = first_bytes + max(first_bytes, STATE_LOG_BYTES_MIN)
        self._reserved = self._files.size(self._file_path(self._generation))
        if self.reserved_bytes < limits.STATE_LOG_RESERVE_BYTES // 2:
            self._reserve(0)

    # --- writing -----------------------------------------------------------------------------------------------------

    @property
    def reserved_bytes(self) -> int:
        """The preallocated space left for further records, which is available even on a full disk."""
        return self._reserved - self._end

    def save(self, term: int, state: ClusterState) -> None:
        """Save the term and state durably, then prepare the log for the next write.

        Raise StateLogFull if the disk is full; nothing was saved then. After any other OSError the outcome is unknown:
        the log cannot be used again, and the node must stop.
        """
        self.write(term, state)
        self.prepare()

    def write(self, term: int, state: ClusterState, change: StateDiff | None = None) -> None:
        """Save the term and state durably, like ``save``, but without calling ``prepare``.

        ``change`` is the diff from the last saved state, if the caller has it.
        """
        assert self._is_usable, "the state log has failed; the node should have stopped"
        assert term >= self.term
        self.before_write(self.state, state)
        base = (self.state.coordination.term, self.state.version)
        assert change is None or change.base == base
        if change is None and state is not self.state and state != self.state:
            # The version stays the same when only the state's voting configuration has been committed.
            is_same_base = (state.coordination.term, state.version) == base
            assert not is_same_base or state.tables is self.state.tables
            change = diff(self.state, state)
        if change is None and term == self.term:
            return
        self._is_usable = False
        is_due = self._end > self._renew_at or (change is not None and _removes_credentials(self.state, change))
        if not is_due or not self._try_begin_generation(term, state):
            self._append(_frame_record(_encode(_make_diff_record(term, change)), self._end))
        self.term, self.state = term, state
        self._is_usable = True

    def prepare(self) -> None:
        """Prepare for the next write: start a new generation if one is due, and top up the reserved space. Raise
        OSError like ``save``.

        This takes many times as long as appending a record, and a publication need not wait for it.
        """
        self._is_usable = False
        if self._end > self._renew_at:
            self._try_begin_generation(self.term, self.state)
        if self.reserved_bytes < limits.STATE_LOG_RESERVE_BYTES // 2:
            before = self._reserved
            self._reserve(0)
            if self._reserved > before:
                self._file.sync()  # otherwise the next record's fsync would write all the zeros
        self._is_usable = True

    def _append(self, record: bytes) -> None:
        """Append a record and sync it. Raise StateLogFull if the disk is full."""
        if len(record) > self.reserved_bytes:
            self._reserve(len(record))
        try:
            self._file.write(record)
        except OSError as error:
            if not is_disk_full(error):
                raise
            self._truncate_to_last_record()
            self._is_usable = True
            raise StateLogFull(error.errno, error.strerror, str(self._file_path(self._generation))) from error
        self._file.sync()
        self._end += len(record)

    def _reserve(self, record_bytes: int) -> None:
        """Preallocate space for a record of this size plus the reserve for a full disk, as far as the disk allows."""
        self._file.reserve(self._end + record_bytes + limits.STATE_LOG_RESERVE_BYTES, is_written=True)
        self._reserved = self._files.size(self._file_path(self._generation))

    def _truncate_to_last_record(self) -> None:
        """Durably truncate the log to its last good record and verify it by reading it back.

        Raise OSError if that fails.
        """
        self._file.truncate(self._end)
        self._file.sync()
        path = self._file_path(self._generation)
        data = self._files.read(path)
        if (len(data), _read_records(data)[1]) != (self._end, self._end):
            raise OSError(f"{path} cannot be truncated to its last good record on a full disk")
        self._reserved = self._end

    def _try_begin_generation(self, term: int, state: ClusterState) -> bool:
        """Start a new generation, a log file that begins with the full state, and return True.

        Return False, and keep using the old file, if there is no space or file descriptor for the new one.
        """
        try:
            self._begin_generation(term, state)
        except _OutOfResources:
            self._renew_at = self._end + STATE_LOG_BYTES_MIN
            return False
        return True

    def _begin_generation(self, term: int, state: ClusterState) -> None:
        """Write the full state to a new generation's file, and only then delete the old file.

        Raise _OutOfResources or OSError on failure.
        """
        old_file: AppendFile | None = getattr(self, "_file", None)
        record = _frame_record(_encode(_make_full_record(term, state)), 0)
        path = self._file_path(self._generation + 1)
        temporary = path.with_name(path.name + ".tmp")
        try:
            file = self._files.create(temporary)
        except OSError as error:
            if old_file is None or error.errno not in DISK_FULL_ERRNOS:
                raise
            raise _OutOfResources from error
        try:
            file.write(record)
            file.reserve(len(record) + limits.STATE_LOG_RESERVE_BYTES, is_written=True)
            file.sync()
        except OSError as error:
            file.close()
            if (
                old_file is None or error.errno not in DISK_FULL_ERRNOS
            ):  # even from fsync: the file is not part of the log yet
                raise
            self._files.unlink(temporary)
            raise _OutOfResources from error
        self._files.rename(temporary, path)
        self._files.sync_directory(self._path)
        self._generation += 1
        if old_file is not None:
            old_file.close()
            self._files.unlink(self._file_path(self._generation - 1))
        self._switch_to_file(
            file, first_bytes=len(record), end=len(record)
        )  # the old file's reserved space is free now

    def close(self) -> None:
        """Close the log file. Nothing is pending, because every write is synced before it returns."""
        self._file.close()


class _OutOfResources(Exception):
    """Raised when there is no disk space or file descriptor for a new generation. The old generation is untouched."""


def _frame_record(body: bytes, offset: int) -> bytes:
    """Frame the body as a log record that is valid at this file offset."""
    return _RECORD.pack(_MAGIC, len(body), _checksum(body, offset)) + body


def _checksum(body: bytes, offset: int) -> int:
    """Return the CRC-32C of a record's file offset and body."""
    value: int = google_crc32c.extend(google_crc32c.value(offset.to_bytes(8, "big")), body)
    return value


def _valid_record_size(data: bytes, offset: int) -> int:
    """Return the size of the record at the offset, or 0 if it is incomplete or corrupt."""
    if len(data) - offset < _RECORD.size:
        return 0
    magic, length, checksum = _RECORD.unpack_from(data, offset)
    start = offset + _RECORD.size
    if magic != _MAGIC or len(data) - start < length:
        return 0
    return _RECORD.size + length if _checksum(data[start : start + length], offset) == checksum else 0


def _read_records(data: bytes) -> tuple[list[FullStateRecord | DiffRecord], int]:
    """Decode the valid records at the start of the data, and return them with the offset at which they end."""
    records: list[FullStateRecord | DiffRecord] = []
    offset = 0
    while size := _valid_record_size(data, offset):
        try:
            records.append(_record_decoder.decode(data[offset + _RECORD.size : offset + size]))
        except msgspec.MsgspecError as error:
            raise StateDamaged(
                f"a state log record has a valid checksum but cannot be read (a newer version?): {error}"
            ) from error
        offset += size
    return records, offset


def _has_record_after(data: bytes, offset: int) -> bool:
    """Return True if a valid record starts anywhere after the offset.

    The bytes at the offset are then corrupt, not a torn tail.
    """
    offset = data.find(_MAGIC, offset + 1)
    while offset >= 0:
        if _valid_record_size(data, offset):
            return True
        offset = data.find(_MAGIC, offset + 1)
    return False
