"""Counts the shard copies of each schema, and reads the limits that an operator has set for them.

See docs/architecture/clients.md#limits-of-schemas.
"""

from __future__ import annotations

from collections import Counter

from cratepy.model.catalog.names import COMMIT_TABLE, RelationName
from cratepy.model.catalog.temporary_schemas import PG_TEMP, is_temporary
from cratepy.model.cluster.machines import count_machines
from cratepy.model.cluster.state import ClusterState
from cratepy.model.cluster.table_health import wanted_replicas
from cratepy.model.settings.cluster_settings import SHARDS_OF_SCHEMA, SHARDS_PER_SCHEMA


def count_schema_shards(state: ClusterState) -> Counter[str]:
    """Return the primaries and configured replicas of each schema. All temporary schemas count as ``pg_temp``.

    A table that is being replaced counts with the larger of its old and its new size, so the switch never adds any.
    """
    present, staged = Counter[RelationName](), Counter[RelationName]()
    machines = count_machines(node for node in state.nodes.values() if node.is_data)
    for table in state.tables.values():
        definition = table.definition
        if table.routing and definition.name != COMMIT_TABLE and (definition.is_staging or not definition.is_hidden):
            resize = definition.running_resize
            shards = max(definition.shards, resize.shards if resize else 0)
            copies = shards * (1 + wanted_replicas(definition, machines))
            (staged if definition.is_staging else present)[definition.name] += copies
    counts = Counter[str]()
    for name, copies in (present | staged).items():
        counts[PG_TEMP if is_temporary(name.schema) else name.schema] += copies
    return counts


def find_shard_limit(state: ClusterState, schema: str) -> int | None:
    """Return the shard copies that a schema may have, or None if it has no limit. An invalid value is ignored."""
    for name in (SHARDS_OF_SCHEMA + schema, SHARDS_PER_SCHEMA):
        if isinstance(value := state.setting(name), int):
            return value if value >= 0 else None
    return None


def has_shard_limits(state: ClusterState) -> bool:
    """Return True if a setting limits the shards of some schema."""
    names = (*state.settings_persistent, *state.settings_transient)
    return any(name.startswith((SHARDS_PER_SCHEMA, SHARDS_OF_SCHEMA)) for name in names)
