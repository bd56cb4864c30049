"""Accounts for the memory of a node's clients, from the first byte of a request until its reply has left.

    first byte ──► has arrived ──► is decoded ──► is written ──► has a reply ──► last byte sent
    ├─ requests ─────────────────────────────────────────────────────┤
                                   ├─ decoded ───────────────────────┤
                                                  ├─ work ─────┤
                                                                     ├─ replies ───────────┤

The node alone decides how long ``decoded`` and ``work`` are held, and any thread takes from them through an
``Allowance``. How long ``requests`` and ``replies`` are held depends on the client, so they are each a :class:`Share`,
which takes memory back from slow clients. ``ClientSocket`` uses those two for every route. What a session keeps between
its requests is counted in ``sessions``, and is never taken back. See docs/architecture/clients.md#memory-of-clients.

Replies may borrow what the process has to spare, because their sizes are estimates. Requests cannot borrow, because
their bytes come later. The memory that is taken from a slow client goes to the newest waiting request, as older ones
are likely to stall too.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import trio

from cratepy import limits
from cratepy.errors import TooManyRequests
from cratepy.resources.memory import HIGH_PRESSURE, LEDGER, LOW_PRESSURE, Account, Use
from cratepy.resources.user_shares import Portion, UserPool
from cratepy.support.records import dataclass

#: A cursor or portal up to this size may use the reserve of ``sessions``, and so may a session's prepared statements.
SESSION_SMALL_BYTES: Final = limits.MIB
#: A client is slow once it is CLIENT_BEHIND_S behind the pace that would move all it holds in CLIENT_TRANSFER_S.
CLIENT_TRANSFER_S: Final = 30.0
CLIENT_BEHIND_S: Final = 3.0
#: How often slow clients are looked for while memory is short.
CLIENT_PACE_CHECK_S: Final = 0.25


class ClientMemory:
    """The ledger's accounts for clients, which both protocols share."""

    def __init__(self) -> None:
        self.requests = Share(LEDGER.accounts[Use.REQUESTS])
        self.replies = Share(LEDGER.accounts[Use.REPLIES], has_spare=_has_spare)
        #: Cursors, suspended portals, prepared statements and large settings. See :class:`KeptMemory`.
        self.sessions = Share(LEDGER.accounts[Use.SESSIONS])
        self.session_shares = UserPool(self.sessions.capacity_bytes, small_max=SESSION_SMALL_BYTES)
        #: What is decoded from the bodies of agents, and results while they are built.
        self.decoded = LEDGER.accounts[Use.DECODED]
        #: What it takes to write decoded rows.
        self.work = LEDGER.accounts[Use.WORK]


def _has_spare(size_bytes: int) -> bool:
    return LEDGER.measure_pressure(size_bytes) < LOW_PRESSURE


class Pace:
    """Measures how far one client has fallen behind in sending or reading, and can evict it while it is waited for.

    A client keeps pace if it would move all that it holds within ``CLIENT_TRANSFER_S``.
    """

    __slots__ = ("_behind_s", "_since", "evict")

    def __init__(self) -> None:
        #: Makes the connection give up its memory. It is set only while the node waits for the client.
        self.evict: Callable[[], None] | None = None
        self._behind_s = self._since = 0.0

    def begin_wait(self, evict: Callable[[], None]) -> None:
        """Note that the node has begun to wait for the client."""
        self.evict, self._since = evict, trio.current_time()

    def end_wait(self) -> None:
        """Note that the wait is over."""
        self.evict = None
        self._behind_s += trio.current_time() - self._since

    def advance(self, fraction: float) -> None:
        """Note that the client has sent or read this fraction of what it holds."""
        self._behind_s = max(self._behind_s - fraction * CLIENT_TRANSFER_S, 0.0)

    def reset(self) -> None:
        """Forget the delays so far, because the transfer is complete."""
        self._behind_s = 0.0

    def seconds_behind(self, now: float) -> float:
        """Return the client's delay, or 0 if the node is not waiting for it."""
        return 0.0 if self.evict is None else self._behind_s + now - self._since


@dataclass(slots=True, kw_only=True)
class _Waiter:
    """A wait for memory, which ends when ``is_decided`` is set."""

    wanted_bytes: int
    since: float
    is_decided: trio.Event
    is_granted: bool = False


