"""Defines what the cluster state records about the retention of a table."""

from __future__ import annotations

from typing import Literal

import msgspec

#: Why old rows are still there. ``working`` means that their removal is under way and takes long, and ``snapshot``
#: also stands for a dump. ``size`` means that the table stays above its limit, or that its size is not known.
RetentionCause = Literal["working", "read_only", "closed", "restoring", "snapshot", "size", "error"]


class RetentionDelay(msgspec.Struct, frozen=True, kw_only=True):
    """What keeps retention from finishing its work on a table, and since when. ``reason`` is for people."""

    cause: RetentionCause
    reason: str
    since_ms: int


class DumpHold(msgspec.Struct, frozen=True, kw_only=True):
    """A running dump, which asks retention to wait (:mod:`cratepy.model.cluster.dump_holds`)."""

    user: str
    started_ms: int


class RetentionLogEntry(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A partition that retention has dropped, or has begun to move to a repository."""

    at_ms: int
    action: Literal["drop", "move"]
    #: The table setting that was the reason, and its value at that time.
    setting: str
    value: str
    #: The values of the partition columns, in the form that the partition had them.
    values: tuple[str | None, ...]
    #: Known only if the table has a limit on its size.
    size_bytes: int | None = None


class RetentionProgress(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What retention has removed from a table so far, and what it waits for."""

    removed_ms: int | None = None
    rows_deleted: int = 0
    partitions_dropped: int = 0
    delay: RetentionDelay | None = None
    #: The size that the last round has counted, with and without cold partitions, if the table has a limit on it.
    size_bytes: int | None = None
    local_bytes: int | None = None
    #: The last ``RETENTION_LOG_ENTRIES_MAX`` entries, oldest first.
    log: tuple[RetentionLogEntry, ...] = ()
