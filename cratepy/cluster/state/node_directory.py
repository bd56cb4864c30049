"""Manages a node's data directory: its lock, its node id and its state log.

Layout under ``path.data/nodes/0``::

    node.lock            locked (fcntl) while the process lives: one process per data directory
    _state/node          the node id, written once, and the newest version that has written here
    _state/state-<n>     the state log, see :mod:`cratepy.cluster.state.state_log`
"""

from __future__ import annotations

import fcntl
import os
import re
from pathlib import Path

import msgspec

from cratepy.cluster.state.location import find_location
from cratepy.cluster.state.state_log import STATE_FILE, StateDamaged, StateLog
from cratepy.runtime import portability
from cratepy.storage.io.filesystem import FileSystem, RealFileSystem
from cratepy.support.decoders import make_json_decoder


class DirectoryInUse(Exception):
    """Raised when another process has locked the data directory."""


class NodeRecord(msgspec.Struct, frozen=True):
    """The contents of the file ``node``: the id of the node that owns the directory, and the newest version that has
    written to it.
    """

    node_id: str
    version: str = ""


class NodeDirectory:
    """A node's locked data directory, which holds its node id and state log."""

    def __init__(self, path: Path, *, new_node_id: str, version: str = "", files: FileSystem | None = None) -> None:
        """Lock and open the directory. ``new_node_id`` is used if the directory is new.

        ``version`` is the running program's version. A directory written by a newer version is refused, and one written
        by an older version is marked with this one. Offline tools pass an empty version to skip both. Raise
        DirectoryInUse, StateDamaged or OSError.
        """
        self.path = path
        self.files = RealFileSystem() if files is None else files
        self._state_path = path / "_state"
        self.files.make_directory(self._state_path, is_synced=False)
        # The process that created "nodes", "0" and "_state" may have been killed before they were durable.
        for above in (path, path.parent, path.parent.parent):
            self.files.sync_directory(above)
        self._lock = _lock_directory(path, self.files.real_path(path / "node.lock"))
        try:
            self.location = find_location(self.files.real_path(path / "node.lock"))
            record = self._load_record(new_node_id, version)
            if version and parse_version(record.version) > parse_version(version):
                raise StateDamaged(
                    f"{path} was written by version {record.version}, this is {version}: "
                    "an older version may not understand "
                    "it. Start the newer version, or run `cratepy node override-version` and take the risk"
                )
            if version and record.version != version:
                record = self.set_version(version, record)
        except BaseException:
            self.close()
            raise
        self.node_id = record.node_id
        self.version = record.version

    def set_version(self, version: str, record: NodeRecord | None = None) -> NodeRecord:
        """Record durably that the directory was last written by ``version``, and return the new record.

        The node id is taken from ``record`` if given, and otherwise from this directory. This object's attributes are
        not updated.
        """
        node_id = self.node_id if record is None else record.node_id
        changed = NodeRecord(node_id, version)
        self._write_record(changed)
        return changed

    def _load_record(self, new_node_id: str, version: str) -> NodeRecord:
        """Read the node record, or create it with ``new_node_id`` in a new directory.

        Raise StateDamaged if it is corrupt or lost.
        """
        file = self._state_path / "node"
        if self.files.exists(file):
            try:
                return make_json_decoder(NodeRecord).decode(self.files.read(file))
            except msgspec.MsgspecError as error:
                raise StateDamaged(f"{file} is damaged: {error}") from error
        if any(STATE_FILE.fullmatch(name) for name in self.files.names(self._state_path)):
            raise StateDamaged(f"{file} is missing, but there is a cluster state beside it")
        record = NodeRecord(new_node_id, version)
        self._write_record(record)
        return record

    def _write_record(self, record: NodeRecord) -> None:
        """Replace the node record atomically and durably."""
        path = self._state_path / "node"
        temporary = path.with_name(path.name + ".tmp")
        file = self.files.create(temporary)
        try:
            file.write(msgspec.json.encode(record))
            file.sync()
        finally:
            file.close()
        self.files.rename(temporary, path)
        self.files.sync_directory(self._state_path)

    @staticmethod
    def exists(path: Path) -> bool:
        """Return True if a node has ever used this directory."""
        return (path / "_state" / "node").exists()

    def open_log(self, *, cluster_name: str | None) -> StateLog:
        """Open the state log, creating it with an empty state if there is none.

        Raise StateDamaged if it is corrupt or belongs to another cluster. A ``cluster_name`` of None accepts any
        cluster.
        """
        return StateLog(self._state_path, cluster_name=cluster_name, files=self.files)

    def close(self) -> None:
        """Release the lock on the directory."""
        _held.discard(self.path.resolve())
        if self._lock is not None:
            os.close(self._lock)


def parse_version(text: str) -> tuple[int, ...]:
    """Parse a version such as ``1.2.3`` into a comparable tuple, ignoring any suffix."""
    return tuple(int(part) for part in re.findall(r"\d+", text.partition("-")[0].partition("+")[0])[:3])


#: The directories locked by this process. fcntl locks do not exclude nodes within one process, as in tests.
_held: set[Path] = set()


def _lock_directory(path: Path, lock_path: Path | None) -> int | None:
    """Lock the directory and return the file descriptor that holds the lock.

    If ``lock_path`` is None, as on a simulated disk, lock nothing and return None. Raise DirectoryInUse if the
    directory is already locked.
    """
    if lock_path is None:
        return None
    descriptor = os.open(lock_path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o644)
    try:
        fcntl.lockf(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        os.close(descriptor)
        raise DirectoryInUse(f"the data directory {path} is used by another process") from error
    resolved = path.resolve()
    if resolved in _held:
        raise DirectoryInUse(f"the data directory {path} is used by another node of this process")
    _held.add(resolved)
    return descriptor


def sync_directory(path: Path) -> None:
    """Fsync a directory, making its entries durable."""
    directory = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        portability.sync_file(directory)
    finally:
        os.close(directory)
