"""Tests which nodes count as busy, and that this set rarely changes."""

from __future__ import annotations

from unittest import mock

import pytest
import trio
import trio.testing

from cratepy.resources import machine
from cratepy.shards.lifecycle.busy_nodes import BusyNodes, LoadMeter, find_busy_nodes


def test_a_node_is_busy_if_its_load_is_far_above_the_median() -> None:
    assert find_busy_nodes({"a": 90, "b": 20, "c": 10}, frozenset()) == {"a"}
    assert find_busy_nodes({"a": 90, "b": 10}, frozenset()) == {"a"}
    assert find_busy_nodes({"a": 90, "b": 80, "c": 10}, frozenset()) == frozenset()
    assert find_busy_nodes({"a": 90}, frozenset()) == frozenset()


def test_a_node_stays_busy_until_its_load_is_close_to_the_others() -> None:
    loads = {"a": 50, "b": 20, "c": 20}
    assert find_busy_nodes(loads, frozenset()) == frozenset()
    assert find_busy_nodes(loads, frozenset("a")) == {"a"}
    assert find_busy_nodes(loads | {"a": 35}, frozenset("a")) == frozenset()


def _rounds(node: BusyNodes, shares: list[float]) -> tuple[int, int]:
    """Run one round per load, and return how often the node published its load and how often the busy set changed."""
    published = changed = 0
    for share in shares:
        published += node.record_own_load(share)
        changed += node.recompute()
    return published, changed


def test_a_short_burst_is_not_published() -> None:
    assert _rounds(BusyNodes("a"), [0.0] * 60 + [1.0] + [0.0] * 60) == (0, 0)


def test_a_steady_load_is_detected_within_half_a_minute() -> None:
    node = BusyNodes("a")
    node.record_load("b", 0)
    published, changed = _rounds(node, [1.0] * 30)
    assert node.nodes == {"a"}
    assert (published, changed) == (2, 1)


def test_a_fluctuating_load_changes_the_busy_set_at_most_once_in_thirty_rounds() -> None:
    node = BusyNodes("a")
    node.record_load("b", 0)
    published, changed = _rounds(node, ([1.0] * 20 + [0.0] * 20) * 30)
    assert 0 < changed <= 1_200 // 30
    assert 0 < published <= 1_200 // 10


def test_a_node_that_left_is_no_longer_busy() -> None:
    node = BusyNodes("a")
    node.record_load("b", 100)
    assert node.recompute()
    assert node.nodes == {"b"}
    node.forget("b")
    assert _rounds(node, [0.0] * 30) == (0, 1)
    assert node.nodes == frozenset()


@pytest.mark.parametrize(
    ("loop_s", "process_s", "late_s", "share"),
    [(0.5, 0.5, 0.0, 0.5), (0.1, 3.2, 0.0, 0.8), (0.0, 0.0, 1.0, 0.5), (0.0, 0.0, 0.0, 0.0), (1.2, 9.0, 0.0, 1.0)],
)
def test_load_is_the_maximum_of_event_loop_time_processor_time_and_timer_delay(
    loop_s: float, process_s: float, late_s: float, share: float
) -> None:
    clock = trio.testing.MockClock()

    async def measure() -> float:
        with (
            mock.patch.object(machine, "processors", return_value=4),
            mock.patch.object(machine, "processor_seconds", return_value=(7.0, 9.0)),
        ):
            meter = LoadMeter()
        clock.jump(1.0 + late_s)
        later = (7.0 + loop_s, 9.0 + process_s)
        with mock.patch.object(machine, "processor_seconds", return_value=later):
            return meter.measure(1.0)

    assert trio.run(measure, clock=clock) == pytest.approx(share)
