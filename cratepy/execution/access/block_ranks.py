"""Ranks blocks by their min/max statistics, for ORDER BY with LIMIT and for ``min`` and ``max``.

A block that cannot contain one of the top rows is not read.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Any

from cratepy.execution.access.block_rows import BlockRows
from cratepy.model.expressions import Aggregate, Column, SortKey
from cratepy.model.relations import Aggregation


def has_bounds(key: SortKey) -> bool:
    """Return True if the sort key is a column whose min/max statistics can be used to rank blocks."""
    kind = key.expression.type
    return isinstance(key.expression, Column) and (
        kind.is_integer or kind.is_timestamp or kind.kind in ("date", "real", "double precision")
    )


def rank(value: Any, key: SortKey) -> float:
    """Map a value to a number that is lower the earlier the value sorts. NaN may sort anywhere, so it ranks last."""
    if value is None:
        return -math.inf if key.nulls_first else math.inf
    return math.inf if value != value else -value if key.is_descending else value


def best_rank(part: BlockRows, key: SortKey) -> float:
    """Return a lower bound on the rank of the block's rows. The key must satisfy :func:`can_rank_blocks`."""
    assert isinstance(key.expression, Column)
    known = part.statistics(part.source_of(key.expression.id))
    if known is None or known.minimum is None or known.maximum is None or (known.null_count and key.nulls_first):
        return -math.inf
    return rank(known.maximum if key.is_descending else known.minimum, key)


def orders_of_extremes(step: Aggregation) -> list[SortKey]:
    """Return, for each ``min`` or ``max`` aggregate, the sort key whose first value is the aggregate's result.

    Return an empty list unless all aggregates are an unfiltered, ungrouped ``min`` or ``max`` of a rankable column.
    """
    keys = []
    for item in step.aggregates:
        match item.expression:
            case Aggregate("min" | "max" as function, (argument,), filter=None):
                keys.append(SortKey(argument, is_descending=function == "max", nulls_first=False))
            case _:
                return []
    return keys if not step.keys and all(map(has_bounds, keys)) else []


def holders_of_extremes(parts: Sequence[BlockRows], keys: Sequence[SortKey]) -> list[BlockRows]:
    """Return a subset of the blocks that contains the first value in each of the sort orders.

    A block's minimum or maximum is the value of one of its rows, but that row may have been deleted. Only a block that
    still has all its rows can therefore rule out other blocks.
    """
    wanted: set[int] = set()
    for key in keys:
        ranks = [best_rank(part, key) for part in parts]
        sure = [(one, place) for place, one in enumerate(ranks) if one > -math.inf and parts[place].is_whole]
        if not sure:
            return list(parts)
        best, holder = min(sure)
        # Min/max statistics do not distinguish 0.0 from -0.0.
        is_zero = best == 0 and isinstance(best, float)
        wanted |= {holder, *(place for place, one in enumerate(ranks) if one < best or (is_zero and one == 0))}
    return [parts[place] for place in sorted(wanted)]
