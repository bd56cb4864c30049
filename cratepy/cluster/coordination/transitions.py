"""Lists the modes of a node and the allowed transitions, in one table that both the coordinator and the documentation
use.

A transition that is not in the table is a bug and fails an assertion. The simulator asserts that every listed
transition occurs. ``python -m cratepy.cluster.coordination.transitions`` prints the diagram in
docs/architecture/coordination.md.
"""

from __future__ import annotations

import enum
from typing import Final

from cratepy.support.records import dataclass


class Mode(enum.Enum):
    """A node's current role in coordination."""

    CANDIDATE = "candidate"
    LEADER = "leader"
    FOLLOWER = "follower"


@dataclass(frozen=True, slots=True)
class Transition:
    """An allowed change from one mode to another, with its possible causes."""

    source: Mode
    target: Mode
    causes: tuple[str, ...]


TRANSITIONS: Final = (
    Transition(Mode.CANDIDATE, Mode.LEADER, ("votes of a majority of both voting configurations",)),
    Transition(
        Mode.CANDIDATE,
        Mode.FOLLOWER,
        ("a state published in this term", "a follower check in this term, unless it has left"),
    ),
    Transition(
        Mode.FOLLOWER,
        Mode.CANDIDATE,
        (
            "the connection to the master broke",
            "the master did not answer its checks",
            "the master does not know this node as a member",
            "it is unhealthy",
            "it learned of a newer term",
        ),
    ),
    Transition(
        Mode.LEADER,
        Mode.CANDIDATE,
        (
            "no majority accepted a publication in time",
            "it learned of a newer term",
            "it was asked to step down, or its disk is unhealthy",
            "the committed voting configuration does not contain it",
        ),
    ),
)

_ALLOWED: Final = frozenset((transition.source, transition.target) for transition in TRANSITIONS)


def is_allowed(source: Mode, target: Mode) -> bool:
    """Return True if the coordinator may change from mode ``source`` to mode ``target``."""
    return (source, target) in _ALLOWED


def diagram() -> str:
    """Render the transitions as a Mermaid state diagram."""
    lines = ["stateDiagram-v2", "    [*] --> candidate: the process starts"]
    for transition in TRANSITIONS:
        causes = "<br/>".join(transition.causes)
        lines.append(f"    {transition.source.value} --> {transition.target.value}: {causes}")
    return "\n".join(lines)


if __name__ == "__main__":
    print(diagram())
