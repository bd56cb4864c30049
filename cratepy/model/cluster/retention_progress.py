"""Defines what the cluster state records about the retention of a table."""

from __future__ import annotations

from typing import Literal

import msgspec

#: Why old rows are still there. ``working`` means that their removal is under way and takes long, and ``snapshot``
#: also stands for a dump.
RetentionCause = Literal["working", "read_only", "closed", "restoring", "snapshot", "error"]


class RetentionDelay(msgspec.Struct, frozen=True, kw_only=True):
    """What keeps retention from finishing its work on a table, and since when. ``reason`` is for people."""

    cause: RetentionCause
    reason: str
    since_ms: int


class DumpHold(msgspec.Struct, frozen=True, kw_only=True):
    """A running dump, which asks retention to wait (:mod:`cratepy.model.cluster.dump_holds`)."""

    user: str
    started_ms: int


class RetentionProgress(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What retention has removed from a table so far, and what it waits for."""

    removed_ms: int | None = None
    rows_deleted: int = 0
    partitions_dropped: int = 0
    delay: RetentionDelay | None = None