class Holding:
    """The bytes that one connection holds in a share."""

    __slots__ = ("pace", "share", "size_bytes")

    def __init__(self, share: Share, pace: Pace) -> None:
        self.share, self.pace = share, pace
        self.size_bytes = 0

    def hold(self, size_bytes: int) -> None:
        """Count this many bytes from now on, whether or not there is room. Zero releases the holding."""
        if size_bytes != self.size_bytes:
            self.share.resize(self, size_bytes)

    def try_reserve(self, size_bytes: int) -> bool:
        """Hold this many bytes and return True, or return False if that would take waiting."""
        if size_bytes > max(self.size_bytes, limits.SMALL_TRANSFER_BYTES) and not self.share.admits(self, size_bytes):
            return False
        self.hold(size_bytes)
        return True

    async def reserve(self, size_bytes: int, *, present_bytes: int) -> None:
        """Wait until this many bytes are held, of which ``present_bytes`` exist already. Raises TooManyRequests."""
        if not self.try_reserve(size_bytes):
            self.hold(min(present_bytes, size_bytes))
            await self.share.wait_granted(self, size_bytes)


class KeptMemory(Holding):
    """The bytes of a cursor, a portal, prepared statements or settings, which a session keeps as long as it likes.

    What exceeds the user's share is only lent while the node has room, and takes nothing from the shares of others.
    """

    __slots__ = ("_portion",)

    def __init__(self, memory: ClientMemory, user: str) -> None:
        super().__init__(memory.sessions, Pace())
        self._portion = Portion(memory.session_shares, user)

    def hold(self, size_bytes: int) -> None:
        if size_bytes != self.size_bytes:
            self._fit_share(size_bytes)
            self.share.resize(self, size_bytes)

    def _fit_share(self, size_bytes: int) -> bool:
        """Count this many bytes against the user's share, or return False if they exceed it."""
        if size_bytes > self._portion.amount:
            return self._portion.try_take(size_bytes - self._portion.amount)
        self._portion.give_back(self._portion.amount - size_bytes)
        return True

    def grow(self, size_bytes: int) -> None:
        """Hold this many bytes. Raises TooManyRequests if the user's share, the account and the node are all full."""
        share = self.share
        is_taken = share.held_bytes - self.size_bytes > share.capacity_bytes
        is_lent = size_bytes > self.size_bytes and not self._fit_share(size_bytes)
        if is_taken and is_lent and LEDGER.measure_pressure() > HIGH_PRESSURE:
            share.refusals += 1
            raise TooManyRequests(
                "Open cursors, prepared statements and settings hold too much of the node's memory. "
                "Close or reset some, or raise memory.limit."
            )
        self.hold(size_bytes)


