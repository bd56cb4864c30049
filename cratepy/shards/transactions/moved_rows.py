"""Remembers which rows the recent commits of this node's sessions have given new ids.

An UPDATE of a primary key deletes a row and inserts another, and the shards do not know that the two belong together.
A statement that finds one of its rows gone therefore asks all nodes whether it has only moved.

If A commits ``UPDATE t SET id = 2 WHERE id = 1`` while B waits for that row, A's node reports the pair of ids (1, 2),
and B goes on with the row 2.

A resize gives a table a new uuid. ``state.current`` and ``state.current_uuid`` follow an old uuid to the present table.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final

import msgspec

from cratepy.cluster.service import ClusterService
from cratepy.errors import CommitUnknown, CrateError, PeerUnavailable, RequestTimeout
from cratepy.model.cluster.state import ClusterState
from cratepy.runtime.clock import Clock
from cratepy.runtime.tasks import run_concurrently

LIST_MOVES: Final = "transaction/moves"
#: The moved rows that a node remembers, in about 3 MB. A statement that may have missed others fails with 40001.
REMEMBERED_MOVES_MAX: Final = 20_000
#: A node also reports the commits of this long before the statement, since the question has taken time to arrive.
#: The asking node knows how long it has waited for the reply, and leaves out those that are certainly too old.
_TRANSIT_S: Final = 1.0
#: The start of a statement is known only in whole milliseconds.
_ROUNDING_S: Final = 0.001


@dataclass(frozen=True, slots=True, kw_only=True)
class MovedIds:
    """The old and the new ids of some rows that a transaction has moved in one of its steps."""

    step: int
    table_uuid: str
    old: Sequence[str]
    new: Sequence[str]


class ListMoves(msgspec.Struct, frozen=True):
    """Asks a node for the moves in a table that it has committed in the last ``age_s`` seconds, or is committing."""

    table_uuid: str
    age_s: float


class Moves(msgspec.Struct, frozen=True):
    """The reply to `ListMoves`."""

    #: The age of each commit in seconds, with its pairs of an old and a new id. None if the node has forgotten some.
    commits: list[tuple[float, list[tuple[str, str]]]] | None


class RecentMoves:
    """The moves of one node's transactions. Use it only on the event loop."""

    def __init__(self, cluster: ClusterService, clock: Clock) -> None:
        self._cluster = cluster
        self._clock = clock
        self._committing: dict[str, Sequence[MovedIds]] = {}
        #: Each entry has the time at which its commit ended.
        self._committed: deque[tuple[float, MovedIds]] = deque()
        self._row_count = 0
        self._started_at = clock.monotonic()
        #: The time of the last commit that has been forgotten, by table.
        self._forgotten_at: dict[str, float] = {}

    def register(self) -> None:
        self._cluster.transport.register(LIST_MOVES, ListMoves, self._on_list)

    @contextmanager
    def committing(self, transaction_id: str, moves: Sequence[MovedIds]) -> Iterator[None]:
        """Report a transaction's moves while it commits, and afterwards unless that has certainly failed."""
        self._committing[transaction_id] = moves
        try:
            yield
        except CrateError as error:
            if not isinstance(error, CommitUnknown):
                moves = ()
            raise
        finally:
            del self._committing[transaction_id]
            if moves:
                self._remember(moves)

    def _remember(self, moves: Sequence[MovedIds]) -> None:
        now, state = self._clock.monotonic(), self._cluster.state
        self._committed.extend((now, moved) for moved in moves)
        self._row_count += sum(len(moved.old) for moved in moves)
        while self._row_count > REMEMBERED_MOVES_MAX:
            committed_at, moved = self._committed.popleft()
            self._row_count -= len(moved.old)
            self._forgotten_at[moved.table_uuid] = committed_at
        # Nobody asks about a dropped table any more.
        self._forgotten_at = {uuid: at for uuid, at in self._forgotten_at.items() if state.current(uuid) is not None}

    def _on_list(self, _source: str, request: ListMoves) -> Moves:
        state, now = self._cluster.state, self._clock.monotonic()
        since = now - request.age_s

        def is_asked(table_uuid: str) -> bool:
            return state.current_uuid(table_uuid) == state.current_uuid(request.table_uuid)

        forgotten = [at for uuid, at in self._forgotten_at.items() if is_asked(uuid)]
        found = [(0.0, moved) for moves in self._committing.values() for moved in moves]
        for committed_at, moved in reversed(self._committed):
            if committed_at < since - _TRANSIT_S:
                break
            found.append((now - committed_at, moved))
        found = [(age_s, moved) for age_s, moved in found if is_asked(moved.table_uuid)]
        is_too_large = sum(len(moved.old) for _, moved in found) > REMEMBERED_MOVES_MAX
        # The list is incomplete if this node has started, or has forgotten a move, since the time in question.
        if is_too_large or max([self._started_at, *forgotten]) > since:
            return Moves(None)
        return Moves([(age_s, list(zip(moved.old, moved.new, strict=True))) for age_s, moved in found])

    async def collect(self, table_uuid: str, *, since_ms: int, before: ClusterState) -> list[tuple[str, str]] | None:
        """Return the old and new ids of all moves since a wall time, or None if a node of ``before`` cannot tell."""
        request = ListMoves(table_uuid, max(self._clock.wall_ms() - since_ms, 0) / 1000)
        began_at = self._clock.monotonic() - request.age_s - _ROUNDING_S
        pairs: list[tuple[str, str]] = []
        is_complete = True

        async def ask(node_id: str) -> None:
            nonlocal is_complete
            try:
                reply: Moves = await self._cluster.transport.request(node_id, LIST_MOVES, request, reply_type=Moves)
            except PeerUnavailable, RequestTimeout:
                reply = Moves(None)
            is_complete &= reply.commits is not None
            # A move from before the statement concerns an earlier row with the same id.
            statement_age_s = self._clock.monotonic() - began_at
            pairs.extend(pair for age_s, moved in reply.commits or () if age_s <= statement_age_s for pair in moved)

        await run_concurrently(sorted(before.nodes), ask)
        return pairs if is_complete else None
