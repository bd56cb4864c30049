"""Keeps the one ledger of a node's memory, which ``sys.memory`` shows. Any thread may use it.

The ledger answers two questions (docs/architecture/scheduler.md#memory):

- *Has one kind of work had its part?* Each kind has an :class:`Account`, whose ceiling follows ``memory.limit``.
- *Is the node full?* The *pressure* is the memory that the process really uses, plus what has been promised, divided by
  the limit. For example, 500 MB in use and 100 MB promised give a pressure of 0.6 with a limit of 1,000 MB.
"""

from __future__ import annotations

import ctypes
import gc
import sys
import threading
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from enum import StrEnum
from typing import Final, NamedTuple

import pyarrow as pa

from cratepy import limits
from cratepy.errors import CircuitBreaking
from cratepy.resources import machine
from cratepy.resources.caches import evict_cached_columns

#: Up to this pressure, replies may exceed their account, and no slow reader is disconnected.
LOW_PRESSURE: Final = 0.45
#: Above this, large PromQL evaluations take turns, and a user's new computations wait for their paused ones.
MEDIUM_PRESSURE: Final = 0.5
#: Above this, the large holders of an account take turns, and sessions may not exceed theirs.
HIGH_PRESSURE: Final = 0.6
#: Above this, bulk writes and work on large blocks release free memory, and evict cached columns if that is not enough.
EVICTION_PRESSURE: Final = 0.7
#: Large values that would raise the pressure above this are refused. Ten large ordinary queries at once fill 84 % of a
#: 2 GiB node and must not be refused.
CRITICAL_PRESSURE: Final = 0.9

#: The node's memory is divided by these for the ceilings of the accounts.
REQUESTS_MEMORY_FRACTION: Final = 8
REPLIES_MEMORY_FRACTION: Final = 12
SESSIONS_MEMORY_FRACTION: Final = 8
INGEST_DECODED_MEMORY_FRACTION: Final = 3
INGEST_WORK_MEMORY_FRACTION: Final = 5
MERGES_MEMORY_FRACTION: Final = 3
BULK_WRITES_MEMORY_FRACTION: Final = 8
FOREIGN_SCANS_MEMORY_FRACTION: Final = 8
#: Uncommitted rows and locks. A commit copies the rows about three times.
TRANSACTIONS_MEMORY_FRACTION: Final = 8
TEXT_BUILDS_MEMORY_FRACTION: Final = 4
#: Builds of text indexes get no more than this on a large node, where their threads are the limit anyway.
TEXT_BUILDS_BYTES_MAX: Final = 2 * 1024 * limits.MIB
#: The interval at which a waiting thread measures the pressure again, and checks whether it should give up.
_CHECK_INTERVAL_S: Final = 1.0
#: How many such intervals a thread waits for a full node. It then goes on, because the memory may never come back.
FULL_NODE_CHECKS_MAX: Final = 20
#: How many times the cached columns are halved before a full node refuses a value.
EVICTION_ROUNDS_MAX: Final = 4


class Use(StrEnum):
    """The names of the accounts. docs/reference/memory.md says what each one counts."""

    REQUESTS = "requests"
    REPLIES = "replies"
    SESSIONS = "sessions"
    DECODED = "decoded"
    WORK = "work"
    TEXT_INDEXES = "text indexes"
    MERGES = "merges"
    BULK_WRITES = "bulk writes"
    FOREIGN_SCANS = "foreign scans"
    TRANSACTIONS = "transactions"


class MemoryUse(NamedTuple):
    """A row of ``sys.memory``. ``used_bytes`` is None if it cannot be measured now."""

    name: str
    used_bytes: int | None
    limit_bytes: int


