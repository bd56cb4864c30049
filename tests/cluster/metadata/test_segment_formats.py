"""Tests when the master lets tables write the newest segment format."""

import pytest
from msgspec.structs import replace

from cratepy.cluster.metadata.segment_formats import SegmentFormatSwitch
from cratepy.cluster.state.features import find_unknown_feature
from cratepy.model.cluster.state import ClusterState, Coordination
from cratepy.protocols.node.capabilities import Capability
from tests.cluster.states import created, node, started, with_nodes

NEW = int(Capability.SEGMENT_FORMAT_5)


def new(name, incarnation=2):
    return replace(node(name, incarnation=incarnation), protocol_level=NEW)


def old(name, incarnation=1):
    return replace(node(name, incarnation=incarnation), protocol_level=Capability.SEGMENT_FORMAT_3 - 1, is_data=False)


class Master:
    def __init__(self, *nodes, voters=("a",)):
        self.switch = SegmentFormatSwitch()
        self.state = with_nodes(ClusterState(coordination=Coordination(accepted_config=voters)), *nodes)
        self.change(started(created(self.state)))

    def change(self, state):
        self.state = self.switch.apply(self.state, state)
        return {table.definition.segment_format for table in self.state.tables.values()}

    def see(self, *nodes):
        return self.change(with_nodes(self.state, *nodes))

    def create(self, name):
        return self.change(created(self.state, name))


def test_a_new_cluster_creates_its_tables_with_the_newest_format():
    table = Master(new("a")).state.tables["uuid-t"].definition
    assert (table.segment_format, table.version) == (5, 1)


def test_tables_change_their_format_and_version_when_the_last_node_is_upgraded():
    master = Master(new("a"), old("b"))
    assert master.create("u") == {2}
    assert find_unknown_feature(master.state, NEW - 1) is None
    assert master.see(new("a"), new("b")) == {5}
    assert [table.definition.version for table in master.state.tables.values()] == [2, 2]
    assert "format 5" in find_unknown_feature(master.state, NEW - 1).description


def test_an_older_node_can_restart_although_it_has_no_vote_and_no_shards():
    master = Master(new("a"), old("b"))
    assert master.see(new("a")) == master.create("u") == {2}
    assert master.see(new("a"), old("b", 2)) == {2}
    assert master.see(new("a")) == {2}
    assert master.see(new("a"), new("c")) == {5}


def test_nobody_waits_for_an_older_node_that_was_decommissioned():
    master = Master(new("a"), old("b"))
    master.change(replace(master.state, coordination=replace(master.state.coordination, retired=("b",))))
    assert master.see(new("a")) == {5}


@pytest.mark.parametrize("has_vote", [True, False])
def test_a_new_master_waits_for_an_absent_voter_or_holder_of_shards(has_vote):
    last = replace(old("b"), is_data=not has_vote)
    master = Master(new("a"), last, voters=("a", "b") if has_vote else ("a",))
    master.see(new("a"))
    master.switch = SegmentFormatSwitch()
    assert master.create("u") == {2}
    assert master.see(new("a"), new("b")) == {5}


def test_later_tables_get_the_format_while_a_node_is_absent():
    master = Master(new("a"), new("b"), voters=("a", "b"))
    assert master.see(new("a")) == master.create("u") == {5}


def test_tables_get_the_newest_format_that_all_nodes_read():
    release = replace(node("b"), protocol_level=Capability.SEGMENT_FORMAT_4 - 1, is_data=False)
    master = Master(new("a"), old("b"))
    assert master.see(new("a"), replace(release, ephemeral_id="again")) == {3}
    assert find_unknown_feature(master.state, release.protocol_level) is None
    assert master.see(new("a")) == master.create("u") == {3}
    assert master.see(new("a"), replace(new("b", 3), protocol_level=NEW - 1)) == {4}
    assert master.see(new("a"), new("b")) == {5}
