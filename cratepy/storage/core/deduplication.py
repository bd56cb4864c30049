"""Remembers the outcome of recent write requests, so that a write retried after the loss of its primary is not applied
twice.

A shard copy knows only the requests applied since it was opened, up to a number and an age. For a known request it
returns the original result. For an unknown one it can say whether the request may have been forgotten.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Sequence
from typing import Final

from cratepy import limits
from cratepy.runtime.clock import Clock
from cratepy.storage.operations import Refusal, WriteResult
from cratepy.support.records import dataclass

#: A shard copy forgets a result after this time of further writes, which is far longer than a write is retried.
WRITE_OUTCOME_KEPT_S: Final = 10 * limits.WRITE_RETRY_TIMEOUT_S
#: The most that a pause between two writes counts toward that time.
WRITE_PAUSE_COUNTED_S: Final = 1.0


@dataclass(frozen=True, slots=True)
class _RequestOutcome:
    """The remembered result of one write request: its sequence numbers, row versions and refused rows."""

    first_seq_no: int
    primary_term: int
    count: int
    versions: Sequence[int] | int
    refused: Sequence[tuple[int, Refusal]]
    at: float
    #: The seconds for which the shard copy had been written when this was recorded, not counting long pauses.
    writing_s: float


class RequestDeduplicator:
    """The deduplication table of a shard copy, keyed by request id.

    All methods but ``find`` and ``may_have_forgotten`` need the write lock.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._known: OrderedDict[str, _RequestOutcome] = OrderedDict()
        #: Requests applied before this time may be missing from the table.
        self._forgotten_until = float("-inf")
        #: Outcomes age by this time, which leaves out pauses between requests. The process may have been suspended
        #: during a pause, and a retry that has waited in a socket meanwhile does not know its own age.
        self._writing_s = 0.0
        self._recorded_at = float("-inf")

    def forget(self) -> None:
        """Forget the outcomes of all requests, and record that earlier requests may have been applied unnoticed.

        This is for a shard copy that contains operations whose requests it never saw.
        """
        self._known.clear()
        self._forgotten_until = self._clock.monotonic()

    def forget_recorded(self) -> None:
        """Free the table. Requests that are first sent after the last recorded one can still be retried safely."""
        if self._known:
            self._forgotten_until = self._known.popitem()[1].at
            self._known = OrderedDict()

    def record(
        self,
        request_id: str,
        count: int,
        *,
        first_seq_no: int,
        primary_term: int,
        versions: Sequence[int] | int = 1,
        refused: Sequence[tuple[int, Refusal]] = (),
    ) -> None:
        """Record the outcome of a request that wrote ``count`` rows, not counting the refused ones.

        Up to two old outcomes are forgotten in exchange, so that the table shrinks again after a burst.
        """
        now = self._clock.monotonic()
        self._writing_s += min(now - self._recorded_at, WRITE_PAUSE_COUNTED_S)
        self._recorded_at = now
        outcome = _RequestOutcome(first_seq_no, primary_term, count, versions, refused, now, self._writing_s)
        self._known[request_id] = outcome
        if self._forget_oldest():
            self._forget_oldest()

    def _forget_oldest(self) -> bool:
        """Forget the oldest outcome if it has expired or the table is full. Return True if so."""
        oldest = next(iter(self._known.values()))
        has_expired = self._writing_s - oldest.writing_s > WRITE_OUTCOME_KEPT_S
        if not has_expired and len(self._known) <= limits.WRITE_OPERATIONS_REMEMBERED:
            return False
        # The time is set first, because ``may_have_forgotten`` takes no lock.
        self._forgotten_until = max(self._forgotten_until, oldest.at)
        self._known.popitem(last=False)
        return True

    def has(self, request_id: str) -> bool:
        """Return True if the outcome of this request is remembered."""
        return request_id in self._known

    def find(self, request_id: str, *, position: int) -> WriteResult | None:
        """Return the original result of a request, or None if it is unknown.

        ``position`` is the translog position that must be durable before the result is acknowledged again.
        """
        done = self._known.get(request_id)
        if done is None:
            return None
        refused = {row for row, _ in done.refused}
        given = iter([done.versions] * done.count if isinstance(done.versions, int) else done.versions)
        versions = [0 if row in refused else next(given) for row in range(done.count + len(refused))]
        return WriteResult(position, done.refused, done.first_seq_no, versions, done.primary_term)

    def may_have_forgotten(self, request_id: str, *, since: float) -> bool:
        """Return True if a request first sent at ``since`` is unknown, but may have been applied and then forgotten."""
        return request_id not in self._known and since <= self._forgotten_until
