"""Turns the loads of one round into the commands that give tables more shards, or fewer for their next partitions."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from cratepy.cluster.growth.future_records import FUTURE_RECORD_LEAD_S_MAX
from cratepy.cluster.growth.loads import Load, ShardId
from cratepy.cluster.growth.pacing import ResizePace
from cratepy.cluster.growth.sizing import GROWTH_FACTOR_MIN, Sizing
from cratepy.cluster.metadata.resizes import choose_routing_shards, has_automatic_resize
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.shard_growth import IdLayout, ShardChoice, ShardGrowth, WriteDelay
from cratepy.model.catalog.table_blocks import is_write_protected
from cratepy.model.catalog.unique_placement import find_single_shard_index
from cratepy.model.cluster.commands import AdjustShards, AdvanceResize, BeginResize
from cratepy.model.cluster.partitions import full_definition
from cratepy.model.cluster.state import ClusterState
from cratepy.model.cluster.write_delays import get_write_delay_ms
from cratepy.support.records import dataclass
from cratepy.support.stored_times import is_in_future, is_recent

#: The automatic resizes that run in a cluster at the same time.
GROWTH_RESIZES_MAX: Final = 2
#: A table or partition whose resize has failed is left alone for this long from the start of that resize.
GROWTH_RETRY_MS: Final = 3 * 3_600_000
#: New partitions get fewer shards only if those would have been enough for this long, which includes the daily peak.
GROWTH_SHRINK_AFTER_S: Final = 86_400.0
#: A new layout of ids applies from this long after the latest record, so that all nodes know it before they need it.
ID_LAYOUT_LEAD_S: Final = 120
#: The layouts of ids that a table remembers.
ID_LAYOUTS_MAX: Final = 16

_STALLED: Final = "rows are written faster than they can be copied"


@dataclass(frozen=True, slots=True, kw_only=True)
class Round:
    """What the master knows in one round."""

    state: ClusterState
    loads: Mapping[ShardId, Load]
    #: For each data node, the bytes that it can take before it reaches a watermark.
    spare_bytes: Mapping[str, int]
    now_s: float
    wall_ms: int
    #: For each node, the latest future time of the log records that it has got for each table.
    future_records_s: Sequence[Mapping[str, int]] = ()


@dataclass(frozen=True, slots=True)
class _Surplus:
    """Since when a table has had more shards than it needs, and the most that it has needed in that time."""

    since_s: float
    peak: ShardChoice


def is_growing(table: TableDefinition) -> bool:
    """Return True if the master chooses the shards of this table or partition. A subscriber follows its publisher."""
    return table.has_auto_shards and table.mirror_of is None and not table.is_staging and table.restored_from is None


class GrowthPlanner:
    """Plans the rounds of one master. A new master starts without memories, which only postpones its decisions."""

    def __init__(self, new_id: Callable[[], str]) -> None:
        self._new_id = new_id
        #: By the uuid of the mirror.
        self._paces: dict[str, ResizePace] = {}
        #: By the uuid of the table.
        self._surpluses: dict[str, _Surplus] = {}

    def plan(self, now: Round) -> list[AdjustShards | AdvanceResize]:
        """Return the commands of a round. It looks only at the tables and partitions that are in use."""
        tables = now.state.tables
        self._paces = {uuid: pace for uuid, pace in self._paces.items() if _is_mirror(now.state, uuid)}
        self._surpluses = {uuid: surplus for uuid, surplus in self._surpluses.items() if uuid in tables}
        sizing = Sizing(now.state, now.wall_ms)
        commands: list[AdjustShards | AdvanceResize] = []
        for uuid, loads in _group_by_table(now).items():
            table = tables[uuid].definition
            if table.rewrite is None:
                commands += self._plan_table(now, sizing, table, loads)
        return commands

    def _plan_table(
        self, now: Round, sizing: Sizing, table: TableDefinition, loads: Mapping[str, Load]
    ) -> Iterator[AdjustShards | AdvanceResize]:
        """Yield the commands for a table, given the loads of its partitions or else its own."""
        before = table.growth or ShardGrowth()
        growth = replace(before, write_delay=None)
        entries = [now.state.tables[uuid].definition for uuid in loads]
        coming_shards = {entry.uuid: (entry.running_resize or entry).shards for entry in entries}
        for entry in filter(is_growing, entries):
            resize = entry.running_resize
            if resize is None:
                for command in self._plan_resize(now, sizing, entry, loads[entry.uuid]):
                    coming_shards[entry.uuid] = (command.resize or entry).shards
                    yield command
                continue
            if not has_automatic_resize(now.state, entry):
                continue
            pace = self._paces.setdefault(resize.mirror_uuid, ResizePace(now.now_s))
            mirror = now.state.tables[resize.mirror_uuid]
            delay_ms = pace.adjust_delay(mirror, get_write_delay_ms(now.state, table.uuid), now.now_s)
            if pace.has_stalled(now.now_s):
                yield AdvanceResize(mirror_uuid=resize.mirror_uuid, step=resize.step, failure=_STALLED)
            elif delay_ms > (growth.write_delay.delay_ms if growth.write_delay else 0):
                growth = replace(growth, write_delay=WriteDelay(resize.mirror_uuid, delay_ms))
        if not any(map(is_growing, (table, *entries))):
            return
        if table.partitioned_by and is_growing(table):
            growth = replace(growth, choice=self._choose_for_new_partitions(now, sizing, table, list(loads.values())))
            if growth.choice is not None and not table.primary_key:
                written = [(entry, coming_shards[entry.uuid]) for entry in entries if loads[entry.uuid].rows_per_s]
                growth = replace(growth, id_layouts=_extend_id_layouts(now, table, written))
        if growth != before:
            yield AdjustShards(table_uuid=table.uuid, version=table.version, growth=growth)

    def _plan_resize(self, now: Round, sizing: Sizing, entry: TableDefinition, load: Load) -> Iterator[AdjustShards]:
        """Yield the command that resizes an outgrown table or partition, or that records why it has to wait."""
        if not sizing.is_outgrown(entry, load) or is_write_protected(entry) or entry.cold is not None:
            return
        choice = sizing.choose(entry, load)
        choice = replace(choice, obstacle=self._find_obstacle(now, sizing, entry, load, choice.shards))
        growth = entry.growth or ShardGrowth()
        command = AdjustShards(table_uuid=entry.uuid, version=entry.version, growth=replace(growth, choice=choice))
        if not choice.obstacle:
            mirror_uuid = self._new_id()
            self._paces[mirror_uuid] = ResizePace(now.now_s)
            resize = BeginResize(
                table_uuid=entry.uuid, shards=choice.shards, mirror_uuid=mirror_uuid, started_ms=now.wall_ms
            )
            yield replace(command, resize=resize)
        elif growth.choice is None or growth.choice.obstacle != choice.obstacle:
            yield command

    def _find_obstacle(self, now: Round, sizing: Sizing, entry: TableDefinition, load: Load, shards: int) -> str:
        """Describe why a table or partition is not resized now, or return an empty string."""
        if (index := find_single_shard_index(full_definition(now.state, now.state.tables[entry.uuid]))) is not None:
            return f'the unique constraint "{index.name}" needs one shard'
        if shards < entry.shards * GROWTH_FACTOR_MIN:
            return "so few further shards are not worth copying all rows"
        failed = entry.resize
        if (
            failed is not None
            and not failed.was_rewrite
            and is_recent(failed.started_ms, now.wall_ms, within_ms=GROWTH_RETRY_MS)
        ):
            return f"the last resize has failed: {failed.failure}"
        if entry.settings.get("blocks.metadata") is True:
            return "blocks.metadata is set"
        if any(routing.primary is None for routing in now.state.tables[entry.uuid].routing):
            return "a shard has no started primary"
        if len(self._paces) >= GROWTH_RESIZES_MAX:
            return "other tables or partitions are being resized"
        if not sizing.has_disk_space(entry, load, shards, now.spare_bytes):
            return "a disk has no space for a second copy of the rows"
        return sizing.find_exceeded_limit(entry, shards)

    def _choose_for_new_partitions(
        self, now: Round, sizing: Sizing, table: TableDefinition, loads: Sequence[Load]
    ) -> ShardChoice | None:
        """Return the choice for a table's next partitions. It rises at once, and falls only after a day."""
        known = None if table.growth is None else table.growth.choice
        is_outgrown = any(sizing.is_outgrown(table, load) for load in loads)
        if (table.shards == 1 and not is_outgrown) or find_single_shard_index(table) is not None:
            return known
        choice = max((sizing.choose(table, load) for load in loads), key=_get_shards)
        surplus = self._surpluses.pop(table.uuid, _Surplus(now.now_s, choice))
        if choice.shards < table.shards:
            peak = max(choice, surplus.peak, key=_get_shards)
            if now.now_s - surplus.since_s >= GROWTH_SHRINK_AFTER_S:
                return replace(peak, chosen_ms=now.wall_ms)
            self._surpluses[table.uuid] = _Surplus(surplus.since_s, peak)
        elif is_outgrown and choice.shards > table.shards:
            obstacle = sizing.find_exceeded_limit(table, choice.shards)
            if not obstacle or known is None or known.obstacle != obstacle:
                return replace(choice, obstacle=obstacle)
        return known


