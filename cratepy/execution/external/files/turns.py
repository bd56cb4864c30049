"""Lets a node that helps with a COPY ask for its turn before it changes anything.

A helper that fails before it was given its turn has written nothing and never will, so its work can be repeated.

The node that hands out work issues a :class:`Ticket` with it. The helper parses its chunk, and then calls
``wait_turn``, which returns once the issuer permits the write. If the helper is lost, ``is_granted`` says whether it
may have written.
"""

from __future__ import annotations

import contextlib
import itertools
import math
from collections.abc import Awaitable, Callable, Iterator
from typing import Final

import msgspec

from cratepy.cluster.service import ClusterService
from cratepy.errors import JobKilled

_TURN: Final = "copy.turn"


class Ticket(msgspec.Struct, frozen=True):
    """Identifies a piece of work that a node has handed out."""

    node_id: str
    job_id: str
    number: int


class Turns:
    """The tickets that this node has issued. There is one for each request that it is waiting for."""

    def __init__(self, cluster: ClusterService) -> None:
        self._cluster = cluster
        self._numbers = itertools.count()
        self._waits: dict[Ticket, Callable[[], Awaitable[object]]] = {}
        self._granted: set[Ticket] = set()

    def register(self) -> None:
        self._cluster.transport.register(_TURN, Ticket, self._on_turn)

    @contextlib.contextmanager
    def issue(self, job_id: str, wait: Callable[[], Awaitable[object]]) -> Iterator[Ticket]:
        """Yield a ticket whose turn comes when ``wait`` returns, unless the block has ended by then."""
        ticket = Ticket(self._cluster.node_id, job_id, next(self._numbers))
        self._waits[ticket] = wait
        try:
            yield ticket
        finally:
            del self._waits[ticket]
            self._granted.discard(ticket)

    def is_granted(self, ticket: Ticket) -> bool:
        """Return True if the holder may have begun to write. Call this within the ticket's block."""
        return ticket in self._granted

    async def wait_turn(self, ticket: Ticket) -> None:
        """Wait until the holder of a ticket may write. Raises JobKilled or PeerUnavailable if it never may."""
        await self._cluster.transport.request(ticket.node_id, _TURN, ticket, timeout_s=math.inf)

    async def _on_turn(self, _source: str, ticket: Ticket) -> None:
        if ticket in self._waits:
            await self._waits[ticket]()
        # This is tested again, because the issuer may have given up on the helper during the wait.
        if ticket not in self._waits:
            raise JobKilled("Job killed. The COPY no longer waits for this node")
        self._granted.add(ticket)
