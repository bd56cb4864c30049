"""Decides whose work runs next on a node. See docs/architecture/scheduler.md.

Each scarce thing, such as the compute threads, is a :class:`Lane` with some places, and all lanes follow two rules:

- A free place goes to the waiting user who holds the fewest, and among those to the one who has used the least time.
- A user who holds nothing may take a spare place, so that one user's long work never makes another wait.

For example, Ann has six slow scans for the two compute threads. Two of them run, and four wait. Bob's first scan starts
at once on a spare place. His second one waits, and competes with Ann's for the next free place.

A piece of work is a :class:`Turn`:

    queued ──► running ──► released
                ▲   │
                │   ▼
                paused

Use all of this on the event loop, unless a docstring says otherwise.

Among the work of one user, new work alternates with the oldest paused work, so that only one slow query grows to its
full size in memory. A pause lasts at most a second, because the sleeping thread may hold a lock that others need.
"""

from __future__ import annotations

import bisect
import contextlib
import itertools
import weakref
from collections import Counter, OrderedDict
from collections.abc import AsyncIterator, Callable
from contextvars import ContextVar
from typing import Final, NamedTuple, cast

import trio

from cratepy import limits

#: A longer turn counts as this long, so that its user is not last in line for as long again.
TURN_CHARGED_S_MAX: Final = 1.0
#: The interrupted computations of a node and of one user. Each keeps its memory and a sleeping thread.
PAUSED_TURNS_MAX: Final = 128
PAUSED_TURNS_PER_USER_MAX: Final = 32
#: The users for whom a lane keeps counters. Beyond that, it forgets the idle ones.
SCHEDULED_USERS_MAX: Final = 20_000
#: The user for whom the current task works. It is empty for the node's own work.
CURRENT_USER: Final = ContextVar("current_user", default="")


class Account:
    """The turns and the counters of one user in one lane."""

    def __init__(self) -> None:
        #: The turns that have not begun, and those that were interrupted, each in the order of their arrival.
        self.queued: OrderedDict[Turn, None] = OrderedDict()
        self.paused: list[Turn] = []
        self.running = self.places = 0
        #: Places times seconds. Only its difference from that of other users has a meaning.
        self.used_s = 0.0
        self.started = self.deferred = self.abandoned = 0
        self.waited_s = 0.0
        self.last_deferral = ""
        #: The schema, if this is the account of a table.
        self.schema = ""

    @property
    def waiting(self) -> int:
        return len(self.queued) + len(self.paused)

    def count_deferral(self, message: str) -> None:
        """Count a request whose sender is told to try again."""
        self.deferred += 1
        self.last_deferral = message


class Usage(NamedTuple):
    """A row of ``sys.scheduler``."""

    lane: str
    user: str
    account: Account


class Turn:
    """One piece of work that holds places or waits for them. ``since`` is when it began to do so."""

    __slots__ = ("account", "is_running", "number", "on_start", "places", "since")

    def __init__(self, account: Account, number: int, places: int) -> None:
        self.account = account
        self.number = number
        self.places = places
        self.since = trio.current_time()
        self.is_running = False
        self.on_start: Callable[[], None] | None = None


