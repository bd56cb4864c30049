"""Counts the rows that agents have sent to this node, by protocol, table, outcome and reason.

The counters are behind ``sys.ingest_counts`` and the ``cratepy_ingest_*`` metrics. They are kept in memory. Senders
choose the names of tables, so the number of counters is bounded: the one that was used least recently is added to a
counter without a table.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Sequence
from typing import Final, Literal

import msgspec
from msgspec.structs import replace

from cratepy.model.catalog.roles import Access
from cratepy.runtime.clock import Clock

_log = logging.getLogger(__name__)

#: The counters of accepted and refused rows that a node keeps by table.
INGEST_COUNTERS_MAX: Final = 5_000
#: The log names a reason for refused rows again after this time, and has at most this many such lines in a minute.
INGEST_LOG_REPEAT_S: Final = 600
INGEST_LOG_LINES_PER_MINUTE: Final = 20


class IngestKey(msgspec.Struct, frozen=True, kw_only=True):
    """What a counter counts. A name is empty if it is not known, as the table of a malformed line is not."""

    protocol: str
    schema: str = ""
    table: str = ""
    #: Repeated rows are log records that were skipped as a retry.
    #: Refused rows are lost. The sender of deferred rows was told to send them again.
    outcome: Literal["accepted", "repeated", "refused", "deferred"]
    reason: str = ""


class IngestCount(msgspec.Struct, frozen=True):
    """One counter. ``rows`` leaves out the rows of requests that failed before they were decoded."""

    key: IngestKey
    rows: int
    requests: int
    last_seen_ms: int
    #: The last sender, the error that it got, and the text of its row if the protocol has one.
    user: str = ""
    error: str = ""
    example: str = ""


class IngestCounts:
    """The counters of one node. It also logs the failures, at a bounded rate. Any thread may list the counters."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._lock = threading.Lock()
        #: The counters in the order of their last use, and when each was last logged.
        self._counts: dict[IngestKey, IngestCount] = {}
        self._logged_s: dict[IngestKey, float] = {}
        self._minute_start_s, self._minute_lines = float("-inf"), 0

    def add(self, key: IngestKey, rows: int, *, user: str = "", error: str = "", example: str = "") -> None:
        """Count the rows of one request."""
        now_ms = self._clock.wall_ms()
        count = IngestCount(key, rows, 1, now_ms, user, error, example)
        with self._lock:
            self._counts[key] = _add_up(count, self._counts.pop(key, None))
            while len(self._counts) > INGEST_COUNTERS_MAX and self._fold_oldest():
                pass
        if key.outcome in ("refused", "deferred"):
            self._log_failure(count)

    def list_counts(self) -> Sequence[IngestCount]:
        """Return the current counters."""
        with self._lock:
            return list(self._counts.values())

    def _fold_oldest(self) -> bool:
        """Add the oldest counter that has a name to the one without. Return False if there is none."""
        key = next((key for key in self._counts if key.schema), None)
        if key is not None:
            self._logged_s.pop(key, None)
            folded = _without_names(self._counts.pop(key))
            self._counts[folded.key] = _add_up(folded, self._counts.get(folded.key))
        return key is not None

    def _log_failure(self, count: IngestCount) -> None:
        """Log a failure unless its counter was logged recently. One that finds no room is logged when it recurs."""
        now, key = self._clock.monotonic(), count.key
        if now - self._minute_start_s >= 60:
            self._minute_start_s, self._minute_lines = now, 0
        is_due = now - self._logged_s.get(key, float("-inf")) >= INGEST_LOG_REPEAT_S
        if is_due and self._minute_lines < INGEST_LOG_LINES_PER_MINUTE:
            self._logged_s[key], self._minute_lines = now, self._minute_lines + 1
            _log.warning(
                "%s %s of %s%s%s (%s): %r",
                key.outcome,
                {0: "a request", 1: "1 row"}.get(count.rows, f"{count.rows} rows"),
                key.protocol,
                f" for {'.'.join(filter(None, (key.schema, key.table)))!r}" if key.schema else "",
                f" from user {count.user!r}" if count.user else "",
                key.reason,
                count.error,
            )


def may_know_names(access: Access, schema: str, table: str) -> bool:
    """Return True if a user may see the names in a counter's key."""
    return bool(schema) and (access.may("AL") or access.sees(schema, table))


def restrict_counts(counts: Sequence[IngestCount], access: Access) -> list[IngestCount]:
    """Return the counters as a user may see them. Those of tables that the user cannot see are added up without names.

    An error or an example may quote values, so it needs the privilege to read the table, or else AL.
    """
    shown: dict[IngestKey, IngestCount] = {}
    for count in counts:
        key = count.key
        if not access.may("AL"):
            if not may_know_names(access, key.schema, key.table):
                count = _without_names(count)
            elif not (key.table and access.may("DQL", key.schema, key.table)):
                count = replace(count, user="", error="", example="")
        shown[count.key] = _add_up(count, shown.get(count.key))
    return list(shown.values())


def _without_names(count: IngestCount) -> IngestCount:
    key = replace(count.key, schema="", table="")
    return IngestCount(key=key, rows=count.rows, requests=count.requests, last_seen_ms=count.last_seen_ms)


def _add_up(count: IngestCount, other: IngestCount | None) -> IngestCount:
    """Return the sum of two counters, with the example of the later one."""
    if other is None:
        return count
    later = other if other.last_seen_ms > count.last_seen_ms else count
    return replace(later, rows=count.rows + other.rows, requests=count.requests + other.requests)
