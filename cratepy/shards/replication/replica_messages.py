"""Defines the messages that a primary sends to its replicas.

  ===================  ==========================================================================
  ``replica/follow``   starts recovery: sends the primary term history, asks what the replica has
  ``replica/take``     carries the next operations and the global checkpoint
  ``replica/files``    lists the files of the last flush, asks which of them the replica lacks
  ``replica/part``     carries a chunk of one of those files
  ``replica/open``     announces that all files have been sent
  ===================  ==========================================================================

Each is answered with a :class:`Reply`, whose ``status`` determines the primary's next step::

      done     all operations up to ``last_seq_no`` are on the replica's disk
      lost     the copy is not open, or lacks earlier operations: restart with ``replica/follow``
      files    the copy has diverged or is too far behind: it needs a file-based recovery
      labels   the copy lacks series that the operations refer to: send those again with their labels
      stale    according to the replica's node, the sender is not the primary
      failed   the copy cannot be written, for the given ``reason``
"""

from __future__ import annotations

from typing import Final, Literal

import msgspec

from cratepy.storage.manifest import Manifest
from cratepy.storage.term_history import TermHistory
from cratepy.storage.translog.log_batches import LogBatch

START_RECOVERY: Final = "replica/follow"
REPLICATE_OPERATIONS: Final = "replica/take"
START_FILE_TRANSFER: Final = "replica/files"
FILE_CHUNK: Final = "replica/part"
FINISH_FILE_TRANSFER: Final = "replica/open"


class ReplicaId(msgspec.Struct, frozen=True, array_like=True):
    """Identifies the target copy of a message, the sender's primary term, and the table version that the newest rows
    require.
    """

    table_uuid: str
    shard: int
    allocation_id: str
    primary_term: int
    definition_version: int


class StartRecovery(msgspec.Struct, frozen=True, array_like=True):
    """Starts recovery: carries the primary term history and the global checkpoint, and asks for the replica's local
    checkpoint.
    """

    replica: ReplicaId
    lineage: TermHistory
    confirmed: int


class ReplicateOperations(msgspec.Struct, frozen=True, array_like=True):
    """A batch of operations for a replica, with the global checkpoint and the seq_no that is visible on the primary.

    If ``frame`` is None, the message is only a checkpoint update.
    """

    replica: ReplicaId
    confirmed: int
    frame: LogBatch | None = None
    shown: int = -1
    #: True for the last message of a recovery, which may arrive before the cluster state that has begun it.
    ends_recovery: bool = False


class StartFileTransfer(msgspec.Struct, frozen=True, array_like=True):
    """Starts a file-based recovery: lists the files of the primary's last flush."""

    replica: ReplicaId
    manifest: Manifest


class FileChunk(msgspec.Struct, frozen=True, array_like=True):
    """A chunk of a file. Chunks are sent in order, until the file has the size given in the manifest."""

    replica: ReplicaId
    name: str
    data: bytes


class FinishFileTransfer(msgspec.Struct, frozen=True, array_like=True):
    """Ends a file-based recovery: all files have been sent."""

    replica: ReplicaId


class Reply(msgspec.Struct, frozen=True, array_like=True):
    """A replica's reply to any message. The module's docstring explains ``status``.

    ``wanted`` lists the files that the replica lacks. ``is_searched`` is True if queries are reading the replica, so
    the primary has to keep refreshing.
    """

    status: Literal["done", "lost", "files", "labels", "stale", "failed"]
    last_seq_no: int = -1
    reason: str = ""
    wanted: list[str] = []
    is_searched: bool = False