class Account:
    """The bytes that the holders of one kind have reserved, and the most that they may have together."""

    def __init__(self, capacity_bytes: int) -> None:
        self.capacity_bytes = capacity_bytes
        self.reserved_bytes = 0
        self._changed = threading.Condition()

    def try_reserve(self, size_bytes: int, *, own_bytes: int = 0) -> bool:
        """Reserve more bytes for a holder that has ``own_bytes``, or return False if it cannot have them now."""
        large_bytes = self.capacity_bytes // limits.INGEST_LARGE_REQUEST_FRACTION
        is_large = own_bytes + size_bytes > large_bytes
        are_others_large = self.reserved_bytes - own_bytes > large_bytes
        if is_large and are_others_large and LEDGER.measure_pressure() > HIGH_PRESSURE:
            return False
        with self._changed:
            if self.reserved_bytes + size_bytes > self.capacity_bytes:
                return False
            self.reserved_bytes += size_bytes
            return True

    def reserve_anyway(self, size_bytes: int) -> None:
        """Reserve bytes even beyond the capacity, for work that must not wait. Other holders then get less."""
        with self._changed:
            self.reserved_bytes += size_bytes

    @contextmanager
    def hold_nowait(self, size_bytes: int) -> Iterator[None]:
        """Hold bytes during a ``with`` block, even beyond the capacity."""
        self.reserve_anyway(size_bytes)
        try:
            yield
        finally:
            self.release(size_bytes)

    def release(self, size_bytes: int) -> None:
        """Give reserved bytes back."""
        with self._changed:
            self.reserved_bytes -= size_bytes
            assert self.reserved_bytes >= 0
            self._changed.notify_all()

    @contextmanager
    def hold(self, size_bytes: int, check: Callable[[], None], *, fraction: int = 2) -> Iterator[None]:
        """Block the thread until it has the bytes, or at most a ``fraction``-th of the account. ``check`` may raise."""
        size_bytes = min(size_bytes, self.capacity_bytes // fraction)
        with self._changed:
            for _ in range(FULL_NODE_CHECKS_MAX):
                if LEDGER.measure_pressure(size_bytes) <= CRITICAL_PRESSURE:
                    break
                self._changed.wait(_CHECK_INTERVAL_S)
                check()
            while not self.try_reserve(size_bytes):
                self._changed.wait(_CHECK_INTERVAL_S)
                check()
        try:
            yield
        finally:
            if LEDGER.measure_pressure() > MEDIUM_PRESSURE:
                release_free_memory()  # The allocator would keep it from the next holder.
            self.release(size_bytes)


class Promise:
    """Memory that is about to be allocated in one step. Creating one raises CircuitBreaking if the node lacks it.

    It counts as used until its ``with`` block ends, or else while it lives. Without that, five threads that each need
    40 MB would all be granted the last free 50 MB.
    """

    def __init__(self, name: str, size_bytes: int) -> None:
        self.size_bytes = size_bytes
        if size_bytes >= limits.LARGE_BATCH_BYTES:
            LEDGER.add_promise(name, self)

    def __enter__(self) -> None:
        pass

    def __exit__(self, *_: object) -> None:
        self.size_bytes = 0  # The traceback of an error may keep the object alive.


class Ledger:
    """The limit, the accounts and the promises of a process. A limit of 0 means that there is none."""

    def __init__(self) -> None:
        #: This is replaced and never changed, so that measuring needs no lock.
        self._promises: list[weakref.ref[Promise]] = []
        #: Measuring lets other threads run. Without this lock, all of them would be promised the same free memory.
        self._promising = threading.Lock()
        self.open(0)

    def open(self, limit_bytes: int) -> None:
        """Set the limit, and open empty accounts. A node does that before it starts its services."""
        self.limit_bytes = limit_bytes
        self.accounts = {
            Use.REQUESTS: Account(self.share(REQUESTS_MEMORY_FRACTION)),
            Use.REPLIES: Account(self.share(REPLIES_MEMORY_FRACTION)),
            Use.SESSIONS: Account(self.share(SESSIONS_MEMORY_FRACTION)),
            Use.DECODED: Account(self.share(INGEST_DECODED_MEMORY_FRACTION)),
            Use.WORK: Account(self.share(INGEST_WORK_MEMORY_FRACTION)),
            Use.TEXT_INDEXES: Account(self.share(TEXT_BUILDS_MEMORY_FRACTION, TEXT_BUILDS_BYTES_MAX)),
            Use.MERGES: Account(self.share(MERGES_MEMORY_FRACTION)),
            Use.BULK_WRITES: Account(self.share(BULK_WRITES_MEMORY_FRACTION)),
            Use.TRANSACTIONS: Account(self.share(TRANSACTIONS_MEMORY_FRACTION)),
            Use.FOREIGN_SCANS: Account(self.share(FOREIGN_SCANS_MEMORY_FRACTION)),
        }

    def share(self, fraction: int, bytes_max: int = sys.maxsize) -> int:
        """Return one ``fraction``-th of the limit, but at most ``bytes_max``."""
        return min(self.limit_bytes // fraction, bytes_max) if self.limit_bytes else bytes_max

    @property
    def promised_bytes(self) -> int:
        promises = [reference() for reference in self._promises]
        # A build of a text index grows without asking again. On average, it has yet to take half of what it holds.
        for_builds = self.accounts[Use.TEXT_INDEXES].reserved_bytes // 2
        return for_builds + sum(promise.size_bytes for promise in promises if promise is not None)

    def measure_use(self) -> int:
        """Return the bytes that the process uses or has promised. This takes about 20 µs."""
        return machine.private_memory_bytes() + self.promised_bytes

    def measure_pressure(self, further_bytes: int = 0) -> float:
        """Return the pressure as it would be after allocating some further bytes."""
        return (self.measure_use() + further_bytes) / self.limit_bytes if self.limit_bytes else 0.0

    def add_promise(self, name: str, promise: Promise) -> None:
        with self._promising:
            self.check_room(name, promise.size_bytes)
            self._promises = [weakref.ref(promise), *(kept for kept in self._promises if kept() is not None)]

    def check_room(self, name: str, needed: int) -> None:
        """Raise CircuitBreaking unless the node has room for so many more bytes. ``name`` says what they are for."""
        if self.measure_pressure(needed) <= CRITICAL_PRESSURE:
            return
        allowed = int(self.limit_bytes * CRITICAL_PRESSURE)
        if needed <= allowed:
            # The frames of an earlier error may still hold large values, and allocators keep what was freed.
            gc.collect()
            release_free_memory()
            for _ in range(EVICTION_ROUNDS_MAX):
                missing = self.measure_use() + needed - allowed
                if missing <= 0 or not evict_cached_columns(missing):
                    break
                release_free_memory()
        used = self.measure_use()
        if used + needed > allowed:
            raise _node_full_error(name, needed=needed, used=used, allowed=allowed)


#: Memory belongs to the process, not to a statement or a service.
LEDGER: Final = Ledger()


def _node_full_error(name: str, *, needed: int, used: int, allowed: int) -> CircuitBreaking:
    error = CircuitBreaking(
        f"Allocating {needed} bytes for {name} failed: the node uses {used} bytes, and large values may fill it "
        f"up to the limit of {allowed} bytes (see the setting memory.limit)"
    )
    error.is_node_full = needed <= allowed
    return error


def make_room() -> None:
    """If the node is nearly full, release free memory, and then half of the cached columns. Call on a worker thread."""
    if LEDGER.measure_pressure() > EVICTION_PRESSURE:
        release_free_memory()
        if LEDGER.measure_pressure() > EVICTION_PRESSURE:
            evict_cached_columns(0)


def release_free_memory() -> None:
    """Make Arrow's allocator and the C library give their free memory back to the system."""
    pa.default_memory_pool().release_unused()
    if trim := getattr(ctypes.CDLL(None), "malloc_trim", None):  # glibc's
        trim(ctypes.c_size_t(0))
