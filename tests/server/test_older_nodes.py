"""Tests when a machine may start new processes in a cluster that is being upgraded."""

from __future__ import annotations

from cratepy.protocols.node.capabilities import PROTOCOL_LEVEL, Capability
from cratepy.server.processes.older_nodes import OlderNodes
from tests.named_limits import limits

NEW, OLD = PROTOCOL_LEVEL, Capability.MACHINES - 1


def test_an_older_node_counts_until_it_returns_upgraded() -> None:
    older = OlderNodes()
    steps = ({"a": NEW, "b": None}, {"a": NEW, "b": OLD}, {"a": NEW}, {"a": NEW, "b": None}, {"a": NEW, "b": NEW})
    assert [older.observe(levels, now_s=0) for levels in steps] == [False, False, False, False, True]


def test_an_older_node_that_stays_away_is_forgotten() -> None:
    older = OlderNodes()
    assert not older.observe({"a": NEW, "b": OLD}, now_s=0)
    assert not older.observe({"a": NEW}, now_s=limits.OLDER_NODE_ABSENCE_S - 1)
    assert older.observe({"a": NEW}, now_s=limits.OLDER_NODE_ABSENCE_S)
