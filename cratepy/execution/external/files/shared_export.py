"""Divides the export of a table among the nodes that hold its shards.

See ``docs/architecture/writes.md#shared-imports-and-exports``.

This module has the messages of such a COPY TO, and cuts its query into one for each node. The *handler node* is the one
that runs the statement. In a directory, it creates the temporary files, and the others only append to them, so that a
node which sees another directory under that path fails. The handler node then checks the files' sizes and renames them.
For a bucket, each node writes to its own disk, and uploads once all nodes have finished.

A query consists of *phases*, each of which runs on some nodes. One that can be divided has two: the first scans the
shards, and the second gathers those rows on the handler node, where they arrive through an ``ExchangeInput``.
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
    #: With this, the node asks the handler node for permission to upload its files into a bucket.
    ticket: Ticket


class ExportReport(msgspec.Struct, frozen=True, kw_only=True):
    rows: int
    #: The size of each file in bytes, by its final name.
    sizes: dict[str, int]
    warnings: tuple[str, ...]


def can_divide(query: QueryPlan) -> bool:
    """Return True if a query only gathers rows that each node computes from its own shards."""
    # Subqueries, rollups, refreshes and reads by primary key need more than a scan of local shards.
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
    # The second phase only picks columns, which the node now does directly above its scan.
    if isinstance(last.relation, Project):
        relation = with_children(last.relation, [relation])
    shards = tuple(source for source in scan.shards if source.node_id == node_id)
    phase = replace(scan, nodes=(node_id,), relation=relation, output=None, shards=shards)
    return QueryPlan(phases=(phase,), columns=query.columns, tables=query.tables)