class Share:
    """Hands out an account for bytes that come from clients or go to them. Use it only on the event loop.

    Holdings that do not wait have the capacity together, and those that wait have half as much again. One holding at a
    time may overdraw the share by any amount. So a request that is larger than the capacity is still served, and
    requests that have arrived in part cannot block each other.

    ``has_spare`` returns True if the process has plenty of memory left after allocating that many bytes. While it has,
    nobody is evicted, and the share lends more. It suits holdings that are allocated as soon as they are granted.
    """

    def __init__(self, account: Account, *, has_spare: Callable[[int], bool] = lambda _: False) -> None:
        self._account = account
        self.capacity_bytes = account.capacity_bytes
        self._has_spare = has_spare
        self._lent_bytes = 0
        #: How many holdings were refused memory, and how many lost it because their clients were slow.
        self.refusals = self.evictions = 0
        self._holdings: dict[Holding, None] = {}
        self._waiters: dict[Holding, _Waiter] = {}
        self._waiting_bytes = 0
        self._overdrawn: Holding | None = None
        self._checked_at = self._evicted_at = self._lent_at = -float("inf")

    @property
    def held_bytes(self) -> int:
        return self._account.reserved_bytes

    @property
    def waiting(self) -> int:
        """The number of connections that wait for memory."""
        return len(self._waiters)

    @property
    def is_full(self) -> bool:
        """True if loans, or holdings that never wait, have taken the share beyond its capacity."""
        return self._active_bytes > self.capacity_bytes

    @property
    def _active_bytes(self) -> int:
        return self.held_bytes - self._waiting_bytes - (0 if self._overdrawn is None else self._overdrawn.size_bytes)

    def admits(self, holding: Holding, size_bytes: int) -> bool:
        """Return True if the holding may grow to this size. The caller must then resize it."""
        own_bytes = 0 if holding in self._waiters else holding.size_bytes
        if holding is self._overdrawn or self._active_bytes - own_bytes + size_bytes <= self.capacity_bytes:
            return True
        if self._overdrawn is None or self.held_bytes - self._waiting_bytes <= self.capacity_bytes:
            self._overdrawn = holding
        return holding is self._overdrawn or self._try_lend(size_bytes, new_bytes=size_bytes - holding.size_bytes)

    def _try_lend(self, size_bytes: int, *, new_bytes: int) -> bool:
        """Lend spare memory, but only about the capacity at a time, so that each measurement sees the earlier loans."""
        if (now := trio.current_time()) >= self._lent_at + CLIENT_PACE_CHECK_S:
            self._lent_at, self._lent_bytes = now, 0
        if self._lent_bytes >= self.capacity_bytes or not self._has_spare(self._lent_bytes + new_bytes):
            return False
        self._lent_bytes += size_bytes
        return True

    def resize(self, holding: Holding, size_bytes: int) -> None:
        """Change the size of a holding that does not wait, and pass on the memory that this frees."""
        has_grown = size_bytes > holding.size_bytes
        self._set_size(holding, size_bytes)
        if has_grown:
            if self.is_full:
                self._evict_slow()
            return
        is_small = size_bytes <= limits.SMALL_TRANSFER_BYTES
        if holding is self._overdrawn and (is_small or self._active_bytes + size_bytes <= self.capacity_bytes):
            self._overdrawn = None
        if self._waiters:
            self._grant()

    def _set_size(self, holding: Holding, size_bytes: int) -> None:
        self._account.reserved_bytes += size_bytes - holding.size_bytes
        holding.size_bytes = size_bytes
        if size_bytes:
            self._holdings[holding] = None
        else:
            del self._holdings[holding]

    async def wait_granted(self, holding: Holding, size_bytes: int) -> None:
        """Wait until the holding has this size. Raises TooManyRequests after too long, or to make way for others."""
        waiter = _Waiter(wanted_bytes=size_bytes, since=trio.current_time(), is_decided=trio.Event())
        self._waiters[holding] = waiter
        self._waiting_bytes += holding.size_bytes
        try:
            self._grant()
            while self._waiting_bytes > self.capacity_bytes // 2 and len(self._waiters) > 1 and not self._has_spare(0):
                self._end_wait(next(iter(self._waiters)))
            while not waiter.is_decided.is_set() and trio.current_time() < waiter.since + limits.CLIENT_MEMORY_WAIT_S:
                self._evict_slow()
                with trio.move_on_after(CLIENT_PACE_CHECK_S):
                    await waiter.is_decided.wait()
                if holding is next(iter(self._waiters), None):
                    self._grant()  # Nothing announces that there is more to lend.
        finally:
            if holding in self._waiters:
                self._end_wait(holding)
        if not waiter.is_granted:
            self.refusals += 1
            raise TooManyRequests("The node holds too much data of other clients. Try again later.")

    def _end_wait(self, holding: Holding) -> None:
        self._waiters.pop(holding).is_decided.set()
        self._waiting_bytes -= holding.size_bytes

    def _grant(self) -> None:
        """Give memory to the waiters that fit, the oldest first.

        After an eviction the newest come first, because the older ones are probably more of the same slow clients.
        """
        waiters = list(self._waiters.items())
        if trio.current_time() < self._evicted_at + CLIENT_BEHIND_S:
            waiters.reverse()
        for holding, waiter in waiters:
            if self.admits(holding, waiter.wanted_bytes):
                waiter.is_granted = True
                self._end_wait(holding)
                self._set_size(holding, waiter.wanted_bytes)

    def _evict_slow(self) -> None:
        """Evict slow clients, the largest first, until they hold at most half of the capacity.

        A slow client that overdraws the share is evicted only if there is no other, and somebody has waited for long.
        """
        now = trio.current_time()
        if now < self._checked_at + CLIENT_PACE_CHECK_S:
            return
        self._checked_at = now
        if self._has_spare(
            max((waiter.wanted_bytes - holding.size_bytes for holding, waiter in self._waiters.items()), default=0)
        ):
            return
        # Thousands of small holdings can arrive within the usual patience.
        is_flooded = self._active_bytes > 2 * self.capacity_bytes
        patience_s = CLIENT_PACE_CHECK_S if is_flooded else CLIENT_BEHIND_S
        slow = [client for client in self._holdings if client.pace.seconds_behind(now) > patience_s]
        others = sorted(
            (client for client in slow if client is not self._overdrawn), key=lambda client: client.size_bytes
        )
        slow_bytes, evicted = sum(client.size_bytes for client in others), []
        while slow_bytes > self.capacity_bytes // 2:
            evicted.append(others.pop())
            slow_bytes -= evicted[-1].size_bytes
        oldest = next(iter(self._waiters.values()), None)
        if not evicted and oldest is not None and now > oldest.since + CLIENT_BEHIND_S:
            evicted = [client for client in slow if client is self._overdrawn]
        for holding in evicted:
            evict, holding.pace.evict = holding.pace.evict, None
            assert evict is not None
            evict()
            self.evictions += 1
            self._evicted_at = now