class Lane:
    """Shares some places among users. Up to ``spares`` further users get a turn each although the places are taken.

    ``may_overtake`` returns False while a user's new work must not begin before their paused work has ended. Unless
    ``is_by_user``, all work counts as that of the node, and so runs in the order of its arrival.
    """

    def __init__(
        self, places: int, *, spares: int = 0, may_overtake: Callable[[], bool] = lambda: True, is_by_user: bool = True
    ) -> None:
        self.places = places
        #: The places that are held, and the number of turns that wait. Any thread may read these.
        self.held = self.waiting = 0
        self.accounts: dict[str, Account] = {}
        self._spares = spares
        self._may_overtake = may_overtake
        self._is_by_user = is_by_user
        self._turns: dict[object, Turn] = {}
        #: The running turns that may have several places.
        self._large: set[Turn] = set()
        self._waiting_accounts: dict[Account, None] = {}
        self._running_accounts: set[Account] = set()
        self._paused = 0
        self._numbers = itertools.count()
        #: No user's time counts as less than this, so that none can save up time by being idle.
        self._floor_s = 0.0

    @property
    def limiter(self) -> trio.CapacityLimiter:
        """The lane as the ``limiter`` of a thread, for which Trio accepts any object with the two methods."""
        return cast("trio.CapacityLimiter", self)

    @property
    def is_contended(self) -> bool:
        """True if long work should offer its place. Any thread may ask."""
        return self.waiting > 0 or self.held > self.places

    @property
    def has_large_turns(self) -> bool:
        """True if work runs that began with several places."""
        return bool(self._large)

    def open_account(self) -> Account:
        """Return the account of the current user."""
        user = CURRENT_USER.get() if self._is_by_user else ""
        if user not in self.accounts:
            if len(self.accounts) >= SCHEDULED_USERS_MAX:
                self.accounts = {name: kept for name, kept in self.accounts.items() if kept.running or kept.waiting}
            self.accounts[user] = Account()
        return self.accounts[user]

    def try_acquire(self, holder: object, places: int = 1) -> bool:
        """Start a turn of the current user and return True, or return False if it would have to wait."""
        account = self.open_account()
        has_room = not self.waiting and self.held + places <= self.places
        if not (has_room or self._has_spare(account)):
            return False
        account.started += 1
        self._start(self._add_turn(holder, account, places))
        return True

    def enqueue(self, holder: object, on_start: Callable[[], None], places: int = 1) -> Turn:
        """Queue a turn of the current user. The caller must release it, whether or not it has started."""
        turn = self._add_turn(holder, self.open_account(), places)
        turn.account.queued[turn] = None
        self._begin_wait(turn, on_start)
        return turn

    async def acquire_on_behalf_of(self, holder: object) -> None:
        """Wait for a place for the current user. This is no checkpoint if one is free."""
        if self.try_acquire(holder):
            return
        has_started = trio.Event()
        turn = self.enqueue(holder, has_started.set)
        try:
            await has_started.wait()
        except BaseException:
            turn.account.abandoned += 1
            self.release_on_behalf_of(holder)
            raise

    def release_on_behalf_of(self, holder: object) -> None:
        """End the holder's turn or its wait, if it has either."""
        if (turn := self._turns.pop(holder, None)) is None:
            return
        if turn.is_running:
            self._stop(turn)
        else:
            self._end_wait(turn)
        self._dispatch()

    @contextlib.asynccontextmanager
    async def hold(self) -> AsyncIterator[None]:
        """Hold a place during the ``with`` block."""
        holder = object()
        await self.acquire_on_behalf_of(holder)
        try:
            yield
        finally:
            self.release_on_behalf_of(holder)

    def pause(self, holder: object, on_start: Callable[[], None]) -> None:
        """Offer the holder's place to others. ``on_start`` is called when it has one again, which may be at once."""
        turn = self._turns.get(holder)
        if turn is None or not turn.is_running or self._paused >= PAUSED_TURNS_MAX:
            on_start()
            return
        self._stop(turn)
        self._paused += 1
        bisect.insort(turn.account.paused, turn, key=lambda paused: paused.number)
        self._begin_wait(turn, on_start)

    def resume(self, holder: object) -> None:
        """Let the holder go on if it is paused, although no place is free."""
        if (turn := self._turns.get(holder)) is not None and turn in turn.account.paused:
            self._end_wait(turn)
            self._start(turn)

    def measure_turn_s(self, holder: object) -> float:
        """Return how long the holder's turn has been running."""
        return trio.current_time() - self._turns[holder].since

    def resize(self, places: int) -> None:
        """Change the number of places."""
        self.places = places
        self._dispatch()

    def shrink(self, holder: object, divisor: int) -> None:
        """Divide the places of the holder's running turn, which keeps at least one."""
        self._shrink(self._turns[holder], divisor)
        self._dispatch()

    def shrink_running(self) -> None:
        """Leave each running turn a single place."""
        while self._large:
            turn = self._large.pop()
            self._shrink(turn, turn.places)
        self._dispatch()

    def _shrink(self, turn: Turn, divisor: int) -> None:
        freed = turn.places - max(turn.places // divisor, 1)
        self.held -= freed
        turn.account.places -= freed
        turn.places -= freed

    def _add_turn(self, holder: object, account: Account, places: int) -> Turn:
        assert holder not in self._turns
        account.used_s = max(account.used_s, self._floor_s)
        turn = self._turns[holder] = Turn(account, next(self._numbers), places)
        return turn

    def _has_spare(self, account: Account) -> bool:
        return not account.running and len(self._running_accounts) <= self._spares

    def _dispatch(self) -> None:
        """Start turns while the next one fits. Smaller ones do not pass it, so a large one is not starved."""
        while self._waiting_accounts:
            account = self._choose_account()
            turn = self._choose_turn(account)
            if self.held + turn.places > self.places and not self._has_spare(account):
                return
            if turn in account.queued:
                account.started += 1
            self._end_wait(turn)
            self._start(turn)

    def _choose_account(self) -> Account:
        return min(self._waiting_accounts, key=lambda waiting: (waiting.places, waiting.used_s))

    def _choose_turn(self, account: Account) -> Turn:
        """Return a user's next turn. New work, which is mostly short, alternates with the oldest long work."""
        if account.paused and not (account.queued and self._may_pass_paused(account)):
            return account.paused[0]
        return next(iter(account.queued))

    def _may_pass_paused(self, account: Account) -> bool:
        is_oldest_due = trio.current_time() >= account.paused[0].since + limits.TURN_S
        # New work may turn out to be long too, and each paused turn keeps a thread and its memory.
        return not is_oldest_due and len(account.paused) < PAUSED_TURNS_PER_USER_MAX and self._may_overtake()

    def _begin_wait(self, turn: Turn, on_start: Callable[[], None]) -> None:
        turn.on_start = on_start
        self.waiting += 1
        self._waiting_accounts[turn.account] = None
        self._dispatch()

    def _end_wait(self, turn: Turn) -> None:
        account = turn.account
        now = trio.current_time()
        if turn in account.queued:
            del account.queued[turn]
        else:
            account.paused.remove(turn)
            self._paused -= 1
        self.waiting -= 1
        account.waited_s += now - turn.since
        turn.since = now
        del self._waiting_accounts[account]
        if account.waiting:
            self._waiting_accounts[account] = None  # Among equals, the user is now the last.

    def _start(self, turn: Turn) -> None:
        account = turn.account
        self._floor_s = max(self._floor_s, account.used_s)
        self._running_accounts.add(account)
        account.running += 1
        account.places += turn.places
        self.held += turn.places
        if turn.places > 1:
            self._large.add(turn)
        turn.is_running = True
        on_start = turn.on_start
        turn.on_start = None
        if on_start is not None:
            on_start()

    def _stop(self, turn: Turn) -> None:
        account = turn.account
        now = trio.current_time()
        account.running -= 1
        if not account.running:
            self._running_accounts.remove(account)
        account.places -= turn.places
        self.held -= turn.places
        account.used_s += turn.places * min(now - turn.since, TURN_CHARGED_S_MAX)
        self._large.discard(turn)
        turn.is_running = False
        turn.since = now


class Scheduler:
    """The lanes of one node."""

    def __init__(self) -> None:
        self._lanes: dict[str, Lane] = {}

    def add_lane(self, name: str, lane: Lane) -> Lane:
        """Show a lane under this name in ``sys.scheduler``, and return it."""
        self._lanes[name] = lane
        return lane

    def list_usage(self) -> list[Usage]:
        """Return an entry for each lane and each user who has used it. Any thread may call this."""
        pools = [(name, reference()) for name, reference in _THREAD_POOLS.copy().items()]
        lanes = self._lanes.copy().items()
        return [
            *(Usage(name, user, account) for name, lane in lanes for user, account in lane.accounts.copy().items()),
            *(Usage(name, "", _add_up(list(lane.accounts.values()))) for name, lane in pools if lane and lane.accounts),
        ]


def _add_up(accounts: list[Account]) -> Account:
    """Return the totals of a pool of threads, whose accounts may be those of tables."""
    total = Account()
    for account in accounts:
        total.queued.update(dict.fromkeys(list(account.queued)))
        total.running += account.running
        total.places += account.places
        total.started += account.started
        total.abandoned += account.abandoned
        total.waited_s += account.waited_s
    return total


#: Threads belong to the process, so their pools are shown without a scheduler being passed to every service.
_THREAD_POOLS: Final[dict[str, weakref.ref[Lane]]] = {}


def limit_threads(name: str, count: int) -> trio.CapacityLimiter:
    """Return the limiter of a new pool of threads, which is a lane that serves in the order of arrival."""
    lane = Lane(count, is_by_user=False)
    _THREAD_POOLS[name] = weakref.ref(lane)
    return lane.limiter


class TableThreads(Lane):
    """A pool of threads that tables share as users share a lane, so that slow tables cannot hold all of them.

    Analyzers and the expressions of unique indexes run on these threads, and others wait there for their locks. One
    tenant can create many tables, so a schema that holds no thread has a spare one too.

    With ``patience_s``, there are spare threads only once all running work has taken that long. The owner of such a
    pool calls :meth:`admit_waiting` regularly.
    """

    def __init__(self, name: str, count: int, *, patience_s: float = 0.0) -> None:
        super().__init__(count, spares=limits.SPARE_TURNS)
        self._patience_s = patience_s
        _THREAD_POOLS[name] = weakref.ref(self)

    def for_table(self, table: object) -> trio.CapacityLimiter:
        """Return the limiter for the work of the table with this qualified name."""
        return cast("trio.CapacityLimiter", _TableLimiter(self, str(table)))

    def admit_waiting(self) -> None:
        """Start the work that has waited for running work to become slow."""
        self._dispatch()

    def open_account(self) -> Account:
        account = super().open_account()
        account.schema = CURRENT_USER.get().partition(".")[0]
        return account

    def _has_spare(self, account: Account) -> bool:
        if self._patience_s and self._has_recent_turn():
            return False
        schemas = {running.schema for running in self._running_accounts}
        return super()._has_spare(account) or (account.schema not in schemas and len(schemas) <= self._spares)

    def _has_recent_turn(self) -> bool:
        recent = trio.current_time() - self._patience_s
        return any(turn.is_running and turn.since > recent for turn in self._turns.values())

    def _choose_account(self) -> Account:
        tables = Counter(running.schema for running in self._running_accounts)
        return min(
            self._waiting_accounts, key=lambda waiting: (waiting.places, tables.get(waiting.schema, 0), waiting.used_s)
        )


class _TableLimiter(NamedTuple):
    lane: Lane
    table: str

    async def acquire_on_behalf_of(self, holder: object) -> None:
        token = CURRENT_USER.set(self.table)
        try:
            await self.lane.acquire_on_behalf_of(holder)
        finally:
            CURRENT_USER.reset(token)

    def release_on_behalf_of(self, holder: object) -> None:
        self.lane.release_on_behalf_of(holder)
