"""Provides pg_stats: the column statistics that this node's planner has."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from typing import Final

from cratepy.execution.system.view import Provider, Row, SystemView
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.roles import Access
from cratepy.shards.lifecycle.column_statistics import estimate_column_statistics
from cratepy.storage.shard import Shard


def _pg_stats(view: SystemView) -> Iterator[Row]:
    """Yield the ``pg_stats`` rows for the columns of the tables that the user may read.

    The statistics are estimated from this node's shards only.
    """
    access = Access(view.state.roles, view.context.user)
    shards: dict[RelationName, list[Shard]] = {}
    for shard in view.local.shards():
        if shard.table_uuid in view.state.tables:
            shards.setdefault(view.state.tables[shard.table_uuid].definition.name, []).append(shard)
    for table in view.state.tables.values():
        name = table.definition.name
        # Min and max are table data, so they need the privilege to read the table.
        if not table.definition.is_relation or not access.may("DQL", name.schema, name.name):
            continue
        table_shards = shards.get(name, [])
        rows = sum(segment.rows for shard in table_shards for segment in shard.stats().segments)
        for column in table.definition.columns:
            if known := estimate_column_statistics(table_shards, f"c{column.oid}"):
                yield {
                    "schemaname": name.schema,
                    "tablename": name.name,
                    "attname": column.name,
                    "inherited": False,
                    "null_frac": known.null_fraction,
                    "avg_width": math.ceil(known.stored_bytes),
                    "n_distinct": float(known.distinct) if known.distinct < rows else known.null_fraction - 1,
                    "histogram_bounds": known.bounds and [str(bound).lower() for bound in known.bounds],
                }


PROVIDERS: Final[Mapping[str, Provider]] = {"pg_stats": _pg_stats}
