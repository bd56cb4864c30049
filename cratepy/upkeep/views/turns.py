"""Decides which of the due refreshes may start, so that no view and no owner can keep the others waiting.

There are two kinds of turns. A *short* turn lasts a few seconds. A refresh that needs more goes on in a *long* turn if
one is free, and is otherwise stopped and waits for one. Long refreshes therefore never occupy the short turns, and one
owner cannot occupy all long ones. Among the waiting views, the owner who was served least recently goes first.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import Final

from cratepy.support.records import dataclass

#: The scheduled refreshes that run in the cluster at the same time in short turns.
VIEW_SHORT_TURNS_MAX: Final = 2
#: The longer ones that run at the same time, in all and for the views of one owner.
VIEW_LONG_TURNS_MAX: Final = 4
VIEW_LONG_TURNS_PER_OWNER_MAX: Final = 2
#: A view that has waited this long for a long turn tries a short one again.
VIEW_LONG_TURN_WAIT_MS: Final = 30_000


@dataclass(frozen=True, slots=True, kw_only=True)
class Waiting:
    """A view whose refresh is due. ``is_slow`` is True if its last refresh outlasted a short turn."""

    oid: int
    owner: str
    overdue_ms: int
    is_slow: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Turn:
    """The right of one refresh to run."""

    oid: int
    owner: str
    is_long: bool


def choose_turn(
    waiting: Iterable[Waiting], running: Collection[Turn], served: Mapping[str, int], *, are_clients_busy: bool
) -> Turn | None:
    """Return the next refresh to start, or None. ``served`` grows with the time of each owner's last turn.

    While clients keep the node busy, there is only one turn of each kind.
    """
    short_turns = sum(not turn.is_long for turn in running)
    has_short_turn = short_turns < (1 if are_clients_busy else VIEW_SHORT_TURNS_MAX)
    defers_long = are_clients_busy and short_turns < len(running)
    for view in sorted(
        waiting,
        key=lambda candidate: (
            served.get(candidate.owner, -1),
            candidate.is_slow,
            -candidate.overdue_ms,
            candidate.oid,
        ),
    ):
        if view.is_slow and not defers_long and has_long_turn(view.owner, running):
            return Turn(oid=view.oid, owner=view.owner, is_long=True)
        # A view may have been slow only once, so it does not wait for a long turn for ever.
        if has_short_turn and (not view.is_slow or view.overdue_ms >= VIEW_LONG_TURN_WAIT_MS):
            return Turn(oid=view.oid, owner=view.owner, is_long=False)
    return None


def has_long_turn(owner: str, running: Iterable[Turn]) -> bool:
    """Return True if a long turn is free for a view of this owner."""
    owners = [turn.owner for turn in running if turn.is_long]
    return len(owners) < VIEW_LONG_TURNS_MAX and owners.count(owner) < VIEW_LONG_TURNS_PER_OWNER_MAX
