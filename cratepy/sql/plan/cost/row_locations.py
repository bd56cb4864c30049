"""Follows where the rows of a join order would lie on a cluster, so that the order can count its exchanges.

If ``lines`` are clustered by their order, ``orders JOIN lines`` needs no exchange. Once the orders have been sent to
their customers, it needs one. This is a forecast of what :mod:`cratepy.sql.plan.distribute.joins` will decide.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from cratepy.sql.plan.cost.exchange_costs import (
    Rows,
    estimate_broadcast_cost,
    estimate_move_cost,
    estimate_start_cost,
)


class Location(NamedTuple):
    """The columns by which rows are partitioned. Without any keys, they may be on any node."""

    #: One set of equal columns for each key.
    keys: tuple[frozenset[int], ...] = ()
    #: The shards of the table that has routed the rows, or 0 if an exchange has hashed them.
    shards: int = 0


class LocatedRows(NamedTuple):
    """An input of a join."""

    rows: Rows
    location: Location


class Meeting(NamedTuple):
    """The cost of bringing two inputs together, and where their join then is."""

    cost: float
    location: Location


def choose_meeting(
    inputs: tuple[LocatedRows, LocatedRows], equalities: Sequence[frozenset[int]], result_rows: float, *, nodes: int
) -> Meeting:
    """Return the cheapest way to join two inputs. Each of the ``equalities`` has the ids of two equated columns."""
    small, large = sorted(inputs, key=lambda given: given.rows.row_count)
    broadcast = Meeting(estimate_broadcast_cost(small.rows), large.location)
    if not equalities:
        return broadcast
    small_keys, large_keys = (_find_equalities(given.location, equalities) for given in (small, large))
    move_small = estimate_move_cost(small.rows, nodes=nodes)
    if large_keys:
        # The large side is partitioned by the join's keys already, so at most the small one moves.
        is_together = small_keys == large_keys and small.location.shards == large.location.shards
        return Meeting(0 if is_together else move_small, _add_equal_columns(large.location, large_keys))
    # The large side has to move too, unless the small one is broadcast. The small side's keys may filter it first.
    passing_share = result_rows / large.rows.row_count
    cost = estimate_move_cost(large.rows, nodes=nodes, keys=small.rows.row_count, passing_share=passing_share)
    if small_keys:
        partitioned = Meeting(estimate_start_cost() + cost, _add_equal_columns(small.location, small_keys))
    else:
        partitioned = Meeting(estimate_start_cost() + cost + move_small, Location(tuple(equalities)))
    return min(broadcast, partitioned, key=lambda meeting: meeting.cost)


def _find_equalities(location: Location, equalities: Sequence[frozenset[int]]) -> list[frozenset[int]]:
    """Return the equality of each key of a location, or an empty list unless all have one."""
    found = [next((pair for pair in equalities if pair & ids), frozenset[int]()) for ids in location.keys]
    return found if all(found) else []


def _add_equal_columns(location: Location, equalities: Sequence[frozenset[int]]) -> Location:
    return Location(tuple(ids | pair for ids, pair in zip(location.keys, equalities, strict=True)), location.shards)
