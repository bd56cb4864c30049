"""Decides whether a node may hold a shard copy, and explains why not.

The deciders read the settings, nodes and full disks of the cluster state, and the locations of the shard's other
copies. They yield the reasons against a node, or none if it may hold the copy. Allocation takes the first reason and
``sys.allocations`` shows them all, so the explanation always matches the decision. The settings are CrateDB's
(``cluster.routing.allocation.…`` and their per-table forms).

``reasons_to_relocate`` applies to copies that are already assigned: a reason not to create a copy on a node does not
always justify moving one away.

For example, with awareness of two zones, each zone may hold two of a shard's three copies. ``reasons_against`` refuses
a node that would give its zone the third. A *machine* may run several nodes, but gets at most one copy of a shard. A
*surplus* node runs only to hand over its shards.
"""

from __future__ import annotations

import fnmatch
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

from cratepy.model.catalog.schema import SettingValue, TableDefinition
from cratepy.model.cluster.machines import count_data_machines, get_machine_id, get_machine_name, is_surplus
from cratepy.model.cluster.rollup_space import stores_rollup
from cratepy.model.cluster.state import ClusterState, NodeInfo, ShardCopy
from cratepy.model.settings.table_values import read_table_setting
from cratepy.support.records import dataclass

_PREFIX: Final = "cluster.routing.allocation."
#: The node fields that a filter may test, in addition to custom attributes.
_NODE_FIELDS: Final = {"_id": "id", "_name": "name", "_host": "host", "_ip": "host", "_publish_ip": "host"}
_SAME_MACHINE: Final = "a copy of this shard is on another process of the same machine"


@dataclass(frozen=True, slots=True)
class _Filter:
    """An allocation filter that matches a node attribute against patterns.

    ``kind`` is ``include``, ``exclude`` or ``require``.
    """

    kind: str
    attribute: str
    patterns: tuple[str, ...]
    scope: str

    def refuses(self, node: NodeInfo) -> bool:
        """Return True if this allocation filter rules out the node."""
        field = _NODE_FIELDS.get(self.attribute)
        value = getattr(node, field) if field is not None else node.attributes.get(self.attribute, "")
        # The id or name of a machine stands for all its processes.
        of_machine = get_machine_id(node) if field == "id" else get_machine_name(node) if field == "name" else value
        is_met = any(fnmatch.fnmatchcase(text, pattern) for pattern in self.patterns for text in {value, of_machine})
        return is_met if self.kind == "exclude" else not is_met

    def __str__(self) -> str:
        return f"{self.scope} setting [{self.kind}.{self.attribute}: {','.join(self.patterns)}]"


def _parse_filters(settings: Iterable[tuple[str, SettingValue]], prefix: str, scope: str) -> tuple[_Filter, ...]:
    """Parse the allocation filters among the settings whose names start with ``prefix``.

    ``scope`` labels them in messages.
    """
    found = []
    for name, value in settings:
        kind, _, attribute = name.removeprefix(prefix).partition(".")
        if name.startswith(prefix) and kind in ("include", "exclude", "require") and value not in (None, ""):
            patterns = tuple(part.strip() for part in str(value).split(",") if part.strip())
            found.append(_Filter(kind, attribute, patterns, scope))
    return tuple(found)


