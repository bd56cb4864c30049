"""Decides whether a running dump holds back the retention of a relation.

pg_dump reads a table and its rollup at different moments. A row that retention moved into the rollup in between would
be dumped twice or not at all. A dump therefore puts a *hold* into the cluster state, and retention waits while
``is_held_by_dump`` is true: by default for up to six hours, but not while a full disk blocks the table's writes.

See docs/architecture/clients.md#dumps-and-retention.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from cratepy.model.catalog.roles import Access
from cratepy.model.catalog.schema import FULL_DISK_BLOCK, TableDefinition
from cratepy.model.cluster.partitions import tables_with_shards
from cratepy.model.cluster.retention_progress import DumpHold
from cratepy.model.cluster.state import ClusterState
from cratepy.model.cluster.view_dependencies import list_materialized_views

#: The default of ``cluster.retention.max_dump_wait``.
RETENTION_DUMP_WAIT_MS: Final = 6 * 3_600_000

DUMP_WAIT: Final = "cluster.retention.max_dump_wait"


def replace_holds(state: ClusterState, process_id: str, holds: tuple[DumpHold, ...]) -> ClusterState:
    """Return the state with these holds for a process, and without those of processes that have left."""
    living = {node.ephemeral_id for node in state.nodes.values()}
    kept = {
        process: process_holds
        for process, process_holds in {**state.dump_holds, process_id: holds}.items()
        if process_holds and process in living
    }
    return state if kept == state.dump_holds else replace(state, dump_holds=kept)


def list_dumped_rollups(state: ClusterState, user: str) -> Iterator[tuple[TableDefinition, TableDefinition]]:
    """Yield each rollup that a user may read together with its source, and that source."""
    access = Access(state.roles, user)
    for view, record in list_materialized_views(state):
        if record.rollup is not None and (source := state.table(record.sources[0].name)) is not None:
            if all(access.may("DQL", name.schema, name.name) for name in (view.name, source.definition.name)):
                yield view, source.definition


def is_held_by_dump(state: ClusterState, source: TableDefinition, now_ms: int) -> bool:
    """Return True if the rows of a relation must not move into its rollups now, because a dump reads both.

    Each hold has a time limit. For users without the privilege AL, that limit also applies to retention's total wait,
    so that overlapping dumps cannot delay it for ever.
    """
    living = {node.ephemeral_id for node in state.nodes.values()}
    holds = [
        hold for process_id, process_holds in state.dump_holds.items() if process_id in living for hold in process_holds
    ]
    if not holds or _needs_disk_space(state, source):
        return False
    given = state.setting(DUMP_WAIT)
    earliest_ms = now_ms - (RETENTION_DUMP_WAIT_MS if given is None else float(given))
    is_overdue = _find_wait_start_ms(state, source, now_ms) <= earliest_ms
    return any(
        (not is_overdue or Access(state.roles, user).may("AL"))
        and any(definition.oid == source.oid for _, definition in list_dumped_rollups(state, user))
        for user in sorted({hold.user for hold in holds if min(hold.started_ms, now_ms) > earliest_ms})
    )


def _find_wait_start_ms(state: ClusterState, source: TableDefinition, now_ms: int) -> int:
    """Return since when the relation's old rows have been waiting for dumps and snapshots."""
    if source.expiry is not None and source.expiry.due is not None:
        return source.expiry.due.at_ms
    progress = state.retention.get(str(source.oid))
    delay = None if progress is None else progress.delay
    return delay.since_ms if delay is not None and delay.cause == "snapshot" else now_ms


def _needs_disk_space(state: ClusterState, source: TableDefinition) -> bool:
    """Return True if a disk with a copy of the relation has reached the flood stage, and still blocks writes."""
    for table in filter(None, map(state.tables.get, tables_with_shards(state, source.uuid))):
        levels = {state.full_disks.get(copy.node_id or "") for routing in table.routing for copy in routing.copies}
        if "flood_stage" in levels or ("high" in levels and table.definition.settings.get(FULL_DISK_BLOCK) is True):
            return True
    return False
