"""Tests how nodes exchange row counts, and when plans are invalidated."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from cratepy.errors import ShardFailed, StaleRouting
from cratepy.shards.lifecycle.row_counts import RowCountReport, RowCounts


@dataclass
class FakeTransport:
    """Delivers notifications immediately to the linked transports."""

    node_id: str
    peers: dict[str, FakeTransport] = field(default_factory=dict)
    handlers: dict[str, Callable[[str, Any], Any]] = field(default_factory=dict)
    connected: list[Callable[[str], None]] = field(default_factory=list)
    disconnected: list[Callable[[str], None]] = field(default_factory=list)
    sent: list[RowCountReport] = field(default_factory=list)

    @property
    def connected_peers(self) -> list[str]:
        return list(self.peers)

    def register(self, action: str, request_type: type, handler: Callable[[str, Any], Any]) -> None:
        self.handlers[action] = handler

    def on_connect(self, callback: Callable[[str], None]) -> None:
        self.connected.append(callback)

    def on_disconnect(self, callback: Callable[[str], None]) -> None:
        self.disconnected.append(callback)

    def notify(self, node_id: str, action: str, request: RowCountReport) -> bool:
        self.sent.append(request)
        self.peers[node_id].handlers[action](self.node_id, request)
        return True


class FakeNode:
    def __init__(self, node_id: str, *, shards: list[int], shards_of_table: int) -> None:
        self.shards = [
            SimpleNamespace(table_uuid="t", failure=None, is_closed=False, row_count=lambda n=n: n) for n in shards
        ]
        self.transport = FakeTransport(node_id)
        plain = SimpleNamespace(partitioned_by=())
        tables = {"t": SimpleNamespace(definition=plain, routing=(None,) * shards_of_table)}
        self.cluster: Any = SimpleNamespace(
            node_id=node_id, transport=self.transport, state=SimpleNamespace(tables=tables)
        )
        store: Any = SimpleNamespace(shards_of=lambda _: self.shards, take_changed_tables=lambda: {"t"})
        self.counts = RowCounts(cluster=self.cluster, store=store)

    def holds(self, *rows: int) -> None:
        self.shards[:] = [
            SimpleNamespace(table_uuid="t", failure=None, is_closed=False, row_count=lambda n=n: n) for n in rows
        ]


def _started(*nodes: FakeNode) -> None:
    for node in nodes:
        node.counts.start()
    for node in nodes:
        node.counts.run_round()


def _pair() -> tuple[FakeNode, FakeNode]:
    one = FakeNode("n1", shards=[100, 200], shards_of_table=4)
    two = FakeNode("n2", shards=[300, 400], shards_of_table=4)
    one.transport.peers["n2"], two.transport.peers["n1"] = two.transport, one.transport
    _started(one, two)
    for node, other in ((one, two), (two, one)):
        node.transport.connected[0](other.cluster.node_id)
        node.counts.run_round()
    return one, two


def test_a_lone_node_assumes_that_other_shards_are_like_its_own() -> None:
    node = FakeNode("n1", shards=[100, 200], shards_of_table=4)
    _started(node)
    assert node.counts.rows["t"] == 600


@pytest.mark.parametrize("error", [ShardFailed, StaleRouting])
def test_a_copy_that_is_closed_during_a_round_is_not_counted(error: type[Exception]) -> None:
    def refuse() -> int:
        raise error("closed")

    node = FakeNode("n1", shards=[100, 200], shards_of_table=4)
    node.shards[1].row_count = refuse
    _started(node)
    assert node.counts.rows["t"] == 400


def test_nodes_exchange_counts_when_they_connect() -> None:
    one, two = _pair()
    assert one.counts.rows["t"] == two.counts.rows["t"] == 1_000


def test_only_significant_changes_are_sent() -> None:
    one, two = _pair()
    one.transport.sent.clear()
    one.holds(102, 203)
    one.counts.run_round()
    assert one.transport.sent == []
    one.holds(900, 200)
    one.counts.run_round()
    assert two.counts.rows["t"] == 1_800


def test_counts_of_a_lost_node_or_of_a_table_that_left_a_node_are_dropped() -> None:
    one, two = _pair()
    two.holds()
    two.counts.run_round()
    assert one.counts.rows["t"] == 600
    one.transport.disconnected[0]("n2")
    assert one.counts.rows["t"] == 600


def test_plans_are_invalidated_when_a_count_changes_by_an_order_of_magnitude() -> None:
    one, _ = _pair()
    assert one.counts.rows["t"] == 1_000
    before = one.counts.version
    one.holds(700, 700)
    one.counts.run_round()
    assert one.counts.version == before
    one.holds(90_000, 90_000)
    one.counts.run_round()
    assert one.counts.version == before + 1
    assert one.counts.table_versions == {"t": before + 1}


def test_plans_made_without_a_count_are_out_of_date_when_it_is_known() -> None:
    one = FakeNode("n1", shards=[], shards_of_table=4)
    _started(one)
    assert one.counts.rows.get("t") is None
    one.holds(5)
    one.counts.run_round()
    assert one.counts.version == 1


def test_plans_are_out_of_date_when_other_nodes_are_busy() -> None:
    one, two = _pair()
    before = one.counts.version
    for _ in range(30):
        two.counts.run_round(busy_share=1.0)
        one.counts.run_round()
    assert one.counts.busy_nodes == two.counts.busy_nodes == {"n2"}
    assert one.counts.version == before + 1


def test_a_newly_connected_node_receives_the_current_load() -> None:
    one, two = _pair()
    for _ in range(30):
        two.counts.run_round(busy_share=1.0)
    late = FakeNode("n3", shards=[], shards_of_table=4)
    late.counts.start()
    two.transport.peers["n3"] = late.transport
    two.transport.connected[0]("n3")
    two.counts.run_round(busy_share=1.0)
    late.counts.run_round()
    assert late.counts.busy_nodes == {"n2"}
    assert one.counts.busy_nodes == frozenset()  # It has not run a round since.


def test_a_report_from_an_earlier_version_has_no_load() -> None:
    told = msgspec.msgpack.decode(msgspec.msgpack.encode({"counts": {}, "is_whole": True}), type=RowCountReport)
    assert told.load is None
