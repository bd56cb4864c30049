"""Decides whether to delay a publication by a few milliseconds, so that shard-started reports can be batched.

The shards of a new table start on several nodes at about the same time. This is a separate module because it is the
only part of leadership that inspects the contents of commands.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from cratepy.model.cluster.commands import Command, ShardsStarted
from cratepy.model.cluster.state import TableState


def is_worth_batching(commands: Iterable[Command | None], tables: Mapping[str, TableState]) -> bool:
    """Return True if all queued commands are ``ShardsStarted`` and other primaries of their tables are still
    initializing.

    None in ``commands`` stands for a task that is not a command. Like any other kind of command, it is never delayed.
    """
    reported: dict[str, set[int]] = {}
    for command in commands:
        if not isinstance(command, ShardsStarted):
            return False
        for copy in command.copies:
            reported.setdefault(copy.table_uuid, set()).add(copy.shard)
    return any(
        copy.is_primary and copy.state == "initializing" and routing.shard not in shards
        for uuid, shards in reported.items()
        if uuid in tables
        for routing in tables[uuid].routing
        for copy in routing.copies
    )
