"""Keeps the commit table from deciding commits to some tables for a moment, so that a snapshot can fix their files.

A pause exists only in the memory of the table's primary, and ends by itself. Its owner learns afterwards if it lasted.

The *commit table* decides a commit by storing its *parts*, which are its changes to each shard. An *epoch* is the time
for which one copy is that table's primary. A later epoch knows nothing of the pauses of an earlier one.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Final

import msgspec
import trio

from cratepy.errors import StaleRouting
from cratepy.shards.transactions.messages import Part

PAUSE: Final = "commits/pause"
RESUME: Final = "commits/resume"


class PauseCommits(msgspec.Struct, frozen=True, kw_only=True):
    """Begins or ends a pause. The reply to its beginning has the committed transactions that may not be applied yet."""

    id: str
    table_uuids: list[str]
    limit_s: float


@dataclass(slots=True, kw_only=True)
class _Pause:
    """A pause, with the epoch of the primary that began it, and its latest end on trio's clock."""

    table_uuids: frozenset[str]
    epoch_id: str
    until: float
    ended: trio.Event = field(default_factory=trio.Event)


class CommitPauses:
    """The pauses of the commit table's primary, of which each running snapshot has at most one."""

    def __init__(self) -> None:
        self._pauses: dict[str, _Pause] = {}

    def begin(self, request: PauseCommits, epoch_id: str) -> None:
        """Begin a pause. Call this under the lock that :meth:`take_turn` gets."""
        until = trio.current_time() + request.limit_s
        self._pauses[request.id] = _Pause(table_uuids=frozenset(request.table_uuids), epoch_id=epoch_id, until=until)

    def end(self, request: PauseCommits, epoch_id: str) -> None:
        """End a pause. Raises StaleRouting if a commit to its tables may have been decided since it began."""
        if (pause := self._pauses.pop(request.id, None)) is not None:
            pause.ended.set()
        if pause is None or pause.epoch_id != epoch_id:
            raise StaleRouting(f"the shards were not flushed within a pause of commits of {request.limit_s:g} s")

    @asynccontextmanager
    async def take_turn(self, lock: trio.Lock, parts: Sequence[Part]) -> AsyncIterator[None]:
        """Hold the table's lock at a moment when no pause covers one of the parts.

        A commit that meets a pause waits without the lock, so that the commits to other tables go on.
        """
        while True:
            async with lock:
                if (pause_id := self._find(parts)) is None:
                    yield
                    return
                pause = self._pauses[pause_id]
            with trio.move_on_at(pause.until):
                await pause.ended.wait()
            # If the pause has expired, removing it makes `end` tell its owner that a commit may have passed.
            self._pauses.pop(pause_id, None)

    def _find(self, parts: Sequence[Part]) -> str | None:
        """Return the id of a pause that covers the table of one of the parts, or None."""
        for pause_id, pause in self._pauses.items():
            if any(part.shard[0] in pause.table_uuids for part in parts):
                return pause_id
        return None
