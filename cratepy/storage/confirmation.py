"""How far the other complete copies of a shard have come: what none of them lacks is *confirmed*.

In: what replicas say that they have on their disks. Out: calls and threads that go on. A primary without other complete copies has
no such object: there what is durable is confirmed. An operation that is not confirmed may vanish with this node, so nobody is told
of it, no reader is shown it, and no segment is made of it.
"""

from __future__ import annotations

import bisect
import threading
from collections.abc import Callable
from typing import Final

from cratepy import limits
from cratepy.errors import CopiesBehind, PrimaryResigned

#: More than there are operations: no other copy has to be waited for.
EVERYTHING: Final = 2**63 - 1

Told = Callable[[BaseException | None], None]


class Confirmation:
    """See the module. ``seq_no`` may be read on any thread."""

    def __init__(self, *, on_wanted: Callable[[], None]) -> None:
        """``on_wanted`` is called on any thread when somebody begins to wait."""
        #: Every operation up to this one is on the disks of the others; EVERYTHING while no other copy counts.
        self.seq_no = EVERYTHING
        self._on_wanted = on_wanted
        self._loop = threading.get_ident()
        #: Who waits on the event loop, by what for.
        self._awaited: list[int] = []
        self._told: list[Told] = []
        self._advanced = threading.Condition()
        #: What threads wait for.
        self._awaited_in_threads: list[int] = []
        self._failure: BaseException | None = None
        #: Counts the calls of :meth:`give_up`, so that waiting threads notice one.
        self._times_given_up = 0

    @property
    def has_ended(self) -> bool:
        """Whether the copy does not lead any more, or no other copy counts."""
        return self._failure is not None

    @property
    def first_awaited(self) -> int:
        """The first operation that somebody on the event loop waits for; -1: nobody does."""
        return self._awaited[0] if self._awaited else -1

    @property
    def awaited(self) -> int:
        """The last operation that somebody waits for, on the event loop or in a thread; -1: nobody does."""
        return max([*self._awaited[-1:], *self._awaited_in_threads], default=-1)

    def when_reached(self, seq_no: int, told: Told) -> None:
        """Call ``told`` on the event loop, perhaps at once: with None, or with the reason why it will never be known here."""
        if self._failure is not None or self.seq_no >= seq_no:
            told(self._failure if self.seq_no < seq_no else None)
            return
        place = bisect.bisect_right(self._awaited, seq_no)
        self._awaited.insert(place, seq_no)
        self._told.insert(place, told)
        self._on_wanted()

    def tell(self) -> None:
        """Searches here see more than before: those of the other copies shall, too. Any thread."""
        self._on_wanted()

    def begin(self, seq_no: int) -> None:
        """Another copy counts from now on; up to here nobody has to wait for it any more. On the event loop."""
        self.seq_no = min(self.seq_no, seq_no)

    def advance(self, seq_no: int) -> None:
        """The others have come this far. On the event loop."""
        if seq_no <= self.seq_no:
            return
        with self._advanced:
            self.seq_no = seq_no
            self._advanced.notify_all()
        count = bisect.bisect_right(self._awaited, seq_no)
        if count:
            told = self._told[:count]
            del self._awaited[:count], self._told[:count]
            for tell in told:
                tell(None)

    def end(self, failure: BaseException) -> None:
        """The copy does not lead any more: what becomes of the rest is another node's to say. On the event loop."""
        with self._advanced:
            self._failure = failure
            self._advanced.notify_all()
        self.give_up(failure)

    def give_up(self, failure: BaseException) -> None:
        """Tell all who wait that it will not be known here. On the event loop."""
        with self._advanced:
            self._times_given_up += 1
            self._advanced.notify_all()
        told, self._told = self._told, []
        self._awaited.clear()
        for tell in told:
            tell(failure)

    def wait(self, seq_no: int) -> None:
        """Return when the others have come this far.

        Raises CopiesBehind after ``CONFIRMED_WAIT_S``, on the event loop at once, and PrimaryResigned if the copy does not lead any more.
        """
        if self.seq_no >= seq_no:
            return
        if threading.get_ident() != self._loop:
            self._awaited_in_threads.append(seq_no)
            try:
                self._on_wanted()
                with self._advanced:
                    before = self._times_given_up
                    self._advanced.wait_for(
                        lambda: self.seq_no >= seq_no or self._failure is not None or self._times_given_up > before,
                        timeout=limits.CONFIRMED_WAIT_S,
                    )
            finally:
                self._awaited_in_threads.remove(seq_no)
        if self.seq_no < seq_no:
            if self.has_ended:
                raise PrimaryResigned(f"another copy leads before operation {seq_no} was confirmed")
            raise CopiesBehind(f"replicas have operations up to {self.seq_no}, not {seq_no}")
