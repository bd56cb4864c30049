"""Finds the jumps of one machine's wall clock, and decides when to trust them. All functions are pure.

A clock that was set to a wrong date looks like that of a laptop that has slept. Only time tells them apart: a wrong
date gets corrected. So a jump is *unproven* until the node has run for a while with it. After a jump of ten hours,
the proven time is ten hours behind the clock for one hour, and then catches up.

A *lead* is a second reason for doubt: the amount by which the clock was ahead of those of the other machines.
"""

from __future__ import annotations

from typing import Final

import msgspec
from msgspec.structs import replace

from cratepy.support.stored_times import CLOCK_TOLERANCE_MS

#: A jump is trusted after the node has run for this share of its size, within these bounds.
JUMP_WAIT_SHARE: Final = 0.1
JUMP_WAIT_MS_MIN: Final = 10 * 60_000
JUMP_WAIT_MS_MAX: Final = 24 * 3_600_000
#: The unproven jumps that a node tells apart. Further ones are added to the latest.
JUMPS_MAX: Final = 64


class Jump(msgspec.Struct, frozen=True):
    """A step of the clock, negative if it went back, and the running time that is left until it is trusted."""

    size_ms: int
    wait_ms: int


class ClockHistory(msgspec.Struct, frozen=True):
    """The last reading of a clock, and the reasons to doubt it."""

    wall_ms: int
    #: Oldest first. All have the same direction, because opposite jumps cancel each other.
    jumps: tuple[Jump, ...] = ()
    #: How far the clock was last seen to be ahead of the others. It still counts for a while after they have left.
    lead: Jump | None = None

    @property
    def unproven_ms(self) -> int:
        """By how much the clock may be ahead."""
        return max(0, sum(jump.size_ms for jump in self.jumps), self.lead.size_ms if self.lead else 0)


def add_reading(history: ClockHistory, *, wall_ms: int, elapsed_ms: int, tolerance_ms: int) -> ClockHistory:
    """Return the history after the node has run for ``elapsed_ms`` more. A step within the tolerance is no jump."""
    jumps = [left for jump in history.jumps if (left := _count_down(jump, elapsed_ms))]
    lead = history.lead and _count_down(history.lead, elapsed_ms)
    # The step is what the wall clock has advanced beyond the time that has really passed.
    step_ms = wall_ms - history.wall_ms - elapsed_ms
    # The other clocks have not made this step, so it changes the lead by as much.
    if lead is not None and abs(step_ms) > tolerance_ms:
        lead = _make_lead(lead.size_ms + step_ms)
    # A step cancels the latest jumps in the other direction: +10 h and then -9 h leave one jump of +1 h.
    while abs(step_ms) > tolerance_ms and jumps and (jumps[-1].size_ms * step_ms < 0 or len(jumps) >= JUMPS_MAX):
        step_ms += jumps.pop().size_ms
    if abs(step_ms) > tolerance_ms:
        jumps.append(_make_jump(step_ms))
    return ClockHistory(wall_ms, tuple(jumps), lead)


def note_lead(history: ClockHistory, ahead_ms: int) -> ClockHistory:
    """Return the history of a clock that has just been compared with those of other machines."""
    return replace(history, lead=_make_lead(ahead_ms))


def _make_lead(ahead_ms: int) -> Jump | None:
    return _make_jump(ahead_ms) if ahead_ms > CLOCK_TOLERANCE_MS else None


def _make_jump(size_ms: int) -> Jump:
    wait_ms = round(abs(size_ms) * JUMP_WAIT_SHARE)
    return Jump(size_ms, min(max(wait_ms, JUMP_WAIT_MS_MIN), JUMP_WAIT_MS_MAX))


def _count_down(jump: Jump, elapsed_ms: int) -> Jump | None:
    return Jump(jump.size_ms, jump.wait_ms - elapsed_ms) if jump.wait_ms > elapsed_ms else None
