"""Names the two sides of a join, and says which of them may be on every node."""

from __future__ import annotations

from enum import IntEnum
from typing import Final, NamedTuple

from cratepy.model.plan.relations import ASOF, DROPS_LEFT, DROPS_RIGHT, Join
from cratepy.sql.plan.distribute.fragments import Fragment


class Side(IntEnum):
    """A side of a join. It is an index into the join's children, its ``likely_rows`` and its pairs of keys."""

    LEFT = 0
    RIGHT = 1

    @property
    def other(self) -> Side:
        return Side(1 - self)


class Sides(NamedTuple):
    """The fragments that a join reads."""

    left: Fragment
    right: Fragment

    def replacing(self, side: Side, fragment: Fragment) -> Sides:
        return Sides(fragment, self.right) if side is Side.LEFT else Sides(self.left, fragment)


#: For each side, the kinds of joins in which every node may have all its rows. Those never return a row of that side
#: without a partner, which each node would do.
REPLICABLE: Final = {
    Side.LEFT: frozenset({"inner", "cross", "right"}),
    Side.RIGHT: frozenset({"inner", "cross", "left", "semi", "anti", ASOF}),
}
#: For each side, the kinds of joins that drop its rows without a partner.
DROPS: Final = {Side.LEFT: DROPS_LEFT, Side.RIGHT: DROPS_RIGHT}


def find_smaller_side(join: Join) -> Side:
    """Return the side with fewer estimated rows. Without estimates that is the right one, as a dimension usually is."""
    return Side.RIGHT if join.likely_rows is None or join.builds_right else Side.LEFT
