"""Tests what keeps the changes of a large cluster cheap, on a small form of ``tests.simulation.large_cluster``."""

from __future__ import annotations

import random

import msgspec
import pytest

from cratepy.cluster.coordination.messages import Publish
from cratepy.cluster.packets import CompressedPublish, PublishDiff, compress_publication, decompress_publication
from cratepy.cluster.state.diff import diff
from cratepy.model.catalog.schema import Partition
from cratepy.model.cluster.commands import AllocateDelayed
from cratepy.model.cluster.partitions import partitions_of
from cratepy.model.cluster.table_changes import TableChanges, TableFilter, compare_tables, count_all_shards
from tests.cluster.states import next_version
from tests.named_limits import limits
from tests.simulation.large_cluster import LargeCluster, build_state

replace = msgspec.structs.replace


def test_a_lost_zone_is_removed_in_several_states_and_its_replicas_are_rebuilt(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "REMOVED_COPIES_MAX", 20)
    cluster = LargeCluster(build_state(nodes=15, shards=120))
    cluster.settle()
    before = cluster.state
    master_zone = before.nodes[cluster.master or ""].attributes["zone"]
    zone = "1" if master_zone == "0" else "0"
    lost = [node.id for node in before.nodes.values() if node.attributes["zone"] == zone]
    cluster.crash(lost)
    cluster.settle()
    assert cluster.state.version - before.version >= len(lost)
    shards = [routing for table in cluster.state.tables.values() for routing in table.routing]
    assert all(routing.primary is not None and routing.primary.node_id not in lost for routing in shards)

    cluster.submit(AllocateDelayed(tuple(lost), tuple(cluster.state.tables)))
    cluster.settle()
    cluster.start_copies(list(cluster.state.tables))
    for table in cluster.state.tables.values():
        for routing in table.routing:
            assert [copy.state for copy in routing.copies] == ["started", "started"]
            assert len({cluster.state.nodes[copy.node_id or ""].attributes["zone"] for copy in routing.copies}) == 2


def test_a_compressed_publication_leaves_out_unchanged_voters() -> None:
    base = build_state(nodes=101, shards=8)
    same = next_version(base)
    other = replace(same, coordination=replace(base.coordination, accepted_config=tuple(base.nodes)[:99]))
    sizes = []
    for packet in (PublishDiff(diff(base, same)), PublishDiff(diff(base, other)), Publish(same, (0, 0))):
        compressed = compress_publication(packet, base)
        assert isinstance(compressed, CompressedPublish)
        assert decompress_publication(compressed, base) == packet
        sizes.append(len(compressed.data))
    assert sizes[0] < 300 < sizes[1]


def test_tables_are_compared_by_identity() -> None:
    table, other = build_state(nodes=3, shards=8).tables.values()
    old, new = {"kept": table, "changed": table, "gone": table}, {"kept": table, "changed": other, "new": table}
    assert compare_tables(old, new) == TableChanges(changed=("changed", "new"), removed=("gone",))
    assert compare_tables(old, dict(old)) == TableChanges()


def test_what_is_derived_from_changes_is_right_for_states_in_any_order() -> None:
    """Readers lag behind the master, so a state may follow a later one."""
    chance = random.Random(1)
    base = build_state(nodes=3, shards=8)
    model = next(iter(base.tables.values()))
    states = [base]
    has_shards = TableFilter(lambda table: table.routing)
    for number in range(600):
        tables = {uuid: table for uuid, table in chance.choice(states[-6:]).tables.items() if chance.random() > 0.05}
        if tables and chance.random() < 0.5:
            uuid = chance.choice(list(tables))
            tables[uuid] = replace(tables[uuid], routing=model.routing[: chance.randrange(3)])
        if chance.random() < 0.8:
            partition = Partition(chance.choice("ab"), (str(chance.randrange(8)),))
            tables = {uuid: table for uuid, table in tables.items() if table.definition.partition != partition}
            definition = replace(model.definition, uuid=f"p{number}", oid=number, partition=partition)
            tables[definition.uuid] = replace(model, definition=definition)
        states.append(replace(base, tables=tables))

        assert count_all_shards(tables) == sum(len(table.routing) for table in tables.values())
        assert list(has_shards.select(tables)) == [table for table in tables.values() if table.routing]
        partitions = [table.definition for table in tables.values() if table.definition.partition]
        for table_uuid in "ab":
            expected = [entry for entry in partitions if entry.partition.table_uuid == table_uuid]
            found = partitions_of(states[-1], table_uuid)
            assert list(found.by_oid.items()) == [(entry.oid, entry.uuid) for entry in expected]
            assert list(found.by_values.items()) == [(entry.partition.values, entry.uuid) for entry in expected]
