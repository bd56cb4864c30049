"""Tests the master's choices of shards against a cluster state, with reported counters and no nodes."""

from __future__ import annotations

import itertools
import random
from collections import Counter

import pytest
from msgspec.structs import replace

from cratepy.cluster.allocation.balance import next_moves
from cratepy.cluster.growth.loads import LoadHistory, ShardCounters
from cratepy.cluster.growth.planner import GrowthPlanner, Round
from cratepy.cluster.metadata.commands import apply
from cratepy.model.catalog.mirrors import ChangeCursor, LogPoint, MirrorCheckpoint
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.sorted_indexes import IndexKey, SortedIndexDefinition
from cratepy.model.cluster import commands
from cratepy.model.cluster.state import ClusterState
from cratepy.model.cluster.write_delays import get_write_delay_ms
from tests.cluster.allocation.balancing import finish_recoveries
from tests.cluster.states import definition, next_version, node, with_nodes

GIB = 2**30


class Master:
    """A cluster with the table ``t``, whose only partition ``p`` has one shard."""

    def __init__(self, nodes: int) -> None:
        members = (node(f"n{number}") for number in range(nodes))
        self.state = with_nodes(ClusterState(), *members)
        self.spare_bytes = 1000 * GIB
        self.written = self.now_s = 0
        self._history = LoadHistory()
        self._planner = GrowthPlanner(map(str, itertools.count()).__next__)
        self.create("t", partitioned_by=("a",))
        self.submit(
            commands.CreatePartitions(table_uuid="t", partitions=(commands.NewPartition(values=("1",), uuid="p"),))
        )

    def __getitem__(self, uuid: str) -> TableDefinition:
        return self.state.tables[uuid].definition

    def create(self, name: str, **fields: object) -> None:
        table = replace(definition(name, shards=1, uuid=name), settings={"auto_shards": True}, **fields)
        self.submit(commands.CreateTable(definition=table))

    def submit(self, command: commands.Command) -> None:
        self.state = finish_recoveries(next_version(apply(self.state, command)))

    def run(self, rounds: int, rate: int, series: int = 0, size_bytes: int = 1, interval_s: int = 10) -> int:
        """Run rounds in which the partition has this load, and return the number of commands."""
        count = 0
        for _ in range(rounds):
            self.now_s += interval_s
            self.written += rate * interval_s
            loads = self._history.add_round([ShardCounters("p", 0, self.written, series, size_bytes)], self.now_s)
            spare = dict.fromkeys(self.state.nodes, self.spare_bytes)
            now = Round(state=self.state, loads=loads, spare_bytes=spare, now_s=self.now_s, wall_ms=self.now_s * 1000)
            for command in self._planner.plan(now):
                self.submit(command)
                count += 1
        return count

    def report_copied(self, rows: int) -> None:
        seen, uuid = LogPoint(self.written, 1), self["p"].resize.mirror_uuid
        checkpoint = MirrorCheckpoint(source_uuid="p", written=seen, cursors={0: ChangeCursor(rows, rows, seen)})
        shards = self.state.tables[uuid].routing
        reports = (commands.MirrorReport(uuid, shard.shard, shard.primary_term, checkpoint) for shard in shards)
        self.submit(commands.ReportMirrors(tuple(reports)))


@pytest.mark.parametrize(
    ("nodes", "load", "now", "later"),
    [
        (3, (1_400, 20_000), 1, 1),
        (1, (100_000, 400_000), 1, 1),
        (3, (3_000,), 3, 3),
        (12, (5_000,), 4, 4),
        (12, (11_000,), 12, 12),
        (12, (100, 150_000), 6, 6),
        (12, (0, 150_000), 1, 1),
        (3, (100_000, 2_000_000), 3, 8),
        (3, (10, 0, 60 * GIB), 1, 4),
    ],
)
def test_the_load_decides_the_shards_of_this_partition_and_the_next(nodes, load, now, later) -> None:
    master = Master(nodes)
    master.run(7, *load)
    assert ((master["p"].resize or master["p"]).shards, master["t"].shards) == (now, later)
    assert master.run(20, *load) == 0


@pytest.mark.parametrize(
    ("settings", "scope", "outcome"),
    [
        ({"auto_shards": False}, {}, "cancelled"),
        ({"auto_shards": None}, {"partition": "p"}, "cancelled"),
        ({"auto_shards": False}, {"is_for_new": True}, "watched"),
        ({"number_of_shards": 2}, {}, "watched"),
        ({"number_of_shards": 3}, {"partition": "p"}, "the user's"),
        ({"number_of_shards": 3, "auto_shards": True}, {"partition": "p"}, "the user's"),
    ],
)
def test_no_setting_leaves_an_automatic_resize_without_a_bound(settings, scope, outcome) -> None:
    master = Master(3)
    master.run(7, 5_000)
    master.submit(commands.AlterTableSettings(name=master["t"].name, settings=settings, **scope))
    master.run(70, 5_000)
    assert (master["p"].resize is None) == (outcome == "cancelled")
    assert (master["p"].running_resize is not None) == (outcome == "the user's")
    assert master["t"].shards == settings.get("number_of_shards", 3)


