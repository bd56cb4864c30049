"""Refuses a command that would take a schema beyond its limit on shards.

See docs/architecture/clients.md#limits-of-schemas.

Only growth is refused, so a full schema can still drop, expire and rewrite. A table that is being replaced counts once,
with its larger size, so that the switch is never refused. Configured replicas count, so a node that joins can take a
schema beyond its limit, but is not refused for that.
"""

from __future__ import annotations

from typing import Final

from cratepy import limits
from cratepy.errors import BadRequest
from cratepy.model.catalog.names import AUDIT_LOG
from cratepy.model.catalog.retention import removes_rows
from cratepy.model.cluster import commands
from cratepy.model.cluster.schema_shards import count_schema_shards, find_shard_limit, has_shard_limits
from cratepy.model.cluster.state import ClusterState
from cratepy.model.cluster.view_dependencies import find_filled_view
from cratepy.model.settings.cluster_settings import SHARDS_OF_SCHEMA, SHARDS_PER_SCHEMA

#: The commands that can add shards to a schema. Those that finish what one of these has begun are never refused.
#: A subscription checks each of its tables alone, so that one does not hold up the others.
_GROWING: Final = (
    *(commands.CreateTable, commands.CreatePartitions, commands.AlterTableSettings, commands.ChangeTable),
    *(commands.RenameTable, commands.SwapTables, commands.BeginResize, commands.BeginRewrite, commands.BeginRefresh),
    *(commands.BeginRestore, commands.AdjustShards),
)


def check_schema_limits(before: ClusterState, after: ClusterState, command: commands.Command) -> None:
    """Raise BadRequest if the command has added shards to a schema that then has more than its limit."""
    if not isinstance(command, _GROWING) or not has_shard_limits(before):
        return
    is_awaited = isinstance(command, commands.CreatePartitions) and _may_hold_back_retention(before, command.table_uuid)
    check_growth(before, after, extra=limits.ROLLUP_EXTRA_SHARDS_MAX if is_awaited else 0)


def check_growth(before: ClusterState, after: ClusterState, *, extra: int = 0) -> None:
    """Raise BadRequest if a schema has gained shards, and exceeds its limit by more than ``extra``."""
    if after.tables is before.tables or not has_shard_limits(before):
        return
    counts = count_schema_shards(before)
    for schema, added in sorted((count_schema_shards(after) - counts).items()):
        if schema == AUDIT_LOG.schema:
            continue  # Otherwise an administrator could stop the audit log by setting a limit.
        if (allowed := find_shard_limit(before, schema)) is not None and counts[schema] + added > allowed + extra:
            schema_setting = SHARDS_OF_SCHEMA + schema
            raise BadRequest(
                f"Schema '{schema}' has [{counts[schema]}] shard copies, and [{added}] more would exceed its limit of "
                f"[{allowed}] ({SHARDS_PER_SCHEMA if before.setting(schema_setting) is None else schema_setting})"
            )


def _may_hold_back_retention(state: ClusterState, table_uuid: str) -> bool:
    """Return True for a rollup whose source has rows that expire. They are kept until the rollup has counted them."""
    view = find_filled_view(state, table_uuid)
    while view is not None and view.rollup is not None and (source := state.table(view.sources[0].name)) is not None:
        if removes_rows(source.definition.settings):
            return True
        view = source.definition.materialized
    return False
