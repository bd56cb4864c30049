"""Keeps the state of each group in a file of the node, so that it survives a restart of the whole cluster.

A file is named by the group's id. It has the CRC-32 of the rest in four bytes, and the state as MessagePack.
"""

from __future__ import annotations

import logging
import zlib
from collections.abc import Mapping
from pathlib import Path
from typing import Final

import msgspec

from cratepy.decoders import make_msgpack_decoder
from cratepy.model.cluster.rule_states import GroupState
from cratepy.storage.io.filesystem import FileSystem

logger = logging.getLogger(__name__)

_TEMPORARY: Final = "unfinished"


class StateFiles:
    """The directory ``rules`` of a node. The methods block, and only one thread may call them at a time."""

    def __init__(self, files: FileSystem, node_path: Path) -> None:
        self._files = files
        self._directory = node_path / "rules"

    def load(self) -> dict[str, GroupState]:
        """Return the states that can be read, by the ids of their groups."""
        files, states = self._files, {}
        for name in files.names(self._directory) if files.exists(self._directory) else ():
            if name == _TEMPORARY:
                continue
            try:
                data = files.read(self._directory / name)
                if data[:4] != _compute_checksum(data[4:]):
                    raise ValueError("its checksum is wrong")
                states[name] = make_msgpack_decoder(GroupState).decode(data[4:])
            except (OSError, ValueError, msgspec.DecodeError) as error:
                logger.warning("the state of alerts in %s is ignored: %s", self._directory / name, error)
        return states

    def save(self, states: Mapping[str, GroupState | None]) -> None:
        """Replace the files of these groups, and remove those without a state. Raises OSError."""
        files = self._files
        if not files.exists(self._directory):
            files.make_directory(self._directory)
        for group_id, state in states.items():
            if state is not None:
                self._write(self._directory / group_id, msgspec.msgpack.encode(state))
            elif files.exists(self._directory / group_id):
                files.unlink(self._directory / group_id)
        files.sync_directory(self._directory)

    def _write(self, path: Path, data: bytes) -> None:
        files, temporary = self._files, self._directory / _TEMPORARY
        if files.exists(temporary):
            files.unlink(temporary)
        file = files.create(temporary)
        try:
            file.write(_compute_checksum(data) + data)
            file.sync()
        finally:
            file.close()
        files.rename(temporary, path)


def _compute_checksum(data: bytes) -> bytes:
    return zlib.crc32(data).to_bytes(4, "little")
