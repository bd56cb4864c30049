"""Ranks blocks by their min/max statistics, for ORDER BY with LIMIT and for ``min`` and ``max``.

A block that cannot contain one of the top rows is not read.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Any

import numpy as np

from cratepy.execution.scan.block_rows import BlockRows
from cratepy.model.plan.expressions import Aggregate, Column, SortKey
from cratepy.model.plan.relations import Aggregation
from cratepy.storage.operations import Bounds
from cratepy.storage.segment.encoding import ColumnChunk
from cratepy.types.data_types import TypeKind
from cratepy.types.temporal import TICKS_PER_DAY


def can_rank_blocks(key: SortKey) -> bool:
    """Return True if the sort key is a column whose min/max statistics can be used to rank blocks."""
    kind = key.expression.type
    return isinstance(key.expression, Column) and (
        kind.is_integer or kind.is_timestamp or kind.kind in (TypeKind.DATE, TypeKind.REAL, TypeKind.DOUBLE)
    )


def rank(value: Any, key: SortKey) -> float:
    """Map a value to a number that is lower the earlier the value sorts. NaN may sort anywhere, so it ranks last."""
    if value is None:
        return -math.inf if key.nulls_first else math.inf
    return math.inf if value != value else -value if key.is_descending else value


def best_rank(block: BlockRows, key: SortKey) -> float:
    """Return a lower bound on the rank of the block's rows. The key must satisfy :func:`can_rank_blocks`."""
    assert isinstance(key.expression, Column)
    return best_rank_within(block.statistics(block.source_of(key.expression.id)), key)


def best_rank_within(bounds: Bounds | ColumnChunk | None, key: SortKey) -> float:
    """Return a lower bound on the rank of the values that have these statistics."""
    if bounds is None or bounds.minimum is None or bounds.maximum is None or (bounds.null_count and key.nulls_first):
        return -math.inf
    return rank(bounds.maximum if key.is_descending else bounds.minimum, key)


def row_ranks(block: BlockRows, source: str, key: SortKey) -> np.ndarray:
    """Return the rank of each selected row as a float64, which may make large integers tie. NaN ranks as NaN."""
    numbers, is_valid = block.block.numbers(source, block.positions)
    factor = TICKS_PER_DAY if key.expression.type.kind == TypeKind.DATE else 1
    ranks: np.ndarray = np.multiply(numbers, -factor if key.is_descending else factor, dtype=np.float64)
    if is_valid is not None:
        ranks[~is_valid] = rank(None, key)
    return ranks


def min_max_sort_keys(step: Aggregation) -> list[SortKey]:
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
    return keys if not step.keys and all(map(can_rank_blocks, keys)) else []


def prune_for_min_max(blocks: Sequence[BlockRows], keys: Sequence[SortKey]) -> list[BlockRows]:
    """Return a subset of the blocks that contains the first value in each of the sort orders.

    A block's minimum or maximum is the value of one of its rows, but that row may have been deleted. Only a block that
    still has all its rows can therefore rule out other blocks.
    """
    wanted: set[int] = set()
    for key in keys:
        ranks = [best_rank(block, key) for block in blocks]
        exact_ranks = [
            (one, index) for index, one in enumerate(ranks) if one > -math.inf and blocks[index].has_all_rows
        ]
        if not exact_ranks:
            return list(blocks)
        best, holder = min(exact_ranks)
        # Min/max statistics do not distinguish 0.0 from -0.0.
        is_zero = best == 0 and isinstance(best, float)
        wanted |= {holder, *(index for index, one in enumerate(ranks) if one < best or (is_zero and one == 0))}
    return [blocks[index] for index in sorted(wanted)]
