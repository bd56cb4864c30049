"""Measures the partitions of the cluster for retention by size.

A drop cannot be undone, so a size is never more than what stays on the disk. It covers the live rows in the fully
merged segments of the primaries. It leaves out the translog and the other segments, which shrink to a fraction, and the
shards whose primary does not report. If those other segments could matter, retention has them merged first.

Rejected alternatives:

- Prometheus counts its write-ahead log, which bounds the disk more closely. Here each shard has a translog of up to 512
  MB, whose rows shrink to a fraction, so a burst of writes would drop days of history for nothing.
- Pausing for some time after a rewrite would miss loads and restores, and no time is long enough for every backlog. An
  estimate of the merged size would be wrong whenever the data changes.
- A share of the disk has no meaning for a table whose shards move between nodes.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from contextlib import aclosing
from typing import Final

from msgspec.structs import replace

from cratepy.execution.multi_step import collect_rows
from cratepy.model.catalog.names import SUPERUSER, RelationName, quoted_name
from cratepy.model.cluster.partitions import tables_with_shards
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.plans import OptimizePlan
from cratepy.statements.session.session import Session, SessionServices
from cratepy.support.records import dataclass

#: Only ``sys.segments`` knows the deleted rows, and only ``sys.shards`` has uuids, which a swap of names leaves alone.
#: A shard therefore counts with the smaller of the two sizes. Version 0.4.0 does not report ``fully_merged_docs``.
_READ_SHARDS: Final = """SELECT /* retention */ partition_uuid, id, num_docs,
    least(stored, coalesce(lasting, 0)), least(stored, coalesce(live, 0))
FROM (
    SELECT schema_name AS table_schema, table_name, partition_ident, id, node['id'] AS node_id, partition_uuid,
        num_docs, size - translog_stats['size'] AS stored
    FROM sys.shards WHERE "primary" AND state = 'STARTED' AND partition_ident <> '' AND path IS NOT NULL
) shards LEFT JOIN (
    SELECT table_schema, table_name, partition_ident, shard_id AS id, node['id'] AS node_id,
        sum(floor(size * (num_docs::double / (num_docs + deleted_docs)))::bigint) AS live,
        sum(floor(size * (coalesce(fully_merged_docs, num_docs)::double / (num_docs + deleted_docs)))::bigint)
            FILTER (WHERE merge_id IS NULL) AS lasting
    FROM sys.segments WHERE "primary" AND partition_ident <> '' AND num_docs > 0
    GROUP BY 1, 2, 3, 4, 5
) segments USING (table_schema, table_name, partition_ident, id, node_id)"""


@dataclass(frozen=True, slots=True, kw_only=True)
class ShardSize:
    """What the primary of a shard has reported."""

    rows: int
    size_bytes: int
    #: The further bytes of live rows in the segments that are not fully merged.
    unmerged_bytes: int


#: By the uuid of the partition and the number of the shard.
ShardSizes = Mapping[tuple[str, int], ShardSize]


@dataclass(frozen=True, slots=True, kw_only=True)
class TableSize:
    """The sizes of a table's partitions, by their uuids."""

    stored_bytes: Mapping[str, int]
    #: The same, but 0 for a partition that is cold or is becoming so.
    local_bytes: Mapping[str, int]
    #: The bytes that do not count until they are merged, for the partitions that have some.
    unmerged_bytes: Mapping[str, int]
    with_rows: frozenset[str]
    #: The shards that may have rows, but have no started primary to report them.
    unknown_shards: int


async def measure_shards(services: SessionServices) -> ShardSizes:
    """Ask all nodes for the sizes of the primaries of all partitions. Raises CrateError if a node does not answer."""
    session = Session(services, user=SUPERUSER, aborts_transactions=False, protocol="retention")
    async with aclosing(session):
        reports = await collect_rows(await session.execute(await session.compile(_READ_SHARDS)))
    # Two nodes report a shard while its primary changes, and it must count once.
    return {
        (uuid, shard): ShardSize(rows=rows, size_bytes=lasting, unmerged_bytes=live - lasting)
        for uuid, shard, rows, lasting, live in reports
    }


async def merge_partitions(services: SessionServices, table: RelationName, uuids: Collection[str]) -> None:
    """Run the merges that some partitions would get once they are no longer written. Raises CrateError."""
    session = Session(services, user=SUPERUSER, aborts_transactions=False, protocol="retention")
    async with aclosing(session):
        compiled = await session.compile(f"OPTIMIZE /* retention */ TABLE {quoted_name(table.schema, table.name)}")
        plan = OptimizePlan(tables=tuple(uuids), options={"is_quiet": True})
        await session.execute(replace(compiled, plan=plan, may_recompile=False))


def add_up_partitions(state: ClusterState, table_uuid: str, shards: ShardSizes) -> TableSize:
    """Return the sizes of the partitions that a table has in this state."""
    stored_bytes, local_bytes, with_rows, unknown_shards = {}, {}, set(), 0
    unmerged_bytes = {}
    for uuid in tables_with_shards(state, table_uuid):
        partition, routing = state.tables[uuid].definition, state.tables[uuid].routing
        if partition.restored_from is not None:  # It vanishes if its restore fails, so it must displace nothing yet.
            stored_bytes[uuid] = local_bytes[uuid] = 0
            continue
        reports = [report for shard in routing if (report := shards.get((uuid, shard.shard))) is not None]
        if partition.cold is not None and partition.is_remote:
            stored_bytes[uuid] = partition.cold.size_bytes
        else:
            stored_bytes[uuid] = sum(report.size_bytes for report in reports)
            if not partition.is_closed:
                unknown_shards += sum(bool(shard.in_sync) and shard.primary is None for shard in routing)
        is_leaving = partition.cold is not None and partition.cold.phase in ("uploading", "cold")
        local_bytes[uuid] = 0 if is_leaving else stored_bytes[uuid]
        if partition.cold is None and any(report.unmerged_bytes for report in reports):
            unmerged_bytes[uuid] = sum(report.unmerged_bytes for report in reports)
        if any(report.rows for report in reports):
            with_rows.add(uuid)
    return TableSize(
        stored_bytes=stored_bytes,
        local_bytes=local_bytes,
        unmerged_bytes=unmerged_bytes,
        with_rows=frozenset(with_rows),
        unknown_shards=unknown_shards,
    )
