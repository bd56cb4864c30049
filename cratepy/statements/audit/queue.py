"""Holds the entries of the audit log until they are written, and accounts for those that find no room."""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Iterable
from itertools import islice
from typing import Final

import trio
from msgspec.structs import replace

from cratepy import limits
from cratepy.model.plan.audit_events import AuditEvent
from cratepy.runtime.clock import Clock
from cratepy.statements.audit.entries import AuditEntry

logger = logging.getLogger(__name__)

#: The entries of the audit log that a node holds until they are written, and their characters.
AUDIT_QUEUE_MAX: Final = 20_000
AUDIT_QUEUE_CHARS_MAX: Final = 16 * limits.MIB
#: The queue divided by this is kept for the users who hold less than half as much, so that a flood leaves them room.
AUDIT_QUEUE_RESERVE_FRACTION: Final = 10
#: The characters of the entries that one INSERT writes.
AUDIT_BATCH_CHARS_MAX: Final = limits.MIB
#: These may fill only half of the queue, which leaves room for changes.
FREQUENT_EVENTS: Final = frozenset(
    {AuditEvent.LOGIN, AuditEvent.LOGOUT, AuditEvent.FAILED_LOGIN, AuditEvent.REFUSAL, AuditEvent.SLOW}
)
_DAY_MS: Final = 86_400_000
#: A user, and whether these are the user's frequent events.
_Source = tuple[str | None, bool]


class AuditQueue:
    """A queue that is bounded in entries and characters. Adding to it never waits and never fails."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._entries: dict[str, AuditEntry] = {}
        self._chars = 0
        self._entries_by_source: Counter[_Source] = Counter()
        self._chars_by_source: Counter[_Source] = Counter()
        #: The row for the events that were lost since there last was room.
        self._gap: AuditEntry | None = None
        self._has_entries = trio.Event()
        #: The numbers of rows that were written and of events that were lost, and the time of the latest loss.
        self.written = self.lost = 0
        self.last_loss_ms: int | None = None

    def __len__(self) -> int:
        return len(self._entries)

    def add(self, entry: AuditEntry) -> None:
        """Queue an entry. If there is no room, count it as lost, and write a change to the node's log instead."""
        if self._has_room(entry):
            self._append(entry)
            return
        self.lost += entry.occurrences
        self.last_loss_ms = now_ms = self._clock.wall_ms()
        if self._gap is None:
            logger.warning("the queue of the audit log is full, so entries are being lost")
            self._gap = AuditEntry(id=self._clock.new_id(), ts_ms=now_ms, event=AuditEvent.GAP, occurrences=0)
        gap = self._gap
        self._gap = replace(gap, occurrences=gap.occurrences + entry.occurrences, duration_ms=now_ms - gap.ts_ms)
        log_lost_change(entry)

    def _has_room(self, entry: AuditEntry) -> bool:
        """Return True if the entry fits. The last part of the queue is kept for the users who have little in it."""
        share, source = 0.5 if entry.event in FREQUENT_EVENTS else 1.0, _find_source(entry)
        for used, by_source, capacity in (
            (len(self._entries), self._entries_by_source[source], AUDIT_QUEUE_MAX),
            (self._chars, self._chars_by_source[source], AUDIT_QUEUE_CHARS_MAX),
        ):
            reserve = capacity // AUDIT_QUEUE_RESERVE_FRACTION
            if used >= share * capacity - (reserve if by_source >= reserve // 2 else 0):
                return False
        return True

    def restore(self, entries: Iterable[AuditEntry]) -> None:
        """Queue what :meth:`list_all` returned before a restart, which was within the bounds then."""
        for entry in entries:
            self._append(entry)

    def _append(self, entry: AuditEntry) -> None:
        self._entries[entry.id] = entry
        self._account(entry, 1)
        self._has_entries.set()

    def _account(self, entry: AuditEntry, sign: int) -> None:
        source = _find_source(entry)
        self._chars += sign * entry.chars
        self._chars_by_source[source] += sign * entry.chars
        self._entries_by_source[source] += sign
        if not self._entries_by_source[source]:
            del self._entries_by_source[source], self._chars_by_source[source]

    async def wait_for_entries(self) -> None:
        """Wait until the queue is not empty."""
        if not self._entries:
            self._has_entries = trio.Event()
            await self._has_entries.wait()

    def peek_batch(self) -> list[AuditEntry]:
        """Return the first entries, as far as they are of one day and so of one partition. They stay in the queue."""
        batch: list[AuditEntry] = []
        chars = 0
        for entry in islice(self._entries.values(), limits.AUDIT_BATCH_MAX):
            if batch and (chars > AUDIT_BATCH_CHARS_MAX or entry.ts_ms // _DAY_MS != batch[0].ts_ms // _DAY_MS):
                break
            batch.append(entry)
            chars += entry.chars
        return batch

    def remove_written(self, entries: Iterable[AuditEntry]) -> None:
        """Remove entries that the table has, and queue the record of a gap now that there is room."""
        for entry in entries:
            self._account(self._entries.pop(entry.id), -1)
            self.written += 1
            if self._gap is not None:
                self._append(self._gap)
                self._gap = None

    def postpone(self, entries: Iterable[AuditEntry]) -> None:
        """Move entries to the end, so that a partition that refuses them does not hold up the others."""
        for entry in entries:
            self._entries[entry.id] = self._entries.pop(entry.id)

    def list_all(self) -> list[AuditEntry]:
        """Return all that is not written yet, including the record of a gap."""
        return [*self._entries.values(), *(() if self._gap is None else (self._gap,))]


def _find_source(entry: AuditEntry) -> _Source:
    """Return whose part of the queue an entry takes. The name in a failed login is the client's own choice."""
    return None if entry.event is AuditEvent.FAILED_LOGIN else entry.actor.username, entry.event in FREQUENT_EVENTS


def log_lost_change(entry: AuditEntry) -> None:
    """Write an entry that the table will not get to the node's log, unless it is of a frequent event."""
    if entry.event not in FREQUENT_EVENTS:
        shown = (entry.statement or "")[: limits.REPORTED_STATEMENT_CHARS_MAX]
        logger.warning("the audit log lacks this %s event of user %s: %s", entry.event, entry.actor.username, shown)
