"""Keeps the entries that a stopping node could not write in a file, from which its next start takes them."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import msgspec

from cratepy.statements.audit.entries import AuditEntry
from cratepy.statements.audit.queue import log_lost_change
from cratepy.storage.io.filesystem import FileSystem
from cratepy.support.decoders import make_msgpack_decoder

logger = logging.getLogger(__name__)

_NAME: Final = "audit-pending"


class SavedEntries:
    """The file in a node's directory, which is a MessagePack array of entries. The methods block."""

    def __init__(self, files: FileSystem, directory: Path) -> None:
        self._files = files
        self._path = directory / _NAME
        self._temporary = directory / f"{_NAME}.tmp"

    def load(self) -> list[AuditEntry] | None:
        """Return the saved entries, or None if there is a file that cannot be read."""
        try:
            if not self._files.exists(self._path):
                return []
            entries: list[AuditEntry] = make_msgpack_decoder(list[AuditEntry]).decode(self._files.read(self._path))
        except (OSError, msgspec.DecodeError) as error:
            logger.warning("the entries of the audit log in %s are lost: %s", self._path, error)
            return None
        return entries

    def save(self, entries: Sequence[AuditEntry]) -> None:
        """Replace the saved entries. If the disk does not take them, write the changes among them to the node's log."""
        files = self._files
        try:
            if entries:
                self._write(msgspec.msgpack.encode(entries))
            elif files.exists(self._path):
                files.unlink(self._path)
        except OSError as error:
            logger.warning("%d entries of the audit log could not be saved: %s", len(entries), error)
            for entry in entries:
                log_lost_change(entry)

    def _write(self, data: bytes) -> None:
        files = self._files
        if files.exists(self._temporary):
            files.unlink(self._temporary)
        file = files.create(self._temporary)
        try:
            file.write(data)
            file.sync()
        finally:
            file.close()
        files.rename(self._temporary, self._path)
        files.sync_directory(self._path.parent)
