"""Defines what the shard services need to know about running queries: when a shard copy is no longer read."""

from __future__ import annotations

from typing import Protocol

from cratepy.storage.shard import Shard


class ShardReaders(Protocol):
    """The queries that read this node's shard copies. A copy is closed or deleted only after they have ended."""

    async def wait_released(self, copy: Shard) -> None:
        """Wait until no query reads this shard copy."""

    async def wait_table_released(self, table_uuid: str) -> None:
        """Wait until no query reads this table's shards on this node."""
