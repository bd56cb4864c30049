"""Lets long work on threads stand still while the event loop is working.

The event loop answers small queries itself. Each of its calls of NumPy, Arrow or the kernel hands the interpreter's
lock to a busy thread, which then keeps it for a switch interval. A thread that waits instead loses little, because
only one of the two can run Python code anyway.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from cratepy import limits

#: The share of its time for which a thread may stand still while the event loop is working.
GIVE_WAY_SHARE: Final = 0.4
#: How long at once a thread stands still if no client waits for its work. A whole dashboard fits into that.
GIVE_WAY_PATIENT_S: Final = 0.25
#: How long after a panel's answer such a thread still waits, because the browser is about to send the next panel.
GIVE_WAY_NEXT_PANEL_S: Final = 0.005
#: The turns for which the event loop is watched after a thread has last offered that.
GIVE_WAY_WATCHED_TURNS: Final = 200


class _Credit(threading.local):
    """How long the current thread may still wait, and when that was computed."""

    left_s = 0.0
    at = -float("inf")
    is_patient = False


class LoopPriority:
    """Knows whether the event loop is working, as an instrument of Trio.

    That costs microseconds in each turn, so it watches the loop only while threads ask.
    """

    def __init__(self) -> None:
        #: While the loop works: a lock that it releases when it has nothing left to do.
        self._working: threading.Lock | None = None
        self._credit = _Credit()
        self._loop_thread = 0
        self._set_watching: Callable[[bool], None] = lambda _is_watching: None
        #: The turns for which the loop is still watched unless a thread asks again.
        self._turns_left = 0
        #: The panels that are being answered, and the time until which a further one is expected.
        self._panel_count = 0
        self._next_panel_by = -float("inf")

    def attach(self, set_watching: Callable[[bool], None]) -> None:
        """Call this on the loop. Any thread may use the function to have this instrument added or removed soon."""
        self._loop_thread, self._set_watching = threading.get_ident(), set_watching

    def after_io_wait(self, _timeout: float) -> None:
        """Note that the loop has woken up."""
        self._turns_left -= 1
        if self._turns_left <= 0:
            self._set_watching(False)
        elif self._working is None:
            lock = threading.Lock()
            lock.acquire()
            self._working = lock

    def before_io_wait(self, timeout: float) -> None:
        """Let the threads go on if the loop is about to sleep."""
        if timeout > 0 and (working := self._working) is not None:
            self._working = None
            working.release()

    def after_run(self) -> None:
        """Let the threads go on, because the loop has ended or is no longer watched."""
        self._turns_left = 0
        self.before_io_wait(1)

    @contextmanager
    def being_patient(self, is_patient: bool = True) -> Iterator[None]:
        """Let this thread save its share of waiting for a burst of requests, during work that takes seconds."""
        was_patient = self._credit.is_patient
        self._credit.is_patient = is_patient
        try:
            yield
        finally:
            self._credit.is_patient = was_patient

    def begin_panel(self) -> None:
        """Keep patient threads waiting, even while the loop sleeps because another thread computes the panel."""
        self._panel_count += 1

    def end_panel(self) -> None:
        """Undo :meth:`begin_panel`. Call both on the loop."""
        self._next_panel_by = time.monotonic() + GIVE_WAY_NEXT_PANEL_S
        self._panel_count -= 1

    def _waits_for_dashboard(self) -> bool:
        return self._credit.is_patient and (self._panel_count > 0 or time.monotonic() < self._next_panel_by)

    def give_way(self) -> None:
        """Wait while the loop is working, but only for a share of this thread's time. On the loop, do nothing."""
        if threading.get_ident() == self._loop_thread:
            return
        turns_left, self._turns_left = self._turns_left, GIVE_WAY_WATCHED_TURNS
        if turns_left <= 0:
            self._set_watching(True)
        working = self._working
        if working is None and not self._waits_for_dashboard():
            return
        credit, now = self._credit, time.monotonic()
        if now < credit.at + limits.THREAD_SWITCH_S and credit.left_s < limits.THREAD_SWITCH_S:
            return
        credit_s_max = GIVE_WAY_PATIENT_S if credit.is_patient else limits.TURN_S
        credit.left_s = min(credit.left_s + (now - credit.at) * GIVE_WAY_SHARE, credit_s_max)
        credit.at = now
        if credit.left_s >= limits.THREAD_SWITCH_S:
            if working is not None and working.acquire(timeout=credit.left_s):
                working.release()
            while self._waits_for_dashboard() and time.monotonic() < now + credit.left_s:
                time.sleep(GIVE_WAY_NEXT_PANEL_S)
            credit.left_s -= time.monotonic() - now


#: A process has one interpreter lock, so all of its threads share this.
LOOP_PRIORITY: Final = LoopPriority()
give_way: Final = LOOP_PRIORITY.give_way
