"""Keeps the state of each group in a file of the node, so that it survives a restart of the whole cluster.

A file is named by the group's id. It has the CRC-32 of the rest in four bytes, and the state as MessagePack. The file
``senders`` next to that directory has the same form.
"""

from __future__ import annotations

import logging
import zlib
from collections.abc import Mapping
from pathlib import Path
from typing import Final

import msgspec

from cratepy.model.cluster.rule_states import GroupState
from cratepy.storage.io.filesystem import FileSystem
from cratepy.support.decoders import make_msgpack_decoder

logger = logging.getLogger(__name__)

_TEMPORARY: Final = "unfinished"


class StateFiles:
    """The directory ``rules`` of a node. The methods block, and only one thread may call each at a time."""

    def __init__(self, files: FileSystem, node_path: Path) -> None:
        self._files = files
        self._directory = node_path / "rules"
        self._senders = node_path / "senders"

    def load(self) -> dict[str, GroupState]:
        """Return the states that can be read, by the ids of their groups."""
        states = {}
        for name in self._files.names(self._directory) if self._files.exists(self._directory) else ():
            if name != _TEMPORARY and (state := self._read(self._directory / name, GroupState)) is not None:
                states[name] = state
        return states

    def load_senders[Saved](self, kind: type[Saved]) -> Saved | None:
        """Return what the node knew about the senders of metrics, if that can be read."""
        return self._read(self._senders, kind) if self._files.exists(self._senders) else None

    def save_senders(self, saved: msgspec.Struct) -> None:
        """Replace the file of the senders. Raises OSError."""
        self._write(self._senders, msgspec.msgpack.encode(saved), self._senders.with_suffix(f".{_TEMPORARY}"))
        self._files.sync_directory(self._senders.parent)

    def save(self, states: Mapping[str, GroupState | None]) -> None:
        """Replace the files of these groups, and remove those without a state. Raises OSError."""
        files = self._files
        if not files.exists(self._directory):
            files.make_directory(self._directory)
        for group_id, state in states.items():
            if state is not None:
                self._write(self._directory / group_id, _encode_state(state), self._directory / _TEMPORARY)
            elif files.exists(self._directory / group_id):
                files.unlink(self._directory / group_id)
        files.sync_directory(self._directory)

    def _read[Saved](self, path: Path, kind: type[Saved]) -> Saved | None:
        try:
            data = self._files.read(path)
            if data[:4] != _compute_checksum(data[4:]):
                raise ValueError("its checksum is wrong")
            return make_msgpack_decoder(kind).decode(data[4:])
        except (OSError, ValueError, msgspec.DecodeError) as error:
            logger.warning("the state of alerts in %s is ignored: %s", path, error)
            return None

    def _write(self, path: Path, data: bytes, temporary: Path) -> None:
        files = self._files
        if files.exists(temporary):
            files.unlink(temporary)
        file = files.create(temporary)
        try:
            file.write(_compute_checksum(data) + data)
            file.sync()
        finally:
            file.close()
        files.rename(temporary, path)


def _encode_state(state: GroupState) -> bytes:
    """Encode a state without its warnings, which the next evaluation gives again."""
    rules = {key: msgspec.structs.replace(rule, warnings=()) for key, rule in state.rules.items()}
    return msgspec.msgpack.encode(msgspec.structs.replace(state, rules=rules))


def _compute_checksum(data: bytes) -> bytes:
    return zlib.crc32(data).to_bytes(4, "little")
