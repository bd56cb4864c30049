"""Lets the writes of a table with scattered keys take turns, so that no key is taken between a check and its write.

Keys are *scattered* if equal ones may be on different shards, so that a write has to ask all of those first
(:mod:`.scattered_keys`). Having the *turn* means holding a lock on the table for the whole cluster.

The writes of one node queue for a lock. Its holder then reserves a made-up row of the table on the master, which makes
the other nodes wait. That reservation lapses, so a node that dies stops nobody for long. In return, two writes can
overlap if one of them is very slow, or if the master changes.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from contextvars import ContextVar
from typing import Final
from weakref import WeakValueDictionary

import trio

from cratepy import limits
from cratepy.cluster.service import ClusterService
from cratepy.errors import PeerUnavailable, RequestTimeout, ShardUnavailable
from cratepy.execution.writes.routing.reserving import RESERVATION_MAX_S
from cratepy.model.catalog.names import RelationName
from cratepy.runtime.clock import Clock
from cratepy.shards.primary.reservations import (
    RELEASE,
    RESERVE,
    ReleaseRows,
    ReserveRows,
    RowReservations,
    RowsReserved,
)

#: The id of the made-up row.
_TURN_ID: Final = "\0unique keys"
#: True within a turn. A write that has to follow a resize asks for its turn a second time.
_HAS_TURN: Final = ContextVar("has_turn", default=False)


class TableTurns:
    """Gives the writes of one node their turns."""

    def __init__(self, *, cluster: ClusterService, clock: Clock, local: RowReservations) -> None:
        self._cluster = cluster
        self._clock = clock
        self._local = local
        self._locks: WeakValueDictionary[RelationName, trio.Lock] = WeakValueDictionary()

    @asynccontextmanager
    async def take(self, table: RelationName) -> AsyncIterator[None]:
        """Wait for a turn, and hold it during the block. Raise ShardUnavailable if no master can be asked."""
        if _HAS_TURN.get():
            yield
            return
        async with self._locks.setdefault(table, trio.Lock()), self._reserve(table):
            token = _HAS_TURN.set(True)
            try:
                yield
            finally:
                _HAS_TURN.reset(token)

    @asynccontextmanager
    async def _reserve(self, table: RelationName) -> AsyncIterator[None]:
        deadline = trio.current_time() + limits.ROUTING_WAIT_S
        while trio.current_time() < deadline:
            if (master_id := self._cluster.state.master_id) is not None:
                holder = self._clock.new_id()
                try:
                    if await self._ask(master_id, holder, table):
                        yield
                        return
                finally:
                    self._release(master_id, holder)
            await trio.sleep(limits.WRITE_RETRY_MAX_S)
        raise ShardUnavailable(f"The unique keys of {table} cannot be checked, because no master answers")

    async def _ask(self, master_id: str, holder: str, table: RelationName) -> bool:
        request = ReserveRows(holder=holder, table=table, ids=[_TURN_ID], duration_s=RESERVATION_MAX_S, may_wait=True)
        with suppress(PeerUnavailable, RequestTimeout):
            await self._cluster.transport.request(master_id, RESERVE, request, reply_type=RowsReserved)
            return True
        return False

    def _release(self, master_id: str, holder: str) -> None:
        if master_id == self._cluster.node_id:
            self._local.release(holder)
        else:
            self._cluster.transport.notify(master_id, RELEASE, ReleaseRows(holder))
