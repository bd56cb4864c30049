"""Starts only as many requests of agents as the node can finish before their senders give up.

A request takes places in the scheduler's lane ``writes`` by its size, so a few large ones run at a time, or hundreds of
small ones. The others wait. A sender does not say how long it will wait, so the node learns that from those that hang
up. From then on it defers at once each request that would wait for more than a part of that time.

That part is the senders' *patience*. For example, suppose it is 4 s, a user's queue starts two requests a second, and
twenty are in it. One more would wait for over 10 s, so it is deferred before its body is read.
"""

from __future__ import annotations

import math
from collections import deque
from typing import Final, NamedTuple
from weakref import WeakKeyDictionary

import trio

from cratepy import limits
from cratepy.errors import TooManyRequests
from cratepy.protocols.http.requests import Request
from cratepy.resources.scheduler import Account, Lane

#: The bytes of a body for which it takes a place, and the factor by which a compressed body is assumed to grow.
INGEST_PLACE_BYTES: Final = 2 * limits.KIB
INGEST_PACKED_FACTOR: Final = 4
#: This many requests fit at once, however large they are.
INGEST_LARGE_MAX: Final = 4
#: The places of a decoded request are divided by this, unless its user is in a hurry.
INGEST_DECODED_PLACES_FRACTION: Final = 2
#: If no request has ended for this long and none is being decoded, those that run keep only one place each.
INGEST_STALL_S: Final = 0.5
#: The number of senders that must give up within some seconds for the node to act on their timeout.
INGEST_DEPARTURES: Final = 8
INGEST_PATIENCE_KEPT_S: Final = 30.0
#: The part of that timeout for which a request may then wait, and the least such time.
INGEST_PATIENCE_SHARE: Final = 0.3
INGEST_PATIENCE_S_MIN: Final = 0.05
#: The part of that wait which may be predicted for a new request, so that few are deferred after they have waited.
INGEST_PREDICTED_SHARE: Final = 0.6
#: The last starts of a user's requests from which the wait of the next is predicted.
INGEST_PACE_SAMPLES: Final = 64


class Arrival(NamedTuple):
    """How long a request waited before it was read, and whether its sender had closed the connection by then."""

    delay_s: float = 0.0
    is_hung_up: bool = False


PROMPT: Final = Arrival()


class _Departure(NamedTuple):
    at: float
    waited_s: float
    account_id: int


