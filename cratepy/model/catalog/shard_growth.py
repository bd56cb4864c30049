"""Defines what the cluster state records about a table whose number of shards follows its load."""

from __future__ import annotations

from typing import Final

import msgspec

#: The table setting that leaves the number of shards to the master.
AUTO_SHARDS: Final = "auto_shards"


class IdLayout(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """The shards for which the ids of log records are chosen, if their own time is ``from_s`` or later."""

    from_s: int
    shards: int
    routing_shards: int


class ShardChoice(msgspec.Struct, frozen=True, gc=False, kw_only=True, omit_defaults=True):
    """A number of shards that the master has chosen, with the load that called for it."""

    shards: int
    reason: str
    chosen_ms: int
    #: Why the table or partition cannot get these shards now.
    obstacle: str = ""


class WriteDelay(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """How long each write to a table waits so that a resize can catch up. It ends with that resize."""

    mirror_uuid: str
    delay_ms: int


class ShardGrowth(msgspec.Struct, frozen=True, gc=False, kw_only=True, omit_defaults=True):
    """What the master has decided for a table or partition. A partition has only a ``choice``."""

    choice: ShardChoice | None = None
    write_delay: WriteDelay | None = None
    #: The oldest comes first. A retry has the times of its first attempt, and so gets the same ids after a resize.
    id_layouts: tuple[IdLayout, ...] = ()
