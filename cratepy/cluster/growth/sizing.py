"""Chooses the number of shards for a load, and finds what keeps a table from getting them."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Mapping
from typing import Final

from msgspec.structs import replace

from cratepy import limits
from cratepy.cluster.allocation.allocation import shard_counts
from cratepy.cluster.allocation.deciders import Deciders
from cratepy.cluster.allocation.new_shards import count_placeable_copies, list_eligible_nodes
from cratepy.cluster.growth.loads import Load
from cratepy.cluster.metadata.table_commands import check_shard_limit
from cratepy.errors import BadRequest
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.shard_growth import ShardChoice
from cratepy.model.cluster.machines import count_data_machines, get_machine_id
from cratepy.model.cluster.schema_shards import count_schema_shards, find_shard_limit
from cratepy.model.cluster.state import ClusterState
from cratepy.model.cluster.table_health import wanted_replicas
from cratepy.model.settings.cluster_settings import AUTO_SHARDS_RATE, CLUSTER_SETTINGS

#: A full head has 128 samples each of this many series. More series are spread over further nodes, if there are any.
SHARD_SERIES_SPREAD: Final = 50_000
#: A shard with more series or bytes than these is divided even if every node has one already.
SHARD_SERIES_MAX: Final = 500_000
SHARD_BYTES_MAX: Final = 30 * limits.GIB
#: A table that grows gets shards for this multiple of its load, so that it does not have to grow again soon.
_HEADROOM: Final = 2
#: Copying all rows pays only if it multiplies the shards by at least this factor.
GROWTH_FACTOR_MIN: Final = 1.5
#: Copied samples take up to this multiple of their space until they are merged, but merges keep that part bounded.
_UNMERGED_FACTOR: Final = 20
_UNMERGED_BYTES_MAX: Final = 2 * limits.GIB
#: The merged rows need this multiple, because a merge keeps its sources until it has ended.
_MERGING_FACTOR: Final = 3


def read_rate_per_shard(state: ClusterState) -> int:
    """Return the rows a second from which a shard counts as fully used."""
    return int(str(state.setting(AUTO_SHARDS_RATE) or CLUSTER_SETTINGS[AUTO_SHARDS_RATE].default_value))


class Sizing:
    """Answers for one cluster state."""

    def __init__(self, state: ClusterState, now_ms: int) -> None:
        self._state = state
        self._now_ms = now_ms
        self._deciders = Deciders(state, shard_counts(state))
        self._rate_per_shard = read_rate_per_shard(state)

    def is_outgrown(self, table: TableDefinition, load: Load) -> bool:
        """Return True if the load needs more shards than the table or partition has, even without headroom."""
        if self._count_for_size(table, load) > table.shards:
            return True
        return self._count_for_work(load) > table.shards and self._count_nodes(table) > table.shards

    def choose(self, table: TableDefinition, load: Load) -> ShardChoice:
        """Return the number of shards that carries the load with headroom."""
        nodes = self._count_nodes(table)
        for_work = math.ceil(_HEADROOM * self._count_for_work(load))
        if for_work * GROWTH_FACTOR_MIN > nodes:
            for_work = nodes  # The remaining nodes would not be worth another resize.
        for_size = math.ceil(_HEADROOM * self._count_for_size(table, load))
        reason = (
            f"{load.rows_per_s:,.0f} rows a second, {load.series:,} series and {load.size_bytes // limits.MIB:,} MB, "
            f"with {nodes} of {len(self._deciders.data_nodes)} data nodes available"
        )
        shards = min(max(1, for_work, for_size), limits.TABLE_SHARDS_MAX)
        return ShardChoice(shards=shards, reason=reason, chosen_ms=self._now_ms)

    def _count_for_work(self, load: Load) -> float:
        """Return the shards that would share the work. More than one on a node would share nothing."""
        return max(load.rows_per_s / self._rate_per_shard, load.series / SHARD_SERIES_SPREAD)

    @staticmethod
    def _count_for_size(table: TableDefinition, load: Load) -> float:
        """Return the shards that keep each one small. A partition is not copied for that, because it will end."""
        if table.partition is not None:
            return 0
        return max(load.series / SHARD_SERIES_MAX, load.size_bytes / SHARD_BYTES_MAX)

    def _count_nodes(self, table: TableDefinition) -> int:
        return len(list_eligible_nodes(self._deciders, table))

    def find_exceeded_limit(self, table: TableDefinition, shards: int) -> str:
        """Describe the limit that so many further shards of the table would exceed, or return an empty string."""
        state = self._state
        try:
            check_shard_limit(state, shards, are_hidden=True)
        except BadRequest:
            return "cluster.max_shards_per_node leaves no room for the shards"
        allowed = find_shard_limit(state, table.name.schema)
        if allowed is not None:
            if count_schema_shards(state)[table.name.schema] + shards * self._count_copies(table) > allowed:
                return "the schema's limit on shards leaves no room for them"
        copies_now = max(1, count_placeable_copies(self._deciders, table))
        if count_placeable_copies(self._deciders, replace(table, shards=shards)) < copies_now:
            return "the routing.allocation settings or the disk watermarks leave no room for the shards"
        return ""

    def has_disk_space(self, table: TableDefinition, load: Load, shards: int, spare_bytes: Mapping[str, int]) -> bool:
        """Return True if every node that may get new shards has space for its machine's part of the copied rows."""
        shard_bytes = load.size_bytes / shards
        unmerged_bytes = min(_UNMERGED_FACTOR * shard_bytes, _UNMERGED_BYTES_MAX)
        copy_bytes = _MERGING_FACTOR * shard_bytes + unmerged_bytes
        shares = self._share_copies(table, shards)
        return all(spare_bytes.get(node_id, 0) >= share * copy_bytes for node_id, share in shares.items())

    def _share_copies(self, table: TableDefinition, shards: int) -> dict[str, int]:
        """Return for each node that may get new shards how many of their copies its machine has to expect.

        The machines of a small zone get more than an even share, because no zone may have too many copies of a shard.
        """
        nodes = [self._state.nodes[node_id] for node_id in list_eligible_nodes(self._deciders, table)]
        copies, machines = self._count_copies(table), len(set(map(get_machine_id, nodes)))
        shares = {node.id: math.ceil(shards * copies / machines) for node in nodes}
        for name, values in self._deciders.awareness.items():
            sizes = Counter(zone for zone, _ in {(node.attributes[name], get_machine_id(node)) for node in nodes})
            room = {zone: min(size, math.ceil(copies / len(values))) for zone, size in sizes.items()}
            for node in nodes:
                zone = node.attributes[name]
                unavoidable = room[zone] - max(0, sum(room.values()) - copies)
                shares[node.id] = max(shares[node.id], math.ceil(shards * unavoidable / sizes[zone]))
        return shares

    def _count_copies(self, table: TableDefinition) -> int:
        return 1 + wanted_replicas(table, count_data_machines(self._state))
