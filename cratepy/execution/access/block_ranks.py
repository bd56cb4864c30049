"""Blocks ranked by their statistics, for ORDER BY with LIMIT and for ``min`` and ``max``: one that cannot have a winner is not read."""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Any

from cratepy.execution.access.block_rows import BlockRows
from cratepy.model.expressions import Aggregate, Column, SortKey
from cratepy.model.relations import Aggregation


def has_bounds(key: SortKey) -> bool:
    """Whether blocks can be ranked by their statistics of it."""
    kind = key.expression.type
    return isinstance(key.expression, Column) and (
        kind.is_integer or kind.is_timestamp or kind.kind in ("date", "real", "double precision")
    )


def rank(value: Any, key: SortKey) -> float:
    """The lower, the earlier. NaN may be anywhere, so it counts as the last."""
    if value is None:
        return -math.inf if key.nulls_first else math.inf
    return math.inf if value != value else -value if key.is_descending else value


def best_rank(part: BlockRows, key: SortKey) -> float:
    """No row of the part comes earlier. The key is a column that :func:`has_bounds`."""
    assert isinstance(key.expression, Column)
    known = part.statistics(part.source_of(key.expression.id))
    if known is None or known.minimum is None or known.maximum is None or (known.null_count and key.nulls_first):
        return -math.inf
    return rank(known.maximum if key.is_descending else known.minimum, key)


def orders_of_extremes(step: Aggregation) -> list[SortKey]:
    """For each aggregate the order whose first value it is; none unless all are ``min`` or ``max`` of all rows."""
    keys = []
    for item in step.aggregates:
        match item.expression:
            case Aggregate("min" | "max" as function, (argument,), filter=None):
                keys.append(SortKey(argument, is_descending=function == "max", nulls_first=False))
            case _:
                return []
    return keys if not step.keys and all(map(has_bounds, keys)) else []


def holders_of_extremes(parts: Sequence[BlockRows], keys: Sequence[SortKey]) -> list[BlockRows]:
    """Parts among which is the first value of each order. A bound is the value of a row, but that may have been deleted."""
    wanted: set[int] = set()
    for key in keys:
        ranks = [best_rank(part, key) for part in parts]
        sure = [(one, place) for place, one in enumerate(ranks) if one > -math.inf and parts[place].is_whole]
        if not sure:
            return list(parts)
        best, holder = min(sure)
        # Bounds do not tell 0.0 from -0.0.
        is_zero = best == 0 and isinstance(best, float)
        wanted |= {holder, *(place for place, one in enumerate(ranks) if one < best or (is_zero and one == 0))}
    return [parts[place] for place in sorted(wanted)]
