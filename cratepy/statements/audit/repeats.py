"""Bounds the rows for events that a client can cause at any rate, such as logins, refusals and slow statements.

Within one period, the first event of a kind gets its own row, and its repetitions are counted in one further row. Once
a client has caused many different ones, only those of a new shape get rows, and the others are counted in one row for
that client. Once all clients have, each user still gets as many rows as one client. Every event is counted once.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Hashable
from typing import Final

from msgspec.structs import replace

from cratepy import limits
from cratepy.model.plan.audit_events import AuditEvent
from cratepy.statements.audit.entries import Actor, AuditEntry

#: The different events of one type and one client that get their own rows in a period.
AUDIT_KINDS_PER_CLIENT_MAX: Final = 60
#: What the statements of one shape differ in.
_DETAILS: Final = re.compile(r"'[^']*+'?|--[^\n]*+|/\*.*?(?:\*/|\Z)|[\d\s]++", re.DOTALL)


class Repeats:
    """The events of one type in the current period, which begins with the first of them."""

    def __init__(self, *, period_s: float, kinds_max: int) -> None:
        self._period_s = period_s
        self._kinds_max = kinds_max
        #: The monotonic time at which the period ends, or None if none has begun.
        self.ends_at: float | None = None
        self._seen: set[Hashable] = set()
        self._kinds_by_client: Counter[Actor] = Counter()
        self._kinds_by_user: Counter[str | None] = Counter()
        self._shapes: set[tuple[Actor, str]] = set()
        self._summaries: dict[Hashable, AuditEntry] = {}

    def admit(self, entry: AuditEntry, now: float) -> bool:
        """Return True if the entry is to get its own row. Otherwise it has been counted."""
        if self.ends_at is None:
            self.ends_at = now + self._period_s
        actor = entry.actor
        kind = actor, entry.statement, entry.error, entry.duration_ms if entry.event is AuditEvent.SLOW else None
        if kind in self._seen:
            self._count(kind, entry)
            return False
        # The name in a failed login is the client's own choice.
        user = None if entry.event is AuditEvent.FAILED_LOGIN else actor.username
        client, rows_max = Actor(username=user, address=actor.address), AUDIT_KINDS_PER_CLIENT_MAX
        shape = client, _DETAILS.sub("", (entry.statement or "")[: limits.AUDIT_TEXT_CHARS_MAX]).lower()
        if self._kinds_by_client[client] < (rows_max if shape in self._shapes else 2 * rows_max):
            if len(self._seen) < self._kinds_max or (user is not None and self._kinds_by_user[user] < rows_max):
                self._seen.add(kind)
                self._shapes.add(shape)
                self._kinds_by_client[client] += 1
                self._kinds_by_user[user] += 1
                return True
            client = Actor(username=user)
        self._count((client, entry.event), AuditEntry(id=entry.id, ts_ms=entry.ts_ms, event=entry.event, actor=client))
        return False

    def _count(self, key: Hashable, entry: AuditEntry) -> None:
        first = self._summaries.get(key)
        self._summaries[key] = (
            entry
            if first is None
            else replace(first, occurrences=first.occurrences + 1, duration_ms=entry.ts_ms - first.ts_ms)
        )

    def end_period(self) -> list[AuditEntry]:
        """Return the rows for the events that were only counted, and forget all events."""
        summaries = list(self._summaries.values())
        self.ends_at, self._seen, self._kinds_by_client, self._summaries = None, set(), Counter(), {}
        self._kinds_by_user, self._shapes = Counter(), set()
        return summaries
