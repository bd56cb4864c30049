"""Holds the services of a node that all kinds of writes use."""

from __future__ import annotations

from cratepy.cluster.service import ClusterService
from cratepy.execution.bound_statement import RowWrite
from cratepy.execution.engine.engine import Engine
from cratepy.execution.results import RunQuery
from cratepy.execution.scan.key_reads import KeyReads
from cratepy.execution.scan.row_reader import RowReader
from cratepy.execution.writes.object_conflicts import ConflictCounts
from cratepy.execution.writes.routing.reserving import RowReserver
from cratepy.execution.writes.routing.router import WriteRouter
from cratepy.execution.writes.rows.layout import LayoutCache, TableLayout
from cratepy.execution.writes.schema_evolution import SchemaEvolution, definition_of
from cratepy.shards.primary.writer import PrimaryWriter
from cratepy.support.records import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class WriteServices:
    """What a write needs to find rows (``run_query``, ``reader``, ``key_reads``) and to store them.

    ``router`` sends rows to their primaries, and ``primary`` writes to those on this node. ``reserver`` makes other
    writers of a row wait. ``layouts`` caches the description of each table's columns, and ``growth`` adds the columns
    that new values need.
    """

    cluster: ClusterService
    engine: Engine
    run_query: RunQuery
    reader: RowReader
    key_reads: KeyReads
    router: WriteRouter
    primary: PrimaryWriter
    reserver: RowReserver
    layouts: LayoutCache
    growth: SchemaEvolution
    conflicts: ConflictCounts

    def layout_of(self, plan: RowWrite) -> TableLayout:
        """Return the layout of the current definition of the plan's table."""
        return self.layouts.of(definition_of(self.cluster, plan.table_uuid, plan.table))
