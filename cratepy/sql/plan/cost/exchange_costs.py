"""Estimates the work that each way of bringing the rows of a join together leaves to one node.

The unit is the work of sending one narrow row to another node and receiving it there. Rows that are partitioned divide
their work among the nodes. A broadcast does not: every node receives all rows and builds its own hash table of them.

Take three nodes and a join of 30,000 customers with 700,000 orders, a fifth of which find a customer. A broadcast costs
each node 30,000 × 0.7. Partitioning costs 30,000 × 0.15 for a key filter, a third of the 170,000 rows that then move,
and the start of one more exchange.

An *exchange* sends rows between nodes. To *partition* rows is to send each to the node that its key hashes to. A *key
filter* sends the join keys of the small side first, so that rows without a partner need not move.
"""

from __future__ import annotations

from collections.abc import Set
from typing import Final, NamedTuple

from cratepy import limits
from cratepy.model.plan.relations import Relation, output_columns
from cratepy.sql.plan.cost import estimates
from cratepy.types.value_sizes import has_variable_size

#: A node receives a broadcast row and puts it into a hash table, but the sender prepares it only once for all nodes.
_BROADCAST_ROW_COST: Final = 0.7
#: A node receives a key of a filter, which is one column, and marks it in a table.
_FILTER_KEY_COST: Final = 0.15
#: A key filter needs streams, but no engine. Starting it costs this share of starting an exchange.
_FILTER_START_SHARE: Final = 0.25
#: Testing every row is not worth it if more of them pass. The estimates are too rough for that, too.
_PASSING_SHARE_MAX: Final = 0.5
#: The parts of the cost of a row: finding its receiver, and copying each value. A narrow row has three numbers.
_ROW_COST: Final = 0.4
_NUMBER_COST: Final = 0.2
_TEXT_COST: Final = 1.0


class Rows(NamedTuple):
    """The estimated rows of a join's input, and the cost of sending one of them."""

    row_count: float
    width: float

    @property
    def size(self) -> float:
        return self.row_count * self.width


def estimate_width(relation: Relation, needed: Set[int] | None = None) -> float:
    """Return the cost of sending one row of a relation, or only its ``needed`` columns."""
    kinds = (column.type for column in output_columns(relation) if needed is None or column.id in needed)
    return _ROW_COST + sum(_TEXT_COST if has_variable_size(kind) else _NUMBER_COST for kind in kinds)


def estimate_start_cost() -> float:
    """Return the cost of the engine and the streams for one more exchange, which equals that of a small broadcast."""
    return estimate_broadcast_cost(Rows(estimates.BROADCAST_ROWS_MAX, 1))


def estimate_broadcast_cost(rows: Rows) -> float:
    return rows.size * _BROADCAST_ROW_COST


def estimate_move_cost(rows: Rows, *, nodes: int, keys: float = 0, passing_share: float = 1) -> float:
    """Return the cost of partitioning rows, after a filter by so many keys of the other side if that pays."""
    return rows.size / nodes - estimate_filter_gain(rows, nodes=nodes, keys=keys, passing_share=passing_share)


def estimate_filter_gain(rows: Rows, *, nodes: int, keys: float, passing_share: float) -> float:
    """Return the work that a node saves if so many keys filter these rows before they move, or 0 if it saves none."""
    if keys > limits.EXCHANGE_FILTER_KEYS_MAX or passing_share > _PASSING_SHARE_MAX:
        return 0.0
    cost = keys * _FILTER_KEY_COST + estimate_start_cost() * _FILTER_START_SHARE
    return max(0.0, rows.size * (1 - passing_share) / nodes - cost)