class Deciders:
    """The cluster-wide allocation rules of one cluster state."""

    def __init__(self, state: ClusterState, counts: Mapping[str, int]) -> None:
        """Read the rules from the state.

        ``counts`` is the number of shard copies per node, and may grow as copies are assigned.
        """
        self.state = state
        self.nodes = state.nodes
        self.counts = counts
        self.data_nodes = [node_id for node_id in sorted(counts) if node_id in state.nodes]
        self._nodes_outside: dict[frozenset[tuple[str, str]], list[str]] = {}
        settings = state.collect_settings()
        self.filters = _parse_filters(settings.items(), _PREFIX, "cluster")
        self.enable = str(settings.get("cluster.routing.allocation.enable") or "all")
        self.shards_max = _parse_shard_limit(settings.get("cluster.routing.allocation.total_shards_per_node"))
        self.awareness = _collect_awareness_values(state.nodes, settings)
        #: The machine of each node that is not its machine's first process.
        self.machine_ids = {
            node.id: machine_id for node in state.nodes.values() if (machine_id := get_machine_id(node)) != node.id
        }
        self.data_machines = count_data_machines(state)
        has_watermarks = settings.get("cluster.routing.allocation.disk.threshold_enabled") is not False
        self.full_disks = _share_disk_levels(state) if has_watermarks and state.full_disks else {}
        self.surplus = frozenset(node.id for node in state.nodes.values() if is_surplus(node))
        self.retired = self.surplus.union(state.coordination.retired)
        self.availability = str(settings.get("cluster.graceful_stop.min_availability") or "primaries")
        self.hosts_differ = len({node.host for node in state.nodes.values() if node.is_data}) > 1

    @property
    def is_simple(self) -> bool:
        """True if no cluster-wide rule applies, so that only a copy of the same shard or a table setting can rule out a
        node.
        """
        return not (self.filters or self.awareness or self.full_disks or self.retired or self.shards_max is not None)

    def find_nodes_outside(self, attributes: frozenset[tuple[str, str]]) -> list[str]:
        """Return the sorted ids of the data nodes that have none of these (name, value) attributes."""
        if attributes not in self._nodes_outside:
            self._nodes_outside[attributes] = [
                node_id for node_id in self.data_nodes if attributes.isdisjoint(self.nodes[node_id].attributes.items())
            ]
        return self._nodes_outside[attributes]

    def for_table(self, definition: TableDefinition, in_table: Mapping[str, int]) -> TableDeciders:
        """Return the deciders for one table. ``in_table`` is the number of the table's copies on each node."""
        return TableDeciders(self, definition, in_table)


def _share_disk_levels(state: ClusterState) -> dict[str, str]:
    """Return the exceeded watermark of each node, including the nodes for which only another process on the same disk
    has reported one yet.
    """
    reported = {
        get_machine_id(node): state.full_disks[node.id] for node in state.nodes.values() if node.id in state.full_disks
    }
    shared = {node.id: reported[key] for node in state.nodes.values() if (key := get_machine_id(node)) in reported}
    return shared | state.full_disks


def _parse_shard_limit(value: SettingValue) -> int | None:
    """Return a shard limit setting as an integer, or None (no limit) if it is unset or negative."""
    return None if value is None or int(value) < 0 else int(value)


def _collect_awareness_values(
    nodes: Mapping[str, NodeInfo], settings: Mapping[str, SettingValue]
) -> dict[str, frozenset[str]]:
    """Return, for each awareness attribute, the values to spread copies over: those of the data nodes and the forced
    ones.
    """
    names = str(settings.get("cluster.routing.allocation.awareness.attributes") or "")
    result = {}
    for name in filter(None, (part.strip() for part in names.split(","))):
        forced = str(settings.get(f"{_PREFIX}awareness.force.{name}.values") or "")
        values = {part.strip() for part in forced.split(",") if part.strip()}
        values |= {node.attributes[name] for node in nodes.values() if node.is_data and name in node.attributes}
        result[name] = frozenset(values)
    return result


