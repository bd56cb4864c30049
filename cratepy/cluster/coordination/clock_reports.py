"""Defines what the checks between nodes say about their clocks.

Each check and each answer carries a :class:`ClockReport`. The master compares them, and sends its :class:`Verdict`
back. A clock's *proven* time leaves out its recent jumps. :mod:`cratepy.cluster.clocks` has the logic.
"""

from __future__ import annotations

import msgspec


class WrongClock(msgspec.Struct, frozen=True):
    """A machine whose clock disagrees with the others. ``ahead_ms`` is negative if it is behind."""

    machine: str
    ahead_ms: int


class Verdict(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What the master concludes from the clocks of all machines."""

    #: The time by which things expire: the proven times of a majority have reached it.
    expiry_ms: int
    #: The time of the cluster. Unless ``is_agreed``, it is only the latest that a majority has reached.
    wall_ms: int
    #: True if several clocks vouch for ``wall_ms``, so that a node should prefer it to its own.
    is_agreed: bool = False
    #: True if there was only one clock to ask.
    is_alone: bool = False
    wrong: tuple[WrongClock, ...] = ()

    def advance(self, elapsed_ms: int) -> Verdict:
        """Return the verdict as it reads after some time."""
        return msgspec.structs.replace(self, expiry_ms=self.expiry_ms + elapsed_ms, wall_ms=self.wall_ms + elapsed_ms)


class ClockReport(msgspec.Struct, frozen=True, omit_defaults=True):
    """The sender's clock when it sent a check or an answer."""

    wall_ms: int
    #: How much of that time the sender does not trust yet. The rest is its *proven* time.
    unproven_ms: int = 0
    #: Only the master sends one.
    verdict: Verdict | None = None