def _get_shards(choice: ShardChoice) -> int:
    return choice.shards


def _is_mirror(state: ClusterState, uuid: str) -> bool:
    return uuid in state.tables and state.tables[uuid].definition.is_hidden


def _group_by_table(now: Round) -> dict[str, dict[str, Load]]:
    """Return the load of each partition or unpartitioned table, grouped by table, with the busiest tables first."""
    by_table: dict[str, dict[str, Load]] = defaultdict(lambda: defaultdict(Load))
    for (uuid, _), load in sorted(now.loads.items(), key=lambda item: (-item[1].rows_per_s, item[0])):
        if uuid in now.state.tables:
            partition = now.state.tables[uuid].definition.partition
            by_table[uuid if partition is None else partition.table_uuid][uuid] += load
    return by_table


def _extend_id_layouts(
    now: Round, table: TableDefinition, written: Sequence[tuple[TableDefinition, int]]
) -> tuple[IdLayout, ...]:
    """Return the table's layouts of ids, with a further one if the partitions that are written have other shards.

    Each of those is given with the number of shards that it has or is getting.
    """
    # A layout begins at most this long after it was chosen. One that a wrong clock has dated would block all others.
    lead_s = FUTURE_RECORD_LEAD_S_MAX + ID_LAYOUT_LEAD_S
    first, *others = table.id_layouts
    layouts = (first, *(other for other in others if not is_in_future((other.from_s - lead_s) * 1000, now.wall_ms)))
    last = layouts[-1]
    now_s = now.wall_ms // 1000
    if not written or last.from_s > now_s:
        return layouts
    widest = max((shards, choose_routing_shards(entry, shards)) for entry, shards in written)
    if widest == (last.shards, last.routing_shards):
        return layouts
    latest_s = max([now_s, *(times.get(str(table.name), 0) for times in now.future_records_s)])
    later = (*layouts[1:], IdLayout(latest_s + ID_LAYOUT_LEAD_S, *widest))
    return (layouts[0], *later[1 - ID_LAYOUTS_MAX :])
