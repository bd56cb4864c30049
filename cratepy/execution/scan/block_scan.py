"""Holds the state of one table scan while the steps of :mod:`reduction` choose its blocks and rows."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

import msgspec

from cratepy.execution.scan.block_rows import BlockRows, list_block_rows
from cratepy.model.plan.expressions import Expression
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import (
    Aggregation,
    Apply,
    RecursiveQuery,
    Relation,
    Scan,
    SetOperation,
    children,
    output_columns,
)
from cratepy.model.plan.walk import map_relations, operators, referenced_column_ids
from cratepy.model.settings.access_paths import AccessPath, is_forced, may_try
from cratepy.storage.operations import ColumnRange
from cratepy.storage.read.time_slices import TimeSlicer
from cratepy.types.arrow import arrow_schema
from cratepy.types.data_types import TEXT

if TYPE_CHECKING:
    from cratepy.storage.shard import Shard


class BlockScan:
    """A scan of this node's shards. A shard's blocks are listed when a step first asks for them, and only once."""

    def __init__(
        self,
        plan: Scan,
        fragment: Relation,
        shards: Sequence[Shard],
        ranges: Sequence[ColumnRange],
        context: StatementContext,
        *,
        limit: int | None,
        has_peers: bool,
    ) -> None:
        self.plan, self.shards, self.ranges, self.context = plan, shards, ranges, context
        #: True if this node and others will compare the sort keys of their first rows.
        self.has_peers = has_peers
        #: The operators above the scan, the nearest first.
        self.parents = _list_parents(plan, fragment)
        #: The conditions that the kept rows have not been tested for.
        self.filter = plan.filter
        #: The number of rows that is enough, if it is known.
        self.limit = limit
        #: The rows that the latest step kept, or None while that is all of them.
        self.kept: Sequence[BlockRows] | None = None
        #: The blocks that the ranges do not rule out, by the index of their shard.
        self.listed: dict[int, list[BlockRows]] = {}
        #: The column whose first time buckets are searched for, if there is one.
        self.searched_source: str | None = None
        self._schema = arrow_schema(output_columns(plan))

    def list_blocks(self) -> Sequence[BlockRows]:
        """Return the rows that the steps so far have kept, in scan order."""
        if self.kept is None:
            self.kept = [block for index in range(len(self.shards)) for block in self.list_shard(index)]
        return self.kept

    def list_shard(self, index: int) -> list[BlockRows]:
        """Return the blocks of one shard that the ranges do not rule out. Raise StaleRouting after a widening."""
        if index not in self.listed:
            listed = list_block_rows(self.plan, [self.shards[index]], self.ranges, self._schema)
            self.listed[index] = self._slice_by_time(listed) if len(listed) > 1 else listed
        return self.listed[index]

    def _slice_by_time(self, listed: list[BlockRows]) -> list[BlockRows]:
        """Replace sorted runs by their time slices, if an aggregation needs only a part of their time.

        Any other statement may need just a few rows, which the blocks of a run give more cheaply.
        """
        if not (self.ranges or self.searched_source) or not any(isinstance(one, Aggregation) for one in self.parents):
            return listed
        columns, context = self.plan.columns, self.context
        if not may_try(AccessPath.BLOCK_STATISTICS, context):
            return listed
        slicer = TimeSlicer(
            [column.source for column in columns], self.ranges, self.searched_source, at_once=is_forced(context)
        )
        if (blocks := slicer.replace_runs([one.block for one in listed])) is None:
            return listed
        return [BlockRows(block, columns, self._schema, number) for number, block in enumerate(blocks)]


def _list_parents(scan: Scan, fragment: Relation) -> list[Relation]:
    """Return the operators above a scan, the nearest first, as far as there is only one path."""
    readers: dict[int, list[Relation]] = {}
    for step in operators(fragment):
        for child in children(step):
            readers.setdefault(id(child), []).append(step)
    parents: list[Relation] = []
    below: Relation = scan
    while len(above := readers.get(id(below), [])) == 1:
        parents.append(below := above[0])
    return parents


def narrow_scan(
    scan: Scan, remaining_filter: Expression | None, fragment: Relation, blocks: Sequence[BlockRows]
) -> tuple[Scan, Sequence[BlockRows]]:
    """Return the scan with only ``remaining_filter``, and its blocks, without the columns that are then unused."""
    rest = msgspec.structs.replace(scan, filter=remaining_filter)
    used = _used_column_ids(map_relations(fragment, lambda operator: rest if operator is scan else operator))
    # The engine cannot represent rows without columns, so keep a narrow one.
    kept = [column for column in scan.columns if column.id in used] or [min(scan.columns, key=lambda c: c.type == TEXT)]
    if len(kept) == len(scan.columns):
        return rest, blocks
    rest = msgspec.structs.replace(rest, columns=tuple(kept))
    schema = arrow_schema(output_columns(rest))
    return rest, [block.with_columns(rest.columns, schema) for block in blocks]


def _used_column_ids(relation: Relation) -> frozenset[int]:
    """Return the ids of the columns that expressions refer to, that the relation outputs, or that an operator uses by
    position.
    """
    by_position = (node for node in operators(relation) if isinstance(node, SetOperation | Apply | RecursiveQuery))
    branches = [child for node in by_position for child in children(node)]
    return referenced_column_ids(relation) | {
        column.id for one in (relation, *branches) for column in output_columns(one)
    }
