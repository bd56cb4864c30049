"""Provides ``sys.partition_tiers`` and ``sys.cold_caches``: where partitions are, and what reading cold ones costs."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from cratepy.execution.system.view import Provider, Row, SystemView
from cratepy.model.catalog.retention import COLD_AFTER, MAX_LOCAL_SIZE
from cratepy.model.catalog.roles import Access
from cratepy.model.cluster.partitions import ident_of, typed_values

_HIDDEN_ERROR: Final = "The move has failed, and is tried again. Users with AL can see the error"
_STAYS_LOCAL: Final = "It was brought back, and stays local until MOVE TO REPOSITORY"


def _partition_tiers(view: SystemView) -> Iterator[Row]:
    sees_errors, tables = Access(view.whole_state.roles, view.context.user).may("AL"), view.state.tables
    for entry in tables.values():
        definition = entry.definition
        if definition.partition is None or definition.is_hidden or definition.partition.table_uuid not in tables:
            continue
        table = tables[definition.partition.table_uuid].definition
        row = {
            "table_schema": table.name.schema,
            "table_name": table.name.name,
            "partition_ident": ident_of(definition),
            "values": dict(typed_values(table, definition)),
            "tier": "COLD" if definition.is_remote else "LOCAL",
        }
        if (cold := definition.cold) is None:
            has_moves = COLD_AFTER in table.settings or MAX_LOCAL_SIZE in table.settings
            yield {**row, "reason": _STAYS_LOCAL if definition.stays_local and has_moves else None}
        else:
            yield {
                **row,
                "repository": cold.repository,
                "cold_bytes": cold.size_bytes,
                "move": None if cold.phase == "cold" else cold.phase.upper(),
                "since": cold.since_ms,
                "reason": (cold.problem if sees_errors else _HIDDEN_ERROR) if cold.problem else None,
                "damaged_files": list(cold.damaged),
                "scrubbed": cold.scrubbed_ms or None,
            }


def _cold_caches(view: SystemView) -> Iterator[Row]:
    local = view.local
    if (reader := local.cold_reader) is not None:
        yield {
            "node": {"id": local.node_id, "name": None if local.node is None else local.node.name},
            "size": reader.cache.size_bytes,
            "size_limit": reader.cache.bytes_max,
            "evictions": reader.cache.evictions,
            "hits": reader.counts.cache_hits,
            "requests": reader.counts.requests,
            "fetched_bytes": reader.counts.fetched_bytes,
            "failures": reader.counts.failures,
        }


PROVIDERS: Final[Mapping[str, Provider]] = {"partition_tiers": _partition_tiers, "cold_caches": _cold_caches}