def test_a_burst_changes_nothing() -> None:
    master = Master(3)
    assert master.run(10, 10) + master.run(1, 1_000_000) + master.run(10, 10) == 0


def test_new_partitions_get_fewer_shards_only_after_a_whole_quiet_day() -> None:
    master = Master(3)
    for _ in range(3):
        master.run(8, 5_000, interval_s=3600)
        master.run(16, 10, interval_s=3600)
        assert master["t"].shards == 3
    master.run(12, 10, interval_s=3600)
    assert master["t"].shards == 2, "that day began with the end of the last peak"
    master.run(24, 10, interval_s=3600)
    assert master["t"].shards == 1


@pytest.mark.parametrize(
    ("settings", "spare_bytes", "obstacle"),
    [
        ({}, GIB, "no space"),
        ({"cluster.max_shards_per_node": 1}, 99 * GIB, "max_shards_per_node"),
        ({"cluster.max_shards_per_schema": 4}, 99 * GIB, "schema's limit"),
        ({"cluster.routing.allocation.enable": "none"}, 99 * GIB, "routing.allocation"),
    ],
)
def test_an_obstacle_is_recorded_once_and_only_postpones_the_resize(settings, spare_bytes, obstacle) -> None:
    master = Master(3)
    master.spare_bytes = spare_bytes
    master.submit(commands.SetClusterSettings(settings=settings))
    assert master.run(20, 5_000, size_bytes=GIB) == 2
    assert master["p"].resize is None
    assert obstacle in master["p"].growth.choice.obstacle
    master.spare_bytes = 99 * GIB
    master.submit(commands.SetClusterSettings(settings=dict.fromkeys(settings)))
    master.run(1, 5_000, size_bytes=GIB)
    assert master["p"].resize.shards == master["t"].shards == 3


@pytest.mark.parametrize(("earlier_rows", "longest_delay_ms"), [(0, 2000), (10**9, 0)])
def test_a_resize_that_falls_behind_slows_writes_if_it_could_end_soon_and_is_given_up(earlier_rows, longest_delay_ms):
    master = Master(3)
    master.written = earlier_rows
    master.run(7, 50_000)
    delays = []
    while master["p"].running_resize:
        assert len(delays) < 70
        master.report_copied(len(delays) * 400_000)
        master.run(1, 50_000)
        delays.append(get_write_delay_ms(master.state, "t"))
    assert (max(delays), delays[-1]) == (longest_delay_ms, 0)
    master.run(100, 50_000)
    assert master["p"].running_resize is None
    assert "faster than" in master["p"].growth.choice.obstacle


def test_the_delay_of_writes_outlasts_a_pause_of_the_copy_but_not_a_standstill() -> None:
    master = Master(3)
    master.run(7, 50_000)
    for step in range(6):
        master.report_copied(step * 400_000)
        master.run(1, 50_000)
    master.run(4, 50_000)
    assert get_write_delay_ms(master.state, "t") == 2000
    master.run(24, 50_000)
    assert get_write_delay_ms(master.state, "t") == 0


@pytest.mark.parametrize("seed", range(5))
def test_busy_shards_of_different_tables_are_spread_and_then_stay(seed: int) -> None:
    master, chance = Master(4), random.Random(seed)
    for number in range(15):
        master.create(f"t{number}", replicas="0")

    def find_node(uuid: str) -> str:
        return master.state.tables[uuid].routing[0].copies[0].node_id

    busy = [f"t{number}" for number in range(15) if find_node(f"t{number}") == "n3"]
    assert len(busy) == 4
    for step in range(30):
        moves = next_moves(master.state, loads={(uuid, 0): chance.uniform(0.75, 0.95) for uuid in busy})
        assert step < 10 or not moves
        master.submit(commands.MoveCopies(tuple(moves)))
    assert set(Counter(map(find_node, busy)).values()) == {1}


def test_a_table_does_not_grow_while_a_unique_constraint_needs_one_shard() -> None:
    master = Master(3)
    master.state = replace(master.state, tables={})
    index = SortedIndexDefinition(name="p_key", keys=(IndexKey(sql="abs(a)"),), is_unique=True)
    master.create("p", sorted_indexes=(index,))
    master.run(20, 5_000)
    assert master["p"].resize is None
    assert '"p_key" needs one shard' in master["p"].growth.choice.obstacle


@pytest.mark.parametrize(
    ("zones", "spare_gib", "grows"),
    [("aaabbb", 12, True), ("aabbcc", 12, True), ("aaaaab", 12, False), ("aaaaab", 31, True)],
)
def test_a_small_zone_needs_space_for_its_copy_of_every_shard(zones, spare_gib, grows) -> None:
    """Each of the twelve new copies needs 5 GiB."""
    master = Master(len(zones))
    members = zip(master.state.nodes.values(), zones, strict=True)
    nodes = {member.id: replace(member, attributes={"zone": zone}) for member, zone in members}
    master.state = replace(master.state, nodes=nodes)
    master.submit(commands.SetClusterSettings(settings={"cluster.routing.allocation.awareness.attributes": "zone"}))
    master.spare_bytes = spare_gib * GIB
    master.run(7, 20_000, size_bytes=6 * GIB)
    assert (master["p"].resize or master["p"]).shards == (6 if grows else 1)
