"""Keeps the history of a node's clock in the file ``clock``, so that a start with a wrong date shows as a jump.

The file is JSON. A node that finds none trusts its clock as far as the other machines do not contradict it.
"""

from __future__ import annotations

import logging
from pathlib import Path

import msgspec

from cratepy.cluster.clocks.jumps import ClockHistory
from cratepy.storage.io.filesystem import FileSystem
from cratepy.support.decoders import make_json_decoder

logger = logging.getLogger(__name__)


def load_history(files: FileSystem, node_path: Path) -> ClockHistory | None:
    """Return the saved history, or None if there is none that can be read."""
    path = node_path / "clock"
    try:
        return make_json_decoder(ClockHistory).decode(files.read(path)) if files.exists(path) else None
    except (OSError, ValueError, msgspec.DecodeError) as error:
        logger.warning("the last reading of the clock in %s is ignored: %s", path, error)
        return None


def save_history(files: FileSystem, node_path: Path, history: ClockHistory) -> None:
    """Replace the file atomically and durably. Raises OSError."""
    temporary = node_path / "clock.tmp"
    if files.exists(temporary):
        files.unlink(temporary)
    file = files.create(temporary)
    try:
        file.write(msgspec.json.encode(history))
        file.sync()
    finally:
        file.close()
    files.rename(temporary, node_path / "clock")
    files.sync_directory(node_path)
