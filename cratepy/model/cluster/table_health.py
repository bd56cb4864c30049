"""Computes whether a table has all its configured shard copies, for ``sys.health`` and the readiness check.

Source: CrateDB's ``sys.health``.
"""

from __future__ import annotations

from functools import lru_cache

from cratepy import limits
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.machines import count_data_machines
from cratepy.model.cluster.state import ClusterState, ShardRouting, TableState
from cratepy.model.cluster.table_changes import TableFilter
from cratepy.model.settings.table_values import read_table_setting, read_table_value
from cratepy.support.records import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class TableHealth:
    """The numbers of a table's shards that have no started primary, and of its configured replicas that are not
    started.
    """

    missing_primaries: int
    missing_replicas: int

    @property
    def color(self) -> str:
        """Return RED if a primary is missing, YELLOW if only replicas are missing, and otherwise GREEN."""
        if self.missing_primaries:
            return "RED"
        return "YELLOW" if self.missing_replicas else "GREEN"


def table_health(state: ClusterState, table_uuid: str) -> TableHealth:
    """Return the health of a table, which must exist."""
    return _measure_health(state.tables[table_uuid], count_data_machines(state))


def list_missing_copies(state: ClusterState) -> list[TableHealth]:
    """Return the health of the visible tables and partitions that are not GREEN, without visiting unchanged others."""
    machines = count_data_machines(state)
    return [_measure_health(table, machines) for table in _make_unhealthy_filter(machines).select(state.tables)]


@lru_cache(maxsize=1)
def _make_unhealthy_filter(machines: int) -> TableFilter:
    return TableFilter(
        lambda table: not table.definition.is_hidden and _measure_health(table, machines).color != "GREEN"
    )


def _measure_health(table: TableState, machines: int) -> TableHealth:
    wanted = wanted_replicas(table.definition, machines)
    return TableHealth(
        missing_primaries=sum(1 for shard in table.routing if shard.primary is None),
        missing_replicas=sum(max(wanted - _count_started_replicas(shard), 0) for shard in table.routing),
    )


def tolerated_node_failures(state: ClusterState) -> int:
    """Return how many nodes can fail at the same time, whichever they are, without an outage.

    There is no outage while a majority of the voters and a started copy of every shard remain.
    """
    if state.master_id is None:
        return 0
    voters = state.coordination.committed_config
    spare_voters = sum(voter in state.nodes for voter in voters) - (len(voters) // 2 + 1)
    spare_copies = (
        sum(copy.state == "started" for copy in shard.copies) - 1
        for table in state.tables.values()
        if not table.definition.is_hidden and not table.definition.is_remote
        for shard in table.routing
    )
    return max(0, min((spare_voters, *spare_copies)))


def find_nodes_with_only_copies(state: ClusterState) -> set[str]:
    """Return the ids of the nodes whose loss would make a shard unavailable."""
    started = (
        [copy.node_id for copy in shard.copies if copy.state == "started" and copy.node_id is not None]
        for table in state.tables.values()
        if not table.definition.is_hidden and not table.definition.is_remote
        for shard in table.routing
    )
    return {node_ids[0] for node_ids in started if len(node_ids) == 1}


def wanted_replicas(definition: TableDefinition, machines: int) -> int:
    """Return the number of replicas that a table should have.

    A range such as ``0-1`` is limited by the number of machines that hold shards, but never falls below its lower end.
    A fixed number is returned as it is. An invalid setting counts as ``0-all``, under which no copy is deleted.
    """
    if definition.is_remote:
        return 0
    low, separator, high = str(read_table_value("number_of_replicas", definition.replicas) or "0-all").partition("-")
    if not separator:
        return int(low)
    most = machines - 1 if high in ("all", "") else int(high)
    return max(int(low), min(most, machines - 1))


def read_max_retries(definition: TableDefinition) -> int:
    """Return how often the allocation of one of the table's shard copies is tried, which is at least once."""
    retries = read_table_setting(definition.settings, "allocation.max_retries")
    return limits.ALLOCATION_RETRIES_MAX if retries is None else max(int(retries), 1)


def has_active_copies(routing: ShardRouting, wanted: object) -> bool:
    """Return True if a shard has as many started copies as ``write.wait_for_active_shards`` (a number or ``all``)
    requires.
    """
    copies = [copy for copy in routing.copies if not copy.is_extra]
    needed = len(copies) if wanted == "all" else int(str(wanted))
    return sum(1 for copy in copies if copy.state == "started") >= needed


def _count_started_replicas(shard: ShardRouting) -> int:
    return sum(1 for copy in shard.copies if not copy.is_primary and copy.state == "started")
