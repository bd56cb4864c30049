"""Lets a statement reserve rows on the node of their primaries, so that other changes of them wait for its write.

A reservation is only advice. Every write still checks the version of its row, so nothing breaks if one expires, is
refused, or stays behind when a primary moves.

A *ticket* names rows, and is granted once the earlier tickets for any of them have ended. A write that has to wait
takes a ticket too, so statements are served in the order of their arrival. A ticket waits only for earlier ones, which
rules out a deadlock within the node.

If A reserves the row 1, B the rows 1 and 2, and C the row 2, then B waits for A, and C waits for B. These are not the
row locks of transactions, which :mod:`cratepy.shards.transactions.lock_queues` grants.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Iterable, Sequence
from contextlib import asynccontextmanager
from dataclasses import field
from typing import Final

import msgspec
import trio

from cratepy import limits
from cratepy.model.catalog.names import RelationName
from cratepy.support.records import dataclass

RESERVE: Final = "shard/reserve"
RELEASE: Final = "shard/release"

#: After this time a ticket stops waiting for earlier ones. It is well below the timeout of the request that waits.
RESERVATION_WAIT_S: Final = 15.0
#: The tickets of a node, each of which a change is compared with. Any further ones wait, but make nobody else wait.
RESERVATIONS_MAX: Final = 1_024

#: Tables with the ids of some of their rows. Unlike a uuid, the name covers all partitions, and outlasts a resize.
RowIds = Iterable[tuple[RelationName, Sequence[str]]]


class ReserveRows(msgspec.Struct, frozen=True, kw_only=True):
    """A request to reserve rows of one table."""

    holder: str
    table: RelationName
    ids: list[str]
    duration_s: float
    may_wait: bool


class RowsReserved(msgspec.Struct, frozen=True):
    """The reply to `ReserveRows`. Only a request that may not wait is refused."""

    is_granted: bool


class ReleaseRows(msgspec.Struct, frozen=True):
    """A request to end a holder's reservation, or its wait for one."""

    holder: str


@dataclass(slots=True)
class _Ticket:
    """A claim to rows that is waiting or has been granted."""

    rows: dict[RelationName, set[str]]
    duration_s: float
    #: The time on trio's clock at which it lapses. Granting it sets that anew.
    deadline: float
    granted: trio.Event = field(default_factory=trio.Event)
    ended: trio.Event = field(default_factory=trio.Event)

    def has_any(self, table: RelationName, ids: Iterable[str]) -> bool:
        return table in self.rows and not self.rows[table].isdisjoint(ids)


class RowReservations:
    """The tickets for the rows of one node. Use it only on the event loop."""

    def __init__(self) -> None:
        #: The tickets by their holders, in the order of their arrival.
        self._tickets: dict[object, _Ticket] = {}

    def is_reserved(self, table: RelationName, ids: Sequence[str]) -> bool:
        """Return True if there is a ticket for one of these rows."""
        return bool(self._tickets) and bool(self._find_tickets({table: set(ids)}))

    def reserve(self, request: ReserveRows) -> RowsReserved | Awaitable[RowsReserved]:
        """Queue a statement's ticket at once, so that its release cannot overtake it, and reply when it is granted."""
        ticket, earlier = self._enqueue(request.holder, [(request.table, request.ids)], request.duration_s)
        if earlier and not request.may_wait:
            self.release(request.holder)
            return RowsReserved(is_granted=False)

        async def reply() -> RowsReserved:
            await self._wait_granted(request.holder, ticket, earlier)
            return RowsReserved(is_granted=True)

        return reply()

    @asynccontextmanager
    async def take_turn(self, rows: RowIds) -> AsyncIterator[None]:
        """Wait for the earlier tickets for these rows, and hold one during the block."""
        holder = object()
        await self._wait_granted(holder, *self._enqueue(holder, rows, limits.RESERVATION_S))
        try:
            yield
        finally:
            self.release(holder)

    def record_write(self, holder: str, table: RelationName, ids: Sequence[str]) -> None:
        """End a holder's ticket if these were the last of its rows, so that the next writer shares their sync."""
        if (ticket := self._tickets.get(holder)) is not None and table in ticket.rows:
            ticket.rows[table].difference_update(ids)
            if not any(ticket.rows.values()):
                self.release(holder)

    def release(self, holder: object) -> None:
        """End a holder's ticket, if it has one."""
        if (ticket := self._tickets.pop(holder, None)) is not None:
            ticket.granted.set()
            ticket.ended.set()

    def _enqueue(self, holder: object, rows: RowIds, duration_s: float) -> tuple[_Ticket, list[_Ticket]]:
        """Add a ticket, and return it with those that it has to wait for."""
        ticket = _Ticket({}, duration_s, trio.current_time() + RESERVATION_WAIT_S + duration_s)
        for table, ids in rows:
            ticket.rows.setdefault(table, set()).update(ids)
        earlier = self._find_tickets(ticket.rows)
        if len(self._tickets) < RESERVATIONS_MAX:
            self._tickets[holder] = ticket
        return ticket, earlier

    def _find_tickets(self, rows: dict[RelationName, set[str]]) -> list[_Ticket]:
        """Return the tickets for any of these rows, and remove all that have lapsed."""
        found, now = [], trio.current_time()
        for holder, ticket in list(self._tickets.items()):
            if ticket.deadline <= now:
                self.release(holder)
            elif any(ticket.has_any(table, ids) for table, ids in rows.items()):
                found.append(ticket)
        return found

    async def _wait_granted(self, holder: object, ticket: _Ticket, earlier: list[_Ticket]) -> None:
        try:
            if earlier:
                with trio.move_on_after(RESERVATION_WAIT_S):
                    # The last one usually ends after the others, so this task wakes only for that one.
                    for other in reversed(earlier):
                        if not other.ended.is_set():
                            # Its deadline is final only once it has been granted.
                            await other.granted.wait()
                            with trio.move_on_at(other.deadline):
                                await other.ended.wait()
        except BaseException:
            self.release(holder)
            raise
        ticket.deadline = trio.current_time() + ticket.duration_s
        ticket.granted.set()
