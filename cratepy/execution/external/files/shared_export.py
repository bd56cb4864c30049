"""Divides the export of a table among the nodes that hold its shards.

See ``docs/architecture/writes.md#shared-imports-and-exports``.

In a directory, the handler node creates the temporary files, and the others only append to them. That fails on a node
which sees another directory. The handler node checks their sizes and renames them. For a bucket, each node writes to
its own disk, and uploads once all nodes have finished.
"""

from __future__ import annotations

from typing import Final

import msgspec
from msgspec.structs import replace

from cratepy.execution.external.files.turns import Ticket
from cratepy.model.plan.expressions import Column
from cratepy.model.plan.plans import CopyToPlan, QueryPlan, StatementContext
from cratepy.model.plan.relations import ExchangeInput, Filter, Project, Relation, Scan, children, with_children

EXPORT_SHARDS: Final = "copy.export"


class ExportShards(msgspec.Struct, frozen=True, kw_only=True):
    """A request that a node write the files of the shards that the plan reads on it."""

    plan: CopyToPlan
    context: StatementContext
    directory: str
    state_version: int
    #: The names of the files that the node has to write.
    names: frozenset[str]
    #: Its turn is that to upload the files into a bucket.
    ticket: Ticket


class ExportReport(msgspec.Struct, frozen=True, kw_only=True):
    rows: int
    #: The size of each file in bytes, by its final name.
    sizes: dict[str, int]
    warnings: tuple[str, ...]


def can_divide(query: QueryPlan) -> bool:
    """Return True if a query only gathers rows that each node computes from its own shards."""
    if len(query.phases) != 2 or query.subplans or query.rollups or query.tables_to_refresh or query.by_key:
        return False
    source, last = (phase.relation for phase in query.phases)
    while isinstance(source, Project | Filter):
        (source,) = children(source)
    if isinstance(last, Project) and all(isinstance(item.expression, Column) for item in last.items):
        (last,) = children(last)
    return isinstance(source, Scan) and isinstance(last, ExchangeInput)


def narrow_to_node(query: QueryPlan, node_id: str) -> QueryPlan:
    """Return the part of such a query that reads the shards of one node, and that runs only there."""
    scan, last = query.phases
    relation: Relation = scan.relation
    if isinstance(last.relation, Project):
        relation = with_children(last.relation, [relation])
    shards = tuple(source for source in scan.shards if source.node_id == node_id)
    phase = replace(scan, nodes=(node_id,), relation=relation, output=None, shards=shards)
    return QueryPlan(phases=(phase,), columns=query.columns, tables=query.tables)
