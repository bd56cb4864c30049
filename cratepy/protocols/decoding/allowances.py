"""Lets a decoder reserve memory before it builds something, so that a small request cannot fill the node."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from cratepy import limits
from cratepy.errors import BodyTooLarge, TooManyRequests
from cratepy.resources.memory import Account
from cratepy.resources.work_budget import spend_work
from cratepy.runtime.loop_priority import give_way

#: A request takes this much more from its account than it needs, so that it does not take the lock for each row.
INGEST_RESERVE_STEP_BYTES: Final = 256 * limits.KIB
#: The work that a decoder announces for each byte of memory that it takes.
INGEST_BUILT_BYTE_NS: Final = 4


class Allowance:
    """The memory of one request, for one thread at a time. With no account, it is unlimited."""

    def __init__(self, account: Account | None = None) -> None:
        self._account = account or Account(sys.maxsize)
        self.bytes_max = self._account.capacity_bytes
        #: The bytes that the request has asked for, and those that it holds in the account.
        self.used_bytes = self._reserved_bytes = 0
        #: True while a decoder runs on the event loop. What it builds then also stands for the work that it does.
        self.announces_work = False
        #: True once a decoder has built something that it can do without, and True if it then has to.
        self.has_optional_parts = False
        self.omits_optional_parts = False

    @property
    def is_short(self) -> bool:
        """True if the request has asked for bytes that it did not get."""
        return self.used_bytes > self._reserved_bytes

    def take(self, size_bytes: int) -> None:
        """Count bytes that the caller is about to allocate.

        Raises BodyTooLarge if the request could never have them, and TooManyRequests if other requests have them now.
        """
        if self.announces_work:
            spend_work(INGEST_BUILT_BYTE_NS * size_bytes)
        else:
            give_way()
        self.set_aside(size_bytes)

    def set_aside(self, size_bytes: int) -> None:
        """Do the same as :meth:`take` for bytes that only the worst case needs, and that say nothing about work."""
        self.used_bytes += size_bytes
        if self.used_bytes > self._reserved_bytes:
            if self.used_bytes > self.bytes_max:
                raise too_large_for_memory(self.bytes_max)
            if not self.try_reserve(self.used_bytes + INGEST_RESERVE_STEP_BYTES):
                raise TooManyRequests("The node holds too much data of other requests. Try again later.")

    def check(self, size_bytes: int) -> None:
        """Reserve bytes that are needed only until the next call. Raises like :meth:`take`."""
        self.take(size_bytes)
        self.used_bytes -= size_bytes

    @contextmanager
    def borrow(self, size_bytes: int) -> Iterator[None]:
        """Count bytes that are needed only during the ``with`` block. Raises like :meth:`take`."""
        self.take(size_bytes)
        try:
            yield
        finally:
            self.used_bytes -= size_bytes

    def try_reserve(self, total_bytes: int) -> bool:
        """Make the request hold this many bytes, at most the whole account. Return False if it cannot now."""
        missing = max(min(total_bytes, self.bytes_max) - self._reserved_bytes, 0)
        is_reserved = self._account.try_reserve(missing, own_bytes=self._reserved_bytes)
        if is_reserved:
            self._reserved_bytes += missing
        return is_reserved

    def shrink(self, kept_bytes: int) -> None:
        """Give all but ``kept_bytes`` back to the account."""
        kept_bytes = min(kept_bytes, self._reserved_bytes)
        self._account.release(self._reserved_bytes - kept_bytes)
        self.used_bytes = self._reserved_bytes = kept_bytes


def too_large_for_memory(bytes_max: int, subject: str = "The request") -> BodyTooLarge:
    """Return the error for something that needs more memory than the node ever gives it."""
    return BodyTooLarge(
        f"{subject} needs more than the {bytes_max:,} bytes of memory that this node allows for it. "
        "Send less at once, or raise memory.limit."
    )