class TableDeciders:
    """The allocation rules for the shard copies of one table, combining cluster and table settings."""

    def __init__(self, cluster: Deciders, definition: TableDefinition, in_table: Mapping[str, int]) -> None:
        self._cluster = cluster
        self._in_table = in_table
        self._is_rollup_partition = bool(
            cluster.full_disks and definition.partition and stores_rollup(cluster.state, definition)
        )
        settings = definition.settings
        self._filters = cluster.filters
        if any(name.startswith("routing.") for name in settings):
            self._filters += _parse_filters(settings.items(), "routing.allocation.", "table")
        self._enable = str(settings.get("routing.allocation.enable") or cluster.enable)
        self._shards_max = _parse_shard_limit(read_table_setting(settings, "routing.allocation.total_shards_per_node"))
        self.is_simple = cluster.is_simple and not self._filters and self._shards_max is None

    def reason_allocation_disabled(self, *, is_primary: bool) -> str | None:
        """Return the reason why ``routing.allocation.enable`` forbids a new primary or replica on every node, or None.

        A copy that has its data on a node may always come back as the primary, regardless of this setting.
        """
        allowed = ("all", "primaries", "new_primaries") if is_primary else ("all",)
        if self._enable in allowed:
            return None
        return (
            f"[routing.allocation.enable] is [{self._enable}], so no new {'primary' if is_primary else 'replica'} "
            "is made"
        )

    def may_move(self, copy: ShardCopy) -> bool:
        """Return True if ``routing.allocation.enable`` lets the copy be relocated.

        A copy on a node being decommissioned always may.
        """
        allowed = ("all", "primaries") if copy.is_primary else ("all",)
        return self._enable in allowed or copy.node_id in self._cluster.retired

    def is_above_flood_stage(self, node_id: str) -> bool:
        """Return True if the node's disk is so full that a primary there may soon refuse all writes."""
        return self._cluster.full_disks.get(node_id) == "flood_stage"

    def find_candidates(self, copies: Sequence[ShardCopy], moving: ShardCopy | None) -> list[str]:
        """Return the sorted ids of the data nodes, except those in zones that have their share of the shard's copies.

        :meth:`allows` would refuse those one by one.
        """
        full = []
        for name in self._cluster.awareness:
            taken, most = self._spread_over(name, copies, moving)
            full += [(name, value) for value in taken if value is not None and taken.count(value) >= most]
        return self._cluster.find_nodes_outside(frozenset(full))

    def allows(self, node_id: str, copies: Sequence[ShardCopy], moving: ShardCopy | None = None) -> bool:
        """Return True if the node may get a copy of the shard whose current copies are ``copies``.

        ``moving`` is the copy that the new one would replace, in a relocation.
        """
        if self.is_simple:
            return all(copy.node_id != node_id for copy in copies) and not self.shares_machine(node_id, copies, moving)
        return next(self.reasons_against(node_id, copies, moving), None) is None

    def reasons_against(
        self, node_id: str, copies: Sequence[ShardCopy], moving: ShardCopy | None = None
    ) -> Iterator[str]:
        """Yield every reason why the node may not get a copy of the shard.

        ``moving`` is the copy being relocated, if any.
        """
        if (level := self._cluster.full_disks.get(node_id)) is not None:
            # The first copy of an empty shard needs no disk space yet.
            is_first = not any(copy.allocation_id for copy in copies)
            if not is_first or (level != "low" and not self._is_last_resort(level, copies)):
                yield f"its disk is fuller than the {level} watermark"
        yield from self._other_reasons_against(node_id, copies, moving)

    def _is_last_resort(self, level: str, copies: Sequence[ShardCopy]) -> bool:
        """Return True if a new shard of a rollup may go to a full disk, because no node with more space may take it.

        Retention cannot free the disks until the rollup has a shard in which to keep the expiring rows.
        """
        cluster, worse = self._cluster, (level, "flood_stage")
        return self._is_rollup_partition and all(
            cluster.full_disks.get(other) in worse or any(self._other_reasons_against(other, copies, None))
            for other in cluster.data_nodes
        )

    def _other_reasons_against(
        self, node_id: str, copies: Sequence[ShardCopy], moving: ShardCopy | None
    ) -> Iterator[str]:
        """Yield the reasons against a node apart from its disk."""
        cluster, node = self._cluster, self._cluster.nodes[node_id]
        if any(copy.node_id == node_id for copy in copies):
            yield "a copy of this shard is on the node already"
        elif self.shares_machine(node_id, copies, moving):
            yield _SAME_MACHINE
        if node_id in cluster.retired:
            yield "the node is being taken out of service"
        yield from self._filter_reasons(node)
        yield from self._awareness_reasons(node, copies, moving)
        if cluster.shards_max is not None and cluster.counts.get(node_id, 0) >= cluster.shards_max:
            yield (
                f"it has [{cluster.shards_max}] shards, as many as "
                "[cluster.routing.allocation.total_shards_per_node] allows"
            )
        if self._shards_max is not None and self._in_table.get(node_id, 0) >= self._shards_max:
            yield (
                f"it has [{self._shards_max}] shards of the table, as many as "
                "[routing.allocation.total_shards_per_node] allows"
            )

    def _filter_reasons(self, node: NodeInfo) -> Iterator[str]:
        """Yield a reason for each allocation filter that rules out the node."""
        for filter_ in self._filters:
            if filter_.refuses(node):
                yield f"the node does not match the {filter_}"

    def _awareness_reasons(
        self, node: NodeInfo, copies: Sequence[ShardCopy], moving: ShardCopy | None
    ) -> Iterator[str]:
        """Yield the reasons why shard allocation awareness rules out the node.

        No value of an awareness attribute may hold more than its even share of the copies, rounded up.
        """
        for name, values in self._cluster.awareness.items():
            zone = node.attributes.get(name)
            if zone is None:
                yield f"the node has no attribute [{name}], over which copies are spread"
                continue
            taken, most = self._spread_over(name, copies, moving)
            there = 1 + taken.count(zone)
            if there > most:
                yield (
                    f"[{name}={zone}] would have [{there}] copies of the shard; spread over [{len(values)}] values it "
                    f"gets [{most}]"
                )

    def _spread_over(
        self, name: str, copies: Sequence[ShardCopy], moving: ShardCopy | None
    ) -> tuple[list[str | None], int]:
        """Return the awareness attribute's value for each assigned copy but ``moving``, and the most
        copies per value. Without ``copies``, the question is about the first copy of a new shard.
        """
        nodes, taken, wanted = self._cluster.nodes, [], 0
        for copy in copies:
            wanted += not copy.is_extra
            if copy is not moving and copy.node_id is not None and copy.node_id in nodes:
                taken.append(nodes[copy.node_id].attributes.get(name))
        return taken, -(-max(1, wanted) // max(1, len(self._cluster.awareness[name])))

    def reasons_to_relocate(self, copy: ShardCopy, copies: Sequence[ShardCopy]) -> Iterator[str]:
        """Yield every reason why an assigned copy has to move off its node."""
        assert copy.node_id is not None
        cluster, node = self._cluster, self._cluster.nodes[copy.node_id]
        if node.id in cluster.retired and self.must_relocate_before_stop(copy, copies):
            yield "the node is being taken out of service"
        if not copy.is_primary and self.shares_machine(node.id, copies, copy):
            yield _SAME_MACHINE  # A master of an earlier version does not know machines.
        yield from self._filter_reasons(node)
        if cluster.full_disks.get(node.id) in ("high", "flood_stage"):
            yield "its disk is fuller than the high watermark"
        yield from self._awareness_reasons(node, copies, copy)
        if cluster.shards_max is not None and cluster.counts.get(node.id, 0) > cluster.shards_max:
            yield f"it has more than [{cluster.shards_max}] shards"
        if self._shards_max is not None and self._in_table.get(node.id, 0) > self._shards_max:
            yield f"it has more than [{self._shards_max}] shards of the table"

    def must_relocate_before_stop(self, copy: ShardCopy, copies: Sequence[ShardCopy]) -> bool:
        """Return True if ``cluster.graceful_stop.min_availability`` requires the copy to be relocated before its node
        is decommissioned. A surplus process hands over all its copies.
        """
        if copy.node_id in self._cluster.surplus:
            return True
        match self._cluster.availability:
            case "full":
                return True
            case "none":
                return False
            case _:
                return not any(other is not copy and other.state == "started" for other in copies)

    def shares_machine(self, node_id: str, copies: Iterable[ShardCopy], moving: ShardCopy | None = None) -> bool:
        """Return True if another process of the node's machine has one of the copies, other than ``moving``."""
        machine_ids = self._cluster.machine_ids
        if not machine_ids:
            return False
        mine = machine_ids.get(node_id, node_id)
        return any(
            machine_ids.get(copy.node_id, copy.node_id) == mine
            for copy in copies
            if copy.node_id is not None and copy.node_id != node_id and copy is not moving
        )

    def shares_host(self, node_id: str, copies: Iterable[ShardCopy]) -> bool:
        """Return True if one of the copies is on the same host as the node. Always False if all data nodes share one
        host.

        Allocation avoids such nodes as long as there are others.
        """
        if not self._cluster.hosts_differ:
            return False
        nodes = self._cluster.nodes
        host = nodes[node_id].host
        return any(copy.node_id in nodes and nodes[copy.node_id].host == host for copy in copies if copy.node_id)