class _Patience:
    """How long requests may wait, judged by the last senders that gave up. They must be of ``users_min`` users."""

    def __init__(self, *, users_min: int = 1) -> None:
        self._users_min = users_min
        self._departures: deque[_Departure] = deque(maxlen=INGEST_DEPARTURES)
        self._wait_s = math.inf
        self._until = -math.inf

    def add(self, departure: _Departure) -> None:
        last = self._departures
        last.append(departure)
        if len(last) == last.maxlen and len({gone.account_id for gone in last}) >= self._users_min:
            timeout_s = sorted(gone.waited_s for gone in last)[len(last) // 2]  # The median.
            self._wait_s = max(timeout_s * INGEST_PATIENCE_SHARE, INGEST_PATIENCE_S_MIN)
            self._until = last[0].at + INGEST_PATIENCE_KEPT_S

    def read_s(self) -> float:
        return self._wait_s if trio.current_time() < self._until else math.inf


class _Senders:
    """What is known about the senders of one user."""

    def __init__(self) -> None:
        self.patience = _Patience()
        #: How long the last request ran that others waited for. It is unknown, and infinite, after a departure.
        self.run_s = math.inf
        #: When the queue began, and when the last requests left it to start.
        self.starts: deque[float] = deque(maxlen=INGEST_PACE_SAMPLES)


class Admission:
    """Makes the current user's requests wait for places in ``lane``, or defers them."""

    def __init__(self, lane: Lane, decoders: Lane) -> None:
        self.lane = lane
        self._decoders = decoders
        self._senders: WeakKeyDictionary[Account, _Senders] = WeakKeyDictionary()
        #: If each sender is a user of its own, none of them gives up often enough to learn from.
        self._shared_patience = _Patience(users_min=INGEST_DEPARTURES // 2)
        self._moved_at = self._left_at = self._overloaded_until = -math.inf
        #: How often the lane is filled anew at the next stall. This grows for as long as no request ends.
        self._stall_rounds = 1

    @property
    def is_busy(self) -> bool:
        """True if large requests are being written, or a waiting sender has given up lately."""
        return self.lane.has_large_turns or self._has_recent_departure

    @property
    def _has_recent_departure(self) -> bool:
        return trio.current_time() < self._left_at + INGEST_PATIENCE_KEPT_S

    def count_places(self, request: Request) -> int:
        """Return the places that a request takes. With fewer requests at a time, each ends sooner."""
        size_bytes = len(request.body) * (INGEST_PACKED_FACTOR if "content-encoding" in request.headers else 1)
        places = min(size_bytes // INGEST_PLACE_BYTES, limits.INGEST_REQUESTS_MAX // INGEST_LARGE_MAX)
        return 2 * places if places and self._is_hurried() else max(places, 1)

    def check_arrival(self, arrival: Arrival) -> None:
        """Raise TooManyRequests if a further request would not be finished in time. An idle node tries any."""
        if not self.lane.held:
            return
        was_delayed = arrival.delay_s > limits.ACCEPTED_IN_ORDER_S
        # Without a sign of overload, the sender may have closed only its half of the connection, as netcat does.
        if arrival.is_hung_up and (was_delayed or self.lane.waiting or self._has_recent_departure):
            if was_delayed:
                self.note_departure(arrival.delay_s)
            raise TooManyRequests("The node is busy, and the sender has closed its connection. Try again later.")
        account = self.lane.open_account()
        if account.queued or arrival.delay_s:
            senders = self._find_senders(account)
            wait_s = arrival.delay_s + self._predict_wait_s(account, senders)
            if wait_s > min(self._read_patience_s(senders) * INGEST_PREDICTED_SHARE, limits.INGEST_WAIT_S):
                raise _overloaded()

    async def wait_admitted(self, holder: object, request: Request, *, delay_s: float) -> None:
        """Wait for places that are not free now. Raises TooManyRequests. The caller must release them in any case."""
        account = self.lane.open_account()
        arrived = trio.current_time()
        senders = self._find_senders(account)
        if not self.lane.waiting:
            self._moved_at = arrived
            self._stall_rounds = 1
        if not account.queued:
            senders.starts.clear()
            senders.starts.append(arrived)
        has_started = trio.Event()
        check_s = INGEST_STALL_S
        self.lane.enqueue(holder, has_started.set, self.count_places(request))
        while not has_started.is_set():
            with trio.move_on_after(min(check_s, self._read_patience_s(senders))):
                await has_started.wait()
            if not has_started.is_set():
                self._pass_stalled()
            if trio.current_time() >= arrived - delay_s + self._read_patience_s(senders):
                raise _overloaded()
            check_s += INGEST_STALL_S  # Thousands may wait, so each looks less and less often.
        senders.starts.append(trio.current_time())

    def adjust_decoders(self) -> None:
        """Decode one request at a time while many senders give up.

        A second decoder then only competes for the interpreter's lock with the requests that are nearly finished.
        """
        is_overloaded = trio.current_time() < self._overloaded_until
        self._decoders.resize(1 if is_overloaded else limits.INGEST_DECODE_THREADS_MAX)

    def note_decoded(self, holder: object) -> None:
        """Let more requests start, to hide this one's wait for disks and replicas, unless each has to end soon."""
        if not self._is_hurried():
            self.lane.shrink(holder, INGEST_DECODED_PLACES_FRACTION)

    def note_end(self, holder: object) -> None:
        """Note that a request which had started has been served."""
        if self.lane.waiting:
            self._moved_at = trio.current_time()
            self._stall_rounds = 1
            self._find_senders(self.lane.open_account()).run_s = self.lane.measure_turn_s(holder)

    def note_departure(self, waited_s: float) -> None:
        """Learn from a sender that had to wait, and has given up this long after its request arrived."""
        account = self.lane.open_account()
        departure = _Departure(trio.current_time(), waited_s, id(account))
        senders = self._find_senders(account)
        senders.patience.add(departure)
        senders.run_s = math.inf
        self._shared_patience.add(departure)
        self._left_at = departure.at
        if self._read_patience_s(senders) < math.inf:
            self._overloaded_until = departure.at + INGEST_PATIENCE_KEPT_S

    def _is_hurried(self) -> bool:
        """Return True if the user's requests run longer than their senders wait. Each then takes twice the places."""
        senders = self._find_senders(self.lane.open_account())
        return senders.run_s > self._read_patience_s(senders)

    def _find_senders(self, account: Account) -> _Senders:
        return self._senders.get(account) or self._senders.setdefault(account, _Senders())

    def _read_patience_s(self, senders: _Senders) -> float:
        return min(senders.patience.read_s(), self._shared_patience.read_s())

    def _predict_wait_s(self, account: Account, senders: _Senders) -> float:
        """Return how long a user's queue will last. Unless senders have given up, a slow start is no evidence."""
        starts = senders.starts
        lacks_evidence = len(starts) < INGEST_PACE_SAMPLES and self._read_patience_s(senders) == math.inf
        if not account.queued or lacks_evidence:
            return 0.0
        seconds_per_request = (trio.current_time() - starts[0]) / len(starts)
        return (len(account.queued) + 1) * seconds_per_request

    def _pass_stalled(self) -> None:
        """Make room if the running requests seem to wait for something else, such as a shard that is unavailable."""
        now = trio.current_time()
        if now >= self._moved_at + INGEST_STALL_S and not self._decoders.held:
            for _ in range(self._stall_rounds):
                self.lane.shrink_running()
            self._moved_at = now
            self._stall_rounds = min(8 * self._stall_rounds, self.lane.places)


def _overloaded() -> TooManyRequests:
    return TooManyRequests("The node has more requests than it can write in time. Try again later.")
