"""Tests that a version without transactions, which would ignore unapplied commits, cannot read their state log."""

from msgspec.structs import replace

from cratepy.cluster.state.diff import diff
from cratepy.cluster.state.features import find_reader_level
from cratepy.model.cluster.state import ClusterState
from cratepy.protocols.node.capabilities import Capability


def test_both_a_state_and_a_change_that_mark_a_table_name_their_level():
    before = ClusterState()
    after = replace(before, version=1, transactional_tables=("uuid",))
    assert find_reader_level(diff(before, after)) == find_reader_level(after) == Capability.TRANSACTIONS
